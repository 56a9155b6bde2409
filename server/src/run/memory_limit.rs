//! Adjusts the member's limits when the memory of its process changes. Those that a flag has set stay.

use std::sync::{Arc, OnceLock};

use net::front::grpc::MemoryBudget;
use replication::Proposer;
use state::memory::{self, MemoryFollower};

use crate::apply::Waiter;
use crate::config::Config;
use crate::limits::response_memory_limit;

/// The caller sets `proposer` once raft runs.
pub(super) fn follower(
    config: &Config,
    budget: Arc<MemoryBudget>,
    proposer: Arc<OnceLock<Proposer<Waiter>>>,
) -> MemoryFollower {
    let (response_bytes, mut known) = (config.clients.response_memory_bytes, memory::bytes());
    let mut follower = MemoryFollower::new(move || {
        let bytes = memory::bytes();
        if std::mem::replace(&mut known, bytes) != bytes {
            tracing::info!(bytes, "the memory limit has changed");
        }
        budget.change_limit(response_memory_limit(response_bytes, bytes));
        proposer.get().inspect(|proposer| proposer.set_process_memory(bytes));
        bytes
    });
    follower.sets_checkpoints = config.storage.checkpoint_bytes_is_default;
    follower
}
