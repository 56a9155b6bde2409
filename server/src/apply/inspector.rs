//! What raft's workers may ask of the state machine, and do for it, while another thread applies entries.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use engine::Reader;
use replication::{ConcurrentWork, Detached, Entry, EntryKind, Inspect, Leadership, Prepared, SpaceEffect};
use state::apply::ProposalInspector;

use super::prefetch::Prefetcher;
use super::stopwatch::LogWrites;
use super::{FailStop, TaskNotifier, Waiter};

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

/// What raft's workers do for the state machine before the apply stage.
pub(super) struct ApplyWork {
    pub(super) reader: Reader,
    /// Must be the last field, so that it is dropped after everything that reads the database.
    pub(super) _fail_stop: FailStop,
}

impl ConcurrentWork for ApplyWork {
    /// The result is the engine's cached positions. They belong to keys, so they are harmless for other entries.
    fn prepare(&self, entries: &[Entry]) -> Option<Prepared> {
        let proposals = entries.iter().filter(|entry| entry.kind == EntryKind::Proposal);
        let positions = state::apply::prepare_writes(&self.reader, proposals.map(|entry| &entry.data[..]));
        Some(Box::new(positions))
    }

    fn saves_cpu_time(&self) -> bool {
        self.reader.is_worth_preparing()
    }
}
