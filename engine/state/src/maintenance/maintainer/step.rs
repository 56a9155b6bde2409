//! One iteration of maintenance: takes the results of the threads, runs the engine's step, and hands out the new work.

use engine::{BackgroundWriteOutcome, MaintenanceInput, MaintenanceOutput, ReadAhead, SliceKind, Store};
use entries::Maintenance;

use super::Maintainer;
use crate::events;
use crate::kv::StoreSizes;
use crate::maintenance::background::Completion;
use crate::maintenance::scrub::{Corruption, Scrubber};
use crate::maintenance::{Error, Event};

impl Maintainer {
    /// One iteration, of about a millisecond at most. Before the address space for changes runs out, it waits for the
    /// writer thread, because committed entries cannot be rejected.
    pub(crate) fn turn(
        &mut self,
        store: &mut Store,
        sizes: &StoreSizes,
        wants_checkpoint: bool,
    ) -> Result<Maintenance, Error> {
        if let Some(scrubber) = self.scrubber.take() {
            self.background.scrub(scrubber);
        }
        // A snapshot may have replaced the store.
        if let Some(wake) = self.wake.get() {
            store.wake_on_verification(wake);
        }
        // Collecting a hash may submit the next one, so the priority of jobs is set first.
        self.update_erasing(store);
        self.update_priority(store);

        // Take the results of the background threads and of the writer thread.
        let read = self.collect_background_results()?;
        let now = (self.clock)();
        self.adjust_to_memory(store, now);
        let lacks_address_space = store.checkpoint_backlog().dirty_bytes / 2 >= store.max_dirty_bytes();
        self.background.observe_removal(store.compaction_pending(), || (self.clock)());
        let written = if lacks_address_space { self.writer.wait() } else { self.writer.finished() };

        // Let the engine finish that work, run its slices, and begin what is due.
        let holds_compaction = self.background.is_hashing();
        let wants_checkpoint = wants_checkpoint || self.log_waits_for_checkpoint();
        let input = MaintenanceInput { written, read, holds_compaction, wants_checkpoint };
        #[cfg(feature = "testing")]
        let input = self.inline.finish_due_work(input, store)?;
        let mut output = self.engine.step(store, input, &mut || (self.clock)())?;
        self.observer.stepped(&output);
        self.writer.share_device(self.engine.should_share_device(store));
        self.order_checkpoint_after_log(&mut output, store);
        #[cfg(feature = "testing")]
        let output = self.inline.take_new_work(output);

        // Apply the backpressure and the limits that follow from the step.
        let is_due_to_compaction = self.engine.is_pressure_due_to_compaction();
        let has_pressure_changed = self.memory.set_with_cause(output.memory, is_due_to_compaction);
        if has_pressure_changed {
            self.observer.event(Event::MemoryLoad);
        }
        self.report_compaction_lag(store);
        self.expire_views(store);
        self.space.log_changes(store, sizes);
        if self.long_views.is_due(now) {
            self.report_long_views(store, now);
        }

        Ok(self.handle_output(output, store, sizes))
    }

    /// Tells the readers when an erasure begins or ends.
    fn update_erasing(&mut self, store: &Store) {
        let is_erasing = self.erasure.is_running() || self.engine.is_erasing();
        if is_erasing != self.is_erasing {
            self.is_erasing = is_erasing;
            store.reader().set_erasing(is_erasing);
        }
    }

    /// Background jobs get the priority of requests while a request waits for them, or soon will.
    fn update_priority(&mut self, store: &Store) {
        let is_compacting = store.compaction_pending() || self.is_hashing();
        if !is_compacting {
            self.is_compaction_awaited = false;
        }
        let is_overdue = self.engine.is_compaction_overdue(store);
        self.background.is_overdue = is_overdue;
        self.background.is_urgent =
            self.is_compaction_awaited || self.is_erasing || self.is_out_of_space() || is_overdue;
    }

    /// Returns the read-ahead that has finished, if any.
    fn collect_background_results(&mut self) -> Result<Option<ReadAhead>, Error> {
        let mut read = None;
        while let Some(completion) = self.background.collect()? {
            match completion {
                Completion::Read(ahead) => read = Some(ahead),
                Completion::Corrupt(corruption, scrubber) => self.handle_corruption(corruption, scrubber)?,
            }
        }
        Ok(read)
    }

    /// Whether the log must be replaced or erased, which needs a checkpoint with all its entries.
    fn log_waits_for_checkpoint(&self) -> bool {
        self.log_corruption.is_some() || self.erasure.needs_checkpoints()
    }

    /// Passes the new work of a step to the threads, and reports what has finished. Returns the tasks of the log's
    /// owner.
    fn handle_output(&mut self, output: MaintenanceOutput, store: &Store, sizes: &StoreSizes) -> Maintenance {
        if let Some(write) = output.write {
            self.writer.begin(write);
        }
        if let Some(ahead) = output.read {
            self.background.read_ahead(ahead, store.reader());
        }

        let has_checkpointed = matches!(output.taken, Some(BackgroundWriteOutcome::Checkpoint { .. }));
        let lacks_space = matches!(
            output.taken,
            Some(BackgroundWriteOutcome::NoRoom | BackgroundWriteOutcome::NoSpace { .. })
        );
        if let Some(outcome) = output.taken {
            self.report_write(&outcome, store);
        }

        if let Some(started) = output.defragmenting {
            events::storage::defragmenting(started);
        }
        if let Some(run) = output.defragmented {
            // Update the size first: a caller that was rejected for the quota retries immediately.
            sizes.set(store);
            events::storage::defragmented(&run);
            self.defragmented = Some(run);
            self.erasure.database_defragmented();
        }

        if let Some(slice) = output.compacted
            && let Some(timed) = output.slices.iter().find(|slice| slice.work == SliceKind::Compact)
        {
            self.report_compaction(slice, timed, store, sizes);
        }

        let mut maintenance = Maintenance {
            again_soon: output.again,
            short_of_space: lacks_space,
            log_damaged: self.log_corruption.is_some(),
            ..Maintenance::default()
        };
        // While the log waits, every iteration repeats the release: only the log's owner knows whether the checkpoint
        // has all its entries.
        if has_checkpointed || self.log_waits_for_checkpoint() {
            maintenance.release_before = Some(store.durable_applied().index + 1);
        }
        maintenance
    }

    /// A corrupt database stops the member. A corrupt log is replaced; see `scrub`.
    fn handle_corruption(&mut self, corruption: Corruption, scrubber: Box<Scrubber>) -> Result<(), Error> {
        self.observer.scrub_failed();
        match corruption {
            Corruption::Engine(error) => {
                tracing::error!(%error, "stored bytes were read again and are damaged");
                Err(error.into())
            }
            Corruption::Log(error) => {
                tracing::error!(
                    %error,
                    "stored bytes of the log were read again and are damaged; nothing is written until the state is stored and the log begun anew"
                );
                self.log_corruption = Some(scrubber);
                Ok(())
            }
        }
    }
}
