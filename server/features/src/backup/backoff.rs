//! How long failed requests to an object store are retried, and how long each attempt may take.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU32, Ordering};
use std::time::Duration;

use crate::backup::clock::{Clock, micros};
use crate::backup::object::MAX_OBJECT_BYTES;
use crate::backup::point::Time;

const INITIAL_BACKOFF: Duration = Duration::from_millis(100);
const MAX_BACKOFF: Duration = Duration::from_secs(15);
/// An operator who waits is told about retries at this interval.
const NOTE_INTERVAL: Duration = Duration::from_secs(10);
/// A request fails when no byte of its response arrives for this long.
pub(crate) const MAX_SILENCE: Duration = Duration::from_secs(30);
/// The same limit doubles up to this whenever it ends a response that had begun to arrive.
pub(crate) const MAX_SILENCE_WITHIN_BODY: Duration = Duration::from_secs(8 * 60);
/// The kernel's buffers hide an upload's progress, so its response may take longer by its size at this rate.
const UPLOAD_BYTES_PER_SECOND: u64 = 128 << 10;
/// The rate is halved after each upload that timed out, down to 2 KiB/s.
const MAX_UPLOAD_HALVINGS: u32 = 6;
/// The timeout of a smaller upload says nothing about the rate.
const MIN_MEASURED_BYTES: usize = 32 << 10;

/// Shared by all requests of one `Remote`.
#[derive(Debug)]
pub(crate) struct RetryPolicy {
    pub(crate) clock: Arc<dyn Clock>,
    /// A request is retried for this long after its first failure.
    pub(crate) period: Duration,
    /// A longer response is not downloaded.
    pub(crate) max_response_bytes: u64,
    on_retry: fn(&str),
    next_note: AtomicI64,
    upload_halvings: AtomicU32,
}

/// A failure that may not recur: a 5xx or 429 status, a broken connection, or a timeout.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{reason}")]
pub(crate) struct Transient {
    pub(crate) reason: String,
    pub(crate) retry_after: Option<Duration>,
    /// The status is 429.
    pub(crate) is_throttled: bool,
}

/// The retries of one request.
pub(crate) struct Backoff<'a> {
    policy: &'a RetryPolicy,
    first_failure: Option<Time>,
    next: Duration,
}

impl RetryPolicy {
    pub(crate) fn new(clock: Arc<dyn Clock>, period: Duration, on_retry: fn(&str)) -> RetryPolicy {
        RetryPolicy {
            clock,
            period,
            max_response_bytes: MAX_OBJECT_BYTES,
            on_retry,
            next_note: AtomicI64::new(0),
            upload_halvings: AtomicU32::new(0),
        }
    }

    pub(crate) fn backoff(&self) -> Backoff<'_> {
        Backoff { policy: self, first_failure: None, next: INITIAL_BACKOFF }
    }

    /// How long to wait for the start of the response to a request with this many bytes.
    pub(crate) fn response_timeout(&self, bytes: usize) -> Duration {
        let rate =
            UPLOAD_BYTES_PER_SECOND >> self.upload_halvings.load(Ordering::Relaxed).min(MAX_UPLOAD_HALVINGS);
        MAX_SILENCE + Duration::from_secs(bytes as u64 / rate)
    }

    pub(crate) fn response_timed_out(&self, bytes: usize) {
        if bytes >= MIN_MEASURED_BYTES {
            self.upload_halvings.fetch_add(1, Ordering::Relaxed);
        }
    }
}

impl Backoff<'_> {
    /// Waits before the next attempt. Returns false at once if the request has failed for longer than `period`.
    pub(crate) async fn wait(&mut self, failure: &Transient, period: Duration) -> bool {
        let RetryPolicy { clock, on_retry, next_note, .. } = self.policy;
        let now = clock.uptime();
        let failing_for = now.minus(*self.first_failure.get_or_insert(now));
        if failing_for >= micros(period) {
            return false;
        }
        if failing_for >= micros(Duration::from_secs(1)) && now.0 >= next_note.load(Ordering::Relaxed) {
            next_note.store(now.plus(micros(NOTE_INTERVAL)).0, Ordering::Relaxed);
            on_retry(&format!(
                "a request to the store failed, and is retried for up to {period:?}: {failure}"
            ));
        }
        // Between half of the backoff and all of it, so that concurrent requests spread out.
        let jitter = u32::from(now.0 as u8);
        let pause =
            (self.next * (256 + jitter) / 512).max(failure.retry_after.unwrap_or_default().min(period));
        self.next = MAX_BACKOFF.min(2 * self.next);
        clock.sleep(pause).await;
        true
    }
}

/// `error` and its causes, including those inside I/O errors.
pub(crate) fn causes<'a>(
    error: &'a (dyn std::error::Error + 'static),
) -> impl Iterator<Item = &'a (dyn std::error::Error + 'static)> {
    std::iter::successors(Some(error), |error| match error.downcast_ref::<std::io::Error>() {
        Some(error) => error.get_ref().map(|inner| inner as &dyn std::error::Error),
        None => error.source(),
    })
}
