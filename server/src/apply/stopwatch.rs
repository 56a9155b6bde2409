//! Times requests for metrics, traces and slow-request warnings. No stored state or response depends on it.
//!
//! A proposal starts when the previous one ends, so each costs one clock read.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::{Ticket, Waiter};
use crate::kv::{Failure, Proposal, describe};
use crate::lease::Clock;
use crate::metrics::{Metrics, Request};
use spans::Span;

/// The name of etcd's trace event at the end of a proposal.
const RESULT: &str = "Receive raft result";

/// The list of waiters shrinks to this capacity after a batch.
const MAX_KEPT: usize = 4096;

pub(super) struct Stopwatch {
    clock: Clock,
    metrics: Arc<Metrics>,
    /// When the last proposal ended; `None` if other work came after it.
    ended: Option<Instant>,
    /// When the last proposal of this batch ended.
    applied: Option<Instant>,
    log: LogTimes,
    waiting: Vec<WaiterGroup>,
    /// Traced proposals that were applied during their log write, with the time of the apply.
    unwritten: Vec<(Span, Instant)>,
    slowest: Option<SlowRequest>,
}

/// The log write of the entries being applied.
#[derive(Clone, Copy, Default)]
struct LogTimes {
    started: Option<Instant>,
    is_written: bool,
    /// When the first entry was applied, if the write had finished by then.
    durable: Option<Instant>,
}

/// Consecutive waiters with the same kind and arrival time, as a busy connection produces them.
struct WaiterGroup {
    kind: Request,
    since: Instant,
    count: u64,
}

/// A request that was already slow when it was applied.
struct SlowRequest {
    since: Instant,
    ended: Instant,
    content: String,
}

impl Stopwatch {
    pub(super) fn new(clock: Clock, metrics: Arc<Metrics>) -> Stopwatch {
        let (log, waiting, unwritten) = (LogTimes::default(), Vec::new(), Vec::new());
        Stopwatch { clock, metrics, ended: None, applied: None, log, waiting, unwritten, slowest: None }
    }

    /// Returns the start time of the next proposal.
    pub(super) fn begin(&mut self) -> Instant {
        self.ended.take().unwrap_or_else(|| {
            let now = (self.clock)();
            if self.log.is_written {
                self.log.durable.get_or_insert(now);
            }
            now
        })
    }

    pub(super) fn log_write_started(&mut self) {
        self.ended = None;
        self.log = LogTimes { started: Some((self.clock)()), ..LogTimes::default() };
    }

    pub(super) fn log_write_finished(&mut self) {
        self.ended = None;
        self.log.is_written = true;
        if !self.unwritten.is_empty() {
            let now = (self.clock)();
            for (span, applied) in self.unwritten.drain(..) {
                span.record_phase("sync", applied, now);
                span.event(RESULT, now);
            }
        }
    }

    /// Records an applied proposal. Its caller gets the response at the end of the batch.
    pub(super) fn applied(
        &mut self,
        started: Instant,
        proposal: Proposal,
        success: bool,
        waiter: Option<Waiter>,
    ) {
        let now = (self.clock)();
        (self.ended, self.applied) = (Some(now), Some(now));
        let took = now.duration_since(started);
        self.metrics.applying().apply(proposal.operation.kind(), success, took);
        if self.metrics.note_apply(took) {
            let request = describe(proposal.operation, proposal.body.clone());
            let expected = self.metrics.slow_apply();
            tracing::warn!(?took, "expected-duration" = ?expected, prefix = "", request, "apply request took too long");
        }
        let Some(Waiter { kind, since, ticket }) = waiter else { return };
        if let Some(span) = self.traced(ticket) {
            self.record_span(span, since, now);
        }
        let slow = now.duration_since(since) > self.metrics.slow_request();
        if slow && self.slowest.as_ref().is_none_or(|slowest| since < slowest.since) {
            self.slowest =
                Some(SlowRequest { since, ended: now, content: describe(proposal.operation, proposal.body) });
        }
        match self.waiting.last_mut() {
            Some(last) if last.kind == kind && last.since == since => last.count += 1,
            _ => self.waiting.push(WaiterGroup { kind, since, count: 1 }),
        }
    }

    fn traced(&self, ticket: Ticket) -> Option<Span> {
        self.metrics.traced.take(ticket.caller()?)
    }

    /// Adds the phases so far to the span. The remaining time is the rest of the batch, and sending.
    fn record_span(&mut self, span: Span, since: Instant, now: Instant) {
        let started = self.log.started.unwrap_or(since).max(since);
        span.record_phase("queue", since, started);
        match self.log.durable {
            Some(durable) => {
                span.record_phase("sync", started, durable);
                span.record_phase("apply", durable.max(started), now);
                span.event(RESULT, now);
            }
            None => {
                span.record_phase("apply", started, now);
                self.unwritten.push((span, now));
            }
        }
    }

    /// Records that the responses of the batch were sent.
    pub(super) fn responded(&mut self) {
        self.ended = None;
        let applied = self.applied.take();
        if self.waiting.is_empty() {
            return;
        }
        let now = (self.clock)();
        let (mut slow, mut oldest) = (0, now);
        for WaiterGroup { kind, since, count } in self.waiting.drain(..) {
            let took = now.duration_since(since);
            self.metrics.applying().request(kind, true, took, count);
            slow += if took > self.metrics.slow_request() { count } else { 0 };
            oldest = oldest.min(since);
        }
        self.waiting.shrink_to(MAX_KEPT);
        let slowest = self.slowest.take();
        if slow > 0 {
            let unnamed =
                || SlowRequest { since: oldest, ended: applied.unwrap_or(now), content: String::new() };
            self.warn(slow, &slowest.unwrap_or_else(unnamed), now);
        }
    }

    /// Logs one line for a batch: a stalled disk can make thousands of requests slow.
    fn warn(&self, count: u64, slowest: &SlowRequest, responded: Instant) {
        let Phases { queue, sync, apply, send } =
            Phases::of(slowest.since, self.log, slowest.ended, responded);
        tracing::warn!(
            "time spent" = ?responded.duration_since(slowest.since),
            "expected-duration" = ?self.metrics.slow_request(),
            ?queue,
            ?sync,
            ?apply,
            ?send,
            "request count" = count,
            "request content" = slowest.content,
            "request stats"
        );
    }

    pub(super) fn rejected(&self, waiter: &Waiter, may_have_committed: bool) {
        drop(self.traced(waiter.ticket));
        let took = (self.clock)().duration_since(waiter.since);
        self.metrics.applying().request(waiter.kind, may_have_committed, took, 1);
    }
}

/// The phases of a request, which add up to its total time.
#[derive(Debug, PartialEq, Eq)]
struct Phases {
    /// Waiting for the log write to start.
    queue: Duration,
    /// The log write.
    sync: Duration,
    /// Applying the request and the earlier ones of its batch.
    apply: Duration,
    /// Applying the rest of the batch, publishing it, and passing on the response.
    send: Duration,
}

impl Phases {
    fn of(since: Instant, log: LogTimes, ended: Instant, responded: Instant) -> Phases {
        let started = log.started.unwrap_or(since).clamp(since, responded);
        let queue = started.duration_since(since);
        let Some(durable) = log.durable else {
            // The request was applied during its log write.
            let ended = ended.clamp(started, responded);
            let (apply, sync) = (ended.duration_since(started), responded.duration_since(ended));
            return Phases { queue, sync, apply, send: Duration::ZERO };
        };
        let durable = durable.clamp(started, responded);
        let ended = ended.clamp(durable, responded);
        Phases {
            queue,
            sync: durable.duration_since(started),
            apply: ended.duration_since(durable),
            send: responded.duration_since(ended),
        }
    }
}

/// Whether etcd's metrics count this as a success.
pub(super) fn is_success<T>(result: &Result<T, Failure>) -> bool {
    match result {
        Ok(_) => true,
        Err(Failure::Rejected(status)) => *status == front::grpc::COMPACTED,
        Err(Failure::Storage(_)) => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_parts_of_a_request_add_up() {
        let start = Instant::now();
        let at = |millis| start + Duration::from_millis(millis);
        let parts = |log: LogTimes, ended| {
            let Phases { queue, sync, apply, send } = Phases::of(at(10), log, at(ended), at(100));
            assert_eq!(queue + sync + apply + send, Duration::from_millis(90));
            [queue, sync, apply, send].map(|part| part.as_millis())
        };
        let log = LogTimes { started: Some(at(15)), is_written: true, durable: Some(at(75)) };
        assert_eq!(parts(log, 95), [5, 60, 20, 5]);
        assert_eq!(
            parts(LogTimes { durable: None, ..log }, 25),
            [5, 75, 10, 0],
            "applied while it was written"
        );
        assert_eq!(parts(LogTimes { started: Some(start), durable: Some(start), ..log }, 95), [0, 0, 85, 5]);
    }
}
