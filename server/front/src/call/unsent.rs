//! Limits the memory of responses that clients have not read, over all connections.
//!
//! Each connection counts its own bytes and updates the shared total in steps, so a small response costs only a
//! comparison. While the total is over the limit, large responses are rejected, streams send one message at a time, and
//! connections with a backlog accept no new calls. A response admitted below the limit is sent in full, so a single
//! client can always read any amount.

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::errors::TOO_MANY_UNSENT_BYTES;
use super::event_loop::EventLoop;
use super::frame::Frame;
use super::status::Status;

/// A connection updates the total when its count has changed by this much. A response of this size counts as large.
pub(crate) const REPORT_STEP: usize = 64 << 10;

/// Unsent bytes of all connections of all loops.
#[derive(Debug, Default)]
pub(crate) struct TotalUnsentBytes(AtomicUsize);

impl TotalUnsentBytes {
    /// Accurate to one `REPORT_STEP` per connection.
    pub(crate) fn bytes(&self) -> usize {
        self.0.load(Ordering::Relaxed)
    }
}

pub(crate) struct UnsentBytes {
    bytes: Cell<usize>,
    /// The part of `bytes` that the total includes.
    reported: Cell<usize>,
    total: Arc<TotalUnsentBytes>,
    limit: usize,
}

impl UnsentBytes {
    pub(crate) fn for_loop(event_loop: &EventLoop) -> UnsentBytes {
        UnsentBytes::new(event_loop.counters.unsent().clone(), event_loop.options.unsent_bytes)
    }

    pub(crate) fn new(total: Arc<TotalUnsentBytes>, limit: usize) -> UnsentBytes {
        UnsentBytes { bytes: Cell::new(0), reported: Cell::new(0), total, limit }
    }

    pub(crate) fn get(&self) -> usize {
        self.bytes.get()
    }

    pub(crate) fn set(&self, bytes: usize) {
        self.bytes.set(bytes);
        let reported = self.reported.get();
        // Always report zero, because the remainders of many idle connections would add up.
        if bytes.abs_diff(reported) >= REPORT_STEP || bytes == 0 && reported > 0 {
            self.report(bytes);
        }
    }

    fn report(&self, bytes: usize) {
        // A decrease wraps around, which subtracts from the total.
        self.total.0.fetch_add(bytes.wrapping_sub(self.reported.replace(bytes)), Ordering::Relaxed);
    }

    pub(crate) fn is_over_limit(&self) -> bool {
        self.total.bytes() >= self.limit
    }

    /// Whether a response, or a connection's backlog, of this size is too large right now.
    pub(crate) fn should_reject(&self, bytes: usize) -> bool {
        bytes >= REPORT_STEP && self.is_over_limit()
    }

    /// Returns the response unless it must be rejected.
    pub(crate) fn admit(&self, response: Frame) -> Result<Frame, Status> {
        let is_rejected = self.should_reject(response.len()) && !response.is_in_pieces();
        if is_rejected { Err(TOO_MANY_UNSENT_BYTES) } else { Ok(response) }
    }

    /// The buffer limit of a stream: `configured`, or one byte while the total is over the limit.
    pub(crate) fn stream_limit(&self, configured: usize) -> usize {
        if self.is_over_limit() { 1 } else { configured }
    }
}

impl Drop for UnsentBytes {
    fn drop(&mut self) {
        self.report(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn updates_the_total_in_steps() {
        let total = Arc::<TotalUnsentBytes>::default();
        let [one, other] = [(); 2].map(|()| UnsentBytes::new(total.clone(), 3 * REPORT_STEP));
        one.set(REPORT_STEP - 1);
        assert_eq!((one.get(), total.bytes()), (REPORT_STEP - 1, 0));
        one.set(2 * REPORT_STEP);
        other.set(REPORT_STEP);
        assert_eq!(total.bytes(), 3 * REPORT_STEP);
        assert!(one.should_reject(REPORT_STEP) && !one.should_reject(REPORT_STEP - 1));
        assert_eq!((one.stream_limit(100), other.stream_limit(100)), (1, 1));
        one.set(REPORT_STEP);
        assert_eq!(total.bytes(), 2 * REPORT_STEP);
        assert!(!one.should_reject(REPORT_STEP));
        assert_eq!(one.stream_limit(100), 100);
        one.set(1);
        assert_eq!(total.bytes(), 2 * REPORT_STEP);
        one.set(0);
        assert_eq!(total.bytes(), REPORT_STEP);
        drop(other);
        assert_eq!(total.bytes(), 0);
    }
}
