//! The maintainer: its state, its threads, and the requests of its owner.
//!
//! One step is in `maintainer/step.rs`. The other files of that folder order checkpoints after the log, limit the
//! memory of changes, schedule erasures, and make the report and the log output.

mod auto_erasure;
mod checkpoints;
mod limits;
mod log_limit;
mod report;
mod step;

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use engine::{
    BackgroundWriter, CheckpointPolicy, DefragmentFinished, Goal, HeldView, Reader, Schedules, Store,
    Sweepers, WriteOutcome, WriterEvent,
};

use super::background::{Background, Worker};
use super::scrub::{ScrubParts, Scrubber};
use crate::kv::CompactionHashes;
use crate::lease::Clock;
use crate::memory::MemoryFollower;
use auto_erasure::AutoErasure;
use checkpoints::HeldCheckpoint;
use limits::ReplaySize;
use log_limit::LogLimit;
use step::Requests;

pub use limits::{MemoryEffect, MemoryPressure};
pub use report::{Compacted, Report, ThreadStats};

/// What a [`Maintainer`] does, and when.
pub struct Options {
    /// When to checkpoint.
    pub checkpoints: CheckpointPolicy,
    /// Whether to defragment and to erase automatically.
    pub auto_defragment: bool,
    /// What to scrub, if scrubbing is on.
    pub scrub: Option<ScrubParts>,
    /// A view that is held for this long causes a warning.
    pub long_view: Duration,
}

/// Runs checkpoints, compaction, defragmentation and scrubbing.
pub struct Maintainer {
    schedules: Schedules,
    writer: BackgroundWriter,
    sweepers: Sweepers,
    background: Background,
    /// Requests a step.
    wake: OnceLock<Arc<dyn Fn() + Send + Sync>>,
    /// Started at the next step, because the log may not be open before the first.
    scrubber: Option<Box<Scrubber>>,
    clock: Clock,
    stats: Arc<ThreadStats>,
    memory: Arc<MemoryPressure>,
    /// The outcome of the last background write, until a step reports it.
    written: Option<WriteOutcome>,
    /// The same for a defragmentation of the database.
    defragmented: Option<DefragmentFinished>,
    erasure: Erasure,
    auto_erasure: Option<AutoErasure>,
    /// Set while the log is corrupt and not restarted yet. Holds the scrubber to resume afterward.
    log_corruption: Option<Box<Scrubber>>,
    long_views: LongViews,
    /// The revision of the compaction whose end is reported next, and when its first slice began.
    compacting_since: Option<(i64, Instant)>,
    /// The pending compaction has stopped writes, which is logged once.
    was_compaction_behind: bool,
    /// A caller waits until the pending compaction has removed its records.
    is_compaction_awaited: bool,
    /// A thread of the library waits for a compaction, a checkpoint or a defragmentation.
    pub has_waiting_caller: bool,
    requests: Requests,
    /// As of the last step: the time until awaited work changes to full speed, which needs another step.
    full_speed_in: Option<Duration>,
    /// Whether deleted data is being erased, as readers were last told.
    is_erasing: bool,
    /// The log is durable up to this index.
    log_durable: u64,
    /// A checkpoint that waits until the log is durable up to its applied index (rule checkpoint-after-log).
    held_checkpoint: Option<HeldCheckpoint>,
    /// The dirty bytes at which writes are rejected. The simulation lowers it.
    pub full_bytes: usize,
    memory_follower: Option<MemoryFollower>,
    /// Only if other processes may read the store.
    replay_size: Option<ReplaySize>,
    /// Only in the library.
    log_limit: Option<LogLimit>,
    /// The records that the pending compaction has removed so far.
    compacted_records: u64,
    /// Those of the last call of [`Maintainer::hash`].
    hashes: Option<Arc<CompactionHashes>>,
    /// The last step found that the file cannot grow.
    is_disk_full: bool,
    /// Replaces the threads in a simulation.
    #[cfg(feature = "testing")]
    inline: Option<step::Inline>,
}

impl Maintainer {
    /// Starts the writer and the two background threads.
    pub fn spawn(options: Options, clock: Clock, memory: Arc<MemoryPressure>) -> io::Result<Maintainer> {
        let background = Background::with_threads()?;
        let mut maintainer = Maintainer::with_background(options, clock, memory, background);
        maintainer.writer.keep_thread()?;
        Ok(maintainer)
    }

    /// The first write starts the writer thread, which calls `wake` after each one. The caller runs the worker,
    /// which also writes while that thread cannot start.
    pub fn with_worker(
        options: Options,
        clock: Clock,
        wake: impl Fn() + Send + Sync + 'static,
    ) -> (Maintainer, Worker) {
        let (background, mut worker) = Background::without_thread();
        let maintainer = Maintainer::with_background(options, clock, Arc::default(), background);
        let wake = Arc::new(wake);
        let wake = move || wake();
        maintainer.sweepers.on_done(wake.clone());
        maintainer.writer.on_done(wake);
        worker.fallback_write = Some(maintainer.writer.fallback());
        (maintainer, worker)
    }

    fn with_background(
        options: Options,
        clock: Clock,
        memory: Arc<MemoryPressure>,
        background: Background,
    ) -> Maintainer {
        let Options { checkpoints, auto_defragment, scrub, long_view } = options;
        let now = clock();
        let stats = Arc::<ThreadStats>::default();
        let scrubber =
            scrub.map(|target| Box::new(Scrubber::new(target, Arc::clone(&clock), Arc::clone(&stats))));
        let mut schedules = Schedules::new(checkpoints, now);
        if auto_defragment {
            schedules.defragmenter.enable_automatic(now);
        }
        let writes = stats.writes.clone();
        let writer = BackgroundWriter::new(move |event| match event {
            WriterEvent::Waits(since) => writes.begin(since),
            WriterEvent::Waited(latency) => writes.end(latency),
        });
        Maintainer {
            schedules,
            writer,
            sweepers: Sweepers::default(),
            background,
            wake: OnceLock::new(),
            scrubber,
            defragmented: None,
            erasure: Erasure::default(),
            auto_erasure: auto_defragment.then(|| AutoErasure::new(now)),
            log_corruption: None,
            long_views: LongViews::new(long_view, now),
            clock,
            stats,
            memory,
            written: None,
            compacting_since: None,
            was_compaction_behind: false,
            is_compaction_awaited: false,
            has_waiting_caller: false,
            requests: Requests::new(now),
            full_speed_in: None,
            is_erasing: false,
            log_durable: u64::MAX,
            held_checkpoint: None,
            full_bytes: checkpoints.full(),
            memory_follower: None,
            replay_size: None,
            log_limit: None,
            compacted_records: 0,
            hashes: None,
            is_disk_full: false,
            #[cfg(feature = "testing")]
            inline: None,
        }
    }

    /// Has the threads call `wake` whenever they have a result for the next step. So does any thread that verifies
    /// a page while no timer runs for the expiry. Only the first call counts.
    pub fn on_done(&self, wake: impl Fn() + Clone + Send + Sync + 'static) {
        self.background.on_done.get_or_init(|| Box::new(wake.clone()));
        self.wake.get_or_init(|| Arc::new(wake.clone()));
        self.sweepers.on_done(wake.clone());
        self.writer.on_done(wake);
    }

    /// What the threads do between the steps.
    pub fn stats(&self) -> &Arc<ThreadStats> {
        &self.stats
    }

    /// Requests a defragmentation, which also erases deleted data. A request during a run is served by that run.
    pub fn defragment(&mut self) {
        self.erasure.is_requested = true;
        self.erasure.awaits_database = true;
        self.auto_erasure.iter_mut().for_each(AutoErasure::abandon);
        self.schedules.defragmenter.request(Goal::Erase);
    }

    /// Requests a defragmentation that only gives space back, like an automatic one without its rate limit.
    pub fn shrink(&mut self) {
        // It ends an automatic erasure, which begins again afterward.
        if !self.erasure.is_requested && std::mem::take(&mut self.erasure.awaits_database) {
            self.auto_erasure.iter_mut().for_each(AutoErasure::abandon);
        }
        self.schedules.defragmenter.request(Goal::Shrink);
    }

    /// Whether a defragmentation is requested or running.
    pub fn is_defragmenting(&self) -> bool {
        self.schedules.defragmenter.is_running() || self.erasure.is_running()
    }

    /// Like [`Maintainer::is_defragmenting`], but only a call of [`Maintainer::defragment`] counts.
    pub fn is_defragmenting_on_request(&self) -> bool {
        self.erasure.is_requested && self.erasure.is_running()
    }

    /// Stops a defragmentation, and returns how long it ran.
    pub fn stop_defragmenting(&mut self) -> Option<Duration> {
        // An erasure of the log that has begun goes on.
        self.erasure.awaits_database = false;
        self.erasure.wants_log = false;
        self.auto_erasure = None;
        self.schedules.defragmenter.stop((self.clock)())
    }

    /// See [`entries::Maintain::take_log_erasure_request`]. A new erasure waits until the running one has ended.
    pub fn take_log_erasure_request(&mut self) -> bool {
        if !self.erasure.wants_log || self.erasure.awaits_log {
            return false;
        }
        self.erasure.wants_log = false;
        self.erasure.awaits_log = true;
        true
    }

    /// See [`entries::Maintain::log_erased`].
    pub fn log_erased(&mut self, result: Result<(), String>) {
        self.erasure.awaits_log = false;
        self.erasure.log_failure = result.err();
    }

    /// Why the last erasure has left deleted data, if it has.
    pub fn erasure_failure(&self) -> Option<ErasureFailure> {
        if self.schedules.defragmenter.was_incomplete {
            return Some(ErasureFailure::Database);
        }
        self.erasure.log_failure.clone().map(ErasureFailure::Log)
    }

    /// Makes a drop wait for the threads that only read, for a caller that must outlive them.
    pub fn join_on_drop(&mut self) {
        self.background.joins_on_drop = true;
    }

    /// Computes the hash at a compaction in the background. Compacted records stay until it is done.
    pub fn hash(&mut self, reader: Reader, revision: i64, hashes: Arc<CompactionHashes>) {
        self.hashes = Some(Arc::clone(&hashes));
        #[cfg(feature = "testing")]
        if self.inline.is_some() {
            // The next step reports corruption.
            let _ = hashes.compute(reader.view(), &reader, revision);
            return;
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

    /// See [`Schedules::time_to_next_step`]. A held checkpoint needs a write of the log at once.
    pub fn time_to_next_step(&self, max_backoff: Duration) -> Option<Duration> {
        if self.holds_checkpoint() || self.sweepers.has_finished() {
            Some(Duration::ZERO)
        } else {
            let of_engine = self.schedules.time_to_next_step(max_backoff);
            [of_engine, self.full_speed_in, self.time_to_erasure_step()].into_iter().flatten().min()
        }
    }

    /// For how long no step is needed after the last one, unless entries are applied or a thread calls `wake`.
    pub fn maintenance_delay(&self) -> Duration {
        let is_busy = self.holds_checkpoint()
            || self.is_hashing()
            || self.is_defragmenting()
            || self.is_erasing
            || self.defragmented.is_some()
            || self.scrubber.is_some()
            || self.log_corruption.is_some()
            || self.long_views.has_views();
        if is_busy {
            return Duration::ZERO;
        }
        self.schedules.idle_time((self.clock)()).min(self.time_to_erasure_step().unwrap_or(Duration::MAX))
    }

    /// See [`Schedules::begin_memory_read`].
    pub fn populate_memory(&mut self, store: &mut Store) {
        if let Some(ahead) = self.schedules.begin_memory_read(store) {
            self.background.read_ahead(ahead, store.reader());
        }
    }

    /// The log has begun anew. Returns whether that has replaced a corrupt part.
    pub fn log_restarted(&mut self) -> bool {
        let Some(mut scrubber) = self.log_corruption.take() else { return false };
        tracing::warn!(
            "the state is stored and the log begun anew, nothing is lost; the disk should be looked at"
        );
        scrubber.restart();
        self.scrubber = Some(scrubber);
        true
    }
}

/// Why a defragmentation has left deleted data in the member's files.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ErasureFailure {
    /// The disk of the database is too full.
    #[error(
        "deleted data remains in the database, whose disk is too full to rewrite it; free space on the disk, and \
         defragment again"
    )]
    Database,
    /// With the log's reason.
    #[error("deleted data remains in the log ({0}); free space on the disk, and defragment again")]
    Log(String),
}

/// The order of an erasure: the engine erases the database, and then the owner of the log erases that.
///
/// The log is second, because it can release only what a checkpoint has, and because on a full disk it may need the
/// space that the database has given back.
///
/// A new request may arrive at any stage, so several can be in progress at once.
#[derive(Default)]
struct Erasure {
    /// A caller has asked for the last one. It is then urgent, and spares neither backups nor followers.
    is_requested: bool,
    /// A request waits for the end of the engine's defragmentation.
    awaits_database: bool,
    /// The database is done, and the log's owner has not taken the request yet.
    wants_log: bool,
    /// The log's owner is erasing the log.
    awaits_log: bool,
    /// Why the last erasure of the log has failed, if it has.
    log_failure: Option<String>,
}

impl Erasure {
    fn begin_automatic(&mut self) {
        self.is_requested = false;
        self.awaits_database = true;
    }

    fn is_running(&self) -> bool {
        self.awaits_database || self.needs_checkpoints()
    }

    /// Whether the log waits for checkpoints, to release its segments.
    fn needs_checkpoints(&self) -> bool {
        self.wants_log || self.awaits_log
    }

    /// A run of the engine has ended, which may have been an automatic one.
    fn database_defragmented(&mut self) {
        if self.awaits_database {
            self.awaits_database = false;
            self.wants_log = true;
        }
    }
}

/// In production, a view that is held for this long causes a warning.
pub const LONG_VIEW_THRESHOLD: Duration = Duration::from_secs(10);

/// The number of checks within the threshold.
const CHECKS: u32 = 10;

/// Detects views that are held for too long.
///
/// A view pins every page that it can see, so memory does not shrink and the file grows while it is held. A read holds
/// its view for microseconds, and a long scan takes a new view for each chunk. A view that is held longer indicates a
/// bug, and is reported once.
#[derive(Debug)]
struct LongViews {
    /// The old views that are still held, by their numbers.
    seen: BTreeMap<u64, SeenView>,
    next_check: Instant,
    threshold: Duration,
}

#[derive(Clone, Copy, Debug)]
struct SeenView {
    /// The time of the first check that found it.
    since: Instant,
    is_reported: bool,
}

impl LongViews {
    fn new(threshold: Duration, now: Instant) -> LongViews {
        LongViews { seen: BTreeMap::new(), next_check: now, threshold }
    }

    /// Whether the last check found an old view.
    fn has_views(&self) -> bool {
        !self.seen.is_empty()
    }

    fn is_due(&self, now: Instant) -> bool {
        now >= self.next_check
    }

    /// Returns the views that crossed the threshold since the last check, with their ages. `held` excludes the newest
    /// view, which pins no extra pages.
    fn poll(&mut self, held: impl IntoIterator<Item = HeldView>, now: Instant) -> Vec<(HeldView, Duration)> {
        self.next_check = now + self.threshold / CHECKS;
        let mut long = Vec::new();
        let mut still_held = BTreeMap::new();
        for view in held {
            let new = SeenView { since: now, is_reported: false };
            let mut seen = self.seen.get(&view.number).copied().unwrap_or(new);
            let age = now.saturating_duration_since(seen.since);
            if age >= self.threshold && !seen.is_reported {
                seen.is_reported = true;
                long.push((view, age));
            }
            still_held.insert(view.number, seen);
        }
        self.seen = still_held;
        long
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_each_long_view_once() {
        let started = Instant::now();
        let view = |number| HeldView { number, revision: 100 + number as i64 };
        let mut views = LongViews::new(LONG_VIEW_THRESHOLD, started);
        let mut reported = Vec::new();
        for second in 0..40 {
            let now = started + Duration::from_secs(second);
            assert!(views.is_due(now));
            // View 1 is held from the beginning; 2 for nine seconds; 3 from second 20 on; a new one every second.
            let mut held = vec![view(1)];
            held.extend((5..14).contains(&second).then(|| view(2)));
            held.extend((second >= 20).then(|| view(3)));
            held.push(view(100 + second));
            let long = views.poll(held, now);
            reported.extend(long.into_iter().map(|(view, age)| (second, view.number, age.as_secs())));
            assert!(!views.is_due(now + Duration::from_millis(500)));
        }
        assert_eq!(reported, [(10, 1, 10), (30, 3, 10)]);
        assert_eq!(views.seen.len(), 3, "what is gone is forgotten");
    }
}
