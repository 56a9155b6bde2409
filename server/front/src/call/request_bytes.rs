//! Limits the memory of requests that are incomplete, or wait for their client to read.
//!
//! Flow control cannot do that, because a client interleaves its messages. So each connection may hold one message of
//! the largest size, and all connections together may hold as much again as the budget for responses.

use std::sync::Arc;

use super::budget::MemoryBudget;
use super::event_loop::EventLoop;

/// One connection's share of the total.
pub(crate) struct RequestBytes {
    budget: Arc<MemoryBudget>,
    /// The bytes that do not count.
    allowance: usize,
    counted: usize,
}

impl RequestBytes {
    pub(crate) fn for_loop(event_loop: &EventLoop) -> RequestBytes {
        let (budget, allowance) =
            (event_loop.counters.budget().clone(), event_loop.options.max_receive_bytes);
        RequestBytes { budget, allowance, counted: 0 }
    }

    /// Records what the connection holds now. Returns false if that has grown, and the total is over the limit.
    #[inline]
    pub(crate) fn set(&mut self, bytes: usize) -> bool {
        let counted = bytes.saturating_sub(self.allowance);
        let before = std::mem::replace(&mut self.counted, counted);
        counted == before
            || self.budget.update_requests(before, counted) <= self.budget.limit()
            || counted < before
    }
}

impl Drop for RequestBytes {
    fn drop(&mut self) {
        self.set(0);
    }
}
