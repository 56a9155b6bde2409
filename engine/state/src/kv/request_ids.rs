//! Generates the ids of proposals and leases.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

const TIME_BITS: u32 = 40;
const COUNTER_BITS: u32 = 8;
/// The suffix is the time and the counter.
const SUFFIX_BITS: u32 = TIME_BITS + COUNTER_BITS;

const TIME_MASK: u64 = (1 << TIME_BITS) - 1;
const MAX_SUFFIX: u64 = (1 << SUFFIX_BITS) - 1;

/// Generates ids for proposals and leases: 2 bytes of the member id, 5 bytes of the start time in milliseconds, and a
/// 1-byte counter that overflows into the time. Ids are unique in the cluster unless the counter has run ahead of the
/// time of the next start. Clones share the counter.
#[derive(Clone, Debug)]
pub struct RequestIds {
    prefix: u64,
    suffix: Arc<AtomicU64>,
}

impl RequestIds {
    /// `since_epoch` is the member's start time.
    pub fn new(member: u64, since_epoch: Duration) -> RequestIds {
        let milliseconds = since_epoch.as_millis() as u64 & TIME_MASK;
        let suffix = AtomicU64::new(milliseconds << COUNTER_BITS);
        RequestIds { prefix: member << SUFFIX_BITS, suffix: Arc::new(suffix) }
    }

    /// The next id.
    pub fn next(&self) -> u64 {
        let suffix = self.suffix.fetch_add(1, Ordering::Relaxed).wrapping_add(1);
        self.prefix | (suffix & MAX_SUFFIX)
    }

    /// The ids of `count` calls of [`RequestIds::next`]. There are fewer, or none, where the counter wraps around.
    pub fn next_block(&self, count: u64) -> Range<u64> {
        let previous = self.suffix.fetch_add(count, Ordering::Relaxed);
        let first = previous.wrapping_add(1) & MAX_SUFFIX;
        let end = first.saturating_add(count).min(MAX_SUFFIX);
        (self.prefix | first)..(self.prefix | end)
    }

    /// The next positive id, for a lease.
    pub fn next_lease(&self) -> i64 {
        loop {
            // The mask clears the sign bit. The id 0 means "no lease".
            let id = self.next().cast_signed() & i64::MAX;
            if id != 0 {
                return id;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_differ_by_member_and_time() {
        let ids = RequestIds::new(0x1234_5678_9abc_def0, Duration::from_millis(5));
        let first = ids.next();
        assert_eq!(first, (0xdef0 << 48) | (5 << 8) | 1);
        assert_eq!(ids.next(), first + 1);
        assert_eq!(ids.next_block(3), first + 2..first + 5);
        assert_eq!(ids.next(), first + 5);
        assert!(ids.next_lease() > 0);
    }
}
