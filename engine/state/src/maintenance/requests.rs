//! Whether requests need the store. While none does, the maintenance that a caller waits for runs at full speed.

use std::time::{Duration, Instant};

/// Maintenance keeps its normal pace for this long after a request.
const REQUEST_PERIOD: Duration = Duration::from_millis(200);

/// Notices the requests between two iterations of maintenance.
pub(super) struct Requests {
    applied_index: u64,
    /// See [`base::threads::has_new_requests`].
    seen: u64,
    last: Instant,
}

impl Requests {
    pub(super) fn new(now: Instant) -> Requests {
        Requests { applied_index: 0, seen: 0, last: now }
    }

    /// A write shows in the applied index.
    pub(super) fn observe_writes(&mut self, applied_index: u64, now: Instant) {
        if applied_index != self.applied_index {
            self.applied_index = applied_index;
            self.last = now;
        }
    }

    /// The server reports its reads for the whole process. Each call makes the next read a little slower.
    pub(super) fn observe_reads(&mut self, now: Instant) {
        if base::threads::has_new_requests(&mut self.seen) {
            self.last = now;
        }
    }

    /// The time until full speed is allowed, if no request arrives.
    pub(super) fn time_to_full_speed(&self, now: Instant) -> Duration {
        (self.last + REQUEST_PERIOD).saturating_duration_since(now)
    }
}
