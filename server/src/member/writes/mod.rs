//! The write path of a member: from an admitted request to raft's queue. `propose.rs` shows the steps.
//!
//! A write first meets the limits of `gravenctl limit` (`limit_checks.rs`) and the quota (`quota.rs`). One that returns many keys also reserves memory (`large_write_responses.rs`).
//!
//! A write that is rejected here never reaches the log. Nothing here is durable, and nothing here acknowledges a
//! write: apply does that, after the commit. So a crash loses only writes whose clients have no result yet.

mod large_write_responses;
mod limit_checks;
mod loop_batches;
mod propose;
mod quota;
mod waiting_writes;
mod write_bounds;

use std::time::Instant;

pub(crate) use limit_checks::Puts;
use loop_batches::LoopBatches;
use net::front::loops::LoopId;
use quota::QuotaCompaction;
use replication::Proposer;
use state::kv::RequestIds;
use waiting_writes::WaitingWrites;
use write_bounds::WriteBounds;
pub(super) use write_bounds::memory_overload;

use crate::apply::Waiter;

/// The writes that are on their way to raft's queue.
pub(crate) struct WriteState {
    /// Raft's queue.
    pub(crate) proposer: Proposer<Waiter>,
    /// Generates ids for proposals and leases.
    pub(crate) ids: RequestIds,
    batches: LoopBatches,
    bounds: WriteBounds,
    waiting: WaitingWrites,
    quota_compaction: QuotaCompaction,
}

impl WriteState {
    /// `loops` is the number of event loops.
    pub(crate) fn new(proposer: Proposer<Waiter>, ids: RequestIds, loops: usize) -> WriteState {
        WriteState {
            batches: LoopBatches::new(loops, &proposer),
            proposer,
            ids,
            bounds: WriteBounds::default(),
            waiting: WaitingWrites::default(),
            quota_compaction: QuotaCompaction::default(),
        }
    }

    /// Collects the loop's proposals and linearizable reads until [`Member::end_batch`](crate::Member::end_batch).
    #[inline]
    pub(crate) fn begin_batch(&self, id: LoopId) {
        self.batches.begin(id);
    }

    /// When the oldest write arrived that waits for room.
    pub(crate) fn waiting_since(&self) -> Option<Instant> {
        self.waiting.oldest_arrival()
    }
}
