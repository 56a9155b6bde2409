//! The number of reads that a store has served.

use std::cell::Cell;
use std::hash::BuildHasher as _;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// One read in so many is reported, so that readers seldom write to the same cache line.
const SAMPLED_READS: u64 = 64;

thread_local! {
    /// The state of a pseudorandom sequence, or 0 before its start. With a count, a thread that alternates between two
    /// stores would report the reads of only one.
    static RANDOM: Cell<u64> = const { Cell::new(0) };
}

#[derive(Debug, Default)]
#[repr(align(128))]
pub(crate) struct ReadCount(AtomicU64);

impl ReadCount {
    #[inline]
    pub(crate) fn add_one(&self) {
        let random = match RANDOM.get() {
            0 => foldhash::quality::RandomState::default().hash_one(0),
            // The multiplier is that of Knuth's MMIX.
            last => last.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1),
        };
        RANDOM.set(random);
        if random < u64::MAX / SAMPLED_READS {
            self.0.fetch_add(SAMPLED_READS, Relaxed);
        }
    }

    pub(crate) fn get(&self) -> u64 {
        self.0.load(Relaxed)
    }
}
