//! Runs the calls of one measurement, each caller on a thread of its own.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Mutex, OnceLock};
use std::time::{Duration, Instant};
use std::{io, thread};

use crate::measure::{Error, Latencies, Result, cpu};

const POLL_INTERVAL: Duration = Duration::from_millis(25);
/// A thread collects this many latencies before it takes the lock of the histogram.
const LATENCIES_PER_LOCK: usize = 256;

/// Makes one call and returns its latency, or `None` if there is nothing left to do.
pub(crate) type Caller<'a> = Box<dyn FnMut() -> Result<Option<Duration>> + Send + 'a>;

/// The callers of one measurement.
#[derive(Default)]
pub(crate) struct Callers<'a> {
    pub(crate) measured: Vec<Caller<'a>>,
    /// They run as long as the measured ones. If one has nothing left to do, all end.
    pub(crate) background: Vec<Caller<'a>>,
}

impl<'a> FromIterator<Caller<'a>> for Callers<'a> {
    fn from_iter<I: IntoIterator<Item = Caller<'a>>>(measured: I) -> Callers<'a> {
        Callers { measured: measured.into_iter().collect(), background: Vec::new() }
    }
}

/// What the measured callers have done.
#[derive(Clone, Debug, Default)]
pub(crate) struct Calls {
    pub(crate) latencies: Latencies,
    /// From the start to the end of the last call.
    pub(crate) seconds: f64,
    /// The sum of the threads' times, and the part in which they had a CPU or waited for one.
    pub(crate) thread_seconds: f64,
    pub(crate) runnable_seconds: f64,
}

impl Calls {
    pub(crate) fn add(&mut self, other: &Calls) {
        self.latencies.merge(&other.latencies);
        self.seconds += other.seconds;
        self.thread_seconds += other.thread_seconds;
        self.runnable_seconds += other.runnable_seconds;
    }

    pub(crate) fn per_second(&self) -> f64 {
        ratio(self.latencies.count() as f64, self.seconds)
    }

    pub(crate) fn runnable_share(&self) -> f64 {
        ratio(self.runnable_seconds, self.thread_seconds)
    }
}

/// 0 if `whole` is, because JSON has no infinite numbers.
pub(crate) fn ratio(part: f64, whole: f64) -> f64 {
    if whole > 0.0 { part / whole } else { 0.0 }
}

/// Whether the callers may go on.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Poll {
    Continue,
    End,
}

struct Run {
    time: Duration,
    /// It is set when all threads exist.
    started: OnceLock<Instant>,
    has_ended: AtomicBool,
    calls: Mutex<Calls>,
}

impl Callers<'_> {
    /// Each caller makes at least one call, and no further one after `time`. `start` runs just before the first call,
    /// and `poll` many times a second.
    pub(crate) fn run<S>(
        self,
        time: Duration,
        start: impl FnOnce() -> S,
        mut poll: impl FnMut(&S) -> Result<Poll>,
    ) -> Result<(Calls, S)> {
        let run = Run { time, started: OnceLock::new(), has_ended: false.into(), calls: Mutex::default() };
        // Nothing is sent: the channel closes when the last measured thread ends.
        let (running, ended) = mpsc::channel::<()>();
        let state = thread::scope(|scope| {
            let run = &run;
            let measured = self.measured.into_iter().map(move |caller| (caller, Some(running.clone())));
            let all = self.background.into_iter().map(|caller| (caller, None)).chain(measured);
            let threads = all.map(|(caller, running)| {
                let call = move || {
                    let result = if running.is_some() { run.measure(caller) } else { run.repeat(caller) };
                    result.inspect_err(|_| run.end())
                };
                thread::Builder::new().spawn_scoped(scope, call).map_err(no_thread)
            });
            let threads = threads.collect::<Result<Vec<_>>>().inspect_err(|_| run.end());
            let state = start();
            run.started.get_or_init(Instant::now);

            let mut polled = Ok(Poll::Continue);
            while ended.recv_timeout(POLL_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                polled = polled.and_then(|_| poll(&state));
                if !matches!(polled, Ok(Poll::Continue)) {
                    run.end();
                }
            }
            run.end();
            threads?.into_iter().try_for_each(|thread| thread.join().expect("a panic ends the process"))?;
            polled.map(|_| state)
        })?;
        Ok((run.calls.into_inner().expect("a panic ends the process"), state))
    }
}

impl Run {
    fn end(&self) {
        self.has_ended.store(true, Ordering::Relaxed);
    }

    fn has_ended(&self) -> bool {
        self.has_ended.load(Ordering::Relaxed)
    }

    fn measure(&self, mut caller: Caller<'_>) -> Result<()> {
        let runnable_before = runnable_time();
        let started = *self.started.wait();
        let mut latencies = Vec::with_capacity(LATENCIES_PER_LOCK);
        while let Some(latency) = caller()? {
            latencies.push(latency);
            if self.has_ended() || started.elapsed() >= self.time {
                break;
            }
            if latencies.len() == LATENCIES_PER_LOCK {
                let mut calls = self.calls.lock().expect("a panic ends the process");
                latencies.drain(..).for_each(|latency| calls.latencies.record(latency));
            }
        }
        let seconds = started.elapsed().as_secs_f64();
        let runnable = runnable_time().saturating_sub(runnable_before).as_secs_f64();

        let mut calls = self.calls.lock().expect("a panic ends the process");
        latencies.into_iter().for_each(|latency| calls.latencies.record(latency));
        calls.seconds = calls.seconds.max(seconds);
        calls.thread_seconds += seconds;
        calls.runnable_seconds += runnable.min(seconds);
        Ok(())
    }

    fn repeat(&self, mut caller: Caller<'_>) -> Result<()> {
        self.started.wait();
        while caller()?.is_some() && !self.has_ended() {}
        self.end();
        Ok(())
    }
}

fn runnable_time() -> Duration {
    cpu::of_thread() + cpu::wait_of_thread()
}

/// Returns the time that `call` takes, with its result.
pub(crate) fn timed<T, E>(call: impl FnOnce() -> Result<T, E>) -> Result<(Duration, T), E> {
    let started = Instant::now();
    let result = call()?;
    Ok((started.elapsed(), result))
}

pub(crate) fn no_thread(error: io::Error) -> Error {
    Error::Wrong(format!("cannot start a thread: {error}: give fewer --threads and --stores"))
}
