//! Generates puts, and fills a store with its initial keys.

use graven::{Batch, Store};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::drive::{LoadResult, Pace, drive, for_requests};
use super::load::{self, Values};
use crate::error::Result;
use crate::measure::Stop;

/// The requests in flight while filling, where latency does not matter.
const CALLERS: usize = 256;

/// Puts `count` keys, starting at number `from`. A few of the first keys may be put twice.
pub(crate) fn fill(
    stop: &Stop,
    store: &Store,
    from: u64,
    count: u64,
    value_bytes: usize,
) -> Result<LoadResult> {
    let mut written = 0;
    let next = puts(value_bytes, move || {
        written += 1;
        from + (written - 1) % count
    });
    drive(store, Pace::Callers(CALLERS), stop, next, for_requests(count))
}

/// For [`drive`]: puts to random keys among the first `keys`.
pub(crate) fn random_puts(keys: u64, value_bytes: usize, seed: u64) -> impl FnMut(&mut Batch) {
    let mut rng = ChaCha8Rng::seed_from_u64(seed);
    puts(value_bytes, move || rng.random_range(0..keys))
}

/// For [`drive`]: transactions that put `count` different random keys among the first `keys`.
pub(crate) fn random_txns(keys: u64, count: usize, value_bytes: usize, seed: u64) -> impl FnMut(&mut Batch) {
    let (mut rng, mut values) = (ChaCha8Rng::seed_from_u64(seed), Values::new(3));
    let (mut key, mut numbers) = (Vec::new(), Vec::new());
    move |request| {
        numbers.clear();
        while numbers.len() < count {
            let number = rng.random_range(0..keys);
            if !numbers.contains(&number) {
                numbers.push(number);
                load::key(number, &mut key);
                request.put(&key, values.next(value_bytes));
            }
        }
    }
}

/// For [`drive`]: puts to the key numbers that `next` returns.
fn puts(value_bytes: usize, mut next: impl FnMut() -> u64) -> impl FnMut(&mut Batch) {
    let mut values = Values::new(3);
    let mut key = Vec::new();
    move |request| {
        load::key(next(), &mut key);
        request.put(&key, values.next(value_bytes));
    }
}
