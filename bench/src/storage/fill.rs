//! Generates puts, and fills a store with its initial keys.

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::drive::{LoadResult, Pace, drive, for_requests};
use super::entry::Batch;
use super::load::{self, Values};
use super::member::Member;
use crate::error::Result;
use measure::Stop;

/// The batch size while filling, where latency does not matter.
const CALLERS: usize = 256;

/// Puts `count` keys, starting at number `from`. A few of the first keys are put twice to complete the last batch.
pub(crate) fn fill(
    stop: &Stop,
    member: &mut Member,
    from: u64,
    count: u64,
    value_bytes: usize,
) -> Result<LoadResult> {
    let mut written = 0;
    let next = puts(value_bytes, move || {
        written += 1;
        from + (written - 1) % count
    });
    drive(member, Pace::Callers(CALLERS), stop, next, for_requests(count))
}

/// For [`drive`]: puts to random keys among the first `keys`.
pub(crate) fn random_puts(keys: u64, value_bytes: usize, seed: u64) -> impl FnMut(&mut Batch) {
    let mut rng = ChaCha8Rng::seed_from_u64(seed);
    puts(value_bytes, move || rng.random_range(0..keys))
}

/// For [`drive`]: puts to the key numbers that `next` returns.
fn puts(value_bytes: usize, mut next: impl FnMut() -> u64) -> impl FnMut(&mut Batch) {
    let mut values = Values::new(3);
    let mut key = Vec::new();
    move |batch| {
        load::key(next(), &mut key);
        batch.put(&key, values.next(value_bytes));
    }
}
