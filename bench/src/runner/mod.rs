//! The runner of every load, on files, on a store or on a cluster. It has the load's threads, its clock, the due times of
//! its calls, and what ends it: a count, a time, the first error and Ctrl-C. A target only executes the calls.
//!
//! `guarded` records a time series of a run in a directory. `series` derives the falls and the steady state from a time
//! series, and `limit` the limit.
//!
//! Times are relative to the start of the warm-up, because arithmetic on instants costs as much as reading the clock.

mod bus_error;
pub(crate) mod counters;
mod guarded;
pub(crate) mod limit;
pub mod series;

use std::convert::Infallible;
use std::io;
use std::iter::Peekable;
use std::num::NonZero;
use std::ops::Range;
use std::panic::resume_unwind;
use std::path::Path;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Condvar, Mutex, OnceLock};
use std::thread;
use std::time::{Duration, Instant};

use base::threads::lock;
pub(crate) use guarded::{Call, Caller, Callers, GuardedRunner, MAX_THREADS, Measured, OWNER, remarks_on};

use crate::measure::{Arrivals, Error, Latencies, Result, Stop};

/// How long an open loop keeps working on its backlog after its end.
pub(crate) const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(30);
/// The longest delay before Ctrl-C is noticed.
pub const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// When calls are due. The measurement ends at the first of its bounds, in a closed loop after a call of each thread.
#[derive(Clone, Debug)]
pub struct Schedule {
    /// The calls in it are not measured, and do not count toward the bounds.
    pub warm_up: Duration,
    /// The bound on the time after the warm-up.
    pub time: Duration,
    /// The bound on the measured calls.
    pub calls: u64,
    /// What the device may get meanwhile. Only a run with a private directory has this bound.
    pub written_bytes: u64,
    /// The due times from the start of the warm-up. `None` in a closed loop.
    pub arrivals: Option<Arrivals>,
}

impl Schedule {
    /// A closed loop without a warm-up, and without an end.
    pub const UNBOUNDED: Schedule = Schedule::lasting(Duration::from_secs(1 << 32));

    /// A closed loop without a warm-up.
    pub const fn lasting(time: Duration) -> Schedule {
        Schedule { warm_up: Duration::ZERO, time, calls: u64::MAX, written_bytes: u64::MAX, arrivals: None }
    }
}

/// What the threads of one load share. In a closed loop they share only a counter, so none waits for another.
pub struct Runner<'a> {
    pub(crate) stop: &'a Stop,
    pub(crate) warm_up: Duration,
    /// The start of the warm-up, or `None` if the run has ended before it.
    begin: OnceLock<Option<Instant>>,
    end_nanos: AtomicU64,
    /// Any free thread takes the next due time.
    arrivals: Option<Mutex<Arrivals>>,
    max_calls: AtomicU64,
    /// The measured calls that threads have reserved, and how many one reserves at a time.
    reserved: AtomicU64,
    reservation: u64,
    has_ended: AtomicBool,
    threads: Mutex<Threads>,
    changed: Condvar,
}

#[derive(Default)]
struct Threads {
    running: usize,
    /// Those that have called [`Runner::await_start`].
    ready: usize,
}

impl<'a> Runner<'a> {
    /// A run whose clock waits for [`Runner::start`].
    pub(crate) fn prepared(stop: &'a Stop, schedule: Schedule) -> Runner<'a> {
        let Schedule { warm_up, time, calls, arrivals, .. } = schedule;
        let (begin, reserved, has_ended, threads, changed) = Default::default();
        Runner {
            stop,
            warm_up,
            begin,
            end_nanos: nanos(warm_up.saturating_add(time)).into(),
            arrivals: arrivals.map(Mutex::new),
            max_calls: calls.into(),
            reserved,
            reservation: 1,
            has_ended,
            threads,
            changed,
        }
    }

    /// For calls that are so short that these threads would contend for the counter.
    pub(crate) fn reserving_for(mut self, threads: usize) -> Runner<'a> {
        if self.arrivals.is_none() {
            self.reservation = (self.max_calls.load(Relaxed) / threads.max(1) as u64 / 1024).clamp(1, 256);
        }
        self
    }

    /// A run that starts now.
    pub fn new(stop: &'a Stop, schedule: Schedule) -> Runner<'a> {
        let runner = Runner::prepared(stop, schedule);
        runner.start();
        runner
    }

    /// A closed loop that starts now.
    pub fn bounded(stop: &'a Stop, calls: u64, time: Duration) -> Runner<'a> {
        Runner::new(stop, Schedule { calls, ..Schedule::lasting(time) })
    }

    /// The same without bounds.
    pub fn endless(stop: &'a Stop) -> Runner<'a> {
        Runner::new(stop, Schedule::UNBOUNDED)
    }

    /// Starts the clock.
    pub(crate) fn start(&self) -> Instant {
        self.begin.get_or_init(|| Some(Instant::now())).unwrap_or_else(Instant::now)
    }

    /// For a thread that has prepared its calls. Fails if the run ends before its start.
    pub(crate) fn await_start(&self) -> Result<Instant> {
        self.change(|threads| threads.ready += 1);
        self.begin.wait().ok_or(Error::Interrupted)
    }

    /// Waits until all threads wait for the start. Returns false if the run has ended instead.
    pub(crate) fn await_ready(&self) -> bool {
        let has_ended = || self.has_ended.load(Relaxed);
        self.wait_until(Duration::MAX, |threads| threads.ready >= threads.running || has_ended());
        !has_ended()
    }

    /// Returns whether all threads have returned within `time`.
    pub(crate) fn await_threads(&self, time: Duration) -> bool {
        self.wait_until(time, |threads| threads.running == 0)
    }

    /// Returns false if the run has ended, and at once after [`Runner::end`].
    pub fn sleep(&self, time: Duration) -> bool {
        !self.wait_until(time, |_| self.has_ended.load(Relaxed))
    }

    fn wait_until(&self, time: Duration, is_done: impl Fn(&Threads) -> bool) -> bool {
        drop(self.changed.wait_timeout_while(lock(&self.threads), time, |threads| !is_done(threads)));
        is_done(&lock(&self.threads))
    }

    fn change(&self, change: impl FnOnce(&mut Threads)) {
        change(&mut lock(&self.threads));
        self.changed.notify_all();
    }

    /// The time since the start.
    pub fn elapsed(&self) -> Duration {
        self.begin.get().copied().flatten().map_or(Duration::ZERO, |begin| begin.elapsed())
    }

    /// About the number of the calls that have begun, or wait for their time.
    pub fn begun(&self) -> u64 {
        self.reserved.load(Relaxed)
    }

    /// Lowers the bound on the calls.
    pub fn limit_calls(&self, calls: u64) {
        self.max_calls.fetch_min(calls, Relaxed);
    }

    /// Lowers the bound on the time to now. Unlike after [`Runner::end`], the calls that were due are still made.
    pub(crate) fn limit_time(&self) {
        self.end_nanos.fetch_min(nanos(self.elapsed()), Relaxed);
    }

    /// No further call begins.
    pub fn end(&self) {
        self.begin.get_or_init(|| None);
        self.change(|_| self.has_ended.store(true, Relaxed));
    }

    /// After [`Runner::end`] or Ctrl-C.
    pub(crate) fn has_ended(&self) -> bool {
        self.has_ended.load(Relaxed) || self.stop.check().is_err()
    }

    /// False also when the time is over.
    pub fn is_running(&self) -> bool {
        !self.has_ended() && self.elapsed() < self.end_time()
    }

    /// No call is due from this time on.
    pub(crate) fn end_time(&self) -> Duration {
        Duration::from_nanos(self.end_nanos.load(Relaxed))
    }

    /// Gives each worker a thread, and calls `own` on this one. The run ends with the first error, with the last worker,
    /// or when `own` returns. The outer error is that a thread cannot start, and the inner one is the first of a worker.
    pub fn supervise<W: Send, T: Send, E: Send, U>(
        &self,
        workers: impl IntoIterator<Item = W>,
        work: impl Fn(W) -> Result<T, E> + Sync,
        own: impl FnOnce() -> U,
    ) -> Result<(U, Result<Vec<T>, E>)> {
        let (workers, first_error) = (Vec::from_iter(workers), Mutex::new(None));
        self.change(|threads| threads.running = workers.len());
        let work = &|worker| {
            // By default a sleep may take 50 us longer, which would count as latency.
            let _ = rustix::thread::set_current_timer_slack(NonZero::new(1));
            let mut exit = Exit { runner: self, has_succeeded: false };
            let result = work(worker).map_err(|error| _ = lock(&first_error).get_or_insert(error)).ok();
            exit.has_succeeded = result.is_some();
            result
        };
        let (own, results) = thread::scope(|scope| {
            let _end = EndOnDrop(self);
            let spawn = |worker| thread::Builder::new().spawn_scoped(scope, move || work(worker));
            let threads = workers.into_iter().map(spawn).collect::<io::Result<Vec<_>>>();
            let threads = threads
                .map_err(|error| Error::Wrong(format!("cannot start a thread: {error}: use fewer")))?;
            let own = own();
            self.end();
            let results =
                threads.into_iter().map(|it| it.join().unwrap_or_else(|panic| resume_unwind(panic)));
            Ok::<_, Error>((own, results.flatten().collect()))
        })?;
        let first_error = lock(&first_error).take();
        Ok((own, first_error.map_or(Ok(results), Err)))
    }

    /// Gives each worker a thread, and adds up their counts.
    pub fn in_threads<W: Send>(
        &self,
        workers: impl IntoIterator<Item = W>,
        work: impl Fn(W) -> io::Result<u64> + Sync,
    ) -> io::Result<u64> {
        let supervised = self.supervise(workers, work, || self.await_threads(Duration::MAX));
        Ok(supervised.map_err(io::Error::other)?.1?.into_iter().sum())
    }

    /// Calls `own` while `other` has a second thread. The first that returns ends the run.
    pub fn beside<T, U: Send>(
        &self,
        other: impl FnOnce() -> U + Send,
        own: impl FnOnce() -> T,
    ) -> Result<(T, U)> {
        let (own, Ok(mut other)) = self.supervise([other], |other| Ok::<_, Infallible>(other()), own)?;
        Ok((own, other.remove(0)))
    }

    /// For a thread that makes one blocking call after another. It takes them from those of all threads.
    pub(crate) fn for_thread(&self) -> ThreadSchedule<'_> {
        let needs_call = self.arrivals.is_none();
        ThreadSchedule { runner: self, numbers: 0..0, is_share: false, arrivals: None, needs_call, unsent: 0 }
    }

    /// For an event loop with many calls in flight. It has the calls and the due times of `share`.
    pub fn share(&self, share: Schedule) -> ThreadSchedule<'_> {
        let (numbers, arrivals) = (0..share.calls, share.arrivals.map(Iterator::peekable));
        ThreadSchedule { numbers, is_share: true, arrivals, needs_call: false, ..self.for_thread() }
    }

    /// Calls `call` with each number that this thread draws, and returns how often. Ctrl-C is no error here.
    pub fn repeat<E>(&self, mut call: impl FnMut(u64) -> Result<(), E>) -> Result<u64, E> {
        let mut own = self.for_thread();
        std::iter::from_fn(|| own.wait(self.elapsed())).map(|(number, _)| call(number).map(|()| 1)).sum()
    }

    /// Like [`Runner::repeat`], but fails after Ctrl-C, and returns the latencies. `what` and `path` are for errors.
    pub fn measure(
        &self,
        what: &'static str,
        path: &Path,
        mut call: impl FnMut(u64) -> io::Result<()>,
    ) -> Result<Latencies> {
        let mut latencies = Latencies::new();
        self.repeat(|number| latencies.time(|| call(number))).map_err(Error::io(what, path))?;
        self.stop.check().map(|()| latencies)
    }
}

fn nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}

/// Counts a thread as returned, also after a panic.
struct Exit<'r> {
    runner: &'r Runner<'r>,
    has_succeeded: bool,
}

impl Drop for Exit<'_> {
    fn drop(&mut self) {
        if !self.has_succeeded {
            self.runner.end();
        }
        self.runner.change(|threads| {
            threads.running -= 1;
            self.runner.has_ended.fetch_or(threads.running == 0, Relaxed);
        });
    }
}

/// A scope waits for its threads, so they must end also after an error or a panic of its own.
struct EndOnDrop<'r>(&'r Runner<'r>);

impl Drop for EndOnDrop<'_> {
    fn drop(&mut self) {
        self.0.end();
    }
}

/// The calls of one thread.
pub struct ThreadSchedule<'r> {
    pub(crate) runner: &'r Runner<'r>,
    /// The numbers of the measured calls that it has reserved.
    numbers: Range<u64>,
    /// It has its own calls, instead of taking them from those of all threads.
    is_share: bool,
    /// Those of a share.
    arrivals: Option<Peekable<Arrivals>>,
    /// It makes a measured call even if the time is over, or the run has ended after its warm-up without Ctrl-C.
    needs_call: bool,
    /// The measured calls that [`ThreadSchedule::wait`] has given up.
    pub(crate) unsent: u64,
}

impl ThreadSchedule<'_> {
    /// Whether it has due times of its own.
    pub(crate) fn is_open_loop(&self) -> bool {
        self.arrivals.is_some()
    }

    /// Whether a call that is due at this time is still part of the load.
    #[inline]
    pub fn includes(&mut self, due: Duration) -> bool {
        let runner = self.runner;
        if self.numbers.is_empty() && !self.is_share && due >= runner.warm_up {
            let first = runner.reserved.fetch_add(runner.reservation, Relaxed);
            self.numbers = first..runner.max_calls.load(Relaxed).min(first + runner.reservation);
        }
        (self.needs_call || due < runner.end_time()) && (due < runner.warm_up || !self.numbers.is_empty())
    }

    /// The same, and counts the call. Returns its number, which is 0 during the warm-up.
    #[inline]
    pub(crate) fn admit(&mut self, due: Duration) -> Option<u64> {
        if !self.includes(due) {
            return None;
        }
        if due < self.runner.warm_up {
            return Some(0);
        }
        self.needs_call = false;
        self.numbers.next()
    }

    /// A share's call that was rejected before it began does not count.
    pub(crate) fn put_back(&mut self) {
        self.numbers.start -= 1;
    }

    /// The due time of a share's next call. `None` after the last, and in a closed loop.
    pub fn next_due(&mut self) -> Option<Duration> {
        let due = *self.arrivals.as_mut()?.peek()?;
        self.includes(due).then_some(due)
    }

    /// Takes that call if it is due by `now`.
    pub fn take_due(&mut self, now: Duration) -> Option<Duration> {
        let due = self.next_due().filter(|due| *due <= now)?;
        self.admit(due)?;
        self.arrivals.as_mut()?.next()
    }

    /// Waits until the next of all threads' calls is due, and returns its number and that time.
    #[inline]
    pub(crate) fn wait(&mut self, now: Duration) -> Option<(u64, Duration)> {
        let runner = self.runner;
        if runner.has_ended() && (!self.needs_call || now < runner.warm_up || runner.stop.check().is_err()) {
            return None;
        }
        match &runner.arrivals {
            Some(arrivals) => self.wait_for_arrival(arrivals, now),
            None => Some((self.admit(now)?, now)),
        }
    }

    fn wait_for_arrival(&mut self, arrivals: &Mutex<Arrivals>, now: Duration) -> Option<(u64, Duration)> {
        let runner = self.runner;
        while !runner.has_ended() {
            let due = lock(arrivals).next().expect("arrivals are endless");
            // An open loop that has calls left lasts its whole time, or its rate would be too high.
            let (number, until) = (self.admit(due), due.min(runner.end_time()));
            let next = number.or_else(|| self.numbers.clone().next())?;
            let is_wanted = || !runner.has_ended() && next < runner.max_calls.load(Relaxed);
            while let Some(wait) = until.checked_sub(runner.elapsed()).filter(|_| is_wanted()) {
                thread::sleep(wait.min(POLL_INTERVAL));
            }
            let number = number?;
            if now < runner.end_time() + CATCH_UP_TIMEOUT {
                return is_wanted().then_some((number, due));
            }
            self.unsent += u64::from(due >= runner.warm_up);
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn threads_draw_each_number_once_and_an_error_ends_them_all() {
        let (stop, sum) = (Stop::default(), AtomicU64::new(0));
        let runner = Runner::bounded(&stop, 1_000, Duration::MAX);
        let add = |number| Ok(_ = sum.fetch_add(number, Relaxed));
        assert_eq!(runner.in_threads(0..4, |_| runner.repeat(add)).unwrap(), 1_000);
        assert_eq!(sum.into_inner(), 999 * 500);

        let runner = Runner::endless(&stop);
        let full = || Err(io::ErrorKind::StorageFull.into());
        let fail_first = |worker| runner.repeat(|_| if worker == 0 { full() } else { Ok(()) });
        assert_eq!(runner.in_threads(0..4, fail_first).unwrap_err().kind(), io::ErrorKind::StorageFull);
    }

    #[test]
    fn the_time_a_lower_limit_or_the_other_thread_ends_a_run() {
        let stop = Stop::default();
        assert_eq!(Runner::bounded(&stop, 5, Duration::ZERO).repeat(|_| Ok::<_, ()>(())), Ok(1));
        let runner = Runner::endless(&stop);
        let lower = |_| {
            runner.limit_calls(3);
            Ok::<_, ()>(())
        };
        assert_eq!(runner.repeat(lower), Ok(3));
        // The second call would be due in eleven days.
        let paced =
            Runner::new(&stop, Schedule { arrivals: Some(Arrivals::fixed(1e-6)), ..Schedule::UNBOUNDED });
        let lower = || {
            harness::test_support::wait_until("the second call waits", || paced.begun() == 2);
            paced.limit_calls(1);
            paced.await_threads(Duration::MAX)
        };
        assert_eq!(paced.beside(|| paced.repeat(|_| Ok::<_, ()>(())), lower).unwrap(), (true, Ok(1)));
        let [one, other] = [(); 2].map(|()| Runner::endless(&stop));
        assert_eq!(one.beside(|| one.sleep(Duration::MAX), || 1).unwrap(), (1, false));
        assert_eq!(other.beside(|| 1, || other.sleep(Duration::MAX)).unwrap(), (false, 1));
    }

    #[test]
    fn the_clock_starts_when_all_threads_are_ready_and_not_after_an_error_of_one() {
        let (stop, prepared) = (Stop::default(), AtomicU64::new(0));
        let runner = Runner::prepared(&stop, Schedule::UNBOUNDED);
        let work = |_| {
            prepared.fetch_add(1, Relaxed);
            runner.await_start()
        };
        let start = || (runner.await_ready(), prepared.load(Relaxed), runner.start());
        let ((is_ready, threads, begin), begins) = runner.supervise(0..8, work, start).unwrap();
        assert_eq!((is_ready, threads, begins.unwrap()), (true, 8, vec![begin; 8]));

        let runner = Runner::prepared(&stop, Schedule::UNBOUNDED);
        let work =
            |number| if number == 5 { Err(Error::Usage("planted".into())) } else { runner.await_start() };
        let (is_ready, begins) = runner.supervise(0..8, work, || runner.await_ready()).unwrap();
        assert_eq!((is_ready, begins.unwrap_err().to_string()), (false, "planted".to_owned()));
    }

    #[test]
    fn a_share_has_the_warm_up_and_then_its_own_calls_until_the_time_is_limited() {
        let stop = Stop::default();
        let arrivals = Some(Arrivals::fixed(1e3));
        let schedule = Schedule { warm_up: 2 * MS, calls: 3, arrivals, ..Schedule::UNBOUNDED };
        let runner = Runner::prepared(&stop, schedule.clone());
        let taken = |own: &mut ThreadSchedule<'_>, now| std::iter::from_fn(|| own.take_due(now)).count();
        let mut own = runner.share(schedule.clone());
        assert_eq!((taken(&mut own, 2 * MS), own.next_due()), (3, Some(3 * MS)));
        assert_eq!((taken(&mut own, 99 * MS), own.next_due()), (2, None));
        assert_eq!(taken(&mut runner.share(schedule.clone()), 99 * MS), 5);
        runner.limit_time();
        assert_eq!(taken(&mut runner.share(schedule), 99 * MS), 0);
    }
}
