//! Limits the memory of requests that are incomplete, or wait for their client to read.
//!
//! Flow control cannot do that, because a client interleaves its messages. So all connections share a total. Above the
//! budget's limit, a connection may hold only one message of the largest size, and stalled requests are reset. Above
//! twice the limit, no large request may grow. Small requests are never affected.

use std::sync::Arc;
use std::time::Instant;

use super::budget::MemoryBudget;
use super::event_loop::EventLoop;
use super::unsent::REPORT_STEP;

/// One connection's share of the total, rounded down to a multiple of `REPORT_STEP`.
pub(crate) struct RequestBytes {
    budget: Arc<MemoryBudget>,
    max_message_bytes: usize,
    counted: usize,
    /// Since when `counted` has not decreased. `None` while it is zero.
    held_since: Option<Instant>,
}

impl RequestBytes {
    pub(crate) fn for_loop(event_loop: &EventLoop) -> RequestBytes {
        let (budget, max_message_bytes) =
            (event_loop.counters.budget().clone(), event_loop.options.max_receive_bytes);
        RequestBytes { budget, max_message_bytes, counted: 0, held_since: None }
    }

    /// Records what the connection holds now. Returns false if that has grown, and the total is too large.
    #[inline]
    pub(crate) fn set(&mut self, bytes: usize) -> bool {
        let counted = bytes - bytes % REPORT_STEP;
        counted == self.counted || self.change(counted)
    }

    #[cold]
    fn change(&mut self, counted: usize) -> bool {
        let before = std::mem::replace(&mut self.counted, counted);
        if counted < before || before == 0 {
            self.held_since = (counted > 0).then(Instant::now);
        }
        let limits = if counted <= self.max_message_bytes { 2 } else { 1 };
        self.budget.update_requests(before, counted) <= limits * self.budget.limit() || counted < before
    }

    /// Since when the connection has held large requests without completing one.
    pub(crate) fn held_since(&self) -> Option<Instant> {
        self.held_since
    }

    pub(crate) fn is_over_limit(&self) -> bool {
        self.budget.request_bytes() > self.budget.limit()
    }
}

impl Drop for RequestBytes {
    fn drop(&mut self) {
        self.set(0);
    }
}
