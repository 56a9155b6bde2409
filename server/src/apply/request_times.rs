//! Records how long the callers of a batch have waited, once their responses are sent, and warns of slow requests.

use std::sync::Arc;
use std::time::{Duration, Instant};

use net::front::LogRateLimiter;
use net::front::grpc::CallId;
use net::front::loops::Completions;
use net::spans::Span;
use state::lease::Clock;

use super::{Handles, Waiter};
use crate::kv::request_log::{Phases, RequestStats};
use crate::metrics::{Metrics, Request};

/// The name of etcd's trace event at the end of a proposal.
pub(super) const RESULT_EVENT: &str = "Receive raft result";

/// The list of waiters shrinks to this capacity after a batch.
const MAX_KEPT: usize = 4096;

/// What the [`Stopwatch`](super::stopwatch::Stopwatch) has collected during a batch.
#[derive(Default)]
pub(super) struct BatchTimes {
    /// When the last proposal ended.
    pub(super) applied: Option<Instant>,
    pub(super) log: LogTimes,
    pub(super) waiting: Vec<WaiterGroup>,
    /// Traced proposals that were applied during their log write, with the time of the apply.
    pub(super) unwritten: Vec<(Span, Instant)>,
    pub(super) slowest: Option<SlowRequest>,
}

/// The log write of the entries being applied.
#[derive(Clone, Copy, Default)]
pub(super) struct LogTimes {
    pub(super) started: Option<Instant>,
    /// When the first entry was applied that was committed by then.
    pub(super) durable: Option<Instant>,
}

/// Consecutive waiters with the same kind and arrival time, as a busy connection produces them.
#[derive(Clone, Copy)]
pub(super) struct WaiterGroup {
    /// The first of them.
    caller: Option<CallId>,
    kind: Request,
    pub(super) since: Instant,
    count: u64,
}

/// A request that was already slow when it was applied.
pub(super) struct SlowRequest {
    pub(super) group: WaiterGroup,
    pub(super) ended: Instant,
    pub(super) stats: RequestStats,
}

impl WaiterGroup {
    pub(super) fn of(waiter: &Waiter) -> WaiterGroup {
        WaiterGroup { caller: waiter.ticket.caller(), kind: waiter.kind, since: waiter.since, count: 1 }
    }
}

impl BatchTimes {
    #[inline]
    pub(super) fn add_waiter(&mut self, waiter: &Waiter) {
        match self.waiting.last_mut() {
            Some(last) if last.kind == waiter.kind && last.since == waiter.since => last.count += 1,
            _ => self.waiting.push(WaiterGroup::of(waiter)),
        }
    }
}

/// The only writer of the histogram of proposed requests.
pub(super) struct RequestTimer {
    clock: Clock,
    metrics: Arc<Metrics>,
    /// Knows the addresses of the clients.
    completions: Completions,
    /// A leader change rejects many requests at once.
    rejection_lines: LogRateLimiter,
}

impl RequestTimer {
    pub(super) fn new(handles: &Handles) -> RequestTimer {
        RequestTimer {
            clock: Arc::clone(&handles.clock),
            metrics: Arc::clone(&handles.metrics),
            completions: handles.completions.clone(),
            rejection_lines: LogRateLimiter::default(),
        }
    }

    /// Records that the responses of a batch were sent, and leaves `batch` empty.
    pub(super) fn responded(&mut self, batch: &mut BatchTimes) {
        let applied = batch.applied.take();
        if batch.waiting.is_empty() {
            return;
        }
        let now = (self.clock)();
        for (span, applied) in batch.unwritten.drain(..) {
            span.record_phase("sync", applied, now);
            span.event(RESULT_EVENT, now);
        }
        let (mut slow, mut oldest) = (0, None::<WaiterGroup>);
        for group in batch.waiting.drain(..) {
            let took = now.duration_since(group.since);
            self.metrics.applying().request(group.kind, true, took, group.count);
            if took > self.metrics.slow_request {
                slow += group.count;
                oldest = oldest.filter(|oldest| oldest.since <= group.since).or(Some(group));
            }
        }
        batch.waiting.shrink_to(MAX_KEPT);
        let unnamed =
            |group| SlowRequest { group, ended: applied.unwrap_or(now), stats: RequestStats::unknown() };
        if let Some(slowest) = batch.slowest.take().or_else(|| oldest.map(unnamed)) {
            self.warn(slow, &slowest, batch.log, now);
        }
    }

    /// Logs one line for a batch: a stalled disk can make thousands of requests slow.
    fn warn(&self, count: u64, slowest: &SlowRequest, log: LogTimes, responded: Instant) {
        let WaiterGroup { caller, kind, since, .. } = slowest.group;
        let client = caller.and_then(|id| self.completions.client_address(id, since));
        let phases = phases_of(since, log, slowest.ended, responded);
        slowest.stats.warn(kind, caller, client, phases, &self.metrics, count);
    }

    pub(super) fn rejected(&self, waiter: &Waiter, may_have_committed: bool) {
        drop(waiter.ticket.caller().and_then(|call| self.metrics.traced.take(call)));
        let took = (self.clock)().duration_since(waiter.since);
        self.metrics.applying().request(waiter.kind, may_have_committed, took, 1);
        if took > self.metrics.slow_request
            && let Some(id) = waiter.ticket.caller()
            && self.rejection_lines.allow_line(waiter.since + took).is_some()
        {
            let phases = Phases { queue: took, ..Phases::default() };
            let client = self.completions.client_address(id, waiter.since);
            RequestStats::unknown().warn(waiter.kind, Some(id), client, phases, &self.metrics, 1);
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
