//! A reserve for small writes, so that they succeed while large writes have filled the memory for changes.

use std::sync::atomic::{AtomicU32, Ordering};

use state::maintenance::{MemoryEffect, MemoryPressure};

const MAX_REQUEST_BYTES: usize = 1 << 10;
/// A flood of small writes uses this up at once, and then gets backpressure too.
const RESERVED_WRITES: u32 = 1024;

/// Counts the small writes that were accepted since the memory for changes became full.
#[derive(Default)]
pub(super) struct SmallWriteReserve(AtomicU32);

impl SmallWriteReserve {
    /// Like [`MemoryPressure::rejects`], except for a request of `bytes` that the reserve covers.
    pub(super) fn rejects(&self, pressure: &MemoryPressure, effect: MemoryEffect, bytes: usize) -> bool {
        if !pressure.rejects(MemoryEffect::Grows) {
            // Usually this only reads, so that event loops do not contend for the counter.
            if self.0.load(Ordering::Relaxed) != 0 {
                self.0.store(0, Ordering::Relaxed);
            }
            return false;
        }
        pressure.rejects(MemoryEffect::Frees) || (pressure.rejects(effect) && !self.take(bytes))
    }

    fn take(&self, bytes: usize) -> bool {
        let next = |used| (used < RESERVED_WRITES).then(|| used + 1);
        bytes <= MAX_REQUEST_BYTES && self.0.fetch_update(Ordering::Relaxed, Ordering::Relaxed, next).is_ok()
    }
}

#[cfg(test)]
mod tests {
    use engine::MemoryPressure::{Full, Overfull, Urgent};

    use super::*;

    #[test]
    fn a_limited_number_of_small_writes_is_accepted_each_time_the_memory_is_full() {
        let (reserve, pressure) = (SmallWriteReserve::default(), MemoryPressure::default());
        let accepted = |level, effect, bytes| {
            pressure.set(level);
            (0..2000).filter(|_| !reserve.rejects(&pressure, effect, bytes)).count()
        };
        for _ in 0..2 {
            assert_eq!(accepted(Urgent, MemoryEffect::Grows, 1025), 2000);
            assert_eq!(accepted(Overfull, MemoryEffect::Grows, 10), 0);
            assert_eq!(accepted(Full, MemoryEffect::Frees, 10), 2000);
            assert_eq!(accepted(Full, MemoryEffect::Grows, 1025), 0);
            assert_eq!(accepted(Full, MemoryEffect::Grows, 1024), 1024);
        }
    }
}
