//! What raft may ask about proposals and callers while another thread applies entries.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use replication::{Detached, Inspect, Leadership, SpaceEffect};

use state::apply::ProposalInspector;

use super::log_writes::LogWrites;
use super::prefetch::Prefetcher;
use super::{TaskNotifier, Waiter};

#[derive(Clone)]
pub(super) struct Inspector {
    pub(super) proposals: ProposalInspector,
    pub(super) log_writes: Arc<LogWrites>,
    pub(super) prefetcher: Prefetcher,
    pub(super) notifier: Arc<TaskNotifier>,
    pub(super) apply_steps: Arc<AtomicU64>,
}

impl Inspect for Inspector {
    fn request_id(&self, proposal: &[u8]) -> Option<u64> {
        self.proposals.request_id(proposal)
    }

    fn space_effect(&self, proposal: &[u8]) -> SpaceEffect {
        self.proposals.space_effect(proposal)
    }

    fn can_apply_early(&self, proposal: &Bytes) -> bool {
        self.proposals.can_apply_early(proposal)
    }

    fn changes_permissions(&self, proposal: &[u8]) -> bool {
        self.proposals.changes_permissions(proposal)
    }
}

impl Detached<Waiter> for Inspector {
    fn caller_id(&self, waiter: &Waiter) -> Option<u128> {
        waiter.ticket.caller_id()
    }

    fn leadership_changed(&self, leadership: Leadership) {
        self.notifier.set_leadership(leadership);
    }

    fn appended(&self, proposals: &mut dyn Iterator<Item = &Bytes>) {
        self.prefetcher.start(proposals);
    }

    fn apply_steps(&self) -> u64 {
        self.apply_steps.load(Ordering::Relaxed)
    }

    fn log_write_started(&self, index: u64) {
        self.log_writes.started(index);
    }

    fn log_write_finished(&self, index: u64) {
        self.log_writes.finished(index);
    }
}
