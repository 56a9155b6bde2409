//! Maintainer as the driver does it: the engine's turns, counted and told.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use engine::{
    AutoDefragment, CheckpointPolicy, Given, Keeper, Load, Reader, Slice, Store, Taken, Timed, Told, Turn,
    Work, Writer,
};
use replication::Maintenance;

use super::background::{Background, Completion};
use super::defragment::{DefragmentCalls, DefragmentRequests};
use super::error::Error;
use super::events::{Event, Events};
use super::long_views::LongViews;
use super::memory_pressure::MemoryPressure;
use super::priority;
use super::scrub::{Corruption, ScrubParts, Scrubber};
use crate::kv::{CompactionHashes, StoreSizes};
use crate::lease::Clock;
use crate::metrics::Metrics;

/// What upkeep works with besides the store.
pub struct Parts {
    /// When to store the state.
    pub checkpoints: CheckpointPolicy,
    /// Whether the engine's file is kept small without being asked.
    pub auto_defragment: bool,
    /// What is read again and verified, if anything.
    pub scrub: Option<ScrubParts>,
    /// The time.
    pub clock: Clock,
    /// Where it is counted.
    pub metrics: Arc<Metrics>,
    /// Where everybody finds how full memory is.
    pub gauge: Arc<MemoryPressure>,
    /// Who asks for the file to be defragmented.
    pub defragments: Arc<DefragmentRequests>,
    /// From when on a view that somebody holds is told.
    pub long_view: Duration,
    /// Who wants to know what has come to its end.
    pub events: Events,
}

/// Keeps the store small and its log short.
pub struct Maintainer {
    keeper: Keeper,
    writer: Writer,
    writes: wal::Watch,
    background: Background,
    /// Waits for the next turn: before the first, the log may not be open.
    scrubber: Option<Box<Scrubber>>,
    clock: Clock,
    metrics: Arc<Metrics>,
    gauge: Arc<MemoryPressure>,
    callers: DefragmentCalls,
    /// The log is damaged and has not begun anew yet; what goes on reading once it has.
    log_corruption: Option<Box<Scrubber>>,
    events: Events,
    long_views: LongViews,
    compacting_since: Option<Instant>,
    #[cfg(test)]
    pub(crate) inline: super::inline::Inline,
}

impl Maintainer {
    /// Starts the threads that belong to it.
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
        let keeper = Keeper::new(checkpoints, auto_defragment.then(|| AutoDefragment::new(now)), now);
        let duration = metrics.disk_backend_commit_duration_seconds.clone();
        let writes = wal::Watch::default();
        let (watch, seen, time) = (writes.clone(), writes.clone(), Arc::clone(&clock));
        metrics.on_scrape(move |families| {
            let waits = seen.in_flight(time()).unwrap_or_default();
            families.database_stall_seconds.set(waits.as_secs_f64());
        });
        let writer = Writer::start(
            "graven-writer",
            keeper.rate(),
            || priority::lower(priority::WRITER),
            move |told| match told {
                Told::Waits(now) => watch.begin(now),
                Told::Waited(latency) => watch.end(latency),
                Told::Checkpoint(took) => duration.observe(took.as_secs_f64()),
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
            #[cfg(test)]
            inline: Default::default(),
        })
    }

    /// What the database's disk is asked to write, for a watchdog.
    pub fn writes(&self) -> wal::Watch {
        self.writes.clone()
    }

    /// Computes the hash at a compaction, in the background. What the compaction makes useless stays until then.
    pub(crate) fn hash(&mut self, reader: Reader, revision: i64, hashes: Arc<CompactionHashes>) {
        #[cfg(test)]
        if self.inline.is_on() {
            return hashes.compute(reader.view(), &reader, revision).expect("a sound store");
        }
        self.background.hash(reader.view(), reader, revision, hashes);
    }

    /// Whether a hash is being computed.
    pub(crate) fn is_hashing(&self) -> bool {
        self.background.is_hashing()
    }

    /// Whether so many changes are in memory that a running member takes no more.
    pub(crate) fn is_full(&self, store: &Store) -> bool {
        self.keeper.load(store.checkpoint_due().dirty_bytes) >= Load::Full
    }

    /// One turn, at most about a millisecond.
    pub(crate) fn turn(&mut self, store: &mut Store, sizes: &StoreSizes) -> Result<Maintenance, Error> {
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
        let given = Given {
            written: self.writer.finished(),
            read,
            holds_compaction: self.background.is_hashing(),
            wants_checkpoint: self.log_corruption.is_some(),
        };
        #[cfg(test)]
        let given = self.inline.give(given, store)?;
        let turn = self.keeper.turn(store, given, &mut || (self.clock)())?;
        #[cfg(test)]
        let turn = self.inline.take(turn);
        if self.gauge.set(turn.memory) {
            (self.events)(Event::MemoryLoad);
        }
        if self.long_views.is_due(now) {
            self.report_long_views(store, now);
        }
        Ok(self.handle_outcome(turn, store, sizes))
    }

    /// Counts and tells what has happened, and hands over what is to be done beside the next turns.
    fn handle_outcome(&mut self, turn: Turn, store: &Store, sizes: &StoreSizes) -> Maintenance {
        let mut maintenance = Maintenance { again_soon: turn.again, ..Maintenance::default() };
        if let Some(writing) = turn.write {
            self.writer.begin(writing);
        }
        if let Some(ahead) = turn.read {
            self.background.warm(ahead, store.reader());
        }
        let next = store.durable_applied().index + 1;
        if let Some(taken) = turn.taken {
            maintenance.short_of_space = matches!(taken, Taken::NoRoom | Taken::NoSpace { .. });
            maintenance.release_before = matches!(taken, Taken::Checkpoint { .. }).then_some(next);
            self.log_write_outcome(&taken, store);
        }
        if self.log_corruption.is_some() {
            maintenance.log_damaged = true;
            // Again in every turn: nobody but the log's owner knows whether that is all there is in it.
            maintenance.release_before = Some(next);
        }
        turn.defragmenting.into_iter().for_each(DefragmentCalls::begun);
        if let Some(run) = turn.defragmented {
            // Whoever waits may have been refused for the old size, and tries again now.
            sizes.set(store);
            self.callers.ended(run);
        }
        let timed = turn.slices.iter().find(|slice| slice.work == Work::Compact);
        if let (Some(slice), Some(timed)) = (turn.compacted, timed) {
            self.count_compaction(slice, timed, store);
        }
        maintenance
    }

    /// The engine's damage stops the member at once; the log is replaced: see `scrub`.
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

    /// None of the log's damaged bytes are needed any more.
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

    fn count_compaction(&mut self, slice: Slice, timed: &Timed, store: &Store) {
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
            tracing::info!(compact_revision = store.compact_revision(), "finished scheduled compaction");
        }
    }

    fn log_write_outcome(&self, taken: &Taken, store: &Store) {
        match taken {
            Taken::Checkpoint { had_no_space } => {
                if *had_no_space {
                    tracing::info!("there is space to store the state again");
                }
                let durable = store.durable_applied();
                tracing::info!(index = durable.index, term = durable.term, "saved snapshot");
            }
            Taken::NoSpace { error, retry_in, is_first } => {
                self.metrics.checkpoint_no_space_total.inc();
                if *is_first {
                    tracing::error!(%error, ?retry_in, "no space to store the state: what was written since stays in memory and log");
                } else {
                    tracing::debug!(%error, ?retry_in, "still no space to store the state");
                }
            }
            Taken::Extents | Taken::NoRoom => {}
        }
    }
}
