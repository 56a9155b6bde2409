//! What the callers share with the state machine: whether the member is usable, and the progress of maintenance.

use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Condvar, Mutex, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use api::Rejection;
use base::threads::{Entered, Stage, StageClocks, Stall, lock};
use engine::{ForkDetector, VERIFICATION_LIFETIME};
use entries::SpaceEffect;
use rustix::time::{ClockId, clock_gettime};
use state::apply::StateMachine;
use state::data_dir::DataDir;
use state::storage::StorageError;

use super::Error;
use super::failures::Paths;
use super::hold::Holds;
use super::retention::oldest_revision;
use super::tasks::Timer;
use crate::hub::Hub;

/// Callers wait while the queue has this much.
const MAX_QUEUED_BYTES: usize = 64 << 20;

/// The state of maintenance, as of its last step.
#[derive(Clone, Copy, Debug, Default)]
pub struct MaintenanceStatus {
    /// The sizes of the database file.
    pub sizes: engine::Sizes,
    /// The checkpoints written since the member was opened.
    pub checkpoints: u64,
    /// The revision of the newest compaction whose records are all removed.
    pub compacted_revision: i64,
    /// Whether a defragmentation is running.
    pub is_defragmenting: bool,
    /// Whether values are being compressed in the background. For measurements.
    pub is_compressing: bool,
    /// The memory of the changes that wait for a checkpoint.
    pub changed_bytes: usize,
    /// The last attempt to grow the database has failed. The next one follows within a second.
    pub is_disk_full: bool,
    /// The last checkpoint found no space.
    pub(super) is_out_of_space: bool,
    /// The sweep has no room for its next step.
    pub(super) is_compaction_stuck: bool,
    /// The requests for a checkpoint that are served.
    pub(super) served_checkpoints: u64,
    pub(super) served_shrinks: u64,
    pub(super) served_defragmentations: u64,
    /// The last of them has left deleted data.
    pub(super) is_erasure_incomplete: bool,
    pub(super) steps: u64,
}

/// How much memory is left for changes that wait for a checkpoint.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Memory {
    Available,
    /// Only requests that free space are accepted.
    Full,
    /// All requests wait.
    Exhausted,
}

/// The status, and the number of threads that wait for it to change.
struct Published {
    status: MaintenanceStatus,
    waiters: usize,
}

/// The part of a member that any thread may use, also while another thread has the committer. Views and watchers hold
/// it beyond the end of the store.
pub(crate) struct MemberState {
    pub(crate) paths: Paths,
    pub(super) reader: engine::Reader,
    /// When the verifications of pages expire while no maintenance runs: in an idle member, and in a read-only one.
    /// Readers look at a coarse clock, so no thread has to wake up.
    verified_until_millis: AtomicU64,
    pub(crate) hub: Hub,
    fork: ForkDetector,
    /// The revisions of expired leases, until `graven-store` takes them.
    expired: Mutex<Vec<i64>>,
    /// The error that has poisoned the member.
    failure: OnceLock<Error>,
    is_closing: AtomicBool,
    /// A [`Memory`].
    memory: AtomicU8,
    /// Until when the writes that add data pause, in microseconds after `opened`. It is 0 while they do not.
    pause_end_micros: AtomicU64,
    opened: Instant,
    pub(super) queued_bytes: AtomicUsize,
    pub(super) timer: Arc<Timer>,
    /// The number of calls so far; [`MaintenanceStatus`] says how many of them are served.
    pub(super) requested_checkpoints: AtomicU64,
    pub(super) requested_shrinks: AtomicU64,
    pub(super) requested_defragmentations: AtomicU64,
    /// The threads that wait for a compaction, a checkpoint or a defragmentation.
    pub(super) waiting_callers: AtomicUsize,
    published: Mutex<Published>,
    /// Notified after each step, and when the member is poisoned or closed.
    changed: Condvar,
    pub(super) holds: Holds,
    pub(crate) data_dir: Arc<DataDir>,
    pub(crate) stages: Arc<StageClocks>,
}

impl MemberState {
    pub(super) fn new(paths: Paths, data_dir: &Arc<DataDir>, store: &engine::Store) -> MemberState {
        let status = MaintenanceStatus {
            sizes: store.sizes(),
            is_compressing: store.has_compression_backlog(),
            ..MaintenanceStatus::default()
        };
        MemberState {
            paths,
            reader: store.reader(),
            verified_until_millis: AtomicU64::new(next_deadline()),
            hub: Hub::default(),
            fork: ForkDetector::default(),
            expired: Mutex::default(),
            failure: OnceLock::new(),
            is_closing: AtomicBool::new(false),
            memory: AtomicU8::new(Memory::Available as u8),
            pause_end_micros: AtomicU64::new(0),
            opened: Instant::now(),
            queued_bytes: AtomicUsize::new(0),
            timer: Arc::default(),
            requested_checkpoints: AtomicU64::new(0),
            requested_shrinks: AtomicU64::new(0),
            requested_defragmentations: AtomicU64::new(0),
            waiting_callers: AtomicUsize::new(0),
            published: Mutex::new(Published { status, waiters: 0 }),
            changed: Condvar::new(),
            holds: Holds::default(),
            data_dir: Arc::clone(data_dir),
            stages: Arc::default(),
        }
    }

    /// Runs the work of the thread that has the committer. That includes handing work to other threads.
    pub(super) fn applying<T>(&self, work: impl FnOnce() -> T) -> T {
        let _store = self.enter_stages();
        let _stage = Stage::Apply.enter();
        work()
    }

    /// Runs a caller's wait for a checkpoint or the sweep.
    #[cold]
    pub(super) fn stalling<T>(&self, wait: impl FnOnce() -> T) -> T {
        let _store = self.enter_stages();
        let _stall = Stall::begin();
        wait()
    }

    fn enter_stages(&self) -> Entered {
        StageClocks::enter(Some(Arc::clone(&self.stages)))
    }

    /// Every new view has all acknowledged writes.
    #[inline]
    pub(crate) fn reader(&self) -> &engine::Reader {
        self.expire_verifications();
        &self.reader
    }

    /// Lets the verifications of pages expire if that is due. Call it before a read of a view that may be old.
    #[inline]
    pub(crate) fn expire_verifications(&self) {
        if now_millis() >= self.verified_until_millis.load(Ordering::Acquire) && !self.fork.is_child() {
            self.expire_verifications_now();
        }
    }

    /// The deadline moves last, so that no other reader relies on an old verification meanwhile.
    #[cold]
    fn expire_verifications_now(&self) {
        let deadline = next_deadline();
        self.reader.expire_verifications();
        self.verified_until_millis.store(deadline, Ordering::Release);
    }

    #[cfg(test)]
    pub(super) fn skip_verification_lifetime(&self) {
        let sooner = |deadline: u64| Some(deadline.saturating_sub(VERIFICATION_LIFETIME.as_millis() as u64));
        let _ = self.verified_until_millis.try_update(Ordering::AcqRel, Ordering::Acquire, sooner);
    }

    /// Fails in the child of a `fork`, where no view may be read. Takes no lock.
    #[inline]
    pub(crate) fn check_process(&self) -> Result<(), Error> {
        if self.fork.is_child() { Err(Error::Forked { path: self.paths.dir.clone() }) } else { Ok(()) }
    }

    /// Fails if the member is poisoned or closed.
    #[inline]
    pub(super) fn check(&self) -> Result<(), Error> {
        match self.failure.get() {
            Some(error) => Err(error.clone()),
            None if self.is_closing() => Err(Error::Closed),
            None => Ok(()),
        }
    }

    pub(super) fn failure(&self) -> Option<&Error> {
        self.failure.get()
    }

    pub(super) fn is_closing(&self) -> bool {
        self.is_closing.load(Ordering::SeqCst)
    }

    /// Keeps the first error, and returns it.
    pub(super) fn poison(&self, error: Error) -> Error {
        let first = self.failure.get_or_init(|| self.paths.with_first_cause(error, &self.reader));
        self.notify_end();
        self.end_watches();
        first.clone()
    }

    pub(super) fn poison_after_panic(&self) {
        let cause = std::io::Error::other("a thread panicked while it worked on the store");
        self.poison(Error::io(self.paths.dir.clone(), &cause));
    }

    /// Poisons the member with the error of a read, and returns the error that all calls get from now on.
    #[cold]
    pub(crate) fn read_failed(&self, error: engine::Error) -> Error {
        self.check_process().err().unwrap_or_else(|| self.poison(self.paths.of_engine(error)))
    }

    pub(super) fn replay_error(&self, error: entries::Error) -> Error {
        self.paths.of_storage(StorageError::of_log(error, &self.data_dir))
    }

    /// The error for a request that the state machine has rejected.
    pub(super) fn rejection(&self, why: Rejection) -> Error {
        match why {
            Rejection::Compacted => Error::Compacted { oldest: oldest_revision(&self.reader.view()) },
            Rejection::FutureRevision => Error::FutureRevision { current: self.reader.view().revision() },
            Rejection::NoSpace => Error::NoSpace { path: self.paths.dir.clone() },
            _ => Error::rejected(why),
        }
    }

    /// Rejects further calls.
    pub(super) fn begin_closing(&self) {
        self.is_closing.store(true, Ordering::SeqCst);
        self.notify_end();
    }

    pub(super) fn end_watches(&self) {
        self.hub.end(self.failure().unwrap_or(&Error::Closed));
    }

    fn notify_end(&self) {
        // A waiter checks for the end under this lock. So it has either seen the end, or now waits and is notified.
        drop(lock(&self.published));
        self.changed.notify_all();
        self.timer.set_now();
    }

    /// Sleeps, but fails as soon as the member is poisoned or closed.
    pub(super) fn sleep(&self, time: Duration) -> Result<(), Error> {
        let waited = self.changed.wait_timeout_while(lock(&self.published), time, |_| self.check().is_ok());
        drop(waited);
        self.check()
    }

    /// Waits for the steps of maintenance that make `is_done` true. The work depends on checkpoints, so this fails while
    /// they find no space, because their backoff may take a minute.
    pub(super) fn wait_until(&self, is_done: impl Fn(&MaintenanceStatus) -> bool) -> Result<(), Error> {
        self.check()?;
        let mut published = lock(&self.published);
        // The step that is running may have begun too early to see the caller's request, or new space.
        let stale_steps = published.status.steps + 1;
        while !is_done(&published.status) {
            self.check()?;
            if published.status.steps <= stale_steps {
                self.timer.set_now();
            } else if published.status.is_out_of_space {
                return Err(Error::NoSpace { path: self.paths.database.clone() });
            }
            published.waiters += 1;
            published = self.changed.wait(published).unwrap_or_else(PoisonError::into_inner);
            published.waiters -= 1;
        }
        Ok(())
    }

    pub(super) fn status(&self) -> MaintenanceStatus {
        lock(&self.published).status
    }

    pub(super) fn set_status(&self, status: MaintenanceStatus) {
        let mut published = lock(&self.published);
        published.status = status;
        if published.waiters > 0 {
            self.changed.notify_all();
        }
    }

    pub(super) fn add_expired(&self, revision: i64) {
        lock(&self.expired).push(revision);
        self.timer.set_now();
    }

    /// A lease without keys has no revision of its own, and repeats the one before.
    pub(super) fn take_expired(&self) -> Vec<i64> {
        let mut revisions = std::mem::take(&mut *lock(&self.expired));
        revisions.dedup();
        revisions
    }

    /// Only changes count, not the pages that views hold: a thread with a view would wait for itself.
    pub(super) fn set_memory(&self, state: &StateMachine) {
        let maintainer = state.maintainer();
        let memory = if !maintainer.stops_writes(state.store()) {
            Memory::Available
        } else if maintainer.is_exhausted(state.store()) {
            Memory::Exhausted
        } else {
            Memory::Full
        };
        // Every caller reads it, so avoid needless writes.
        if self.memory.load(Ordering::Relaxed) != memory as u8 {
            self.memory.store(memory as u8, Ordering::Relaxed);
        }
    }

    /// Call it after each step: see `Maintainer::write_pause`.
    pub(super) fn set_write_pause(&self, pause: Option<Duration>) {
        let end = pause.map_or(0, |pause| (self.opened.elapsed() + pause).as_micros() as u64);
        if self.pause_end_micros.load(Ordering::Relaxed) != end {
            self.pause_end_micros.store(end, Ordering::Relaxed);
        }
    }

    /// Each caller sleeps by itself, because `graven-store` may be too busy to wake it in time.
    #[inline]
    pub(super) fn sleep_for_write_pause(&self) -> Result<(), Error> {
        match self.pause_end_micros.load(Ordering::Relaxed) {
            0 => Ok(()),
            end => match Duration::from_micros(end).checked_sub(self.opened.elapsed()) {
                Some(pause) => self.stalling(|| self.sleep(pause)),
                None => self.check(),
            },
        }
    }

    /// Whether a request with this effect may be queued now.
    pub(super) fn has_memory(&self, effect: SpaceEffect) -> bool {
        self.has_memory_for_changes(effect) && self.queued_bytes.load(Ordering::Relaxed) < MAX_QUEUED_BYTES
    }

    pub(super) fn has_memory_for_changes(&self, effect: SpaceEffect) -> bool {
        let limit = match effect {
            SpaceEffect::Needs => Memory::Full,
            SpaceEffect::Frees => Memory::Exhausted,
        };
        self.memory.load(Ordering::Relaxed) < limit as u8
    }
}

impl Drop for MemberState {
    fn drop(&mut self) {
        if self.fork.is_child() {
            // Their destructors would release the file locks of the parent.
            std::mem::forget((self.reader.clone(), Arc::clone(&self.data_dir)));
        }
    }
}

#[cfg(target_os = "linux")]
const CLOCK: ClockId = ClockId::MonotonicCoarse;
#[cfg(not(target_os = "linux"))]
const CLOCK: ClockId = ClockId::Monotonic;

/// The coarse clock is at most this far behind.
const CLOCK_LAG_MILLIS: u64 = 10;

fn next_deadline() -> u64 {
    now_millis() + VERIFICATION_LIFETIME.as_millis() as u64 - CLOCK_LAG_MILLIS
}

#[inline]
pub(crate) fn now_millis() -> u64 {
    let now = clock_gettime(CLOCK);
    now.tv_sec as u64 * 1000 + now.tv_nsec as u64 / 1_000_000
}
