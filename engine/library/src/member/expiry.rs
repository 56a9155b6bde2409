//! Lets the verifications of pages expire while no maintenance runs: in an idle member, and in a read-only one.
//!
//! Readers look at a coarse clock, so no thread has to wake up.

use std::sync::atomic::{AtomicU64, Ordering};

use engine::VERIFICATION_LIFETIME;
use rustix::time::{ClockId, clock_gettime};

#[cfg(target_os = "linux")]
const CLOCK: ClockId = ClockId::MonotonicCoarse;
#[cfg(not(target_os = "linux"))]
const CLOCK: ClockId = ClockId::Monotonic;

/// The coarse clock is at most this far behind.
const CLOCK_LAG_MILLIS: u64 = 10;

pub(super) struct Expiry {
    deadline_millis: AtomicU64,
}

impl Expiry {
    pub(super) fn new() -> Expiry {
        Expiry { deadline_millis: AtomicU64::new(next_deadline()) }
    }

    #[inline]
    pub(super) fn is_due(&self) -> bool {
        now_millis() >= self.deadline_millis.load(Ordering::Acquire)
    }

    /// The deadline moves last, so that no other reader relies on an old verification meanwhile.
    #[cold]
    pub(super) fn expire(&self, reader: &engine::Reader) {
        let deadline = next_deadline();
        reader.expire_verifications();
        self.deadline_millis.store(deadline, Ordering::Release);
    }

    #[cfg(test)]
    pub(super) fn skip_lifetime(&self) {
        let sooner = |deadline: u64| Some(deadline.saturating_sub(VERIFICATION_LIFETIME.as_millis() as u64));
        let _ = self.deadline_millis.fetch_update(Ordering::AcqRel, Ordering::Acquire, sooner);
    }
}

fn next_deadline() -> u64 {
    now_millis() + VERIFICATION_LIFETIME.as_millis() as u64 - CLOCK_LAG_MILLIS
}

#[inline]
fn now_millis() -> u64 {
    let now = clock_gettime(CLOCK);
    now.tv_sec as u64 * 1000 + now.tv_nsec as u64 / 1_000_000
}
