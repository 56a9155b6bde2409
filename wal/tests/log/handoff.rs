//! Runs the handoff between the appending thread and the maintenance thread under a random scheduler: nothing hangs, is
//! lost or runs twice. The log's own source file is compiled against the scheduler's locks.

#[path = "../../src/maintenance/handoff.rs"]
mod under_test;

/// The scheduler's version of `src/sync.rs`.
pub(crate) mod sync {
    use std::io;
    use std::ops::{Deref, DerefMut};
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::time::Duration;

    use shuttle::rand::{Rng, thread_rng};
    use shuttle::sync as inner;
    pub(crate) use shuttle::sync::{Arc, Condvar};
    pub(crate) use shuttle::thread::JoinHandle;

    /// The planted fault: a gap between unlocking and waiting.
    pub(crate) static LOSE_WAKE_UPS: AtomicBool = AtomicBool::new(false);

    /// Every timed wait times out.
    pub(crate) static ALWAYS_TIME_OUT: AtomicBool = AtomicBool::new(false);

    /// Starting a thread fails at random.
    pub(crate) static LACKS_THREADS: AtomicBool = AtomicBool::new(false);

    pub(crate) struct Mutex<T>(inner::Mutex<T>);

    pub(crate) struct MutexGuard<'a, T> {
        mutex: &'a Mutex<T>,
        guard: inner::MutexGuard<'a, T>,
    }

    impl<T> Mutex<T> {
        pub(crate) fn new(value: T) -> Self {
            Self(inner::Mutex::new(value))
        }
    }

    impl<T> Deref for MutexGuard<'_, T> {
        type Target = T;
        fn deref(&self) -> &T {
            &self.guard
        }
    }

    impl<T> DerefMut for MutexGuard<'_, T> {
        fn deref_mut(&mut self) -> &mut T {
            &mut self.guard
        }
    }

    pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
        MutexGuard { mutex, guard: mutex.0.lock().unwrap() }
    }

    /// Unlocks, yields and locks again.
    fn relock<T>(guard: MutexGuard<'_, T>) -> MutexGuard<'_, T> {
        let mutex = guard.mutex;
        drop(guard);
        shuttle::thread::yield_now();
        lock(mutex)
    }

    pub(crate) fn wait<'a, T>(condvar: &Condvar, guard: MutexGuard<'a, T>) -> MutexGuard<'a, T> {
        let guard = if LOSE_WAKE_UPS.load(Ordering::Relaxed) { relock(guard) } else { guard };
        MutexGuard { mutex: guard.mutex, guard: condvar.wait(guard.guard).unwrap() }
    }

    /// Times out either at once or never.
    pub(crate) fn wait_timeout<'a, T>(
        condvar: &Condvar,
        guard: MutexGuard<'a, T>,
        _: Duration,
    ) -> (MutexGuard<'a, T>, bool) {
        let timed_out = ALWAYS_TIME_OUT.load(Ordering::Relaxed) || thread_rng().gen_bool(0.5);
        if timed_out { (relock(guard), true) } else { (wait(condvar, guard), false) }
    }

    pub(crate) struct Starter;

    impl Starter {
        pub(crate) fn current() -> Starter {
            Starter
        }

        pub(crate) fn spawn(
            &self,
            _: base::threads::Kind,
            run: impl FnOnce() + Send + 'static,
        ) -> io::Result<JoinHandle<()>> {
            if LACKS_THREADS.load(Ordering::Relaxed) && thread_rng().gen_bool(0.3) {
                return Err(io::ErrorKind::WouldBlock.into());
            }
            shuttle::thread::Builder::new().name("wal-maintenance".to_owned()).spawn(run)
        }
    }
}

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use harness::test_size::sized;
use shuttle::rand::{Rng, thread_rng};
use shuttle::scheduler::PctScheduler;
use shuttle::{Config, Runner};
use under_test::{Handoff, Taken, Worker};

/// Serializes these tests, because the flags in `sync` are global.
static SERIAL: Mutex<()> = Mutex::new(());

#[derive(Default)]
struct WorkDone {
    preallocated: Vec<u64>,
    released: Vec<u64>,
    /// The last spare limit.
    kept: Option<usize>,
    failures: u64,
    removed: u64,
    /// The caller is in a method that may wait for a segment.
    may_block: bool,
}

struct FakeWorker {
    done: Arc<Mutex<WorkDone>>,
    surplus_files: u64,
}

#[derive(Debug, PartialEq)]
struct Failure {
    id: u64,
    /// The number of segments that were released before the attempt.
    released: usize,
}

impl Worker for FakeWorker {
    type Ready = u64;
    type Failure = Failure;

    fn preallocate(&mut self, id: u64) -> Result<u64, Failure> {
        shuttle::thread::yield_now();
        let mut done = self.done.lock().unwrap();
        let is_caller = shuttle::thread::current().name() != Some("wal-maintenance");
        assert!(!is_caller || done.may_block, "a segment is filled under raft's lock");
        if thread_rng().gen_bool(0.4) {
            done.failures += 1;
            return Err(Failure { id, released: done.released.len() });
        }
        done.preallocated.push(id);
        Ok(id)
    }

    fn release(&mut self, id: u64) {
        shuttle::thread::yield_now();
        self.done.lock().unwrap().released.push(id);
        self.surplus_files += 1;
    }

    fn set_spare_limit(&mut self, spares: usize) {
        shuttle::thread::yield_now();
        self.done.lock().unwrap().kept = Some(spares);
    }

    fn remove_surplus(&mut self) -> bool {
        let more = self.surplus_files > 0;
        self.surplus_files -= u64::from(more);
        self.done.lock().unwrap().removed += u64::from(more);
        more
    }
}

fn new_handoff(done: &Arc<Mutex<WorkDone>>) -> Handoff<FakeWorker> {
    let worker = FakeWorker { done: Arc::clone(done), surplus_files: 0 };
    if thread_rng().gen_bool(0.5) { Handoff::on_demand(worker) } else { Handoff::start(worker).unwrap() }
}

/// Calls the handoff as a log does, in a random order.
fn run_random(failures: &AtomicU64, waits: &AtomicU64) {
    sync::LACKS_THREADS.store(false, Ordering::Relaxed);
    let done = Arc::new(Mutex::new(WorkDone::default()));
    let handoff = new_handoff(&done);
    sync::LACKS_THREADS.store(true, Ordering::Relaxed);
    let mut next = 1;
    let mut released = Vec::new();
    let mut kept = None;
    if thread_rng().gen_bool(0.3) {
        handoff.put(next);
    } else {
        handoff.request(next);
    }
    for _ in 0..thread_rng().gen_range(0..8) {
        match thread_rng().gen_range(0..6) {
            0 => {
                let ids: Vec<u64> =
                    (0..thread_rng().gen_range(0..3)).map(|i| (released.len() + i) as u64).collect();
                released.extend(&ids);
                handoff.release(ids);
            }
            1 => {
                let ready = handoff.peek(|_| ()).is_some();
                done.lock().unwrap().may_block = true;
                let Taken { result, waited } = handoff.take();
                done.lock().unwrap().may_block = false;
                assert!(!(ready && waited), "taking a ready segment does not wait");
                waits.fetch_add(u64::from(waited), Ordering::Relaxed);
                match result.expect("the thread is running") {
                    Ok(id) => {
                        assert_eq!(id, next);
                        next += 1;
                        handoff.request(next);
                    }
                    Err(failure) => {
                        let expected = Failure { id: next, released: released.len() };
                        assert_eq!(failure, expected, "the attempt could reuse every released file");
                    }
                }
            }
            2 => {
                if !handoff.is_idle() {
                    done.lock().unwrap().may_block = true;
                    handoff.await_idle();
                    done.lock().unwrap().may_block = false;
                }
                let ready = handoff.peek(|_| ()).is_some();
                let done = done.lock().unwrap();
                assert_eq!(
                    (&done.released, done.removed, done.kept),
                    (&released, released.len() as u64, kept),
                    "all of it is done"
                );
                assert!(ready || done.failures > 0, "the segment is ready or has failed");
            }
            3 => {
                let spares = thread_rng().gen_range(0..9);
                kept = Some(spares);
                handoff.set_spare_limit(spares);
            }
            _ => shuttle::thread::yield_now(),
        }
    }
    drop(handoff);
    let done = done.lock().unwrap();
    assert_eq!(done.kept, kept, "the last limit applies");
    assert_eq!(done.released, released, "all of them, once, in order");
    let each_once = done.preallocated.windows(2).all(|pair| pair[1] == pair[0] + 1);
    assert!(
        each_once && done.preallocated.last().is_none_or(|&last| last <= next),
        "{:?}",
        done.preallocated
    );
    failures.fetch_add(done.failures, Ordering::Relaxed);
}

fn schedules() -> usize {
    crate::crash::scaled(12_000).max(sized(1000, 10_000)) as usize
}

#[test]
fn nothing_hangs_and_nothing_is_lost() {
    let _serial = SERIAL.lock().unwrap_or_else(PoisonError::into_inner);
    let failures = Arc::new(AtomicU64::new(0));
    let waits = Arc::new(AtomicU64::new(0));
    let count_failures = Arc::clone(&failures);
    let count_waits = Arc::clone(&waits);
    let half = schedules() / 2;
    let run = move || run_random(&count_failures, &count_waits);
    shuttle::check_random_with_seed(run.clone(), harness::test_size::seed(1), half);
    // This scheduler panics if its first schedule starts no thread, which some seeds cause.
    Runner::new(PctScheduler::new_from_seed(1, 4, half), Config::new()).run(run);
    let failures = failures.load(Ordering::Relaxed);
    let waits = waits.load(Ordering::Relaxed);
    println!("{} schedules, {failures} failed attempts, {waits} waits", 2 * half);
    assert!(failures.min(waits) > sized(100, 1000));
}

/// The backoff timer alone retries a failed preallocation, without a new request or release.
#[test]
fn retries_a_failed_preallocation_after_the_backoff() {
    let _serial = SERIAL.lock().unwrap_or_else(PoisonError::into_inner);
    sync::ALWAYS_TIME_OUT.store(true, Ordering::Relaxed);
    sync::LACKS_THREADS.store(false, Ordering::Relaxed);
    let failures = Arc::new(AtomicU64::new(0));
    let count = Arc::clone(&failures);
    let run = catch_unwind(AssertUnwindSafe(|| {
        shuttle::check_random_with_seed(
            move || {
                let done = Arc::new(Mutex::new(WorkDone::default()));
                let handoff = new_handoff(&done);
                handoff.request(1);
                while handoff.peek(|_| ()).is_none() {
                    shuttle::thread::yield_now();
                }
                assert!(!handoff.take().waited);
                count.fetch_add(done.lock().unwrap().failures, Ordering::Relaxed);
            },
            2,
            sized(200, 2000),
        );
    }));
    sync::ALWAYS_TIME_OUT.store(false, Ordering::Relaxed);
    run.unwrap_or_else(|panic| std::panic::resume_unwind(panic));
    let failures = failures.load(Ordering::Relaxed);
    assert!(failures > sized(50, 500), "{failures} attempts failed");
}

#[test]
fn a_lost_wake_up_is_found() {
    let _serial = SERIAL.lock().unwrap_or_else(PoisonError::into_inner);
    sync::LOSE_WAKE_UPS.store(true, Ordering::Relaxed);
    let found = catch_unwind(AssertUnwindSafe(|| {
        let unused = Arc::new(AtomicU64::new(0));
        shuttle::check_random_with_seed(move || run_random(&unused, &unused), 3, 10_000);
    }));
    sync::LOSE_WAKE_UPS.store(false, Ordering::Relaxed);
    let panic = found.expect_err("a gap between unlocking and waiting must be noticed");
    let text = panic.downcast_ref::<String>().cloned().unwrap_or_default();
    assert!(text.contains("deadlock"), "{text}");
}
