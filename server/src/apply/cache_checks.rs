//! Decides which writes an event loop checks for missing pages, while some reads go to the device.
//!
//! A check takes about a tenth of a put's CPU time. It is useless if only other requests miss pages, such as gets of old
//! values. A write that misses a page without a check reads it later, and delays the writes after it.

use std::cell::Cell;

/// After this many cached writes in a row, only a sample is checked.
const MIN_CACHED_WRITES: u64 = 4096;
/// The sample has one of this many writes. It is prime, so that it does not follow a short cycle of requests.
const SAMPLE_INTERVAL: u64 = 17;

#[derive(Default)]
pub(super) struct CacheChecks {
    /// The writes since the last reset.
    writes: Cell<u64>,
}

impl CacheChecks {
    /// Counts a write, and returns whether to check it.
    pub(super) fn select_next(&self) -> bool {
        let earlier = self.writes.get();
        self.writes.set(earlier + 1);
        earlier < MIN_CACHED_WRITES || earlier.is_multiple_of(SAMPLE_INTERVAL)
    }

    /// Selects every write again.
    pub(super) fn reset(&self) {
        self.writes.set(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn after_many_cached_writes_only_a_sample_is_checked_until_a_reset() {
        let checks = CacheChecks::default();
        for _ in 0..2 {
            assert!((0..MIN_CACHED_WRITES).all(|_| checks.select_next()));
            assert_eq!((0..10 * SAMPLE_INTERVAL).filter(|_| checks.select_next()).count(), 10);
            checks.reset();
        }
    }
}
