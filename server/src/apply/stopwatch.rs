//! How long requests take to be applied and answered. For the metrics alone: nothing that is stored or answered depends on
//! it.
//!
//! A proposal begins when the one before has ended, so that each costs one look at the clock.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::{Ticket, Waiter};
use crate::kv::{Failure, Proposal, describe};
use crate::lease::Clock;
use crate::metrics::{Metrics, Request};
use spans::Span;

/// etcd's event at the end of a proposal.
const RESULT: &str = "Receive raft result";

/// A list of callers longer than this is not kept for the next batch.
const MAX_KEPT: usize = 4096;

pub(super) struct Stopwatch {
    clock: Clock,
    metrics: Arc<Metrics>,
    /// When the last proposal ended, if nothing has come between.
    ended: Option<Instant>,
    /// When the last proposal of this batch ended, whatever has come since.
    applied: Option<Instant>,
    log: LogTimes,
    /// Of this batch.
    waiting: Vec<WaiterGroup>,
    /// Followed ones that were applied, each at its time, while their entry is written.
    unwritten: Vec<(Span, Instant)>,
    slowest: Option<SlowRequest>,
}

/// Of the entries that are applied.
#[derive(Clone, Copy, Default)]
struct LogTimes {
    /// Their write began.
    started: Option<Instant>,
    is_written: bool,
    /// It had ended when the first of them was applied.
    durable: Option<Instant>,
}

/// Callers in a row that asked for the same at the same time, as a busy connection does.
struct WaiterGroup {
    kind: Request,
    since: Instant,
    count: u64,
}

/// A request that has taken too long already when it is applied.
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

    /// A proposal is applied from now on.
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
                span.part("sync", applied, now);
                span.event(RESULT, now);
            }
        }
    }

    /// One that began then has been applied. Its caller is answered at the end of the batch.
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

    /// The span of whoever waits, if there is one.
    fn traced(&self, ticket: Ticket) -> Option<Span> {
        self.metrics.traced.take(ticket.caller()?)
    }

    /// Tells where the time has gone up to now; what follows is the rest of the batch, and sending.
    fn record_span(&mut self, span: Span, since: Instant, now: Instant) {
        let started = self.log.started.unwrap_or(since).max(since);
        span.part("queue", since, started);
        match self.log.durable {
            Some(durable) => {
                span.part("sync", started, durable);
                span.part("apply", durable.max(started), now);
                span.event(RESULT, now);
            }
            None => {
                span.part("apply", started, now);
                self.unwritten.push((span, now));
            }
        }
    }

    /// All callers of the batch have their answers.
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

    /// One line for a batch: behind a disk that hung there may be thousands.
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

    /// What this caller asked for is not carried out. `may_have_committed` says whether it might have been agreed on.
    pub(super) fn rejected(&self, waiter: &Waiter, may_have_committed: bool) {
        drop(self.traced(waiter.ticket));
        let took = (self.clock)().duration_since(waiter.since);
        self.metrics.applying().request(waiter.kind, may_have_committed, took, 1);
    }
}

/// Where the time of a request went; the parts add up to the whole.
#[derive(Debug, PartialEq, Eq)]
struct Phases {
    /// It waited until its entry was written.
    queue: Duration,
    /// The entry was written.
    sync: Duration,
    /// It was applied, and what came before it in its batch.
    apply: Duration,
    /// The rest of the batch was applied, everything published, and the answer handed over.
    send: Duration,
}

impl Phases {
    fn of(since: Instant, log: LogTimes, ended: Instant, responded: Instant) -> Phases {
        let started = log.started.unwrap_or(since).clamp(since, responded);
        let queue = started.duration_since(since);
        let Some(durable) = log.durable else {
            // It was applied while its entry was written.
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

/// Whether etcd calls this a success.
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
