//! One iteration of maintenance: takes the results of the threads, runs the engine's step, and hands out the new work.

use std::sync::atomic::Ordering;
use std::time::Instant;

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
        self.adjust_to_memory(store, now)?;
        self.update_speed(store, now);
        let lacks_address_space = store.checkpoint_backlog().dirty_bytes / 2 >= store.max_dirty_bytes();
        self.background.observe_removal(store.compaction_pending(), || (self.clock)());
        let written = if lacks_address_space { self.writer.wait() } else { self.writer.finished() };

        // Let the engine finish that work, run its slices, and begin what is due.
        let holds_compaction = self.background.is_hashing();
        let wants_checkpoint =
            wants_checkpoint || self.log_waits_for_checkpoint() || self.is_replay_long(store);
        let input = MaintenanceInput { written, read, holds_compaction, wants_checkpoint };
        #[cfg(feature = "testing")]
        let input = self.inline.finish_due_work(input, store)?;
        let mut output = self.engine.step(store, input, &mut || (self.clock)())?;
        self.observer.stepped(&output);
        self.pace_writer(store);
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
        if let Some(size) = &mut self.replay_size {
            size.forget_checkpointed(store);
        }
        self.space.log_changes(store, sizes);
        if self.long_views.is_due(now) {
            self.report_long_views(store, now);
        }

        Ok(self.handle_output(output, store, sizes))
    }

    /// Writes soon wait for the checkpoint of a long replay, so it makes no pauses.
    fn pace_writer(&mut self, store: &Store) {
        let is_replay_long = self.is_replay_long(store);
        if is_replay_long {
            self.engine.rate().store(u64::MAX, Ordering::Relaxed);
        }
        self.writer.share_device(!is_replay_long && self.engine.should_share_device(store));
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

    /// Work that a caller waits for runs at full speed, until another request needs the store.
    fn update_speed(&mut self, store: &Store, now: Instant) {
        let is_awaited = self.has_waiting_caller || self.is_compaction_awaited || self.erasure.is_running();
        self.requests.observe_writes(store.applied().index, now);

        // The reads of other tests in the process must not change a simulation.
        let observes_reads = is_awaited;
        #[cfg(feature = "testing")]
        let observes_reads = observes_reads && !self.inline.is_on();
        if observes_reads {
            self.requests.observe_reads(now);
        }
        let delay = self.requests.time_to_full_speed(now);
        self.engine.set_full_speed(is_awaited && delay.is_zero());
        self.full_speed_in = (is_awaited && !delay.is_zero()).then_some(delay);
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

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use engine::{Applied, CheckpointPolicy, OsFile};

    use super::*;
    use crate::maintenance::{LONG_VIEW_THRESHOLD, Observer, Options};

    struct Silent;

    impl Observer for Silent {}

    #[test]
    fn awaited_work_runs_at_full_speed_while_no_request_arrives() {
        let dir = harness::test_support::memory_dir();
        let file = OsFile::open(&dir.path().join("db")).unwrap();
        let mut store = Store::open(Arc::new(file), engine::Options::default()).unwrap();
        let options = Options {
            checkpoints: CheckpointPolicy::default(),
            auto_defragment: false,
            scrub: None,
            long_view: LONG_VIEW_THRESHOLD,
        };
        let time = Arc::new(std::sync::Mutex::new(Instant::now()));
        let read_time = Arc::clone(&time);
        let clock = Arc::new(move || *read_time.lock().unwrap());
        let (mut maintainer, _worker) = Maintainer::with_worker(options, clock, Arc::new(Silent), || ());
        let is_full_speed_after = |millis, maintainer: &mut Maintainer, store: &mut Store| {
            *time.lock().unwrap() += Duration::from_millis(millis);
            maintainer.turn(store, &StoreSizes::default(), false).unwrap();
            maintainer.engine.rate().load(Ordering::Relaxed) == u64::MAX
        };
        assert!(!is_full_speed_after(200, &mut maintainer, &mut store), "no caller waits");

        maintainer.has_waiting_caller = true;
        assert!(is_full_speed_after(0, &mut maintainer, &mut store));

        let write: fn(&mut Store) = |store| store.set_applied(Applied { index: 1, term: 1 });
        let read: fn(&mut Store) = |_| base::threads::record_request();
        for request in [write, read] {
            request(&mut store);
            let speeds = [0, 199, 1].map(|millis| is_full_speed_after(millis, &mut maintainer, &mut store));
            assert_eq!(speeds, [false, false, true]);
        }

        base::threads::record_request();
        let speeds = [0, 150].map(|millis| is_full_speed_after(millis, &mut maintainer, &mut store));
        assert_eq!(speeds, [false, false]);
        let sleep = maintainer.time_to_next_step(Duration::MAX);
        assert_eq!(sleep, Some(Duration::from_millis(50)), "only a step can change the speed");
        assert!(is_full_speed_after(50, &mut maintainer, &mut store));

        maintainer.has_waiting_caller = false;
        assert!(!is_full_speed_after(0, &mut maintainer, &mut store));
        maintainer.defragment();
        assert!(is_full_speed_after(0, &mut maintainer, &mut store));
    }
}
