//! Support for scenarios that keep streams open and expect an event for each write.

use std::time::{Duration, Instant};

use super::schedule::Clock;
use super::stats::Stats;
use super::workload::Violation;
use crate::client::Client;
use crate::error::Result;
use crate::measure::Stop;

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
