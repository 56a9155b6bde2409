//! A clock that advances whenever it is read, so that the seed decides all that depends on the latency of writes.

use std::cell::Cell;
use std::time::{Duration, Instant};

use rand::seq::IndexedRandom;
use rand_chacha::ChaCha8Rng;

thread_local! {
    static NOW: Cell<Instant> = Cell::new(Instant::now());
    static STEP: Cell<Duration> = const { Cell::new(Duration::ZERO) };
}

pub(super) fn now() -> Instant {
    advance(1);
    NOW.get()
}

pub(super) fn advance(steps: u32) {
    NOW.set(NOW.get() + STEP.get() * steps);
}

/// Makes this thread's device fast, slow or stalled.
pub(super) fn choose_speed(rng: &mut ChaCha8Rng) {
    STEP.set(Duration::from_micros(*[5, 5, 5, 3000, 3000, 3000, 300_000].choose(rng).unwrap()));
}
