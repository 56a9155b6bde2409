//! Runs maintenance, passes it the requests of waiting callers, and publishes how far it has got.

use std::sync::atomic::Ordering;

use engine::WriteOutcome;
use entries::Maintenance;
use state::apply::StateMachine;
use state::maintenance::Report;

use super::member_state::MemberState;
use super::settings::Observer;
use super::{MaintenanceStatus, Settings};

/// What tests learn after each step of maintenance.
#[derive(Debug)]
pub struct MaintenanceStep {
    /// The most threads on which a write that it has begun compresses.
    pub compression_threads: usize,
    /// The memory of the changes that wait for a checkpoint after it.
    pub changed_bytes: usize,
}

/// A request is served only by work that starts after it.
pub(super) struct Progress {
    observer: Option<Observer>,
    /// The changes in memory at which a checkpoint begins at once.
    urgent_bytes: usize,
    status: MaintenanceStatus,
    /// The requests that the running work serves.
    started_checkpoints: u64,
    /// The generation of the file when the last checkpoint began.
    started_generation: u64,
    started_shrinks: u64,
    started_defragmentations: u64,
    /// The compaction that [`MaintenanceStatus::compacted_revision`] reports next, if others follow it without a pause.
    awaited_compaction: i64,
}

impl Progress {
    pub(super) fn new(options: &Settings, status: MaintenanceStatus) -> Progress {
        Progress {
            observer: options.observer.clone(),
            urgent_bytes: options.max_changed_bytes.map_or(usize::MAX, |bytes| bytes / 2),
            status,
            started_checkpoints: 0,
            started_generation: 0,
            started_shrinks: 0,
            started_defragmentations: 0,
            awaited_compaction: -1,
        }
    }

    pub(super) fn step(
        &mut self,
        state: &mut StateMachine,
        shared: &MemberState,
    ) -> Result<Maintenance, engine::Error> {
        // Requests that arrive after these loads are left to a later step.
        let requested_checkpoints = shared.requested_checkpoints.load(Ordering::Acquire);
        let requested_defragmentations = shared.requested_defragmentations.load(Ordering::Acquire);
        let requested_shrinks = shared.requested_shrinks.load(Ordering::Acquire);
        if requested_shrinks > self.started_shrinks {
            self.started_shrinks = requested_shrinks;
            state.maintainer_mut().shrink();
        }
        // A request takes over an automatic defragmentation, which has a rate limit.
        if requested_defragmentations > self.started_defragmentations
            && !state.maintainer().is_defragmenting_on_request()
        {
            self.started_defragmentations = requested_defragmentations;
            state.maintainer_mut().defragment();
        }
        state.maintainer_mut().has_waiting_caller = shared.waiting_callers.load(Ordering::Relaxed) > 0;

        let report = state.run_maintenance(|store| {
            let is_requested = requested_checkpoints > self.started_checkpoints;
            is_requested || store.checkpoint_backlog().dirty_bytes >= self.urgent_bytes
        })?;
        state.populate_memory();

        self.count_checkpoints(&report, requested_checkpoints, state.store());
        self.update_status(state);
        if let Some(observer) = &self.observer {
            observer(&MaintenanceStep {
                compression_threads: state.store().compression_threads(),
                changed_bytes: self.status.changed_bytes,
            });
        }

        // The status wakes the callers that wait for memory, so the memory is set first.
        shared.set_memory(state);
        shared.set_write_pause(state.maintainer().write_pause());
        shared.set_status(self.status);
        Ok(report.log)
    }

    fn update_status(&mut self, state: &StateMachine) {
        let maintainer = state.maintainer();
        let status = &mut self.status;
        status.steps += 1;
        status.sizes = state.store().sizes();
        status.changed_bytes = state.store().checkpoint_backlog().dirty_bytes;
        status.is_disk_full = state.store().room_on_full_disk().is_some();
        status.is_compressing = state.store().has_compression_backlog();
        status.is_out_of_space = maintainer.is_out_of_space();
        status.is_compaction_stuck = state.store().is_compaction_stuck();
        status.is_defragmenting = maintainer.is_defragmenting();
        if !status.is_defragmenting {
            status.served_shrinks = self.started_shrinks;
            status.served_defragmentations = self.started_defragmentations;
            status.is_erasure_incomplete = maintainer.erasure_failure().is_some();
        }
        if !state.is_compacting() {
            status.compacted_revision = state.store().compact_revision();
        } else if state.store().compact_revision() > self.awaited_compaction
            && state.store().has_dropped_records_up_to(self.awaited_compaction)
        {
            // Under load the next compaction begins before the last one has ended.
            status.compacted_revision = status.compacted_revision.max(self.awaited_compaction);
            self.awaited_compaction = state.store().compact_revision();
        }
    }

    fn count_checkpoints(&mut self, report: &Report, requested: u64, store: &engine::Store) {
        let is_checkpointed = store.is_checkpointed();
        let status = &mut self.status;
        match report.written {
            Some(WriteOutcome::Checkpoint { .. }) => {
                status.checkpoints += 1;
                status.served_checkpoints = self.started_checkpoints;
            }
            // The requests of the failed checkpoint need another one.
            Some(WriteOutcome::NoSpace { .. }) => self.started_checkpoints = status.served_checkpoints,
            _ => {}
        }
        // A large write ends or replaces the running checkpoint between two steps, so no step reports it.
        let generation = store.open_info().generation;
        if generation > self.started_generation {
            status.served_checkpoints = status.served_checkpoints.max(self.started_checkpoints);
        }
        if report.began_checkpoint {
            self.started_generation = generation;
        }
        if report.began_checkpoint || is_checkpointed {
            self.started_checkpoints = requested;
        }
        if is_checkpointed {
            // The file has every change, so no request needs to wait.
            status.served_checkpoints = requested;
        }
    }
}
