//! One step of maintenance: takes the results of the threads, runs the slices, and hands out the new work.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use engine::{BackgroundWrite, BackgroundWriteDone, Error, ReadAhead, Store, Sweepers};

use super::log_limit::LogLevel;
use super::{Maintainer, Report};
use crate::kv::StoreSizes;
use crate::maintenance::background::Completion;
use crate::maintenance::scrub::{ScrubError, Scrubber};

/// Maintenance keeps its normal pace for this long after a request.
const REQUEST_PERIOD: Duration = Duration::from_millis(200);

/// Notices the requests between two steps. While there is none, the work that a caller waits for runs at full speed.
pub(super) struct Requests {
    applied_index: u64,
    /// See [`base::threads::has_new_requests`].
    seen: u64,
    last: Instant,
}

impl Requests {
    pub(super) fn new(now: Instant) -> Requests {
        Requests { applied_index: 0, seen: 0, last: now }
    }
}

impl Maintainer {
    /// Works for about a millisecond at most. Before the address space for changes runs out, it waits for the writer
    /// thread, because committed entries cannot be rejected. After an error, storage cannot be trusted.
    pub(crate) fn step(
        &mut self,
        store: &mut Store,
        sizes: &StoreSizes,
        wants_checkpoint: bool,
    ) -> Result<Report, Error> {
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

        // 1. Take the results of the threads, because they decide what may run next.
        self.collect_background_results(store)?;
        let lacks_address_space = store.checkpoint_backlog().dirty_bytes / 2 >= store.max_dirty_bytes();
        let written = if lacks_address_space { self.wait_for_write() } else { self.finished_write() };
        let now = (self.clock)();
        self.adjust_to_memory(store, now);
        store.set_max_table_bytes(self.full_bytes / 2);
        self.update_speed(store, now);
        // The sweep follows the writes, so under a steady load it never ends. It is late only while hashes hold it up.
        let is_held = store.compaction_pending() && self.is_hashing();
        self.background.observe_removal(is_held, || now);
        self.schedule_erasure(store, now);
        // An automatic erasure waits for the ordinary checkpoints.
        let is_log_urgent = self.log_corruption.is_some() || self.erasure.is_requested;
        let wants_checkpoint = wants_checkpoint
            || (is_log_urgent && self.log_waits_for_checkpoint())
            || self.is_replay_long(store)
            || self.is_short_of_memory(store);
        if let Some(written) = written {
            self.written = Some(self.schedules.complete_write(store, written, now)?);
        }

        // The hash of a compaction reads the records that the sweep removes.
        if !self.is_hashing()
            && let Some(swept) = self.sweepers.finished()
        {
            self.schedules.complete_sweep(store, swept)?;
        }

        // 2. Work on this thread.
        let slices =
            self.schedules.run_slices(store, now, self.background.is_hashing(), &mut || (self.clock)())?;

        // 3. Give the threads new work, which includes the changes of the slices.
        // More runs could fill the memory before that checkpoint has ended.
        if !(wants_checkpoint && self.has_many_unwritten_runs(store)) {
            self.begin_sweeps(store)?;
        }
        let read = self.schedules.begin_read(store);
        if let Some(limit) = &mut self.log_limit {
            limit.observe(store)?;
        }
        let wants_checkpoint = wants_checkpoint || self.log_level() >= LogLevel::NeedsCheckpoint;
        let write = self.schedules.begin_write(store, now, wants_checkpoint)?;
        let began_checkpoint = matches!(write, Some(BackgroundWrite::Checkpoint(_)));
        self.pace_writer(store);
        if let Some(write) = self.order_after_log(write, store) {
            self.begin_write(write);
        }
        if let Some(ahead) = read {
            self.begin_read(ahead, store);
        }

        // 4. Apply the backpressure and the limits that follow.
        self.memory.set(self.schedules.pressure(), self.schedules.waits_only_for_sweep());
        self.expire_views(store);
        if let Some(size) = &mut self.replay_size {
            size.forget_checkpointed(store);
        }
        Ok(self.report(slices, began_checkpoint, store, sizes, now))
    }

    /// Writes soon wait for the checkpoint of a long replay or log, so it makes no pauses.
    fn pace_writer(&mut self, store: &Store) {
        if self.is_replay_long(store) || self.log_level() >= LogLevel::Urgent {
            self.writer.set_pace(u64::MAX, false);
        } else {
            self.writer.set_pace(self.schedules.rate(), self.schedules.should_share_device(store));
        }
    }

    /// Tells the readers when a requested erasure begins or ends.
    fn update_erasing(&mut self, store: &Store) {
        let is_erasing = self.erasure.is_requested && self.has_unfinished_erasure();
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
        // The sweep waits for a hash.
        let blocks_writes = self.schedules.is_sweep_behind(store);
        self.background.blocks_writes = blocks_writes;
        self.background.is_urgent =
            self.is_compaction_awaited || self.is_erasing || self.is_out_of_space() || blocks_writes;
    }

    /// Work that a caller waits for runs at full speed, until another request needs the store.
    fn update_speed(&mut self, store: &Store, now: Instant) {
        let is_awaited =
            self.has_waiting_caller || self.is_compaction_awaited || self.is_defragmenting_on_request();
        // The reads of other tests in the process must not change a simulation.
        let observes_reads = is_awaited;
        #[cfg(feature = "testing")]
        let observes_reads = observes_reads && self.inline.is_none();

        let Requests { applied_index, seen, last } = &mut self.requests;
        let has_written = std::mem::replace(applied_index, store.applied().index) != store.applied().index;
        // The server reports its reads for the whole process. Each call makes the next read a little slower.
        let has_read = observes_reads && base::threads::has_new_requests(seen);
        if has_written || has_read {
            *last = now;
        }
        let delay = (*last + REQUEST_PERIOD).saturating_duration_since(now);
        self.schedules.is_full_speed = is_awaited && delay.is_zero();
        self.full_speed_in = (is_awaited && !delay.is_zero()).then_some(delay);
    }

    /// Whether the log must be replaced or erased, which needs a checkpoint with all its entries.
    pub(super) fn log_waits_for_checkpoint(&self) -> bool {
        self.log_corruption.is_some() || self.erasure.needs_checkpoints()
    }

    fn begin_sweeps(&mut self, store: &mut Store) -> Result<(), Error> {
        /// Each running step needs this much of the memory limit, because its runs may pass through the memory.
        const STEP_BYTES: usize = 2 << 20;
        let max_steps = (self.full_bytes / STEP_BYTES).clamp(1, Sweepers::MAX_STEPS);
        self.schedules.is_compaction_awaited = self.is_compaction_awaited || self.has_waiting_caller;
        // A step would replace the states that the hash of a compaction still reads.
        while !self.background.is_hashing()
            && let Some(step) = self.schedules.begin_sweep(store, max_steps)?
        {
            #[cfg(feature = "testing")]
            if self.inline.is_some() {
                self.sweepers.run_here(step);
                continue;
            }
            self.sweepers.begin(step);
        }
        Ok(())
    }

    fn begin_read(&mut self, ahead: ReadAhead, store: &Store) {
        #[cfg(feature = "testing")]
        if let Some(inline) = &mut self.inline {
            inline.read = Some(ahead);
            return;
        }
        self.background.read_ahead(ahead, store.reader());
    }

    fn collect_background_results(&mut self, store: &mut Store) -> Result<(), Error> {
        #[cfg(feature = "testing")]
        if let Some(ahead) = self.inline.as_mut().and_then(|inline| inline.read.take()) {
            let ahead = ahead.read(&store.reader().view(), engine::READ_AHEAD_BYTES)?;
            self.schedules.complete_read(store, ahead);
        }
        while let Some(completion) = self.background.collect()? {
            match completion {
                Completion::Hashed => {}
                Completion::Read(ahead) => self.schedules.complete_read(store, ahead),
                Completion::Corrupt(corruption, scrubber) => self.handle_corruption(corruption, scrubber)?,
            }
        }
        Ok(())
    }

    pub(super) fn begin_write(&mut self, write: BackgroundWrite) {
        #[cfg(feature = "testing")]
        if let Some(inline) = &mut self.inline {
            inline.write = Some((write, inline.steps_per_write));
            return;
        }
        self.writer.begin(write);
    }

    /// The result of the background write, if it has ended. Call it once in a step.
    fn finished_write(&mut self) -> Option<Result<BackgroundWriteDone, Error>> {
        #[cfg(feature = "testing")]
        if let Some(Inline { write: Some((_, steps_left)), .. }) = &mut self.inline {
            let Some(fewer) = steps_left.checked_sub(1) else { return self.wait_for_write() };
            *steps_left = fewer;
        }
        self.writer.finished()
    }

    /// The result of the background write, if there is one.
    pub(super) fn wait_for_write(&mut self) -> Option<Result<BackgroundWriteDone, Error>> {
        #[cfg(feature = "testing")]
        if let Some((write, _)) = self.inline.as_mut().and_then(|inline| inline.write.take()) {
            return Some(write.run(&mut |_| ()));
        }
        self.writer.wait()
    }

    /// A corrupt database stops the member. A corrupt log is replaced; see `scrub`.
    fn handle_corruption(&mut self, corruption: ScrubError, scrubber: Box<Scrubber>) -> Result<(), Error> {
        self.stats.corruptions.fetch_add(1, Ordering::Relaxed);
        match corruption {
            ScrubError::Engine(error) => {
                tracing::error!(%error, "stored bytes were read again and are damaged");
                Err(error)
            }
            ScrubError::Log(error) => {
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

/// The work that would be on the threads.
#[cfg(feature = "testing")]
pub(super) struct Inline {
    steps_per_write: u32,
    /// With the steps for which it still lasts.
    write: Option<(BackgroundWrite, u32)>,
    read: Option<ReadAhead>,
}

#[cfg(feature = "testing")]
impl Maintainer {
    /// From now on the steps also do the work of the threads, so that a simulation is deterministic.
    pub fn run_inline(&mut self, steps_per_write: u32) {
        self.inline = Some(Inline { steps_per_write, write: None, read: None });
        self.auto_erasure.iter_mut().for_each(|auto| auto.opened_at = Duration::ZERO);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};

    use engine::{Applied, CheckpointPolicy, OsFile};

    use super::*;
    use crate::maintenance::{LONG_VIEW_THRESHOLD, Options, Worker};

    /// Also returns a function that advances the clock by some milliseconds, runs a step, and returns the writer's pace.
    #[expect(clippy::type_complexity, reason = "a closure has no name")]
    fn fixture() -> (Store, Maintainer, Worker, impl Fn(u64, &mut Maintainer, &mut Store) -> (u64, bool)) {
        let file = OsFile::new(harness::fake_disk::memory_file());
        let store = Store::open(Arc::new(file), engine::Options::default()).unwrap();
        let options = Options {
            checkpoints: CheckpointPolicy::default(),
            auto_defragment: false,
            scrub: None,
            long_view: LONG_VIEW_THRESHOLD,
        };
        let time = Arc::new(Mutex::new(Instant::now()));
        let read_time = Arc::clone(&time);
        let clock = Arc::new(move || *read_time.lock().unwrap());
        let (maintainer, worker) = Maintainer::with_worker(options, clock, || ());
        let pace_after = move |millis, maintainer: &mut Maintainer, store: &mut Store| {
            *time.lock().unwrap() += Duration::from_millis(millis);
            maintainer.step(store, &StoreSizes::default(), false).unwrap();
            maintainer.writer.pace()
        };
        (store, maintainer, worker, pace_after)
    }

    #[test]
    fn the_writer_shares_the_device_while_a_light_load_lasts() {
        let (mut store, mut maintainer, _worker, pace_after) = fixture();
        for (millis, has_put) in [(0, false), (1000, true), (1000, false)] {
            if has_put {
                let mut write = store.begin();
                write.put(b"key", b"value", 0).unwrap();
                write.finish().unwrap();
                store.publish();
            }
            assert_eq!(pace_after(millis, &mut maintainer, &mut store).1, has_put);
        }
    }

    #[test]
    fn a_compaction_gets_its_hash_although_the_sweep_has_lasted_long() {
        let (mut store, mut maintainer, _worker, pace_after) = fixture();
        for _ in 0..2 {
            let mut write = store.begin();
            write.put(b"key", b"value", 0).unwrap();
            write.finish().unwrap();
        }
        store.compact(2).unwrap();
        store.publish();
        for millis in [0, 60_000] {
            assert!(store.compaction_pending());
            pace_after(millis, &mut maintainer, &mut store);
        }
        maintainer.hash(store.reader(), 3, Arc::default());
        assert!(maintainer.is_hashing());
    }

    #[test]
    fn compactions_end_although_each_step_has_a_newer_one() {
        let (mut store, mut maintainer, _worker, _) = fixture();
        maintainer.run_inline(0);
        let mut ended = 0;
        for _ in 0..100 {
            let mut write = store.begin();
            (0..16).for_each(|key| _ = write.put(&[key], &[key; 16 << 10], 0).unwrap());
            write.finish().unwrap();
            store.compact(store.revision()).unwrap();
            store.publish();
            maintainer.hash(store.reader(), store.revision(), Arc::default());
            let report = maintainer.step(&mut store, &StoreSizes::default(), false).unwrap();
            assert!(store.compaction_pending());
            ended += usize::from(report.compacted.is_some_and(|compacted| compacted.total.is_some()));
        }
        assert!(ended >= 2, "{ended}");
    }

    #[test]
    fn awaited_work_runs_at_full_speed_while_no_request_arrives() {
        let (mut store, mut maintainer, _worker, pace_after) = fixture();
        let is_full_speed_after = |millis, maintainer: &mut Maintainer, store: &mut Store| {
            pace_after(millis, maintainer, store).0 == u64::MAX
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
