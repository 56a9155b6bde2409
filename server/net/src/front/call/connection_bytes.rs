//! Counts the bytes that each connection holds against the memory budget: unsent responses, and incomplete requests.

use std::cell::Cell;
use std::sync::Arc;
use std::time::Instant;

use super::LARGE_RESPONSE_BYTES;
use super::budget::MemoryBudget;
use super::event_loop::EventLoop;
use super::frame::Frame;

/// A connection updates the total when its count has changed by this much. A response of this size counts as large.
pub(crate) const REPORT_STEP: usize = LARGE_RESPONSE_BYTES;

/// The responses that a client has not read.
///
/// Each connection counts its own bytes and updates the shared total in steps, so a small response costs only a
/// comparison. While memory is short, the streams and connections that clients have stopped reading are ended. If the
/// unsent bytes alone exceed the limit, streams send one message at a time, connections with a backlog accept no new
/// calls, and large responses without a reservation are rejected.
pub(crate) struct UnsentBytes {
    bytes: Cell<usize>,
    /// The part of `bytes` that the total includes.
    reported: Cell<usize>,
    budget: Arc<MemoryBudget>,
    limit: usize,
}

impl UnsentBytes {
    pub(crate) fn for_loop(event_loop: &EventLoop) -> UnsentBytes {
        UnsentBytes::new(event_loop.counters.budget().clone(), event_loop.options.unsent_bytes)
    }

    pub(crate) fn new(budget: Arc<MemoryBudget>, limit: usize) -> UnsentBytes {
        UnsentBytes { bytes: Cell::new(0), reported: Cell::new(0), budget, limit }
    }

    pub(crate) fn get(&self) -> usize {
        self.bytes.get()
    }

    pub(crate) fn set(&self, bytes: usize) {
        self.bytes.set(bytes);
        let reported = self.reported.get();
        // A connection with less is never disconnected, so it must not count: the remainders of many would add up.
        let counted = if bytes < REPORT_STEP { 0 } else { bytes };
        if counted.abs_diff(reported) >= REPORT_STEP {
            self.report(counted);
        }
    }

    fn report(&self, bytes: usize) {
        self.budget.update_unsent(self.reported.replace(bytes), bytes);
    }

    /// Whether memory is short, so that a client that has stopped reading must lose its stream or connection.
    pub(crate) fn is_over_limit(&self) -> bool {
        self.is_full() || self.budget.waiting() > 0
    }

    fn is_full(&self) -> bool {
        self.budget.unsent_bytes() >= self.limit()
    }

    fn limit(&self) -> usize {
        self.budget.changed_limit().unwrap_or(self.limit)
    }

    /// Whether a response, or a connection's backlog, of this size is too large right now.
    pub(crate) fn should_reject(&self, bytes: usize) -> bool {
        bytes >= REPORT_STEP && self.is_full()
    }

    /// False if the response must be replaced by an error.
    pub(super) fn admits(&self, response: &Frame) -> bool {
        !self.should_reject(response.len()) || response.is_budgeted()
    }

    /// The buffer limit of a stream: `configured`, or one byte while the total is over the limit.
    pub(crate) fn stream_limit(&self, configured: usize) -> usize {
        if self.is_full() { 1 } else { configured }
    }
}

impl Drop for UnsentBytes {
    fn drop(&mut self) {
        self.report(0);
    }
}

/// Limits the memory of requests that are incomplete, or wait for their client to read.
///
/// Flow control cannot do that, because a client interleaves its messages. So all connections share a total. Above the
/// budget's limit, a connection may hold only one message of the largest size, and stalled requests are reset. Above
/// twice the limit, no large request may grow. Small requests are never affected.
///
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn follows_a_change_of_the_limit() {
        let budget = Arc::<MemoryBudget>::default();
        let unsent = UnsentBytes::new(budget.clone(), budget.limit());
        unsent.set(2 * REPORT_STEP);
        for (limit, is_full) in [(REPORT_STEP, true), (3 * REPORT_STEP, false)] {
            budget.change_limit(limit);
            assert_eq!(unsent.should_reject(REPORT_STEP), is_full);
        }
    }

    #[test]
    fn updates_the_total_in_steps() {
        let total = Arc::<MemoryBudget>::default();
        let [one, other] = [(); 2].map(|()| UnsentBytes::new(total.clone(), 3 * REPORT_STEP));
        one.set(REPORT_STEP - 1);
        assert_eq!((one.get(), total.unsent_bytes()), (REPORT_STEP - 1, 0));
        one.set(2 * REPORT_STEP);
        other.set(REPORT_STEP);
        assert_eq!(total.unsent_bytes(), 3 * REPORT_STEP);
        assert!(one.should_reject(REPORT_STEP) && !one.should_reject(REPORT_STEP - 1));
        assert_eq!((one.stream_limit(100), other.stream_limit(100)), (1, 1));
        one.set(REPORT_STEP);
        assert_eq!(total.unsent_bytes(), 2 * REPORT_STEP);
        assert!(!one.should_reject(REPORT_STEP));
        assert_eq!(one.stream_limit(100), 100);
        one.set(REPORT_STEP + 1);
        assert_eq!(total.unsent_bytes(), 2 * REPORT_STEP);
        one.set(REPORT_STEP - 1);
        assert_eq!(total.unsent_bytes(), REPORT_STEP);
        drop(other);
        assert_eq!(total.unsent_bytes(), 0);
    }
}
