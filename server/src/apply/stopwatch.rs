//! Times requests for metrics, traces and slow-request warnings. No stored state or response depends on it.
//!
//! A proposal starts when the previous one ends, so each costs one clock read.

use std::sync::Arc;
use std::time::{Duration, Instant};

use front::LogRateLimiter;
use front::grpc::{CallId, Frame, Status};
use front::loops::Completions;
use state::kv::{Failure, Proposal, describe};
use state::lease::Clock;

use super::log_writes::LogWrites;
use super::{Ticket, Waiter};
use crate::kv::request_log::{self, Phases, RequestStats};
use crate::metrics::{Metrics, Request};
use spans::Span;
use state::apply::ApplyResult;

/// The name of etcd's trace event at the end of a proposal.
const RESULT: &str = "Receive raft result";

/// The list of waiters shrinks to this capacity after a batch.
const MAX_KEPT: usize = 4096;

pub(super) struct Stopwatch {
    clock: Clock,
    metrics: Arc<Metrics>,
    /// Knows the addresses of the clients.
    completions: Completions,
    /// When the last proposal ended; `None` if other work came after it.
    ended: Option<Instant>,
    /// When the last proposal of this batch ended.
    applied: Option<Instant>,
    log_writes: Arc<LogWrites>,
    log: LogTimes,
    /// The last index that `log` is valid for.
    log_index: u64,
    waiting: Vec<WaiterGroup>,
    /// Traced proposals that were applied during their log write, with the time of the apply.
    unwritten: Vec<(Span, Instant)>,
    slowest: Option<SlowRequest>,
    /// A leader change rejects many requests at once.
    rejection_lines: LogRateLimiter,
}

/// The log write of the entries being applied.
#[derive(Clone, Copy, Default)]
struct LogTimes {
    started: Option<Instant>,
    /// When the first entry was applied that was committed by then.
    durable: Option<Instant>,
}

/// Consecutive waiters with the same kind and arrival time, as a busy connection produces them.
#[derive(Clone, Copy)]
struct WaiterGroup {
    /// The first of them.
    caller: Option<CallId>,
    kind: Request,
    since: Instant,
    count: u64,
}

/// A request that was already slow when it was applied.
struct SlowRequest {
    group: WaiterGroup,
    ended: Instant,
    stats: RequestStats,
}

impl Stopwatch {
    pub(super) fn new(
        clock: Clock,
        metrics: Arc<Metrics>,
        completions: Completions,
        log_writes: Arc<LogWrites>,
    ) -> Stopwatch {
        let (log, waiting, unwritten) = (LogTimes::default(), Vec::new(), Vec::new());
        Stopwatch {
            clock,
            metrics,
            completions,
            ended: None,
            applied: None,
            log_writes,
            log,
            log_index: 0,
            waiting,
            unwritten,
            slowest: None,
            rejection_lines: LogRateLimiter::default(),
        }
    }

    /// Returns the start time of the proposal at `index`. Only a member without peers applies uncommitted entries.
    pub(super) fn begin(&mut self, index: u64, has_peers: impl FnOnce() -> bool) -> Instant {
        if index > self.log_index {
            let write = self.log_writes.write_of(index);
            self.log_index = write.map_or(index, |(last_index, _)| last_index);
            self.log = LogTimes { started: write.map(|(_, started)| started), durable: None };
            self.ended = None;
            if write.is_none() || has_peers() {
                self.log.durable = Some((self.clock)());
            }
        }
        if self.log.durable.is_none() && self.log_writes.is_durable(index) {
            (self.log.durable, self.ended) = (Some((self.clock)()), None);
        }
        self.ended.take().unwrap_or_else(|| (self.clock)())
    }

    /// Records an applied proposal. Its caller gets the response at the end of the batch.
    pub(super) fn applied(
        &mut self,
        started: Instant,
        proposal: Proposal,
        result: &Result<ApplyResult, Failure>,
        waiter: Option<Waiter>,
    ) {
        let now = (self.clock)();
        (self.ended, self.applied) = (Some(now), Some(now));
        let took = now.duration_since(started);
        let success = is_success(result);
        self.metrics.applying().apply(proposal.operation.kind(), success, took);
        if self.metrics.note_apply(took) {
            let request = describe(proposal.operation, proposal.body.clone());
            request_log::warn_slow_apply(
                &request,
                response_of(result).as_ref().map(Option::as_ref).map_err(|status| *status),
                took,
                self.metrics.slow_apply(),
            );
        }
        if !success && let Err(status) = response_of(result) {
            request_log::warn_failed_apply(proposal.operation, &proposal.body, status, took, now);
        }
        let Some(Waiter { kind, since, ticket }) = waiter else { return };
        if let Some(span) = self.traced(ticket) {
            self.record_span(span, since, now);
        }
        let slow = now.duration_since(since) > self.metrics.slow_request();
        let group = || WaiterGroup { caller: ticket.caller(), kind, since, count: 1 };
        if slow && self.slowest.as_ref().is_none_or(|slowest| since < slowest.group.since) {
            let response = response_of(result).ok().flatten();
            let stats = RequestStats::of_proposal(proposal.operation, proposal.body, response.as_ref());
            self.slowest = Some(SlowRequest { group: group(), ended: now, stats });
        }
        match self.waiting.last_mut() {
            Some(last) if last.kind == kind && last.since == since => last.count += 1,
            _ => self.waiting.push(group()),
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
        for (span, applied) in self.unwritten.drain(..) {
            span.record_phase("sync", applied, now);
            span.event(RESULT, now);
        }
        let (mut slow, mut oldest) = (0, None::<WaiterGroup>);
        for group in self.waiting.drain(..) {
            let took = now.duration_since(group.since);
            self.metrics.applying().request(group.kind, true, took, group.count);
            if took > self.metrics.slow_request() {
                slow += group.count;
                oldest = oldest.filter(|oldest| oldest.since <= group.since).or(Some(group));
            }
        }
        self.waiting.shrink_to(MAX_KEPT);
        let unnamed =
            |group| SlowRequest { group, ended: applied.unwrap_or(now), stats: RequestStats::unknown() };
        if let Some(slowest) = self.slowest.take().or_else(|| oldest.map(unnamed)) {
            self.warn(slow, &slowest, now);
        }
    }

    /// Logs one line for a batch: a stalled disk can make thousands of requests slow.
    fn warn(&self, count: u64, slowest: &SlowRequest, responded: Instant) {
        let WaiterGroup { caller, kind, since, .. } = slowest.group;
        let client = caller.and_then(|id| self.completions.client_address(id, since));
        let phases = phases_of(since, self.log, slowest.ended, responded);
        slowest.stats.warn(kind, (caller, client), phases, &self.metrics, count);
    }

    pub(super) fn rejected(&self, waiter: &Waiter, may_have_committed: bool) {
        drop(self.traced(waiter.ticket));
        let took = (self.clock)().duration_since(waiter.since);
        self.metrics.applying().request(waiter.kind, may_have_committed, took, 1);
        if took > self.metrics.slow_request()
            && let Some(id) = waiter.ticket.caller()
            && self.rejection_lines.allow_line(waiter.since + took).is_some()
        {
            let phases =
                Phases { queue: took, sync: Duration::ZERO, apply: Duration::ZERO, send: Duration::ZERO };
            let client = self.completions.client_address(id, waiter.since);
            RequestStats::unknown().warn(waiter.kind, (Some(id), client), phases, &self.metrics, 1);
        }
    }
}

/// The phases of a request, which add up to its total time.
fn phases_of(since: Instant, log: LogTimes, ended: Instant, responded: Instant) -> Phases {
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

/// The response, if a local caller waits for one, or the error.
fn response_of(result: &Result<ApplyResult, Failure>) -> Result<Option<Frame>, &Status> {
    match result {
        Ok(ApplyResult::Done(frame)) => Ok(frame.clone().map(Frame::with_prefix)),
        Ok(ApplyResult::TooLarge(status)) | Err(Failure::Rejected(status)) => Err(status),
        Ok(ApplyResult::AfterCompaction) | Err(Failure::Storage(_)) => Ok(None),
    }
}

/// Whether etcd's metrics count this as a success.
fn is_success<T>(result: &Result<T, Failure>) -> bool {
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
            let Phases { queue, sync, apply, send } = phases_of(at(10), log, at(ended), at(100));
            assert_eq!(queue + sync + apply + send, Duration::from_millis(90));
            [queue, sync, apply, send].map(|part| part.as_millis())
        };
        let log = LogTimes { started: Some(at(15)), durable: Some(at(75)) };
        assert_eq!(parts(log, 95), [5, 60, 20, 5]);
        assert_eq!(
            parts(LogTimes { durable: None, ..log }, 25),
            [5, 75, 10, 0],
            "applied while it was written"
        );
        assert_eq!(parts(LogTimes { started: Some(start), durable: Some(start) }, 95), [0, 0, 85, 5]);
    }
}
