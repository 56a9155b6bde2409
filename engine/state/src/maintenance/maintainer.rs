//! Runs the engine's maintenance slices in the apply stage, and reports them to the observer and the log.

use std::io;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use engine::{
    AutoDefragment, BackgroundWrite, BackgroundWriteOutcome, BackgroundWriter, CheckpointPolicy,
    DefragmentFinished, MaintenanceInput, MaintenanceOutput, Reader, Slice, SliceKind, Store, TimedSlice,
};
use entries::Maintenance;
use mutants::fault;

use super::background::{Background, Completion, Worker};
use super::erasure::{Erasure, ErasureFailure};
use super::error::Error;
use super::events::Event;
use super::long_views::LongViews;
use super::memory_pressure::MemoryPressure;
use super::observer::Observer;
use super::scrub::{Corruption, ScrubParts, Scrubber};
use crate::events;
use crate::kv::{CompactionHashes, StoreSizes};
use crate::lease::Clock;
use crate::memory::MemoryFollower;
use crate::space::DatabaseSpace;

/// What a [`Maintainer`] does, and when.
#[doc(hidden)]
pub struct Options {
    /// When to checkpoint.
    pub checkpoints: CheckpointPolicy,
    /// Whether to defragment automatically.
    pub auto_defragment: bool,
    /// What to scrub, if scrubbing is on.
    pub scrub: Option<ScrubParts>,
    /// A view that is held for this long causes a warning.
    pub long_view: Duration,
}

/// Runs checkpoints, compaction, defragmentation and scrubbing.
pub struct Maintainer {
    engine: engine::Maintainer,
    writer: BackgroundWriter,
    background: Background,
    /// Requests an iteration.
    wake: OnceLock<Arc<dyn Fn() + Send + Sync>>,
    /// Started at the next iteration, because the log may not be open before the first.
    scrubber: Option<Box<Scrubber>>,
    clock: Clock,
    observer: Arc<dyn Observer>,
    memory: Arc<MemoryPressure>,
    /// A defragmentation that has ended, until the host takes it.
    defragmented: Option<DefragmentFinished>,
    erasure: Erasure,
    /// Set while the log is corrupt and not restarted yet. Holds the scrubber to resume afterward.
    log_corruption: Option<Box<Scrubber>>,
    long_views: LongViews,
    compacting_since: Option<Instant>,
    /// The pending compaction has stopped writes, which is logged once.
    was_compaction_behind: bool,
    /// A caller waits until the pending compaction has removed its records.
    is_compaction_awaited: bool,
    /// As readers were last told.
    is_erasing: bool,
    /// The log is durable up to this index.
    log_durable: u64,
    /// A checkpoint that waits until the log is durable up to its applied index (rule checkpoint-after-log).
    held_checkpoint: Option<(u64, BackgroundWrite)>,
    /// The dirty bytes at which writes are rejected. The simulation lowers it.
    pub full_bytes: usize,
    memory_follower: Option<MemoryFollower>,
    compacted_records: u64,
    space: DatabaseSpace,
    /// Replaces the threads in a simulation.
    #[cfg(feature = "testing")]
    pub inline: super::inline::Inline,
}

impl Maintainer {
    /// Starts the writer and the two background threads.
    #[doc(hidden)]
    pub fn spawn(
        options: Options,
        clock: Clock,
        memory: Arc<MemoryPressure>,
        observer: Arc<dyn Observer>,
    ) -> io::Result<Maintainer> {
        let mut maintainer =
            Maintainer::with_background(options, clock, memory, observer, Background::with_threads()?);
        maintainer.writer.keep_thread().map(|()| maintainer)
    }

    /// The first write starts the writer thread, which calls `wake` after each one. The caller runs the worker,
    /// which also writes while that thread cannot start.
    pub(crate) fn with_worker(
        options: Options,
        clock: Clock,
        observer: Arc<dyn Observer>,
        wake: impl Fn() + Send + Sync + 'static,
    ) -> (Maintainer, Worker) {
        let (background, mut worker) = Background::without_thread();
        let maintainer = Maintainer::with_background(options, clock, Arc::default(), observer, background);
        maintainer.writer.on_done(wake);
        worker.write = Some(maintainer.writer.fallback());
        (maintainer, worker)
    }

    fn with_background(
        options: Options,
        clock: Clock,
        memory: Arc<MemoryPressure>,
        observer: Arc<dyn Observer>,
        background: Background,
    ) -> Maintainer {
        let Options { checkpoints, auto_defragment, scrub, long_view } = options;
        let now = clock();
        let scrubber =
            scrub.map(|parts| Box::new(Scrubber::new(parts, Arc::clone(&clock), Arc::clone(&observer))));
        let engine =
            engine::Maintainer::new(checkpoints, auto_defragment.then(|| AutoDefragment::new(now)), now);
        let writes = Arc::clone(&observer);
        let writer = BackgroundWriter::on_demand(engine.rate(), move |event| writes.writer(event));
        Maintainer {
            engine,
            writer,
            background,
            wake: OnceLock::new(),
            scrubber,
            defragmented: None,
            erasure: Erasure::default(),
            log_corruption: None,
            long_views: LongViews::new(long_view, now),
            clock,
            observer,
            memory,
            compacting_since: None,
            was_compaction_behind: false,
            is_compaction_awaited: false,
            is_erasing: false,
            log_durable: u64::MAX,
            held_checkpoint: None,
            full_bytes: checkpoints.full(),
            memory_follower: None,
            compacted_records: 0,
            space: DatabaseSpace::default(),
            #[cfg(feature = "testing")]
            inline: Default::default(),
        }
    }

    /// Has the threads call `wake` whenever they have a result for the next iteration. So does any thread that verifies
    /// a page while no timer runs for the expiry. Only the first call counts.
    #[doc(hidden)]
    pub fn on_done(&self, wake: impl Fn() + Clone + Send + Sync + 'static) {
        self.background.on_done.get_or_init(|| Box::new(wake.clone()));
        self.wake.get_or_init(|| Arc::new(wake.clone()));
        self.writer.on_done(wake);
    }

    /// Requests a defragmentation, which also erases deleted data. A request during a run is served by that run.
    pub fn defragment(&mut self) {
        self.erasure.request();
        self.engine.defragment();
    }

    /// Whether a defragmentation is requested or running.
    pub fn is_defragmenting(&self) -> bool {
        self.engine.is_defragmenting() || self.erasure.is_running()
    }

    /// Stops a defragmentation, and returns how long it ran.
    pub fn stop_defragmenting(&mut self) -> Option<Duration> {
        self.erasure.stop();
        self.engine.stop_defragmenting((self.clock)())
    }

    /// The defragmentation that has ended since the last call, if any. A requested one ends when the log and the pages
    /// of older views are erased too.
    pub fn take_defragmented(&mut self) -> Option<DefragmentFinished> {
        self.defragmented.take_if(|_| !self.erasure.is_running() && !self.engine.is_erasing())
    }

    /// See [`entries::Maintain::take_log_erasure_request`].
    #[doc(hidden)]
    pub fn take_log_erasure_request(&mut self) -> bool {
        self.erasure.take_log_request()
    }

    /// See [`entries::Maintain::log_erased`].
    #[doc(hidden)]
    pub fn log_erased(&mut self, result: Result<(), String>) {
        self.erasure.log_erased(result);
    }

    /// Why the last requested defragmentation has left deleted data, if it has.
    #[doc(hidden)]
    pub fn erasure_failure(&self) -> Option<ErasureFailure> {
        let of_log = || self.erasure.log_failure.clone().map(ErasureFailure::Log);
        self.engine.is_erasure_incomplete().then_some(ErasureFailure::Database).or_else(of_log)
    }

    /// Ends the threads and waits for them. Dropping does not wait for the one that only reads.
    pub fn join(mut self) {
        self.join_on_drop();
    }

    /// Makes a drop wait for the threads that only read, for a caller that must outlive them.
    #[doc(hidden)]
    pub fn join_on_drop(&mut self) {
        self.background.joins_on_drop = true;
    }

    /// Computes the hash at a compaction in the background. Compacted records stay until it is done.
    pub fn hash(&mut self, reader: Reader, revision: i64, hashes: Arc<CompactionHashes>) {
        #[cfg(feature = "testing")]
        if self.inline.is_on() {
            // The next iteration reports corruption.
            return drop(hashes.compute(reader.view(), &reader, revision));
        }
        self.background.hash(reader.view(), reader, revision, hashes);
    }

    /// The rest of the compaction runs at the priority of requests.
    pub(crate) fn prioritize_compaction(&mut self) {
        self.is_compaction_awaited = true;
        self.background.is_urgent = true;
    }

    /// Whether a compaction's hash is being computed.
    pub fn is_hashing(&self) -> bool {
        self.background.is_hashing()
    }

    /// From now on, the limits that depend on the memory of the process follow its changes.
    #[doc(hidden)]
    pub fn follow_memory(&mut self, follower: MemoryFollower) {
        self.memory_follower = Some(follower);
    }

    fn adjust_to_memory(&mut self, store: &Store, now: Instant) {
        let Some(follower) = &mut self.memory_follower else { return };
        let Some(bytes) = follower.poll(now) else { return };
        store.set_process_memory(bytes);
        if follower.sets_checkpoints {
            let dirty_bytes = CheckpointPolicy::dirty_bytes_for(bytes);
            self.engine.set_dirty_bytes(dirty_bytes);
            self.full_bytes = CheckpointPolicy { dirty_bytes, ..CheckpointPolicy::default() }.full();
        }
    }

    /// The dirty bytes at which writes are rejected.
    fn limit(&self, store: &Store) -> usize {
        self.full_bytes.min(store.max_dirty_bytes())
    }

    /// Whether the member accepts no entries that add data, because too much dirty data is in memory or the history is
    /// at its hard limit. A leader that stays full transfers its leadership.
    pub fn is_full(&self, store: &Store) -> bool {
        store.checkpoint_backlog().dirty_bytes >= self.limit(store)
            || self.engine.is_history_at_hard_limit(store)
    }

    /// Whether the member's own callers must wait. Unlike [`Maintainer::is_full`], it includes the short stops for a
    /// compaction, which another leader would have too.
    pub(crate) fn stops_writes(&self, store: &Store) -> bool {
        self.is_full(store) || self.engine.is_compaction_behind(store)
    }

    /// Whether the member also rejects writes that free space.
    pub fn is_exhausted(&self, store: &Store) -> bool {
        store.checkpoint_backlog().dirty_bytes / 2 >= self.limit(store)
    }

    /// While the database's disk is full: the bytes that writes may still add. See `space`.
    pub fn memory_left_on_full_disk(&self, store: &Store) -> Option<u64> {
        DatabaseSpace::room(store, &self.engine, self.limit(store))
    }

    /// Whether the last checkpoint found no space.
    pub(crate) fn is_out_of_space(&self) -> bool {
        self.engine.is_out_of_space()
    }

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
        let is_erasing = self.erasure.is_running() || self.engine.is_erasing();
        if std::mem::replace(&mut self.is_erasing, is_erasing) != is_erasing {
            store.reader().set_erasing(is_erasing);
        }
        self.is_compaction_awaited &= store.compaction_pending() || self.is_hashing();
        self.background.is_overdue = self.engine.is_compaction_overdue(store);
        self.background.is_urgent =
            self.is_compaction_awaited || is_erasing || self.is_out_of_space() || self.background.is_overdue;
        let mut read = None;
        while let Some(completion) = self.background.collect()? {
            match completion {
                Completion::Warmed(ahead) => read = Some(ahead),
                Completion::Damaged(corruption, scrubber) => self.handle_corruption(corruption, scrubber)?,
            }
        }
        let now = (self.clock)();
        self.adjust_to_memory(store, now);
        let lacks_address_space = store.checkpoint_backlog().dirty_bytes / 2 >= store.max_dirty_bytes();
        self.background.observe_removal(store.compaction_pending(), || (self.clock)());
        let given = MaintenanceInput {
            written: if lacks_address_space { self.writer.wait() } else { self.writer.finished() },
            read,
            holds_compaction: self.background.is_hashing(),
            wants_checkpoint: self.log_corruption.is_some()
                || self.erasure.needs_checkpoints()
                || wants_checkpoint,
        };
        #[cfg(feature = "testing")]
        let given = self.inline.give(given, store)?;
        let mut turn = self.engine.step(store, given, &mut || (self.clock)())?;
        self.observer.stepped(&turn);
        self.writer.share_device(self.engine.should_share_device(store));
        if let Some(checkpoint) = turn.write.take_if(|write| matches!(write, BackgroundWrite::Checkpoint(_)))
        {
            self.held_checkpoint = Some((store.applied().index, checkpoint));
        }
        turn.write = turn.write.or_else(|| self.release_checkpoint());
        #[cfg(feature = "testing")]
        let turn = self.inline.take(turn);
        if self.memory.set_with_cause(turn.memory, self.engine.is_pressure_due_to_compaction()) {
            self.observer.event(Event::MemoryLoad);
        }
        self.was_compaction_behind &= store.compaction_pending();
        if !self.was_compaction_behind && self.engine.is_compaction_behind(store) {
            self.was_compaction_behind = true;
            tracing::warn!(
                compact_revision = store.compact_revision(),
                "history grows faster than compaction removes it; writes that add data are slowed until it catches up"
            );
        }
        // The rest of the views' limit is for the time until their readers have ended.
        store.expire_views(self.limit(store) as u64 / 4 * 3);
        self.space.log_changes(store, sizes);
        if self.long_views.is_due(now) {
            self.report_long_views(store, now);
        }
        Ok(self.handle_outcome(turn, store, sizes))
    }

    /// See [`engine::Maintainer::time_to_next_step`]. A held checkpoint needs a write of the log at once.
    pub(crate) fn time_to_next_step(&self, max_backoff: Duration) -> Option<Duration> {
        if self.holds_checkpoint() {
            Some(Duration::ZERO)
        } else {
            self.engine.time_to_next_step(max_backoff)
        }
    }

    /// For how long no iteration is needed after the last one, unless entries are applied or a thread calls `wake`.
    #[doc(hidden)]
    pub fn maintenance_delay(&self) -> Duration {
        let is_busy = self.holds_checkpoint()
            || self.is_hashing()
            || self.is_defragmenting()
            || self.is_erasing
            || self.defragmented.is_some()
            || self.scrubber.is_some()
            || self.log_corruption.is_some()
            || self.long_views.has_views();
        if is_busy { Duration::ZERO } else { self.engine.idle_time((self.clock)()) }
    }

    /// See [`engine::Maintainer::memory_read_ahead`].
    pub(crate) fn populate_memory(&mut self, store: &mut Store) {
        if let Some(ahead) = self.engine.memory_read_ahead(store) {
            self.background.warm(ahead, store.reader());
        }
    }

    /// See [`engine::Maintainer::compact_while_waiting`].
    pub(crate) fn compact_while_waiting(&mut self, store: &mut Store) -> Result<bool, engine::Error> {
        Ok(!self.is_hashing() && self.engine.compact_while_waiting(store, &mut || (self.clock)())?)
    }

    /// The log is durable up to `index`, so a checkpoint may include it.
    pub fn log_durable(&mut self, index: u64) {
        self.log_durable = index;
    }

    /// Whether a checkpoint waits for [`Maintainer::log_durable`].
    pub(crate) fn holds_checkpoint(&self) -> bool {
        self.held_checkpoint.is_some()
    }

    /// A member applies entries that only a quorum of others has written. A crash must not leave them in the database
    /// without the log.
    fn release_checkpoint(&mut self) -> Option<BackgroundWrite> {
        let durable = self.log_durable;
        fault!(Mutant::CheckpointAheadOfLog, let durable = u64::MAX);
        self.held_checkpoint.take_if(|(applied, _)| *applied <= durable).map(|(_, checkpoint)| checkpoint)
    }

    /// Writes a last checkpoint, so that the database file is complete without the log. A full disk is no error, because
    /// the log has every entry.
    pub fn checkpoint_before_stop(&mut self, store: &mut Store) -> Result<(), Error> {
        store.check_corruption()?;
        if store.applied().index == 0 || store.applied().index > self.log_durable {
            return Ok(());
        }
        if let Some(checkpoint) = self.release_checkpoint() {
            self.writer.begin(checkpoint);
        }
        let mut outcome = self.engine.finish(store, self.writer.wait(), (self.clock)())?;
        store.publish();
        if let Some(checkpoint) = self.engine.begin_checkpoint(store, (self.clock)()) {
            let written = checkpoint.run(&mut |_| ());
            outcome = self.engine.finish(store, Some(written), (self.clock)())?;
        }
        match outcome {
            Some(BackgroundWriteOutcome::NoSpace { error, .. }) => {
                tracing::warn!(%error, "no space for a last checkpoint; the newest changes are only in the log");
            }
            Some(outcome) => self.log_write_outcome(&outcome, store),
            None => {}
        }
        Ok(())
    }

    /// Records the outcome of an iteration, and passes its background work to the threads.
    fn handle_outcome(&mut self, turn: MaintenanceOutput, store: &Store, sizes: &StoreSizes) -> Maintenance {
        let mut maintenance = Maintenance { again_soon: turn.again, ..Maintenance::default() };
        if let Some(writing) = turn.write {
            self.writer.begin(writing);
        }
        if let Some(ahead) = turn.read {
            self.background.warm(ahead, store.reader());
        }
        let next = store.durable_applied().index + 1;
        if let Some(taken) = turn.taken {
            maintenance.short_of_space =
                matches!(taken, BackgroundWriteOutcome::NoRoom | BackgroundWriteOutcome::NoSpace { .. });
            maintenance.release_before =
                matches!(taken, BackgroundWriteOutcome::Checkpoint { .. }).then_some(next);
            self.log_write_outcome(&taken, store);
        }
        if self.log_corruption.is_some() {
            maintenance.log_damaged = true;
            // Repeat this in every iteration: only the log's owner knows whether the checkpoint covers all its entries.
            maintenance.release_before = Some(next);
        }
        turn.defragmenting.into_iter().for_each(events::storage::defragmenting);
        if let Some(run) = turn.defragmented {
            // Update the size first: a caller that was rejected for the quota retries immediately.
            sizes.set(store);
            events::storage::defragmented(&run);
            self.defragmented = Some(run);
            self.erasure.database_defragmented();
        }
        if self.erasure.needs_checkpoints() {
            maintenance.release_before = Some(next);
        }
        let timed = turn.slices.iter().find(|slice| slice.work == SliceKind::Compact);
        if let (Some(slice), Some(timed)) = (turn.compacted, timed) {
            self.count_compaction(slice, timed, store, sizes);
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

    /// The corrupt part of the log is no longer needed.
    pub fn log_restarted(&mut self) {
        if let Some(mut scrubber) = self.log_corruption.take() {
            tracing::warn!(
                "the state is stored and the log begun anew, nothing is lost; the disk should be looked at"
            );
            scrubber.restart();
            self.scrubber = Some(scrubber);
            self.observer.event(Event::LogRenewed);
        }
    }

    fn report_long_views(&mut self, store: &Store, now: Instant) {
        self.observer.held_by_views(store.held_bytes());
        for (view, age) in self.long_views.poll(store.held_views(), now) {
            tracing::warn!(
                revision = view.revision,
                current_revision = store.revision(),
                ?age,
                "a view of the store is held for long: what it sees can't be used again"
            );
            self.observer.event(Event::LongView { revision: view.revision });
        }
    }

    fn count_compaction(&mut self, slice: Slice, timed: &TimedSlice, store: &Store, sizes: &StoreSizes) {
        self.compacted_records += slice.removed as u64;
        let since = *self.compacting_since.get_or_insert(timed.began);
        let total = slice.done.then(|| timed.ended - since);
        self.observer.compacted(slice.removed as u64, timed.ended - timed.began, total);
        if let Some(took) = total {
            self.compacting_since = None;
            let removed = std::mem::take(&mut self.compacted_records);
            events::storage::compaction_finished(
                store.compact_revision(),
                took,
                removed,
                sizes.file_bytes(),
                sizes.in_use_bytes(),
            );
        }
    }

    fn log_write_outcome(&self, taken: &BackgroundWriteOutcome, store: &Store) {
        match taken {
            BackgroundWriteOutcome::Checkpoint { had_no_space } => {
                if *had_no_space {
                    tracing::info!("there is space to store the state again");
                }
                events::storage::checkpoint_written(store.durable_applied());
            }
            BackgroundWriteOutcome::NoSpace { error, retry_in, is_first } => {
                self.observer.checkpoint_without_space();
                if *is_first {
                    tracing::error!(%error, ?retry_in, "no space to store the state: what was written since stays in memory and log");
                } else {
                    tracing::debug!(%error, ?retry_in, "still no space to store the state");
                }
            }
            BackgroundWriteOutcome::NoRoom => self.observer.checkpoint_without_space(),
            BackgroundWriteOutcome::Extents => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::maintenance::LONG_VIEW_THRESHOLD;

    #[test]
    fn the_writer_shares_the_device_while_a_light_load_lasts() {
        let file = engine::OsFile::new(fake_disk::memory_file());
        let mut store = Store::open(Arc::new(file), engine::Options::default()).unwrap();
        let options = Options {
            checkpoints: CheckpointPolicy::default(),
            auto_defragment: false,
            scrub: None,
            long_view: LONG_VIEW_THRESHOLD,
        };
        let start = Instant::now();
        let (mut maintainer, _worker) =
            Maintainer::with_worker(options, Arc::new(move || start), Arc::new(()), || ());
        for (second, has_put) in [(0, false), (1, true), (2, false)] {
            if has_put {
                let mut write = store.begin();
                write.put(b"key", b"value", 0).unwrap();
                write.finish().unwrap();
                store.publish();
            }
            maintainer.clock = Arc::new(move || start + Duration::from_secs(second));
            maintainer.turn(&mut store, &StoreSizes::default(), false).unwrap();
            assert_eq!(maintainer.writer.shares_device(), has_put, "second {second}");
        }
    }
}
