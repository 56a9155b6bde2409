//! Scenarios: the operations that the clients of a load run. An operation is one call or several dependent calls.
//! Some scenarios also keep streams open, and expect an event for each write.

use std::time::Instant;

use crate::client::{Client, Event, Failure};
use crate::error::Result;
use crate::load::stats::Stats;
use crate::load::wire::Violation;
use crate::measure::Stop;

/// This bit marks the tags of streams. The tag of a call is the index of its client.
pub(in crate::load) const STREAM_TAG: u64 = 1 << 63;

/// Runs the operations of many clients on one thread.
pub(in crate::load) trait Scenario<C = Client> {
    fn kinds(&self) -> &'static [&'static str];

    /// The kinds that are parts or effects of others.
    fn secondary(&self) -> &'static [usize] {
        &[]
    }

    /// Writes the initial data and opens the streams, before the measurement. Fails with
    /// [`Error::Usage`](crate::error::Error::Usage) if the server rejects a request, and on Ctrl-C.
    fn prepare(&mut self, _grpc: &mut C, _stop: &Stop, _stats: &mut Stats) -> Result<()> {
        Ok(())
    }

    /// The warm-up begins.
    fn start(&mut self, _grpc: &mut C, _now: Instant) {}

    fn begin(&mut self, grpc: &mut C, turn: Turn);

    /// Handles the result of a call, and may send the next call of its operation.
    fn on_reply(&mut self, grpc: &mut C, reply: Reply<'_>, log: &mut Log) -> OpResult;

    /// Handles an event of a stream. Fails with the reason if the load cannot continue.
    fn on_stream(&mut self, _grpc: &mut C, _event: &Event<'_>, _log: &mut Log) -> Result<(), String> {
        unreachable!("only unary calls are made")
    }

    /// The number of writes or watches that still wait for events. `is_ending` means that no more operations will
    /// start.
    fn pending(&mut self, _is_ending: bool) -> usize {
        0
    }

    /// Records as missing the events of all writes that were due before `before`.
    fn expire(&mut self, _before: Instant, _log: &mut Log) {}

    /// Whether the operations in flight must finish even if the load ends early.
    fn needs_drain(&self) -> bool {
        false
    }

    /// Called after the load: removes its data from the server and adds its own counters.
    fn close(&mut self, _grpc: &mut C, _log: &mut Log) {}
}

/// The start of a client's operation.
#[derive(Clone, Copy, Debug)]
pub(in crate::load) struct Turn {
    pub(in crate::load) client: usize,
    pub(in crate::load) connection: usize,
    pub(in crate::load) due: Instant,
}

/// The result of a client's call.
#[derive(Clone, Copy)]
pub(in crate::load) struct Reply<'e> {
    pub(in crate::load) client: usize,
    pub(in crate::load) connection: usize,
    /// When it was read.
    pub(in crate::load) at: Instant,
    pub(in crate::load) response: Result<&'e [u8], &'e Failure>,
}

pub(in crate::load) type OpResult = Result<Step, Problem>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::load) enum Step {
    /// The operation has another call.
    Pending,
    /// A success, with the index of its kind.
    Success(usize),
    /// A successful read that found no key.
    Empty(usize),
}

pub(in crate::load) enum Problem {
    Wrong(Violation),
    Failed(Failure),
}

impl From<Violation> for Problem {
    fn from(why: Violation) -> Problem {
        Problem::Wrong(why)
    }
}

impl From<&Failure> for Problem {
    fn from(failure: &Failure) -> Problem {
        Problem::Failed(failure.clone())
    }
}

/// Records the results of one thread.
pub(in crate::load) struct Log {
    /// The end of the warm-up.
    pub(in crate::load) start: Instant,
    pub(in crate::load) stats: Stats,
    /// The clients whose operation has ended with the current event.
    pub(in crate::load) finished: Vec<(usize, OpResult)>,
}

impl Log {
    pub(in crate::load) fn new(kinds: &[&'static str], start: Instant) -> Log {
        Log { start, stats: Stats::new(kinds), finished: Vec::new() }
    }

    /// Records a latency from `from` to `at`, unless the operation that was due at `cause` is part of the warm-up.
    pub(in crate::load) fn success(&mut self, kind: usize, cause: Instant, from: Instant, at: Instant) {
        if cause >= self.start {
            self.stats.successes_at(kind, from - self.start, at - self.start, 1);
        }
    }

    pub(in crate::load) fn failure(&mut self, text: &str, at: Instant) {
        self.stats.failure(text, at - self.start);
    }

    /// Records a wrong response, or a wrong or missing event. It counts even during the warm-up.
    pub(in crate::load) fn wrong(&mut self, why: Violation, at: Instant) {
        self.failure(why, at);
        self.stats.wrong += 1;
    }
}
