//! Generates closed-loop or open-loop load on the log.

use std::num::NonZeroU64;
use std::thread;
use std::time::{Duration, Instant};

use measure::{Arrivals, Latencies, Progress, Result, Stop, Timeline};

use super::cpu_wait::CpuWait;
use super::mailbox::{Mailbox, Received};
use super::test_log::{MAX_BATCH_RECORDS, MAX_BYTES_PER_SECOND, TestLog};

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Load {
    /// Closed loop: each writer submits its next record as soon as the last is durable.
    Writers(usize),
    /// Open loop: records arrive at random times at this rate.
    PerSecond(f64),
}

pub(crate) struct LoadResult {
    /// Records offered per second. In a closed loop this equals `achieved`.
    pub(crate) offered: f64,
    /// Records made durable per second. An open loop counts those durable within [`grace`] of the last arrival.
    pub(crate) achieved: f64,
    /// Record latency from the intended start. Records that never completed count with the time that they waited.
    pub(crate) latency: Latencies,
    /// The same latencies, grouped by the second of the intended start.
    pub(crate) timeline: Timeline,
    pub(crate) sync: Latencies,
    pub(crate) syncs: u64,
    pub(crate) bytes: u64,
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
            true => arrivals(rate, until).count() as u64,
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
/// How often a waiting thread checks for Ctrl-C.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Every run uses the same arrival times.
const SEED: u64 = 11;
/// Added to [`grace`], because threads wake up late even if syncs are free.
const GRACE: Duration = Duration::from_millis(1);
/// After the last arrival, pending records get the duration of the run to complete, but at least this long.
const MIN_DRAIN_TIME: Duration = Duration::from_secs(2);

fn arrivals(rate: f64, until: Duration) -> impl Iterator<Item = Duration> {
    Arrivals::poisson(rate, SEED).take_while(move |&at| at < until)
}

impl TestLog {
    /// Runs the load for `time`, or until it reaches the write limit for that time.
    pub(crate) fn run_load(
        &mut self,
        load: Load,
        time: Duration,
        stop: &Stop,
        progress: &mut Progress,
    ) -> Result<LoadResult> {
        let (requests, completions) = (Mailbox::new(), Mailbox::new());
        requests.register_receiver();
        self.series.resume();
        let (bytes, syncs) = self.written();
        let mut sync = Latencies::new();
        let observed = thread::scope(|scope| {
            let (to, from) = (&requests, &completions);
            let writers = scope.spawn(move || {
                // Keep the kernel from coalescing timers, which would delay arrivals.
                let _ = rustix::thread::set_current_timer_slack(NonZeroU64::new(1));
                match load {
                    Load::Writers(count) => closed_loop(count, time, to, from),
                    Load::PerSecond(rate) => open_loop(rate, time, to, from),
                }
            });
            let result = self.commit_all(time, stop, progress, (to, from), &mut sync);
            completions.close();
            requests.close();
            let observed = writers.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
            result.map(|()| observed)
        })?;
        self.series.pause();
        let (bytes_after, syncs_after) = self.written();
        let syncs = syncs_after - syncs;
        let (offered, achieved) = match load {
            Load::Writers(_) => {
                let achieved = observed.completed as f64 / observed.took.as_secs_f64().max(1e-9);
                (achieved, achieved)
            }
            Load::PerSecond(rate) => observed.rates(rate, time, grace(&sync)),
        };
        Ok(LoadResult {
            offered,
            achieved,
            latency: observed.timeline.total().clone(),
            timeline: observed.timeline,
            sync,
            syncs,
            bytes: bytes_after - bytes,
        })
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
        let (started, allowed) = (Instant::now(), (time.as_secs_f64() * MAX_BYTES_PER_SECOND as f64) as u64);
        let first = self.written().0;
        let mut reported_at = started;
        let mut cpu_wait = CpuWait::of_this_thread();
        let (mut batch, mut done) = (Vec::new(), Vec::new());
        loop {
            let received = requests.take(&mut batch, POLL_INTERVAL);
            stop.check()?;
            if received == Received::Closed || self.written().0 - first > allowed {
                return Ok(());
            }
            for chunk in batch.chunks(MAX_BATCH_RECORDS) {
                sync.record(self.commit(chunk.len(), &mut cpu_wait)?);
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

/// Submits a new record for each completion until the time is over.
fn closed_loop(
    writers: usize,
    time: Duration,
    requests: &Mailbox<Duration>,
    completions: &Mailbox<Duration>,
) -> Observed {
    completions.register_receiver();
    let mut timeline = Timeline::new();
    let started = Instant::now();
    let (mut done, mut next) = (Vec::new(), vec![Duration::ZERO; writers]);
    requests.put(&mut next);
    let (mut last, mut completed) = (Duration::ZERO, 0);
    while last < time {
        match completions.take(&mut done, POLL_INTERVAL) {
            Received::Closed => break,
            Received::Nothing => continue,
            Received::Some => {}
        }
        last = started.elapsed();
        for &submitted_at in &done {
            timeline.record_at(submitted_at, last.saturating_sub(submitted_at));
            next.push(last);
        }
        completed += done.len() as u64;
        requests.put(&mut next);
    }
    requests.close();
    Observed { offered: completed, completed, late: Vec::new(), took: last, stopped_early: false, timeline }
}

/// Submits records on schedule, however many are pending. Completions arrive in submission order.
fn open_loop(
    rate: f64,
    time: Duration,
    requests: &Mailbox<Duration>,
    completions: &Mailbox<Duration>,
) -> Observed {
    completions.register_receiver();
    let mut timeline = Timeline::new();
    let mut schedule = arrivals(rate, time).peekable();
    let started = Instant::now();
    let (mut batch, mut due, mut late) = (Vec::new(), Vec::new(), Vec::new());
    let (mut offered, mut completed, mut last, mut stopped_early) = (0, 0, time, false);
    // Records still pending at this time count as not achieved.
    let deadline = time + time.max(MIN_DRAIN_TIME);
    loop {
        let now = started.elapsed();
        while let Some(at) = schedule.next_if(|&at| at <= now) {
            due.push(at);
        }
        offered += due.len() as u64;
        requests.put(&mut due);
        let until = match schedule.peek() {
            Some(&next) => next,
            None if completed == offered || now >= deadline => break,
            None => deadline,
        };
        if completions.take(&mut batch, until.saturating_sub(now).min(POLL_INTERVAL)) == Received::Closed {
            stopped_early = true;
            last = started.elapsed();
            break;
        }
        let now = started.elapsed();
        for &at in &batch {
            timeline.record_at(at, now.saturating_sub(at));
        }
        completed += batch.len() as u64;
        if !batch.is_empty() && now > time {
            late.push((now, batch.len() as u64));
            last = now;
        }
    }
    requests.close();
    if !stopped_early {
        // The pending records have waited at least until now. After an early stop their latency is unknown.
        let now = started.elapsed();
        for at in arrivals(rate, time).skip(completed as usize) {
            timeline.record_at(at, now.saturating_sub(at));
        }
    }
    Observed { offered, completed, late, took: last, stopped_early, timeline }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// These tests run on the real clock. A thread that is descheduled at the wrong moment fails one attempt; a bug fails all.
    fn retry(test: fn()) {
        if !(1..20).any(|_| std::panic::catch_unwind(test).is_ok()) {
            test();
        }
    }

    /// Runs an open loop against a fake log that completes records immediately, except during one stall.
    fn stalled(rate: f64, stall: Duration) -> Observed {
        let (requests, completions) = (Mailbox::new(), Mailbox::new());
        thread::scope(|scope| {
            let offering = scope.spawn(|| open_loop(rate, Duration::from_secs(2), &requests, &completions));
            requests.register_receiver();
            let started = Instant::now();
            let mut stalled = false;
            let mut batch = Vec::new();
            while requests.take(&mut batch, POLL_INTERVAL) != Received::Closed {
                if !stalled && started.elapsed() > Duration::from_millis(300) {
                    stalled = true;
                    thread::sleep(stall);
                }
                completions.put(&mut batch);
            }
            offering.join().unwrap()
        })
    }

    /// Runs an open loop against a fake log with 20 ms syncs of at most `max_batch` records.
    fn slow(rate: f64, max_batch: usize, stop_after: Option<Duration>) -> (Observed, (f64, f64)) {
        const SYNC: Duration = Duration::from_millis(20);
        const TIME: Duration = Duration::from_millis(400);
        let (requests, completions) = (Mailbox::new(), Mailbox::new());
        let observed = thread::scope(|scope| {
            let offering = scope.spawn(|| open_loop(rate, TIME, &requests, &completions));
            requests.register_receiver();
            let started = Instant::now();
            let mut batch = Vec::new();
            'run: while requests.take(&mut batch, POLL_INTERVAL) != Received::Closed {
                for chunk in batch.chunks(max_batch) {
                    if stop_after.is_some_and(|stopped_early| started.elapsed() > stopped_early) {
                        break 'run;
                    }
                    thread::sleep(SYNC);
                    completions.put(&mut chunk.to_vec());
                }
            }
            completions.close();
            offering.join().unwrap()
        });
        // The long grace period absorbs the oversleeping of the fake log.
        let rates = observed.rates(rate, TIME, 5 * SYNC);
        (observed, rates)
    }

    #[test]
    fn the_last_batch_counts_as_achieved_but_a_backlog_does_not() {
        retry(|| {
            let (observed, (offered, achieved)) = slow(1_000.0, usize::MAX, None);
            assert!(achieved >= offered * 0.99, "{achieved} of {offered}");
            // Measured up to the last completion, the rate would be 5 % too low.
            assert!(
                (observed.completed as f64 / observed.took.as_secs_f64()) < offered * 0.99,
                "{:?}",
                observed.took
            );
            // The log can serve only half of the offered rate.
            let (observed, (offered, achieved)) = slow(1_000.0, 10, None);
            assert_eq!(observed.offered, observed.completed, "the log had time to catch up");
            assert!(achieved < offered * 0.9, "{achieved} of {offered}");
        });
    }

    #[test]
    fn ignores_records_in_flight_at_an_early_stop() {
        retry(|| {
            let (observed, (offered, achieved)) = slow(1_000.0, usize::MAX, Some(Duration::from_millis(200)));
            assert!(
                observed.stopped_early && observed.offered > observed.completed,
                "{} of {}",
                observed.completed,
                observed.offered
            );
            assert_eq!(observed.timeline.total().count(), observed.completed);
            let shortest = observed.timeline.total().quantile(0.0);
            assert!(shortest > Duration::from_millis(15), "no record can complete in {shortest:?}");
            assert!(achieved >= offered * 0.99 && offered > 500.0, "{achieved} of {offered}");
        });
    }

    #[test]
    fn an_incomplete_record_counts_from_its_intended_start() {
        let (requests, completions) = (Mailbox::new(), Mailbox::new());
        let time = Duration::from_millis(100);
        // No thread reads the requests.
        let observed = open_loop(500.0, time, &requests, &completions);
        assert!(observed.offered > 20 && observed.completed == 0 && !observed.stopped_early);
        assert_eq!(observed.timeline.total().count(), observed.offered);
        let total = observed.timeline.total();
        let (shortest, longest) = (total.quantile(0.0), total.max());
        // The histogram has three significant digits.
        assert!(
            shortest > MIN_DRAIN_TIME.mul_f64(0.99) && longest > shortest + time / 2,
            "{shortest:?} to {longest:?}"
        );
        assert_eq!(observed.rates(500.0, time, GRACE).1, 0.0);
    }

    #[test]
    fn a_stall_delays_every_record_that_arrives_during_it() {
        retry(|| {
            let observed = stalled(2_000.0, Duration::from_secs(1));
            assert_eq!(observed.offered, observed.completed);
            assert!((3_600..4_400).contains(&observed.offered), "{}", observed.offered);
            // Half of the records arrived during the stall. A closed loop would show only one long wait.
            let p99 = observed.timeline.total().quantile(0.99);
            assert!(p99 > Duration::from_millis(900), "{p99:?}");
            assert!(observed.timeline.total().quantile(0.75) > Duration::from_millis(300));
            let control = stalled(2_000.0, Duration::ZERO);
            assert!(
                control.timeline.total().quantile(0.5) < Duration::from_millis(100),
                "without a stall the median is low"
            );
        });
    }
}
