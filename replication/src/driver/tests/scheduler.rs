//! Replaces `sync.rs` in unit tests: all threads are coroutines of one real thread, and a seed decides which one runs.
//!
//! The clock is virtual. A short timeout, such as the deadline of a batch, ends by itself. The wait for the next tick
//! ends only when a test calls [`tick`], so a tick cannot hide a lost wake-up.

use std::cell::{Cell, RefCell};
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use base::threads;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;
use shuttle::scheduler::{Schedule, Scheduler, Task, TaskId};
pub(crate) use shuttle::sync::{Condvar, Mutex, MutexGuard};
pub(crate) use shuttle::thread::{JoinHandle, Thread, current, park};

pub(crate) use super::thread_pool::Pool as ThreadPool;

/// The `Config::tick` of every driver that runs here.
pub(crate) const TICK: Duration = Duration::from_secs(3600);
/// A longer run is a livelock.
const MAX_SWITCHES: usize = 200_000;

thread_local! {
    static NOW: Cell<Instant> = Cell::new(Instant::now());
    static CPU_TIME: Cell<Duration> = const { Cell::new(Duration::ZERO) };
    static THREADS: Cell<usize> = const { Cell::new(0) };
    static FAILING_SPAWNS: Cell<usize> = const { Cell::new(0) };
    static WAITING_FOR_TICK: RefCell<Vec<Thread>> = const { RefCell::new(Vec::new()) };
    /// Timers that skip ticks, with the ends of their timeouts.
    static SKIPPING_TICKS: RefCell<Vec<(Instant, Thread)>> = const { RefCell::new(Vec::new()) };
    /// Threads whose idle timeout passes with the next tick.
    static IDLE_THREADS: RefCell<Vec<Arc<Condvar>>> = const { RefCell::new(Vec::new()) };
    static WAITING_FOR_IDLE: Cell<Option<TaskId>> = const { Cell::new(None) };
}

/// Runs `main` and the threads that it starts. The error describes a deadlock, a livelock or a panic.
pub(crate) fn run<R: Send + 'static>(
    seed: u64,
    main: impl FnOnce() -> R + Send + 'static,
) -> Result<R, String> {
    WAITING_FOR_TICK.take();
    SKIPPING_TICKS.take();
    WAITING_FOR_IDLE.take();
    THREADS.take();
    IDLE_THREADS.take();
    FAILING_SPAWNS.take();
    let mut config = shuttle::Config::new();
    config.stack_size = 1 << 20;
    config.max_steps = shuttle::MaxSteps::FailAfter(MAX_SWITCHES);
    config.failure_persistence = shuttle::FailurePersistence::None;
    let scheduler = WeightedScheduler {
        random: ChaCha8Rng::seed_from_u64(seed),
        weights: Vec::new(),
        cpu_times: Vec::new(),
        has_run: false,
    };
    let main = std::sync::Mutex::new(Some(main));
    let result = Arc::new(std::sync::Mutex::new(None));
    let shared_result = Arc::clone(&result);
    let run_once = move || {
        let main = main.lock().unwrap().take().expect("the scheduler has one execution");
        let returned = main();
        *shared_result.lock().unwrap() = Some(returned);
    };
    // Shuttle reports every failure as a panic.
    catch_unwind(AssertUnwindSafe(|| shuttle::Runner::new(scheduler, config).run(run_once)))
        .map_err(|panic| panic.downcast_ref::<String>().cloned().unwrap_or("a thread panicked".to_owned()))?;
    Ok(result.lock().unwrap().take().expect("`main` has returned"))
}

pub(crate) fn spawn<R: Send + 'static>(
    kind: threads::Kind,
    run: impl FnOnce() -> R + Send + 'static,
) -> io::Result<JoinHandle<R>> {
    if FAILING_SPAWNS.replace(FAILING_SPAWNS.get().saturating_sub(1)) > 0 {
        return Err(io::Error::other("no thread"));
    }
    THREADS.set(THREADS.get() + 1);
    shuttle::thread::Builder::new().name(kind.name().to_owned()).spawn(move || {
        let result = run();
        THREADS.set(THREADS.get() - 1);
        result
    })
}

/// Starts the threads of a [`ThreadPool`].
pub(crate) struct Starter;

impl Starter {
    pub(crate) fn current() -> Starter {
        Starter
    }

    pub(crate) fn spawn(
        &self,
        kind: threads::Kind,
        run: impl FnOnce() + Send + 'static,
    ) -> io::Result<JoinHandle<()>> {
        spawn(kind, run)
    }
}

pub(crate) type Retry = dyn Fn() + Send + Sync;

/// The driver must work without retries, because a program that embeds it may never ask for them.
pub(crate) fn register_retry(_retry: Weak<Retry>) {}

pub(super) fn fail_next_spawns(count: usize) {
    FAILING_SPAWNS.set(count);
}

/// The number of the drivers' threads that have not ended.
pub(super) fn threads() -> usize {
    THREADS.get()
}

pub(crate) fn now() -> Instant {
    NOW.get()
}

/// Reading it takes time, as a system call does.
pub(crate) fn thread_cpu_time() -> Duration {
    spend_cpu_time(Duration::from_nanos(300));
    CPU_TIME.get()
}

pub(crate) fn spend_cpu_time(duration: Duration) {
    CPU_TIME.set(CPU_TIME.get() + duration);
}

pub(crate) fn park_timeout(timeout: Duration) {
    if timeout < TICK / 2 {
        return sleep(timeout);
    }
    if timeout > 2 * TICK {
        SKIPPING_TICKS.with_borrow_mut(|timers| timers.push((now() + timeout, current())));
        park();
        return SKIPPING_TICKS
            .with_borrow_mut(|timers| timers.retain(|(_, timer)| timer.id() != current().id()));
    }
    WAITING_FOR_TICK.with_borrow_mut(|threads| threads.push(current()));
    park();
    WAITING_FOR_TICK.with_borrow_mut(|threads| threads.retain(|thread| thread.id() != current().id()));
}

/// Also returns whether the idle timeout has passed.
pub(crate) fn wait_until_idle<'a, T>(
    condvar: &Arc<Condvar>,
    guard: MutexGuard<'a, T>,
) -> (MutexGuard<'a, T>, bool) {
    let end = now() + threads::IDLE_TIMEOUT;
    IDLE_THREADS.with_borrow_mut(|idle| idle.push(Arc::clone(condvar)));
    let guard = condvar.wait(guard).unwrap();
    IDLE_THREADS.with_borrow_mut(|idle| idle.retain(|other| !Arc::ptr_eq(other, condvar)));
    (guard, now() >= end)
}

/// Lets other threads run, and then advances the clock to the end of the sleep.
pub(super) fn sleep(duration: Duration) {
    let end = now() + duration;
    shuttle::thread::yield_now();
    NOW.set(end.max(now()));
}

/// Advances the clock by one tick.
pub(super) fn tick() {
    NOW.set(now() + TICK);
    IDLE_THREADS.with_borrow(Vec::clone).iter().for_each(|thread| thread.notify_one());
    let due: Vec<_> =
        SKIPPING_TICKS.with_borrow_mut(|timers| timers.extract_if(.., |(end, _)| *end <= now()).collect());
    WAITING_FOR_TICK.take().iter().chain(due.iter().map(|(_, timer)| timer)).for_each(Thread::unpark);
}

/// The number of timers that the next tick wakes.
pub(super) fn ticking_timers() -> usize {
    WAITING_FOR_TICK.with_borrow(Vec::len)
}

/// Returns when every other thread is blocked or has ended. Only one thread may use it.
pub(super) fn settle() {
    WAITING_FOR_IDLE.set(Some(shuttle::current::me()));
    shuttle::thread::yield_now();
    WAITING_FOR_IDLE.set(None);
}

/// Picks threads at random. Their weights differ widely and change rarely, so one thread often stalls while others get
/// far ahead, which equal chances would almost never produce.
struct WeightedScheduler {
    random: ChaCha8Rng,
    weights: Vec<u32>,
    /// Of each thread, when it last ran.
    cpu_times: Vec<Duration>,
    has_run: bool,
}

impl Scheduler for WeightedScheduler {
    fn new_execution(&mut self) -> Option<Schedule> {
        (!std::mem::replace(&mut self.has_run, true)).then(|| Schedule::new(0))
    }

    /// `tasks` includes the parked threads, which may wake without a reason.
    fn next_task(&mut self, tasks: &[&Task], current: Option<TaskId>, _: bool) -> Option<TaskId> {
        let WeightedScheduler { random, weights, cpu_times, .. } = self;
        let draw_weight = |random: &mut ChaCha8Rng| 1 << random.random_range(0..8);
        let threads = tasks.iter().map(|task| usize::from(task.id()) + 1).max()?;
        weights.resize_with(threads.max(weights.len()), || draw_weight(random));
        if let Some(current) = current.filter(|_| random.random_ratio(1, 16)) {
            weights[usize::from(current)] = draw_weight(random);
        }
        let waiter = WAITING_FOR_IDLE.get();
        let wakes_spuriously = random.random_ratio(1, 512);
        let is_candidate = |task: &&&Task| (task.runnable() || wakes_spuriously) && Some(task.id()) != waiter;
        let candidates: Vec<TaskId> = tasks.iter().filter(is_candidate).map(|task| task.id()).collect();
        let next = candidates
            .choose_weighted(random, |task| weights[usize::from(*task)])
            .ok()
            .copied()
            .or(waiter)?;
        cpu_times.resize(weights.len(), Duration::ZERO);
        if let Some(current) = current {
            cpu_times[usize::from(current)] = CPU_TIME.get();
        }
        CPU_TIME.set(cpu_times[usize::from(next)]);
        Some(next)
    }

    fn next_u64(&mut self) -> u64 {
        self.random.random()
    }
}
