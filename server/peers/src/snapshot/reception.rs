//! Admits one incoming snapshot at a time, and reports its progress to its sender.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

use net::front::http::HttpResponse;
use tokio::sync::Notify;

use crate::lock;
use crate::rejection::Rejection;

/// A member whose requests have been rejected for this many timeouts aborts the transfer in progress.
const MAX_REJECTED_TIMEOUTS: u32 = 3;

#[derive(Default)]
pub(crate) struct CurrentReception(Mutex<Weak<Reception>>);

/// The next snapshot is admitted once this is dropped.
pub(crate) struct Reception {
    pub(super) from: u64,
    /// The member that was rejected last, and since when.
    waiting: Mutex<Option<(u64, Instant)>>,
    pub(super) bytes: AtomicU64,
    pub(super) superseded: Notify,
}

impl CurrentReception {
    /// A leader sends one snapshot at a time. So one that keeps asking means that the first sender has given up or
    /// was deposed, and that slow or silent transfer must not block it. A deposed leader does not keep asking.
    pub(crate) fn take(
        &self,
        from: u64,
        timeout: Duration,
        now: Instant,
    ) -> Result<Arc<Reception>, Rejection> {
        let mut current = lock(&self.0);
        if let Some(reception) = current.upgrade() {
            let mut waiting = lock(&reception.waiting);
            waiting.take_if(|(member, _)| *member != from);
            let (_, since) = *waiting.get_or_insert((from, now));
            if now - since >= timeout.saturating_mul(MAX_REJECTED_TIMEOUTS) {
                reception.superseded.notify_one();
            }
            return Err(Rejection::Busy);
        }
        let reception = Arc::new(Reception {
            from,
            waiting: Mutex::default(),
            bytes: 0.into(),
            superseded: Notify::new(),
        });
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
    fn only_a_member_that_keeps_asking_supersedes_a_transfer() {
        let (current, start) = (CurrentReception::default(), Instant::now());
        let take =
            |from, seconds| current.take(from, Duration::from_secs(5), start + Duration::from_secs(seconds));
        let first = take(1, 0).unwrap();
        for (from, seconds, is_superseded) in
            [(3, 100, false), (2, 200, false), (2, 214, false), (2, 215, true)]
        {
            assert!(matches!(take(from, seconds), Err(Rejection::Busy)));
            let polled = pin!(first.superseded.notified()).poll(&mut Context::from_waker(Waker::noop()));
            assert_eq!(polled.is_ready(), is_superseded);
        }
        drop(first);
        assert!(take(2, 216).is_ok());
    }
}
