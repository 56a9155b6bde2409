//! Kubernetes-like keys and values, and the puts that fill a store with them.

use graven::{Batch, Store};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::drive::{LoadResult, Pace, drive, for_requests};
use crate::error::Result;
use crate::measure::Stop;

pub(crate) const PREFIX: &[u8] = b"/registry/pods/";

/// Replaces the contents of `into` with key `number`. Keys have 48 bytes and are spread over namespaces.
pub(crate) fn key(number: u64, into: &mut Vec<u8>) {
    crate::load::KeyFormat::Kubernetes.write(number, 0, into);
}

/// Incompressible values, sliced from one random buffer.
pub(crate) struct Values {
    noise: Vec<u8>,
    next: usize,
    random: ChaCha8Rng,
}

/// Larger than any value, and not a multiple of a common size, so that values differ.
const NOISE_BYTES: usize = (1 << 20) + 61;

impl Values {
    pub(crate) fn new(seed: u64) -> Values {
        let (mut noise, mut random) = (vec![0; NOISE_BYTES], ChaCha8Rng::seed_from_u64(seed));
        random.fill(&mut noise[..]);
        Values { noise, next: 0, random }
    }

    pub(crate) fn next(&mut self, bytes: usize) -> &[u8] {
        if self.next + bytes > self.noise.len() {
            self.next = self.next % 61 + 1;
        }
        let value = &mut self.noise[self.next..self.next + bytes];
        self.next += bytes;
        crate::load::renew(value, self.random.random());
        value
    }
}

// Generates puts, and fills a store with its initial keys.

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
    let (mut name, mut numbers) = (Vec::new(), Vec::new());
    move |request| {
        numbers.clear();
        while numbers.len() < count {
            let number = rng.random_range(0..keys);
            if !numbers.contains(&number) {
                numbers.push(number);
                key(number, &mut name);
                request.put(&name, values.next(value_bytes));
            }
        }
    }
}

/// For [`drive`]: puts to the key numbers that `next` returns.
fn puts(value_bytes: usize, mut next: impl FnMut() -> u64) -> impl FnMut(&mut Batch) {
    let mut values = Values::new(3);
    let mut name = Vec::new();
    move |request| {
        key(next(), &mut name);
        request.put(&name, values.next(value_bytes));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_have_one_length_and_are_all_different() {
        let mut seen = std::collections::BTreeSet::new();
        let mut bytes = Vec::new();
        for number in 0..10_000 {
            key(number, &mut bytes);
            assert_eq!(bytes.len(), 48);
            assert!(bytes.starts_with(PREFIX));
            assert!(seen.insert(bytes.clone()), "{number}");
        }
    }

    #[test]
    fn values_are_unique_and_of_the_requested_length() {
        let mut values = Values::new(1);
        let seen: std::collections::BTreeSet<Vec<u8>> =
            (0..20_000).map(|_| values.next(256).to_vec()).collect();
        assert_eq!(seen.len(), 20_000);
        assert!(seen.iter().all(|value| value.len() == 256));
    }
}
