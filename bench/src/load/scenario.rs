//! Scenarios: the operations that the clients of a load run. An operation is one call or several dependent calls.
//! Some scenarios also keep streams open, and expect an event for each write.

use std::time::{Duration, Instant};

use super::schedule::Clock;
use super::stats::Stats;
use super::workload::{Expected, Violation, Workload};
use crate::client::{Client, Event, Failure, Outcome};
use crate::error::Result;
use crate::measure::Stop;

pub(super) struct FinishedOp {
    pub(super) client: usize,
    pub(super) result: OpResult,
}

pub(super) enum OpResult {
    /// A success, with the index of its kind.
    Success(usize),
    /// A successful read that found no key.
    Empty(usize),
    Wrong(Violation),
    Failed(Failure),
}

/// Runs the operations of many clients on one thread. The tag of a call is the index of its client.
pub(super) trait Scenario<C = Client> {
    fn kinds(&self) -> &'static [&'static str];

    /// Starts the next operation of `client` on `connection`.
    fn begin(&mut self, grpc: &mut C, connection: usize, client: usize);

    /// Handles an event: sends the next call of its operation, or appends the operation to `finished`.
    fn on_event(&mut self, grpc: &mut C, event: &Event<'_>, finished: &mut Vec<FinishedOp>);

    /// The scenario's long-lived streams, if it has any.
    fn streams(&mut self) -> Option<&mut dyn Streams<C>> {
        None
    }

    /// Whether the operations in flight must finish even if the load ends early.
    fn needs_drain(&self) -> bool {
        false
    }

    /// Called after the load: removes its data from the server and adds its own counters to `stats`.
    fn close(&mut self, _grpc: &mut C, _stats: &mut Stats) {}
}

/// A scenario in which each operation is one call of a [`Workload`].
pub(super) struct SingleCalls {
    workload: Box<dyn Workload>,
    calls: Vec<Call>,
    /// The highest revision received so far.
    max_revision: i64,
    message: Vec<u8>,
}

/// The data that a client's response is checked against.
#[derive(Clone, Default)]
struct Call {
    kind: usize,
    max_revision: i64,
    key: Vec<u8>,
}

impl SingleCalls {
    pub(super) fn new(workload: Box<dyn Workload>, clients: usize) -> SingleCalls {
        SingleCalls { workload, calls: vec![Call::default(); clients], max_revision: 0, message: Vec::new() }
    }
}

impl Scenario for SingleCalls {
    fn kinds(&self) -> &'static [&'static str] {
        self.workload.kinds()
    }

    fn begin(&mut self, grpc: &mut Client, connection: usize, client: usize) {
        let call = &mut self.calls[client];
        self.message.clear();
        call.key.clear();
        let request = self.workload.next(&mut self.message, &mut call.key);
        (call.kind, call.max_revision) = (request.kind, self.max_revision);
        grpc.call(connection, request.method, &self.message, client as u64);
    }

    fn on_event(&mut self, _: &mut Client, event: &Event<'_>, finished: &mut Vec<FinishedOp>) {
        let client = event.tag as usize;
        let Call { kind, max_revision, key } = &self.calls[client];
        let result = match event.outcome {
            Outcome::Response(response) => {
                match self
                    .workload
                    .check(Expected { kind: *kind, key, max_revision: *max_revision }, response)
                {
                    Ok(success) => {
                        self.max_revision = self.max_revision.max(success.revision);
                        if success.is_empty { OpResult::Empty(*kind) } else { OpResult::Success(*kind) }
                    }
                    Err(why) => OpResult::Wrong(why),
                }
            }
            Outcome::Failed(failure) => OpResult::Failed(failure.clone()),
            Outcome::Message(_) | Outcome::Ended => unreachable!("only unary calls are made"),
        };
        finished.push(FinishedOp { client, result });
    }
}

/// This bit marks the tags of streams. Other tags are client indexes.
pub(super) const STREAM_TAG: u64 = 1 << 63;

/// The streams of a [`Scenario`](super::scenario::Scenario), which itself receives their events.
pub(super) trait Streams<C = Client> {
    /// Writes the initial data and opens the streams, before the measurement. Fails with
    /// [`Error::Usage`](crate::error::Error::Usage) if the server rejects a request, and on Ctrl-C.
    fn prepare(&mut self, grpc: &mut C, stop: &Stop) -> Result<()>;

    fn start(&mut self, grpc: &mut C, clock: Clock);

    /// Sets the due time of the next operation.
    fn due(&mut self, intended: Instant);

    fn flush_to(&mut self, stats: &mut Stats);

    /// The number of writes or watches that still wait for events. `is_ending` means that no more operations will
    /// start.
    fn pending(&mut self, is_ending: bool) -> usize;

    /// Records as missing the events of all writes that were due before `before`.
    fn expire(&mut self, before: Instant);

    /// Why the load cannot continue, if it cannot.
    fn lost(&self) -> Option<String>;
}

/// Buffers the results from streams until they are moved into [`Stats`].
#[derive(Debug)]
pub(super) struct StreamSamples {
    start: Instant,
    successes: Vec<Sample>,
    wrong: Vec<(Violation, Instant)>,
}

#[derive(Clone, Copy, Debug)]
struct Sample {
    kind: usize,
    from: Instant,
    at: Instant,
}

impl StreamSamples {
    pub(super) fn new() -> StreamSamples {
        StreamSamples { start: Instant::now(), successes: Vec::new(), wrong: Vec::new() }
    }

    pub(super) fn start(&mut self, clock: Clock) {
        self.start = clock.start;
    }

    /// Records a latency from `from` to `at`, unless the operation that was due at `cause` is part of the warm-up.
    pub(super) fn success(&mut self, kind: usize, cause: Instant, from: Instant, at: Instant) {
        if cause >= self.start {
            self.successes.push(Sample { kind, from, at });
        }
    }

    /// Records a wrong or missing event. It counts even during the warm-up.
    pub(super) fn wrong(&mut self, why: Violation, at: Instant) {
        self.wrong.push((why, at));
    }

    pub(super) fn flush_to(&mut self, stats: &mut Stats) {
        let start = self.start;
        let since = |at: Instant| -> Duration { at.saturating_duration_since(start) };
        for Sample { kind, from, at } in self.successes.drain(..) {
            stats.success(kind, since(from), since(at));
        }
        for (why, at) in self.wrong.drain(..) {
            stats.failure(why, since(at));
            stats.wrong += 1;
        }
    }
}
