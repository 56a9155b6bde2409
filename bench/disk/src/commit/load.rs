//! The log under test, and the closed and open loops that write to it.

use std::collections::VecDeque;
use std::mem;
use std::sync::{Arc, Mutex};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

use base::threads::lock;
use bench::measure::{Arrivals, Error, Latencies, Progress, Result, ScratchDir, Stop, Timeline};
use bench::runner::{POLL_INTERVAL, Runner, Schedule, ThreadSchedule};
use bytes::{BufMut, BytesMut};
use wal::{Entry, HardState, Metadata, Method, OsIo, Position, Wal};

use super::series::Series;
use super::{Point, RECORD_BYTES};
use crate::phase::Cost;
use crate::writes::{noise, sync_file_system};

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Load {
    /// Closed loop: each writer submits its next record as soon as the last is durable.
    Writers(usize),
    /// Open loop: records arrive at random times at this rate.
    PerSecond(f64),
}

impl Load {
    /// `time` is that of `runner`.
    fn observe(self, runner: &Runner<'_>, time: Duration, log: &mut impl Log) -> Observed {
        match self {
            Load::Writers(count) => closed_loop(count, runner.share(Schedule::UNBOUNDED), log),
            Load::PerSecond(rate) => {
                let arrivals = Some(Arrivals::poisson(rate, SEED));
                open_loop(runner.share(Schedule { arrivals, ..Schedule::UNBOUNDED }), time, log)
            }
        }
    }
}

/// The observations of the writer thread.
struct Observed {
    /// Records submitted to the commit thread.
    offered: u64,
    completed: u64,
    /// The time and size of each batch that completed after the last arrival.
    late: Vec<(Duration, u64)>,
    /// The time of the last completion, or of the early stop.
    took: Duration,
    /// The run stopped early at the write limit.
    stopped_early: bool,
    timeline: Timeline,
}

/// The last record waits for the write in flight and then for its own. That is not a backlog.
fn grace(sync: &Latencies) -> Duration {
    2 * sync.quantile(0.99) + GRACE
}

impl Observed {
    /// The offered and achieved records per second of an open loop.
    fn rates(&self, rate: f64, time: Duration, grace: Duration) -> (f64, f64) {
        // After an early stop, the records in flight had no time to complete.
        let until = if self.stopped_early { self.took.saturating_sub(grace) } else { time };
        let offered = match self.stopped_early {
            true => Arrivals::poisson(rate, SEED).take_while(|&at| at < until).count() as u64,
            false => self.offered,
        };
        let late = self.late.iter().filter(|(at, _)| *at > until + grace).map(|(_, count)| count);
        let achieved = (self.completed - late.sum::<u64>()).min(offered);
        let per_second = |count: u64| count as f64 / until.as_secs_f64().max(1e-9);
        (per_second(offered), per_second(achieved))
    }
}

/// Progress is updated only this often, to keep it off the hot path.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);
/// Every run uses the same arrival times.
const SEED: u64 = 11;
/// Added to [`grace`], because threads wake up late even if syncs are free.
const GRACE: Duration = Duration::from_millis(1);
/// After the last arrival, pending records get the duration of the run to complete, but at least this long.
const MIN_DRAIN_TIME: Duration = Duration::from_secs(2);

/// Limits the bytes that one measurement writes. On a faster disk the measurement ends early.
const MAX_BYTES_PER_SECOND: u64 = 300_000_000;
/// After this many bytes, old segments are released, as after a checkpoint.
const RELEASE_BYTES: u64 = 32 << 20;
/// The maximum number of segment files: the current one, the next one, those released last, and two spares.
const SEGMENTS: u64 = 6;
/// The most records that the server puts into one entry.
const MAX_BATCH_RECORDS: usize = (1 << 20) / (RECORD_BYTES + 4);
/// The size of the incompressible source data.
const NOISE_BYTES: usize = (1 << 20) + 61;

/// The log under test, with its measurements since the start of the run. It is created once and shared by all phases
/// that need it.
pub(crate) struct TestLog {
    log: Wal,
    index: u64,
    unreleased: u64,
    noise: Vec<u8>,
    cursor: usize,
    pub(crate) series: Series,
    /// Declared last, so that it is removed after the log is closed.
    dir: ScratchDir,
}

pub(crate) fn load_cost(time: Duration) -> Cost {
    Cost {
        written: (time.as_secs_f64() * MAX_BYTES_PER_SECOND as f64) as u64,
        peak_bytes: SEGMENTS * wal::Options::default().segment_bytes,
        time,
    }
}

impl TestLog {
    /// `dir` must be empty.
    pub(crate) fn create(dir: ScratchDir, method: Method, started: Instant) -> Result<TestLog> {
        let io = Arc::new(OsIo::new());
        let options = wal::Options { method, ..wal::Options::default() };
        let metadata = Metadata("graven-disk".into());
        let all_zeros = wal::Fill::Zeros { pace: 0 };
        let mut log =
            Wal::create_with_first_fill(dir.path(), io, metadata, Position::default(), options, all_zeros)?;
        // Wait for preallocation, which is not part of the measurement.
        log.await_segment()?;
        let (noise, series) = (noise(NOISE_BYTES), Series::new(started));
        Ok(TestLog { log, index: 0, unreleased: 0, noise, cursor: 0, series, dir })
    }

    /// The sync method in use, with the reason if it is a fallback.
    pub(crate) fn method(&self) -> String {
        let chosen = self.log.stats().chosen;
        let name = chosen.method.name();
        chosen.refused.map_or_else(|| name.to_owned(), |why| format!("{name} ({why})"))
    }

    /// Commits `records` records with one durable write and returns its latency, unless a pause distorted it.
    fn commit(&mut self, records: usize) -> Result<Option<Duration>> {
        let entry = Entry { index: self.index + 1, term: 1, kind: 0, data: self.records(records) };
        let hard_state = HardState { term: 1, vote: 1, commit: self.index };
        let bytes = entry.data.len() as u64;
        let began = Instant::now();
        let entries = std::slice::from_ref(&entry);
        self.log.append(&wal::Batch { entries, hard_state: Some(hard_state) }).map_err(failed)?;
        let took = began.elapsed();
        self.index += 1;
        let is_valid = self.series.record(began, took, bytes);
        self.unreleased += bytes;
        if self.unreleased >= RELEASE_BYTES {
            self.unreleased = 0;
            self.log.release_before(self.index)?;
        }
        Ok(is_valid.then_some(took))
    }

    /// Waits for work left by earlier loads: log maintenance, and deferred file system work such as freeing space.
    pub(crate) fn wait_until_idle(&mut self) -> Result<()> {
        self.log.await_idle().map_err(failed)?;
        sync_file_system(self.dir.path())
    }

    fn records(&mut self, count: usize) -> bytes::Bytes {
        let mut data = BytesMut::with_capacity(count * (RECORD_BYTES + 4));
        for _ in 0..count {
            if self.cursor + RECORD_BYTES > self.noise.len() {
                self.cursor = self.cursor % 61 + 1;
            }
            data.put_u32_le(RECORD_BYTES as u32);
            data.put_slice(&self.noise[self.cursor..self.cursor + RECORD_BYTES]);
            self.cursor += RECORD_BYTES;
        }
        data.freeze()
    }

    /// Runs the load for `time`, or until it reaches the write limit for that time. Also returns the latencies of
    /// the records by the second of their intended start.
    pub(crate) fn run_load(
        &mut self,
        load: Load,
        time: Duration,
        stop: &Stop,
        progress: &mut Progress,
    ) -> Result<(Point, Timeline)> {
        let (requests, completions) = (Mailbox::default(), Mailbox::default());
        let before = self.log.stats();
        let mut sync = Latencies::new();
        let runner = Runner::new(stop, Schedule::lasting(time));
        let writers = || {
            let mut log = CommitThread { requests: &requests, completions: &completions };
            let observed = load.observe(&runner, time, &mut log);
            requests.close();
            observed
        };
        let (committed, observed) = runner.beside(writers, || {
            let result = self.commit_all(time, stop, progress, (&requests, &completions), &mut sync);
            completions.close();
            requests.close();
            result
        })?;
        committed?;
        self.series.pause();
        let (writers, offered, achieved) = match load {
            Load::Writers(count) => {
                (Some(count), None, observed.completed as f64 / observed.took.as_secs_f64().max(1e-9))
            }
            Load::PerSecond(rate) => {
                let (offered, achieved) = observed.rates(rate, time, grace(&sync));
                (None, Some(offered), achieved)
            }
        };
        let (after, latency) = (self.log.stats(), observed.timeline.total().clone());
        let (syncs, bytes) = (after.syncs - before.syncs, after.bytes - before.bytes);
        Ok((Point { writers, offered, achieved, latency, sync, syncs, bytes }, observed.timeline))
    }

    /// The loop of the commit thread. It runs until the writers close their mailbox.
    fn commit_all(
        &mut self,
        time: Duration,
        stop: &Stop,
        progress: &mut Progress,
        (requests, completions): (&Mailbox<Duration>, &Mailbox<Duration>),
        sync: &mut Latencies,
    ) -> Result<()> {
        let (started, allowed) = (Instant::now(), load_cost(time).written);
        self.series.resume();
        let first = self.log.stats().bytes;
        let mut reported_at = started;
        let (mut batch, mut done) = (Vec::new(), Vec::new());
        loop {
            let received = requests.take(&mut batch, POLL_INTERVAL);
            stop.check()?;
            if received == Received::Closed || self.log.stats().bytes - first > allowed {
                return Ok(());
            }
            for chunk in batch.chunks(MAX_BATCH_RECORDS) {
                if let Some(took) = self.commit(chunk.len())? {
                    sync.record(took);
                }
                done.extend_from_slice(chunk);
                completions.put(&mut done);
            }
            if reported_at.elapsed() >= PROGRESS_INTERVAL {
                reported_at = Instant::now();
                let share = (started.elapsed().as_secs_f64() / time.as_secs_f64()).min(1.0);
                progress.update_live(share, sync);
            }
        }
    }
}

fn failed(error: wal::Error) -> Error {
    match error {
        wal::Error::NoSegment { .. } => Error::Usage(format!("the disk is full: {error}")),
        other => Error::Wal(other),
    }
}

/// The log and the clock, as the writers see them. A record is identified by its intended start. Tests simulate both.
trait Log {
    fn now(&self) -> Instant;

    /// Submits the records, and leaves `records` empty.
    fn submit(&mut self, records: &mut Vec<Duration>);

    /// Replaces the contents of `into` with the completed records. Waits up to `timeout` for the first.
    fn take_completed(&mut self, into: &mut Vec<Duration>, timeout: Duration) -> Received;
}

struct CommitThread<'a> {
    requests: &'a Mailbox<Duration>,
    completions: &'a Mailbox<Duration>,
}

impl Log for CommitThread<'_> {
    fn now(&self) -> Instant {
        Instant::now()
    }

    fn submit(&mut self, records: &mut Vec<Duration>) {
        self.requests.put(records);
    }

    fn take_completed(&mut self, into: &mut Vec<Duration>, timeout: Duration) -> Received {
        self.completions.take(into, timeout)
    }
}

/// Submits a new record for each completion until the time is over.
fn closed_loop(writers: usize, mut schedule: ThreadSchedule<'_>, log: &mut impl Log) -> Observed {
    let mut timeline = Timeline::new();
    let started = log.now();
    let (mut done, mut next) = (Vec::new(), vec![Duration::ZERO; writers]);
    log.submit(&mut next);
    let (mut last, mut completed) = (Duration::ZERO, 0);
    while schedule.includes(last) {
        match log.take_completed(&mut done, POLL_INTERVAL) {
            Received::Closed => break,
            Received::Nothing => continue,
            Received::Some => {}
        }
        last = log.now() - started;
        for &submitted_at in &done {
            timeline.record_at(submitted_at, last.saturating_sub(submitted_at));
            next.push(last);
        }
        completed += done.len() as u64;
        log.submit(&mut next);
    }
    Observed { offered: completed, completed, late: Vec::new(), took: last, stopped_early: false, timeline }
}

/// Submits records on schedule, however many are pending. Completions arrive in submission order.
fn open_loop(mut schedule: ThreadSchedule<'_>, time: Duration, log: &mut impl Log) -> Observed {
    let mut timeline = Timeline::new();
    let mut pending = VecDeque::new();
    let started = log.now();
    let (mut batch, mut due, mut late) = (Vec::new(), Vec::new(), Vec::new());
    let (mut offered, mut completed, mut last, mut stopped_early) = (0, 0, time, false);
    // Records still pending at this time count as not achieved.
    let deadline = time + time.max(MIN_DRAIN_TIME);
    loop {
        let now = log.now() - started;
        due.extend(std::iter::from_fn(|| schedule.take_due(now)));
        pending.extend(&due);
        offered += due.len() as u64;
        log.submit(&mut due);
        let until = match schedule.next_due() {
            Some(next) => next,
            None if completed == offered || now >= deadline => break,
            None => deadline,
        };
        if log.take_completed(&mut batch, until.saturating_sub(now).min(POLL_INTERVAL)) == Received::Closed {
            stopped_early = true;
            last = log.now() - started;
            break;
        }
        let now = log.now() - started;
        for at in pending.drain(..batch.len()) {
            timeline.record_at(at, now.saturating_sub(at));
        }
        completed += batch.len() as u64;
        if !batch.is_empty() && now > time {
            late.push((now, batch.len() as u64));
            last = now;
        }
    }
    if !stopped_early {
        // The pending records have waited at least until now. After an early stop their latency is unknown.
        let now = log.now() - started;
        for at in pending {
            timeline.record_at(at, now.saturating_sub(at));
        }
    }
    Observed { offered, completed, late, took: last, stopped_early, timeline }
}

/// A queue between the writer thread and the commit thread, modeled on the one between the server's event loops and its
/// raft driver. The one receiver takes all items at once, and is woken only if it is parked.
#[derive(Debug, Default)]
struct Mailbox<T> {
    state: Mutex<State<T>>,
}

#[derive(Debug, Default)]
struct State<T> {
    items: Vec<T>,
    /// The receiver, while it waits.
    parked: Option<Thread>,
    closed: bool,
}

/// The result of [`Mailbox::take`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Received {
    /// At least one item.
    Some,
    /// The timeout has expired.
    Nothing,
    /// The mailbox is closed and empty.
    Closed,
}

impl<T> Mailbox<T> {
    /// Moves `items` to the end of the queue.
    fn put(&self, items: &mut Vec<T>) {
        if items.is_empty() {
            return;
        }
        self.change(|state| match state.items.is_empty() {
            true => mem::swap(&mut state.items, items),
            false => state.items.append(items),
        });
    }

    /// Tells the receiver that no more items follow.
    fn close(&self) {
        self.change(|state| state.closed = true);
    }

    fn change(&self, change: impl FnOnce(&mut State<T>)) {
        let wake = {
            let mut state = lock(&self.state);
            change(&mut state);
            state.parked.take()
        };
        if let Some(receiver) = wake {
            receiver.unpark();
        }
    }

    /// Takes all items, waiting up to `timeout` for the first.
    fn take(&self, into: &mut Vec<T>, timeout: Duration) -> Received {
        into.clear();
        let mut waited = timeout.is_zero();
        loop {
            let mut state = lock(&self.state);
            state.parked = None;
            if !state.items.is_empty() {
                mem::swap(&mut state.items, into);
                return Received::Some;
            }
            if state.closed {
                return Received::Closed;
            }
            if waited {
                return Received::Nothing;
            }
            state.parked = Some(thread::current());
            drop(state);
            // A spurious wakeup ends the wait early. All callers loop.
            thread::park_timeout(timeout);
            waited = true;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use super::*;

    const MS: Duration = Duration::from_millis(1);
    const SECOND: Duration = Duration::from_secs(1);

    /// A log with group commit, in simulated time.
    struct SimulatedLog {
        sync: Duration,
        max_batch: usize,
        /// A write that starts in this period first waits for its end.
        stall: Range<Duration>,
        /// When the log reaches its write limit.
        closes_at: Duration,
        origin: Instant,
        now: Duration,
        queue: VecDeque<Duration>,
        /// The completion time and the record count of the write in flight. Its records lead the queue.
        write: Option<(Duration, usize)>,
    }

    fn log(sync: Duration) -> SimulatedLog {
        SimulatedLog {
            sync,
            max_batch: usize::MAX,
            stall: Range::default(),
            closes_at: Duration::MAX,
            origin: Instant::now(),
            now: Duration::ZERO,
            queue: VecDeque::new(),
            write: None,
        }
    }

    impl Log for SimulatedLog {
        fn now(&self) -> Instant {
            self.origin + self.now
        }

        fn submit(&mut self, records: &mut Vec<Duration>) {
            self.queue.extend(records.drain(..));
            if self.write.is_none() && !self.queue.is_empty() {
                let start = if self.stall.contains(&self.now) { self.stall.end } else { self.now };
                self.write = Some((start + self.sync, self.queue.len().min(self.max_batch)));
            }
        }

        fn take_completed(&mut self, into: &mut Vec<Duration>, timeout: Duration) -> Received {
            into.clear();
            if self.now >= self.closes_at {
                return Received::Closed;
            }
            let Some((at, count)) = self.write.take_if(|(at, _)| *at <= self.now + timeout) else {
                self.now += timeout;
                return Received::Nothing;
            };
            self.now = at;
            into.extend(self.queue.drain(..count));
            Received::Some
        }
    }

    fn observe(load: Load, time: Duration, log: &mut SimulatedLog) -> Observed {
        load.observe(&Runner::new(&Stop::default(), Schedule::lasting(time)), time, log)
    }

    fn open_loop(rate: f64, time: Duration, log: &mut SimulatedLog) -> Observed {
        observe(Load::PerSecond(rate), time, log)
    }

    fn quantile_ms(observed: &Observed, share: f64) -> f64 {
        (observed.timeline.total().micros(share) / 1e3).round()
    }

    #[test]
    fn the_last_batch_counts_as_achieved_but_a_backlog_does_not() {
        let time = 400 * MS;
        let observed = open_loop(1_000.0, time, &mut log(20 * MS));
        let (offered, achieved) = observed.rates(1_000.0, time, 40 * MS);
        assert!(observed.took > time + 10 * MS, "{:?}", observed.took);
        assert_eq!(achieved, offered);
        // This log serves only half of the offered rate.
        let observed = open_loop(1_000.0, time, &mut SimulatedLog { max_batch: 10, ..log(20 * MS) });
        let (offered, achieved) = observed.rates(1_000.0, time, 40 * MS);
        assert_eq!(observed.offered, observed.completed, "the log had time to catch up");
        assert!(achieved < offered * 0.6, "{achieved} of {offered}");
    }

    #[test]
    fn ignores_records_in_flight_at_an_early_stop() {
        let observed =
            open_loop(1_000.0, 400 * MS, &mut SimulatedLog { closes_at: 200 * MS, ..log(20 * MS) });
        assert!(observed.stopped_early && observed.offered > observed.completed);
        assert_eq!(observed.timeline.total().count(), observed.completed);
        assert_eq!(quantile_ms(&observed, 0.0), 20.0);
        let (offered, achieved) = observed.rates(1_000.0, 400 * MS, 40 * MS);
        assert!(achieved == offered && (800.0..1_200.0).contains(&offered), "{achieved} of {offered}");
    }

    #[test]
    fn an_incomplete_record_counts_from_its_intended_start() {
        let time = 100 * MS;
        let observed = open_loop(500.0, time, &mut log(60 * SECOND));
        assert!(observed.offered > 20 && observed.completed == 0 && !observed.stopped_early);
        assert_eq!(observed.timeline.total().count(), observed.offered);
        // The load waits for two more seconds after its 100 ms.
        assert!((2_000.0..2_020.0).contains(&quantile_ms(&observed, 0.0)));
        assert!((2_080.0..2_102.0).contains(&quantile_ms(&observed, 1.0)));
        assert_eq!(observed.rates(500.0, time, GRACE).1, 0.0);
    }

    #[test]
    fn a_stall_shows_in_an_open_loop_and_hides_in_a_closed_one() {
        let stalling = || SimulatedLog { stall: 300 * MS..1_300 * MS, ..log(MS) };
        let open = open_loop(2_000.0, 2 * SECOND, &mut stalling());
        assert_eq!(open.offered, open.completed);
        assert!((3_800..4_200).contains(&open.offered), "{}", open.offered);
        // Half of the records arrive during the stall, and wait for half of it on average.
        assert!((450.0..550.0).contains(&quantile_ms(&open, 0.75)) && quantile_ms(&open, 0.99) > 950.0);
        assert_eq!(quantile_ms(&open_loop(2_000.0, 2 * SECOND, &mut log(MS)), 1.0), 2.0);

        let closed = observe(Load::Writers(4), 2 * SECOND, &mut stalling());
        assert_eq!((closed.completed, closed.took), (4_000, 2 * SECOND));
        assert_eq!([0.99, 1.0].map(|share| quantile_ms(&closed, share)), [1.0, 1_001.0]);
    }

    const LONG: Duration = Duration::from_secs(60);

    #[test]
    fn delivers_in_order_and_then_reports_closed() {
        let mailbox = Mailbox::default();
        let mut received = Vec::new();
        assert_eq!(mailbox.take(&mut received, Duration::ZERO), Received::Nothing);
        mailbox.put(&mut vec![1, 2]);
        mailbox.put(&mut vec![3]);
        mailbox.close();
        assert_eq!((mailbox.take(&mut received, LONG), &received[..]), (Received::Some, &[1, 2, 3][..]));
        assert_eq!((mailbox.take(&mut received, LONG), received.len()), (Received::Closed, 0));
    }

    #[test]
    fn wakes_a_parked_receiver() {
        let (to, from) = (Mailbox::default(), Mailbox::default());
        thread::scope(|scope| {
            scope.spawn(|| {
                let mut items = Vec::new();
                loop {
                    match to.take(&mut items, LONG) {
                        Received::Closed => break,
                        _ => from.put(&mut items),
                    }
                }
                from.close();
            });
            let (mut sent, mut received, mut items) = (0, 0, Vec::new());
            while received < 10_000 {
                if sent == received {
                    sent += 1;
                    to.put(&mut vec![sent]);
                }
                from.take(&mut items, LONG);
                assert!(items.is_empty() || items == [sent], "{items:?} after {sent}");
                received += items.len();
            }
            to.close();
        });
    }
}
