//! Runs blocking calls against a private directory, each caller on a thread of its own. It adds the guards for space and
//! wear to a [`Runner`], and records a time series.

use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

use base::threads::lock;

use super::counters::{self, Counters, Machine};
use super::{POLL_INTERVAL, Runner, Schedule, ThreadSchedule, bus_error};
use crate::measure::units::{bytes, number, seconds};
use crate::measure::{
    DirOwner, Latencies, Progress, Reserve, Result, ScratchDir, SpaceGuard, Stop, Storage, Timeline, WorkDir,
    cpu, guard,
};

pub(crate) const OWNER: DirOwner = DirOwner { program: "graven-bench", option: "another DIR" };
pub(crate) const MAX_THREADS: usize = 4096;
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
/// A shorter last sample is added to the one before it.
const MIN_SAMPLE_SECONDS: f64 = 0.5;
/// A thread collects this many latencies before it locks the histograms, which this many processors share.
const LATENCIES_PER_LOCK: usize = 256;
const CPUS_PER_LOCK: usize = 4;

/// A finished call.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Call {
    /// The index of its timeline.
    pub(crate) kind: usize,
    pub(crate) keys: u64,
    /// `None`: from when it was due, which in a closed loop is the end of the previous call.
    pub(crate) latency: Option<Duration>,
}

pub(crate) trait Caller: Send {
    /// Makes one call. `None` if there is nothing left to do.
    fn call(&mut self) -> Result<Option<Call>>;

    /// Waits for one of the calls that are still in flight at the end.
    fn drain(&mut self) -> Result<Option<Call>> {
        Ok(None)
    }
}

impl<F: FnMut() -> Result<Option<Call>> + Send> Caller for F {
    fn call(&mut self) -> Result<Option<Call>> {
        self()
    }
}

/// The callers of one measurement.
#[derive(Default)]
pub(crate) struct Callers<'a> {
    pub(crate) measured: Vec<Box<dyn Caller + 'a>>,
    /// They run as long as the measured ones.
    pub(crate) background: Vec<Box<dyn Caller + 'a>>,
    /// Reads the stages of each store that the measured callers use.
    pub(crate) stages: Option<Box<dyn Fn() -> Vec<graven::Stages> + 'a>>,
}

impl<'a, C: Caller + 'a> FromIterator<C> for Callers<'a> {
    fn from_iter<I: IntoIterator<Item = C>>(callers: I) -> Callers<'a> {
        let measured = callers.into_iter().map(|caller| Box::new(caller) as Box<dyn Caller>).collect();
        Callers { measured, ..Callers::default() }
    }
}

/// What the measured callers have done after the warm-up.
#[derive(Clone, Debug, Default)]
pub(crate) struct Measured {
    /// For each kind of call, by the time when it was due.
    pub(crate) timelines: Vec<Timeline>,
    pub(crate) series: Vec<Counters>,
    /// From the start to the end of the last call. The samples can be late by some milliseconds.
    pub(crate) duration: Duration,
    /// The sum of the threads' times, and the part in which they had a CPU or waited for one.
    pub(crate) thread_seconds: f64,
    pub(crate) runnable_seconds: f64,
    /// The calls of an open loop that were given up.
    pub(crate) unsent: u64,
}

impl Measured {
    pub(crate) fn add(&mut self, other: Measured) {
        self.timelines.resize_with(other.timelines.len().max(self.timelines.len()), Timeline::new);
        self.timelines.iter_mut().zip(&other.timelines).for_each(|(sum, more)| sum.merge(more));
        self.series.extend(other.series);
        self.duration = self.duration.max(other.duration);
        self.thread_seconds += other.thread_seconds;
        self.runnable_seconds += other.runnable_seconds;
        self.unsent += other.unsent;
    }

    pub(crate) fn total(&self) -> Counters {
        Counters::sum(&self.series)
    }

    pub(crate) fn latencies(&self) -> Latencies {
        let mut all = Latencies::new();
        self.timelines.iter().for_each(|timeline| all.merge(timeline.total()));
        all
    }

    pub(crate) fn runnable_share(&self) -> f64 {
        counters::ratio(self.runnable_seconds, self.thread_seconds)
    }
}

/// A private directory on the disk to measure, which is removed on drop.
pub(crate) struct GuardedRunner {
    work: WorkDir,
    pub(crate) guard: SpaceGuard,
    pub(crate) machine: Machine,
    stop: Stop,
    pub(crate) progress: Progress,
    /// The time of all measurements together, if the progress is of that.
    pub(crate) whole_time: Option<Duration>,
    /// Of all measurements so far, with their warm-ups.
    pub(crate) series: Vec<Counters>,
}

impl GuardedRunner {
    pub(crate) fn new(dir: &Path, allow_tmpfs: bool) -> Result<GuardedRunner> {
        guard::check_dir(dir, allow_tmpfs)?;
        guard::check_no_member(dir)?;
        let stop = Stop::listen()?;
        let work = WorkDir::create(dir, OWNER)?;
        bus_error::clean_up_after_bus_error(work.path())?;
        let (guard, machine) = (SpaceGuard::new(dir, Reserve::Small), Machine::of(dir));
        let progress = Progress::new(1);
        Ok(GuardedRunner { work, guard, machine, stop, progress, whole_time: None, series: Vec::new() })
    }

    pub(crate) fn path(&self) -> &Path {
        self.work.path()
    }

    pub(crate) fn create_dir(&self, name: &str) -> Result<ScratchDir> {
        self.check()?;
        self.work.scratch_dir(name)
    }

    /// Fails after Ctrl-C, or if the free space is short.
    fn check(&self) -> Result<()> {
        self.stop.check()?;
        self.guard.ensure_free(0)
    }

    pub(crate) fn run(&mut self, callers: &mut Callers<'_>, schedule: Schedule) -> Result<Measured> {
        let (measured, result) = self.run_partly(callers, schedule);
        result.map(|()| measured)
    }

    /// Returns what was measured also after an error.
    pub(crate) fn run_partly(
        &mut self,
        callers: &mut Callers<'_>,
        schedule: Schedule,
    ) -> (Measured, Result<()>) {
        if let Err(error) = self.check() {
            return (Measured::default(), Err(error));
        }
        let (stop, threads, bounds) = (self.stop.clone(), callers.measured.len(), schedule.clone());
        let runner = &Runner::prepared(&stop, schedule).reserving_for(threads);
        let (beside, logs) = (Runner::endless(&stop), Logs::new(threads, self.machine.resources.cpus));
        let stages = || callers.stages.as_ref().map_or_else(Vec::new, |stages| stages());
        let mut measured = Measured::default();
        let repeat = |caller: &mut Box<dyn Caller + '_>| {
            // If a thread cannot start, only `beside` ends.
            while runner.begin.get().is_none() && beside.sleep(Duration::from_millis(1)) {}
            let has_ended = || runner.has_ended() || beside.has_ended();
            while !has_ended() && caller.call().inspect_err(|_| runner.end())?.is_some() {}
            Ok(())
        };
        let monitor = || self.monitor(runner, &bounds, &logs, &stages, &mut measured.series);
        let supervised = runner.supervise(
            callers.measured.iter_mut().enumerate(),
            |(number, caller)| logs.measure(runner, &mut **caller, number),
            || beside.supervise(&mut callers.background, repeat, monitor),
        );
        let result = supervised.and_then(|(own, called)| {
            own.and_then(|(monitored, background)| background.and(called).and(monitored))
        });
        logs.results.iter().for_each(|part| measured.add(std::mem::take(&mut lock(part))));
        (measured, result)
    }

    /// Starts the clock, and takes a sample in each second until the measured callers have ended.
    fn monitor(
        &mut self,
        runner: &Runner<'_>,
        schedule: &Schedule,
        logs: &Logs,
        stages: &dyn Fn() -> Vec<graven::Stages>,
        series: &mut Vec<Counters>,
    ) -> Result<()> {
        let read = |machine: &Machine| {
            let (calls, keys) = logs.done();
            Counters { calls: calls as f64, keys: keys as f64, ..machine.read(&stages()) }
        };
        runner.await_ready();
        let (mut before, written_before) = (read(&self.machine), self.machine.written_bytes());
        let begin = runner.start();
        let start = begin + schedule.warm_up;
        let (mut last, mut result) = (begin, Ok(()));
        loop {
            let due = if last < start { start.min(last + SAMPLE_INTERVAL) } else { last + SAMPLE_INTERVAL };
            let wait = due.saturating_duration_since(Instant::now()).min(POLL_INTERVAL);
            let has_ended = runner.await_threads(wait);
            if has_ended || Instant::now() >= due {
                let now = read(&self.machine);
                let sample = now.since(&before);
                self.series.push(sample.clone());
                match series.last_mut() {
                    _ if last < start && !has_ended => {}
                    Some(previous) if sample.seconds < MIN_SAMPLE_SECONDS => {
                        *previous = previous.plus(&sample)
                    }
                    _ => series.push(sample),
                }
                (before, last) = (now, due);
            }
            if has_ended {
                return result.and(self.stop.check());
            }
            result = result.and_then(|()| self.check());
            let written = self.machine.written_bytes();
            if result.is_err() || written.saturating_sub(written_before) > schedule.written_bytes {
                runner.end();
            }
            self.show(schedule, logs.done(), start, written);
        }
    }

    fn show(&mut self, schedule: &Schedule, (calls, keys): (u64, u64), start: Instant, written_bytes: u64) {
        let elapsed = self.machine.elapsed();
        let share = match self.whole_time {
            Some(time) => elapsed.div_duration_f64(time),
            None => start.elapsed().div_duration_f64(schedule.time).max(calls as f64 / schedule.calls as f64),
        };
        self.progress.update_text(share, || {
            let state = match self.whole_time {
                Some(time) => seconds(time.saturating_sub(elapsed).as_secs_f64().ceil().max(1.0)) + " left",
                None => number(keys as f64) + " keys",
            };
            format!("{} written, {state}", bytes(written_bytes))
        });
    }
}

/// What a reader of results must know about the storage.
pub(crate) fn remarks_on(storage: &Storage) -> Vec<String> {
    let memory =
        storage.memory.iter().map(|it| format!("The directory is on {it}, so no drive was measured."));
    let dropped = storage.dropped_syncs.iter().map(|why| format!("{why} So these commits are not durable."));
    let doubts = storage.unknown.iter().chain(&storage.doubt);
    let doubts = doubts.map(|why| format!("Cannot tell whether syncs reach a disk. {why}"));
    memory.chain(dropped).chain(storage.missing_journal.clone()).chain(doubts).collect()
}

/// What the threads of one measurement record.
struct Logs {
    done: Vec<Done>,
    results: Vec<Mutex<Measured>>,
}

/// The counts of one thread have their own cache lines.
#[derive(Default)]
#[repr(align(128))]
struct Done {
    calls: AtomicU64,
    keys: AtomicU64,
}

impl Logs {
    fn new(threads: usize, cpus: usize) -> Logs {
        Logs {
            done: (0..threads).map(|_| Done::default()).collect(),
            results: (0..threads.min(cpus).div_ceil(CPUS_PER_LOCK)).map(|_| Mutex::default()).collect(),
        }
    }

    /// The calls and the keys so far, with those of the warm-up.
    fn done(&self) -> (u64, u64) {
        let sum = |count: fn(&Done) -> &AtomicU64| {
            self.done.iter().map(|it| count(it).load(Ordering::Relaxed)).sum()
        };
        (sum(|done| &done.calls), sum(|done| &done.keys))
    }

    fn measure(&self, runner: &Runner<'_>, caller: &mut dyn Caller, number: usize) -> Result<()> {
        let runnable_time = || cpu::of_thread() + cpu::wait_of_thread();
        let runnable_before = runnable_time();
        let (begin, mut schedule) = (runner.await_start()?, runner.for_thread());
        let mut log = Log {
            start: runner.warm_up,
            done: &self.done[number],
            results: &self.results[number % self.results.len()],
            latencies: Vec::with_capacity(LATENCIES_PER_LOCK),
        };
        let result = log.record_calls(caller, &mut schedule, begin);
        let (seconds, runnable) = (begin.elapsed(), runnable_time().saturating_sub(runnable_before));
        let mut results = log.flush();
        results.duration = results.duration.max(seconds.saturating_sub(runner.warm_up));
        results.thread_seconds += seconds.as_secs_f64();
        results.runnable_seconds += runnable.min(seconds).as_secs_f64();
        results.unsent += schedule.unsent;
        result
    }
}

/// Records the calls of one thread.
struct Log<'r> {
    /// The end of the warm-up.
    start: Duration,
    done: &'r Done,
    results: &'r Mutex<Measured>,
    /// The kind, the due time after the start, and the latency.
    latencies: Vec<(usize, Duration, Duration)>,
}

impl<'r> Log<'r> {
    fn record_calls(
        &mut self,
        caller: &mut dyn Caller,
        schedule: &mut ThreadSchedule<'_>,
        begin: Instant,
    ) -> Result<()> {
        let mut now = begin.elapsed();
        while let Some((_, due)) = schedule.wait(now)
            && let Some(call) = caller.call()?
        {
            now = begin.elapsed();
            if self.record(call, due, now) {
                drop(self.flush());
                now = begin.elapsed();
            }
        }
        while let Some(call) = caller.drain()? {
            self.record(call, now, begin.elapsed());
        }
        Ok(())
    }

    /// Returns whether it is time to flush.
    fn record(&mut self, call: Call, due: Duration, now: Duration) -> bool {
        // Only this thread writes them.
        self.done.calls.store(self.done.calls.load(Ordering::Relaxed) + 1, Ordering::Relaxed);
        self.done.keys.store(self.done.keys.load(Ordering::Relaxed) + call.keys, Ordering::Relaxed);
        let Some(since) = due.checked_sub(self.start) else { return false };
        self.latencies.push((call.kind, since, call.latency.unwrap_or(now.saturating_sub(due))));
        // A timeline is slow to record into an old second.
        self.latencies.len() == LATENCIES_PER_LOCK || since.as_secs() != self.latencies[0].1.as_secs()
    }

    fn flush(&mut self) -> MutexGuard<'r, Measured> {
        let mut results = lock(self.results);
        for (kind, since, latency) in self.latencies.drain(..) {
            if results.timelines.len() <= kind {
                results.timelines.resize_with(kind + 1, Timeline::new);
            }
            results.timelines[kind].record_at(since, latency);
        }
        results
    }
}

#[cfg(test)]
mod tests {
    use std::sync::OnceLock;
    use std::thread;

    use super::*;
    use crate::measure::{Arrivals, Error};

    fn calls_of(
        schedule: Schedule,
        threads: usize,
        call: impl Fn() -> Result<()> + Sync,
    ) -> Result<Measured> {
        let dir = tempfile::tempdir().unwrap();
        let mut runner = GuardedRunner::new(dir.path(), true).unwrap();
        let caller = || call().map(|()| Some(Call { kind: 1, keys: 3, latency: None }));
        runner.run(&mut (0..threads).map(|_| caller).collect(), schedule)
    }

    #[test]
    fn makes_exactly_the_requested_calls() {
        let measured = calls_of(Schedule { calls: 10_001, ..Schedule::UNBOUNDED }, 3, || Ok(())).unwrap();
        assert_eq!(Vec::from_iter(measured.timelines.iter().map(|it| it.total().count())), [0, 10_001]);
        assert_eq!((measured.total().calls, measured.total().keys), (10_001.0, 30_003.0));
    }

    #[test]
    fn the_duration_after_a_warm_up_covers_all_measured_calls() {
        let schedule = Schedule { warm_up: Duration::from_millis(5), calls: 300, ..Schedule::UNBOUNDED };
        let measured = calls_of(schedule, 1, || Ok(())).unwrap();
        let summary = measured.latencies().summary();
        assert!(measured.duration.as_secs_f64() * 1e6 >= 0.99 * summary.mean_us * 300.0, "{summary:?}");
    }

    #[test]
    fn in_an_open_loop_a_stall_delays_every_call_that_was_due_during_it() {
        let stall = Duration::from_millis(20);
        let schedule = Schedule { calls: 100, arrivals: Some(Arrivals::fixed(1e5)), ..Schedule::UNBOUNDED };
        let first = OnceLock::new();
        let call = || {
            let stalled = first.get_or_init(Instant::now);
            while stalled.elapsed() < stall {
                thread::yield_now();
            }
            Ok(())
        };
        let latencies = calls_of(schedule, 1, call).unwrap().latencies();
        assert_eq!(latencies.count(), 100);
        assert!(latencies.quantile(0.01) >= stall - Duration::from_millis(1));
    }

    #[test]
    fn an_open_loop_lasts_its_time_also_after_its_last_call() {
        let time = Duration::from_millis(30);
        let schedule = Schedule { arrivals: Some(Arrivals::fixed(1e-6)), ..Schedule::lasting(time) };
        let measured = calls_of(schedule, 2, || Ok(())).unwrap();
        assert!(measured.latencies().count() == 1 && measured.duration >= time, "{:?}", measured.duration);
    }

    #[test]
    fn an_error_of_one_caller_ends_all() {
        let calls = AtomicU64::new(0);
        let call = || match calls.fetch_add(1, Ordering::Relaxed) {
            100 => Err(Error::Wrong("planted".to_owned())),
            _ => Ok(()),
        };
        assert_eq!(calls_of(Schedule::UNBOUNDED, 4, call).unwrap_err().to_string(), "planted");
    }

    #[test]
    fn background_callers_end_with_the_measured_ones_and_their_error_ends_those() {
        let dir = tempfile::tempdir().unwrap();
        let mut runner = GuardedRunner::new(dir.path(), true).unwrap();
        let mut run = |calls, background: fn() -> Result<Option<Call>>| {
            let mut callers = Callers::from_iter([|| Ok(Some(Call::default()))]);
            callers.background.push(Box::new(background));
            runner.run(&mut callers, Schedule { calls, ..Schedule::UNBOUNDED })
        };
        assert_eq!(run(100, || Ok(Some(Call::default()))).unwrap().total().calls, 100.0);
        let error = run(u64::MAX, || Err(Error::Wrong("planted".to_owned()))).unwrap_err();
        assert_eq!(error.to_string(), "planted");
    }

    #[test]
    fn a_missing_journal_and_a_doubt_about_the_storage_are_remarks() {
        let mut storage = Storage::default();
        storage.missing_journal = Some("It has no journal.".to_owned());
        storage.doubt = Some("The image is deleted.".to_owned());
        assert_eq!(
            remarks_on(&storage),
            ["It has no journal.", "Cannot tell whether syncs reach a disk. The image is deleted."]
        );
    }
}
