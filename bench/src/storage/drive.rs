//! Drives a load on an in-process member, in a closed or an open loop.

use std::time::{Duration, Instant};

use measure::Latencies;

use super::entry::Batch;
use super::load::Arrivals;
use super::member::Member;
use crate::error::Result;
use measure::Stop;
use measure::cpu;

#[derive(Clone, Copy, Debug)]
pub(crate) enum Pace {
    /// Closed loop with this many callers. Each batch has one request from each.
    Callers(usize),
    /// Open loop with Poisson arrivals at this rate. Latency is measured from the arrival.
    PerSecond(f64),
}

pub(crate) struct LoadResult {
    pub(crate) requests: u64,
    pub(crate) took: Duration,
    pub(crate) latencies: Latencies,
    /// CPU time of the committing thread.
    pub(crate) cpu: Duration,
    /// CPU time of the whole process, including checkpoints and segment preallocation.
    pub(crate) cpu_of_all: Duration,
}

impl LoadResult {
    pub(crate) fn per_second(&self) -> f64 {
        self.requests as f64 / self.took.as_secs_f64()
    }

    pub(crate) fn cpu_micros_each(&self) -> f64 {
        self.cpu.as_secs_f64() * 1e6 / self.requests as f64
    }

    pub(crate) fn cpu_of_all_micros_each(&self) -> f64 {
        self.cpu_of_all.as_secs_f64() * 1e6 / self.requests as f64
    }
}

/// The size limit of a batch, as in the server.
const BATCH_BYTES: usize = 1 << 20;
/// The longest sleep between two requests, so that maintenance runs and Ctrl-C is noticed.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// How often a blocked load checks whether the backpressure has ended.
const BACKPRESSURE_POLL: Duration = Duration::from_millis(1);

/// Drives the member until `is_done` returns true. `next` adds one request to a batch.
pub(crate) fn drive(
    member: &mut Member,
    pace: Pace,
    stop: &Stop,
    mut next: impl FnMut(&mut Batch),
    mut is_done: impl FnMut(&Progress<'_>) -> bool,
) -> Result<LoadResult> {
    let mut batch = Batch::default();
    let mut latencies = Latencies::new();
    let mut arrived = Vec::new();
    let mut requests = 0;
    let (cpu, cpu_of_all) = (cpu::of_thread(), cpu::of_process());
    let begun = Instant::now();
    let mut arrivals = match pace {
        Pace::PerSecond(rate) => Some(Arrivals::new(rate, begun, 11)),
        Pace::Callers(_) => None,
    };
    // When the callers of the current batch sent their requests.
    let mut sent_at = begun;
    let mut has_maintenance = false;
    while !is_done(&Progress { member, elapsed: begun.elapsed(), requests }) {
        stop.check()?;
        wait_for_capacity(member, stop)?;
        match (&mut arrivals, pace) {
            (Some(arrivals), _) => {
                let now = Instant::now();
                arrived.clear();
                while batch.bytes() < BATCH_BYTES
                    && let Some(moment) = arrivals.take(now)
                {
                    arrived.push(moment);
                    next(&mut batch);
                }
                if arrived.is_empty() && !has_maintenance {
                    std::thread::sleep(arrivals.next().saturating_duration_since(now).min(POLL_INTERVAL));
                    has_maintenance = member.maintenance()?;
                    continue;
                }
            }
            (None, Pace::Callers(count)) => {
                for _ in 0..count {
                    next(&mut batch);
                }
            }
            (None, Pace::PerSecond(_)) => unreachable!("a rate has arrivals"),
        }
        let count = batch.len() as u64;
        member.commit(&mut batch)?;
        let now = Instant::now();
        if arrivals.is_some() {
            arrived.iter().for_each(|&moment| latencies.record(now - moment));
        } else {
            latencies.record_many(now - sent_at, count);
            sent_at = now;
        }
        requests += count;
        has_maintenance = member.maintenance()?;
    }
    Ok(LoadResult {
        requests,
        took: begun.elapsed(),
        latencies,
        cpu: cpu::of_thread() - cpu,
        cpu_of_all: cpu::of_process() - cpu_of_all,
    })
}

/// Waits while the member is backpressured. The server would reject requests in that state.
pub(crate) fn wait_for_capacity(member: &mut Member, stop: &Stop) -> Result<()> {
    while member.is_backpressured() {
        stop.check()?;
        if !member.maintenance()? {
            std::thread::sleep(BACKPRESSURE_POLL);
        }
    }
    Ok(())
}

pub(crate) struct Progress<'m> {
    pub(crate) member: &'m Member,
    pub(crate) elapsed: Duration,
    pub(crate) requests: u64,
}

/// For [`drive`]: stops after `duration`.
pub(crate) fn for_duration(duration: Duration) -> impl FnMut(&Progress<'_>) -> bool {
    move |progress| progress.elapsed >= duration
}

/// For [`drive`]: stops after the batch that reaches `count` requests.
pub(crate) fn for_requests(count: u64) -> impl FnMut(&Progress<'_>) -> bool {
    move |progress| progress.requests >= count
}
