//! Drives a load on an in-process member, in a closed or an open loop.

use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::{Duration, Instant};

use graven::{Batch, Store};

use crate::error::Result;
use crate::measure::{Arrivals, Latencies, Stop, cpu};

#[derive(Clone, Copy, Debug)]
pub(crate) enum Pace {
    /// Closed loop with this many callers, which share one thread like the connections of an event loop.
    Callers(usize),
    /// Open loop with Poisson arrivals at this rate. Latency is measured from the arrival.
    PerSecond(f64),
    /// Closed loop with one caller that blocks, so that its thread also writes and applies.
    Blocking,
}

pub(crate) struct LoadResult {
    pub(crate) requests: u64,
    pub(crate) took: Duration,
    pub(crate) latencies: Latencies,
    /// CPU time of the thread that makes the requests.
    pub(crate) cpu: Duration,
    /// CPU time of the whole process, including checkpoints and segment preallocation.
    pub(crate) cpu_of_all: Duration,
}

impl LoadResult {
    pub(crate) fn per_second(&self) -> f64 {
        self.requests as f64 / self.took.as_secs_f64()
    }
}

/// The longest wait for a response, so that Ctrl-C and the end of the load are noticed.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The requests without a response.
struct InFlight<'m> {
    store: &'m Store,
    count: usize,
    sender: Sender<Completion>,
    completions: Receiver<Completion>,
    latencies: Latencies,
}

/// The start of a request, and its result.
type Completion = (Instant, Result<(), graven::Error>);

impl InFlight<'_> {
    fn send(&mut self, request: &Batch, since: Instant) -> Result<()> {
        let sender = self.sender.clone();
        // The receiver is gone if the load has failed.
        self.store.member().write_then(request, move |result| _ = sender.send((since, result)))?;
        self.count += 1;
        Ok(())
    }

    /// Waits for a response, and takes all that have come.
    fn receive(&mut self, timeout: Duration) -> Result<()> {
        for (since, result) in
            self.completions.recv_timeout(timeout).into_iter().chain(self.completions.try_iter())
        {
            result?;
            self.latencies.record(since.elapsed());
            self.count -= 1;
        }
        Ok(())
    }
}

/// Makes requests until `is_done` returns true, and waits for their responses. `next` fills an empty batch with
/// the writes of one request.
pub(crate) fn drive(
    store: &Store,
    pace: Pace,
    stop: &Stop,
    mut next: impl FnMut(&mut Batch),
    mut is_done: impl FnMut(Progress) -> bool,
) -> Result<LoadResult> {
    let mut next = |request: &mut Batch| {
        request.clear();
        next(request);
    };
    let (sender, completions) = channel();
    let mut in_flight = InFlight { store, count: 0, sender, completions, latencies: Latencies::new() };
    let (mut request, mut requests) = (Batch::default(), 0);
    let (cpu, cpu_of_all, begun) = (cpu::of_thread(), cpu::of_process(), Instant::now());
    let mut arrivals = None;
    // Every figure needs at least one request.
    while requests == 0 || !is_done(Progress { elapsed: begun.elapsed(), requests }) {
        stop.check()?;
        let now = Instant::now();
        match pace {
            Pace::Callers(callers) => {
                while in_flight.count < callers {
                    next(&mut request);
                    in_flight.send(&request, now)?;
                    requests += 1;
                }
                in_flight.receive(POLL_INTERVAL)?;
            }
            Pace::PerSecond(rate) => {
                let arrivals = arrivals.get_or_insert_with(|| Arrivals::poisson(rate, 11).peekable());
                while let Some(due) = arrivals.next_if(|due| begun + *due <= now) {
                    next(&mut request);
                    in_flight.send(&request, begun + due)?;
                    requests += 1;
                }
                let due = begun + *arrivals.peek().expect("arrivals are endless");
                in_flight.receive(due.saturating_duration_since(Instant::now()).min(POLL_INTERVAL))?;
            }
            Pace::Blocking => {
                next(&mut request);
                store.write(&request)?;
                in_flight.latencies.record(now.elapsed());
                requests += 1;
            }
        }
    }
    while in_flight.count > 0 {
        stop.check()?;
        in_flight.receive(POLL_INTERVAL)?;
    }
    Ok(LoadResult {
        requests,
        took: begun.elapsed(),
        latencies: in_flight.latencies,
        cpu: cpu::of_thread() - cpu,
        cpu_of_all: cpu::of_process() - cpu_of_all,
    })
}

#[derive(Clone, Copy)]
pub(crate) struct Progress {
    pub(crate) elapsed: Duration,
    /// The requests made so far.
    pub(crate) requests: u64,
}

/// For [`drive`]: stops after `duration`.
pub(crate) fn for_duration(duration: Duration) -> impl FnMut(Progress) -> bool {
    move |progress| progress.elapsed >= duration
}

/// For [`drive`]: stops after `count` requests, and at most one more for each caller.
pub(crate) fn for_requests(count: u64) -> impl FnMut(Progress) -> bool {
    move |progress| progress.requests >= count
}

/// Finishes the compaction and writes everything to disk.
pub(crate) fn flush(store: &Store) -> Result<()> {
    store.member().wait_for_compaction()?;
    // The first checkpoint writes the state, and the second records the space that the first one freed.
    store.member().checkpoint()?;
    Ok(store.member().checkpoint()?)
}
