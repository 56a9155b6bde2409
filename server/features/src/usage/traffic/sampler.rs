//! Chooses the requests that stand for all others.

use std::cell::Cell;
use std::time::{Duration, Instant};

/// Every second starts with twice this many samples of weight 1. The weight doubles after each further such number.
const SAMPLES_PER_WEIGHT: u32 = 64;
const PERIOD: Duration = Duration::from_secs(1);

/// A stream of requests on one thread. At 250,000 a second, about 830 are sampled.
pub(crate) struct Sampler {
    period_ends: Cell<Option<Instant>>,
    samples: Cell<u32>,
    /// The requests before the next sample.
    to_skip: Cell<u32>,
    random: Cell<u64>,
}

impl Sampler {
    pub(crate) const fn new() -> Sampler {
        Sampler {
            period_ends: Cell::new(None),
            samples: Cell::new(0),
            to_skip: Cell::new(0),
            random: Cell::new(1),
        }
    }

    /// For a sampled request, the number of requests that it stands for.
    #[inline]
    pub(crate) fn sample(&self, now: Instant) -> Option<u32> {
        if self.period_ends.get().is_none_or(|ends| now >= ends) {
            self.period_ends.set(Some(now + PERIOD));
            self.samples.set(0);
        } else if let Some(left) = self.to_skip.get().checked_sub(1) {
            self.to_skip.set(left);
            return None;
        }
        Some(self.take())
    }

    /// Draws a geometric gap, which is the same as choosing each request with the probability `1 / weight`.
    #[cold]
    fn take(&self) -> u32 {
        let weight = self.weight();
        self.samples.set(self.samples.get() + 1);
        let uniform = (f64::from(next_random(&self.random)) + 1.0) / (f64::from(u32::MAX) + 1.0);
        self.to_skip.set(uniform.log(1.0 - 1.0 / f64::from(self.weight())) as u32);
        weight
    }

    fn weight(&self) -> u32 {
        1 << (self.samples.get() / SAMPLES_PER_WEIGHT).saturating_sub(1).min(20)
    }
}

/// SplitMix64. A fixed stride would miss a client whose requests take turns with those of others.
#[inline]
pub(super) fn next_random(state: &Cell<u64>) -> u32 {
    state.set(state.get().wrapping_add(0x9e37_79b9_7f4a_7c15));
    let mixed = (state.get() ^ (state.get() >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    ((mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb) >> 32) as u32
}
