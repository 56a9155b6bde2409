//! Admits one incoming snapshot at a time, and reports its progress to its sender.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

use front::http::HttpResponse;
use tokio::sync::Notify;

use crate::lock;
use crate::rejection::Rejection;

/// After this many timeouts, another request aborts a transfer.
const PROTECTED_TIMEOUTS: u32 = 3;

#[derive(Default)]
pub(crate) struct Slot(Mutex<Weak<Reception>>);

/// The slot is free again when this is dropped.
pub(crate) struct Reception {
    from: u64,
    began: Instant,
    pub(super) bytes: AtomicU64,
    pub(super) superseded: Notify,
}

impl Slot {
    /// A leader sends one snapshot at a time. So a second request means that the first sender has given up or was
    /// deposed, and its slow or silent transfer must not block the retry of that request.
    pub(crate) fn take(
        &self,
        from: u64,
        timeout: Duration,
        now: Instant,
    ) -> Result<Arc<Reception>, Rejection> {
        let mut current = lock(&self.0);
        if let Some(reception) = current.upgrade() {
            if now - reception.began >= timeout.saturating_mul(PROTECTED_TIMEOUTS) {
                reception.superseded.notify_one();
            }
            return Err(Rejection::Busy);
        }
        let reception = Arc::new(Reception { from, began: now, bytes: 0.into(), superseded: Notify::new() });
        *current = Arc::downgrade(&reception);
        Ok(reception)
    }

    /// The bytes that have arrived from this member, or status 204 if none of its snapshots is being received or stored.
    pub(crate) fn progress(&self, from: u64) -> HttpResponse {
        match lock(&self.0).upgrade().filter(|reception| reception.from == from) {
            Some(reception) => HttpResponse::text(200, reception.bytes.load(Ordering::Relaxed).to_string()),
            None => HttpResponse::text(204, ""),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::{Context, Waker};

    use super::*;

    #[test]
    fn a_later_request_supersedes_a_long_transfer() {
        let (slot, start) = (Slot::default(), Instant::now());
        let take =
            |from, seconds| slot.take(from, Duration::from_secs(5), start + Duration::from_secs(seconds));
        let first = take(1, 0).unwrap();
        for (seconds, is_superseded) in [(14, false), (15, true)] {
            assert!(matches!(take(2, seconds), Err(Rejection::Busy)));
            let polled = pin!(first.superseded.notified()).poll(&mut Context::from_waker(Waker::noop()));
            assert_eq!(polled.is_ready(), is_superseded);
        }
        drop(first);
        assert!(take(2, 16).is_ok());
    }
}
