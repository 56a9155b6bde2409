//! What raft may ask about proposals and callers while another thread applies entries.

use std::sync::Arc;

use bytes::Bytes;
use replication::{Detached, Inspect, Leadership, SpaceEffect};

use super::log_writes::LogWrites;
use super::{TaskNotifier, Waiter};
use crate::cluster::{Members, Version};
use crate::kv::{Operation, Proposal, Txn};

#[derive(Clone)]
pub(super) struct Inspector {
    pub(super) members: Members,
    pub(super) log_writes: Arc<LogWrites>,
    pub(super) notices: Arc<TaskNotifier>,
}

impl Inspect for Inspector {
    fn request_id(&self, proposal: &[u8]) -> Option<u64> {
        // Only members of the oldest version propose requests of the v2 API.
        let allows_v2 = || self.members.get().version() <= Some(Version::OLDEST);
        Proposal::identify(proposal).filter(|_| !Proposal::is_v2(proposal) || allows_v2())
    }

    fn space_effect(&self, proposal: &[u8]) -> SpaceEffect {
        Proposal::decode(Bytes::copy_from_slice(proposal))
            .map_or(SpaceEffect::Needs, |proposal| proposal.space_effect())
    }

    /// Puts and single-key transactions change only the store and the pending batch. A compaction publishes the store,
    /// lease operations change the lessor, and a range may take so long that the log write would look like a disk
    /// stall.
    fn can_apply_early(&self, proposal: &Bytes) -> bool {
        if Proposal::is_put(proposal) {
            return true;
        }
        let found = Proposal::decode(proposal.clone()).ok();
        let txn = found.filter(|found| found.operation == Operation::Txn);
        txn.and_then(|txn| Txn::decode_committed(txn.body).ok()).is_some_and(|txn| txn.has_only_single_keys())
    }
}

impl Detached<Waiter> for Inspector {
    fn caller_id(&self, waiter: &Waiter) -> Option<u128> {
        waiter.ticket.caller_id()
    }

    fn leadership_changed(&self, leadership: Leadership) {
        self.notices.set_leadership(leadership);
    }

    fn log_write_started(&self, index: u64) {
        self.log_writes.started(index);
    }

    fn log_write_finished(&self, index: u64) {
        self.log_writes.finished(index);
    }
}
