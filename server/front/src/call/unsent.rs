//! What answers hold in memory until clients take them: bounded over all connections, whatever each of them may have.
//!
//! A connection counts its own bytes and tells the total in steps, so that small answers cost a comparison. While the total is
//! above its bound, large answers are refused, streams send one message at a time, and connections that have enough to read
//! are not listened to. An answer that began below the bound is sent whole: one client may always read all there is.

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::errors::TOO_MANY_UNSENT_BYTES;
use super::event_loop::EventLoop;
use super::frame::Frame;
use super::status::Status;

/// What a connection may have that the total does not know of. Answers of this size are large.
pub(crate) const STEP: usize = 64 << 10;

/// Over all connections of all loops.
#[derive(Debug, Default)]
pub(crate) struct Total(AtomicUsize);

impl Total {
    /// To the nearest step of each connection.
    pub(crate) fn bytes(&self) -> usize {
        self.0.load(Ordering::Relaxed)
    }
}

/// Unsent bytes of one connection.
pub(crate) struct Unsent {
    bytes: Cell<usize>,
    /// What the total knows of them.
    told: Cell<usize>,
    total: Arc<Total>,
    /// Of the total.
    bound: usize,
}

impl Unsent {
    pub(crate) fn of(event_loop: &EventLoop) -> Unsent {
        Unsent::new(event_loop.counters.unsent().clone(), event_loop.options.unsent_bytes)
    }

    pub(crate) fn new(total: Arc<Total>, bound: usize) -> Unsent {
        Unsent { bytes: Cell::new(0), told: Cell::new(0), total, bound }
    }

    pub(crate) fn get(&self) -> usize {
        self.bytes.get()
    }

    pub(crate) fn set(&self, bytes: usize) {
        self.bytes.set(bytes);
        let told = self.told.get();
        // Idle connections have nothing, and are many.
        if bytes.abs_diff(told) >= STEP || bytes == 0 && told > 0 {
            self.tell(bytes);
        }
    }

    fn tell(&self, bytes: usize) {
        // Wraps where there is less than before, and the total comes out right.
        self.total.0.fetch_add(bytes.wrapping_sub(self.told.replace(bytes)), Ordering::Relaxed);
    }

    /// Whether all clients together have more to read than there should be.
    pub(crate) fn is_too_much(&self) -> bool {
        self.total.bytes() >= self.bound
    }

    /// Whether so much is more than there should be now, be it of one answer or of one connection.
    pub(crate) fn refuses(&self, bytes: usize) -> bool {
        bytes >= STEP && self.is_too_much()
    }

    /// The answer, unless it has to be refused.
    pub(crate) fn admit(&self, answer: Frame) -> Result<Frame, Status> {
        if self.refuses(answer.len()) { Err(TOO_MANY_UNSENT_BYTES) } else { Ok(answer) }
    }

    /// How much of a stream may wait, of what it may have otherwise.
    pub(crate) fn stream_bound(&self, usual: usize) -> usize {
        if self.is_too_much() { 1 } else { usual }
    }
}

impl Drop for Unsent {
    fn drop(&mut self) {
        self.tell(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_total_follows_in_steps() {
        let total = Arc::<Total>::default();
        let [one, other] = [(); 2].map(|()| Unsent::new(total.clone(), 3 * STEP));
        one.set(STEP - 1);
        assert_eq!((one.get(), total.bytes()), (STEP - 1, 0));
        one.set(2 * STEP);
        other.set(STEP);
        assert_eq!(total.bytes(), 3 * STEP);
        assert!(one.refuses(STEP) && !one.refuses(STEP - 1));
        assert_eq!((one.stream_bound(100), other.stream_bound(100)), (1, 1));
        one.set(STEP);
        assert_eq!(total.bytes(), 2 * STEP);
        assert!(!one.refuses(STEP));
        assert_eq!(one.stream_bound(100), 100);
        one.set(1);
        assert_eq!(total.bytes(), 2 * STEP);
        one.set(0);
        assert_eq!(total.bytes(), STEP);
        drop(other);
        assert_eq!(total.bytes(), 0);
    }
}
