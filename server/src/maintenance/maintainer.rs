//! Runs the engine's maintenance slices in the apply stage, and reports them to the metrics and the log.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use engine::{
    AutoDefragment, BackgroundWrite, BackgroundWriteOutcome, BackgroundWriter, CheckpointPolicy,
    MaintenanceInput, MaintenanceOutput, Reader, Slice, SliceKind, Store, TimedSlice, WriterEvent,
};
use mutants::fault;
use replication::Maintenance;

use super::background::{Background, Completion};
use super::defragment::{DefragmentCalls, DefragmentRequests};
use super::error::Error;
use super::events::{Event, Events};
use super::long_views::LongViews;
use super::memory_pressure::MemoryPressure;
use super::priority;
use super::scrub::{Corruption, ScrubParts, Scrubber};
use crate::kv::{CompactionHashes, Quota, StoreSizes};
use crate::lease::Clock;
use crate::logging::events;
use crate::metrics::Metrics;

/// The components of a [`Maintainer`].
pub struct Parts {
    /// When to checkpoint.
    pub checkpoints: CheckpointPolicy,
    /// Whether to defragment automatically.
    pub auto_defragment: bool,
    /// What to scrub, if scrubbing is on.
    pub scrub: Option<ScrubParts>,
    /// The clock.
    pub clock: Clock,
    /// The member's metrics.
    pub metrics: Arc<Metrics>,
    /// Publishes the memory pressure.
    pub gauge: Arc<MemoryPressure>,
    /// The queue of Defragment calls.
    pub defragments: Arc<DefragmentRequests>,
    /// A view that is held for this long causes a warning.
    pub long_view: Duration,
    /// Receives maintenance events.
    pub events: Events,
}

/// Runs checkpoints, compaction, defragmentation and scrubbing.
pub struct Maintainer {
    keeper: engine::Maintainer,
    writer: BackgroundWriter,
    writes: wal::SyncMonitor,
    background: Background,
    /// Started at the next iteration, because the log may not be open before the first.
    scrubber: Option<Box<Scrubber>>,
    clock: Clock,
    metrics: Arc<Metrics>,
    gauge: Arc<MemoryPressure>,
    callers: DefragmentCalls,
    /// Set while the log is corrupt and not restarted yet. Holds the scrubber to resume afterward.
    log_corruption: Option<Box<Scrubber>>,
    events: Events,
    long_views: LongViews,
    compacting_since: Option<Instant>,
    /// The log is durable up to this index.
    log_durable: u64,
    /// A checkpoint that waits until the log is durable up to its applied index.
    held_checkpoint: Option<(u64, BackgroundWrite)>,
    /// The dirty bytes at which writes are rejected. The simulation lowers it.
    pub(crate) full_bytes: usize,
    compacted_records: u64,
    #[cfg(test)]
    pub(crate) inline: super::inline::Inline,
}

impl Maintainer {
    /// Starts the writer and background threads.
    pub fn start(parts: Parts) -> io::Result<Maintainer> {
        let Parts {
            checkpoints,
            auto_defragment,
            scrub,
            clock,
            metrics,
            gauge,
            defragments,
            long_view,
            events,
        } = parts;
        let now = clock();
        let scrubber = scrub.map(|parts| {
            Box::new(Scrubber::new(parts, Arc::clone(&clock), Arc::clone(&metrics), Arc::clone(&events)))
        });
        let keeper =
            engine::Maintainer::new(checkpoints, auto_defragment.then(|| AutoDefragment::new(now)), now);
        let duration = metrics.disk_backend_commit_duration_seconds.clone();
        let writes = wal::SyncMonitor::default();
        let (watch, seen, time) = (writes.clone(), writes.clone(), Arc::clone(&clock));
        metrics.on_scrape(move |families| {
            let waits = seen.in_flight(time()).unwrap_or_default();
            families.database_stall_seconds.set(waits.as_secs_f64());
        });
        let writer = BackgroundWriter::start(
            "graven-writer",
            keeper.rate(),
            || priority::lower(priority::WRITER),
            move |event| match event {
                WriterEvent::Waits(now) => watch.begin(now),
                WriterEvent::Waited(latency) => watch.end(latency),
                WriterEvent::Checkpoint(took) => duration.observe(took.as_secs_f64()),
            },
        )?;
        Ok(Maintainer {
            keeper,
            writer,
            writes,
            background: Background::start()?,
            scrubber,
            callers: DefragmentCalls::new(defragments, Arc::clone(&metrics), Arc::clone(&events)),
            log_corruption: None,
            long_views: LongViews::new(long_view, now),
            events,
            clock,
            metrics,
            gauge,
            compacting_since: None,
            log_durable: u64::MAX,
            held_checkpoint: None,
            full_bytes: checkpoints.full(),
            compacted_records: 0,
            #[cfg(test)]
            inline: Default::default(),
        })
    }

    /// Observes the database's writes, for a watchdog.
    pub fn writes(&self) -> wal::SyncMonitor {
        self.writes.clone()
    }

    /// Computes the hash at a compaction in the background. Compacted records stay until it is done.
    pub(crate) fn hash(&mut self, reader: Reader, revision: i64, hashes: Arc<CompactionHashes>) {
        #[cfg(test)]
        if self.inline.is_on() {
            // The next iteration reports corruption.
            return drop(hashes.compute(reader.view(), &reader, revision));
        }
        self.background.hash(reader.view(), reader, revision, hashes);
    }

    pub(crate) fn is_hashing(&self) -> bool {
        self.background.is_hashing()
    }

    /// Whether so much dirty data is in memory that the member rejects writes.
    pub(crate) fn is_full(&self, store: &Store) -> bool {
        store.checkpoint_backlog().dirty_bytes >= self.full_bytes
    }

    /// Whether the member also rejects writes that free space.
    pub(crate) fn is_exhausted(&self, store: &Store) -> bool {
        store.checkpoint_backlog().dirty_bytes / 2 >= self.full_bytes
    }

    /// While checkpoints fail for lack of space: the bytes until memory is full, less an eighth for entries in flight.
    pub(crate) fn memory_left_on_full_disk(&self, store: &Store) -> Option<u64> {
        let left = || (self.full_bytes / 8 * 7).saturating_sub(store.checkpoint_backlog().dirty_bytes) as u64;
        self.keeper.is_out_of_space().then(left)
    }

    /// One iteration, of about a millisecond at most.
    pub(crate) fn turn(&mut self, store: &mut Store, quota: &Quota) -> Result<Maintenance, Error> {
        if let Some(scrubber) = self.scrubber.take() {
            self.background.scrub(scrubber);
        }
        let mut read = None;
        while let Some(completion) = self.background.collect()? {
            match completion {
                Completion::Warmed(ahead) => read = Some(ahead),
                Completion::Damaged(corruption, scrubber) => self.handle_corruption(corruption, scrubber)?,
            }
        }
        let now = (self.clock)();
        self.callers.poll(&mut self.keeper, now);
        let given = MaintenanceInput {
            written: self.writer.finished(),
            read,
            holds_compaction: self.background.is_hashing(),
            wants_checkpoint: self.log_corruption.is_some()
                || quota.wants_checkpoint(store.checkpoint_backlog()),
        };
        #[cfg(test)]
        let given = self.inline.give(given, store)?;
        let mut turn = self.keeper.step(store, given, &mut || (self.clock)())?;
        if let Some(checkpoint) = turn.write.take_if(|write| matches!(write, BackgroundWrite::Checkpoint(_)))
        {
            self.held_checkpoint = Some((store.applied().index, checkpoint));
        }
        turn.write = turn.write.or_else(|| self.release_checkpoint());
        #[cfg(test)]
        let turn = self.inline.take(turn);
        if self.gauge.set(turn.memory) {
            (self.events)(Event::MemoryLoad);
        }
        if self.long_views.is_due(now) {
            self.report_long_views(store, now);
        }
        Ok(self.handle_outcome(turn, store, quota.sizes()))
    }

    pub(crate) fn log_durable(&mut self, index: u64) {
        self.log_durable = index;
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
    pub(crate) fn checkpoint_before_stop(&mut self, store: &mut Store) -> Result<(), Error> {
        store.check_corruption()?;
        if store.applied().index == 0 || store.applied().index > self.log_durable {
            return Ok(());
        }
        if let Some(checkpoint) = self.release_checkpoint() {
            self.writer.begin(checkpoint);
        }
        let mut outcome = self.keeper.finish(store, self.writer.wait(), (self.clock)())?;
        store.publish();
        if let Some(checkpoint) = self.keeper.begin_checkpoint(store, (self.clock)()) {
            let written = checkpoint.run(&mut |_| ());
            outcome = self.keeper.finish(store, Some(written), (self.clock)())?;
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
        turn.defragmenting.into_iter().for_each(DefragmentCalls::begun);
        if let Some(run) = turn.defragmented {
            // Update the size first: a caller that was rejected for the quota retries immediately.
            sizes.set(store);
            self.callers.ended(run);
        }
        let timed = turn.slices.iter().find(|slice| slice.work == SliceKind::Compact);
        if let (Some(slice), Some(timed)) = (turn.compacted, timed) {
            self.count_compaction(slice, timed, store, sizes);
        }
        maintenance
    }

    /// A corrupt database stops the member. A corrupt log is replaced; see `scrub`.
    fn handle_corruption(&mut self, corruption: Corruption, scrubber: Box<Scrubber>) -> Result<(), Error> {
        self.metrics.scrub_damage_total.inc();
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
    pub(crate) fn log_restarted(&mut self) {
        if let Some(mut scrubber) = self.log_corruption.take() {
            tracing::warn!(
                "the state is stored and the log begun anew, nothing is lost; the disk should be looked at"
            );
            self.metrics.log_renewals_total.inc();
            scrubber.restart();
            self.scrubber = Some(scrubber);
            (self.events)(Event::LogRenewed);
        }
    }

    fn report_long_views(&mut self, store: &Store, now: Instant) {
        self.metrics.held_by_views_bytes.set(i64::try_from(store.held_bytes()).unwrap_or(i64::MAX));
        for (view, age) in self.long_views.poll(store.held_views(), now) {
            self.metrics.long_views_total.inc();
            tracing::warn!(
                revision = view.revision,
                current_revision = store.revision(),
                ?age,
                "a view of the store is held for long: what it sees can't be used again"
            );
            (self.events)(Event::LongView { revision: view.revision });
        }
    }

    fn count_compaction(&mut self, slice: Slice, timed: &TimedSlice, store: &Store, sizes: &StoreSizes) {
        self.compacted_records += slice.removed as u64;
        let since = *self.compacting_since.get_or_insert(timed.began);
        let milliseconds = |since: Instant| (timed.ended - since).as_millis() as f64;
        self.metrics.debugging_mvcc_db_compaction_keys_total.inc_by(slice.removed as u64);
        self.metrics
            .debugging_mvcc_db_compaction_pause_duration_milliseconds
            .observe(milliseconds(timed.began));
        if slice.done {
            self.compacting_since = None;
            let total = milliseconds(since);
            self.metrics.debugging_mvcc_db_compaction_total_duration_milliseconds.observe(total);
            self.metrics.compaction_ended();
            let (took, removed) = (timed.ended - since, std::mem::take(&mut self.compacted_records));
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
                self.metrics.checkpoint_no_space_total.inc();
                if *is_first {
                    tracing::error!(%error, ?retry_in, "no space to store the state: what was written since stays in memory and log");
                } else {
                    tracing::debug!(%error, ?retry_in, "still no space to store the state");
                }
            }
            BackgroundWriteOutcome::Extents | BackgroundWriteOutcome::NoRoom => {}
        }
    }
}
