//! Tells which loops may watch a key, without a lock and in constant time. It may name a loop too many, never too few.
//!
//! A watcher sets its loop's bit in the bucket of its key, or of the prefix that all keys of its range share. A search
//! reads the buckets of the key and of those of its prefixes whose length any watcher has used.

use std::collections::HashMap;
use std::hash::BuildHasher;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, OnceLock};

use base::mutants::fault;
use base::threads::lock;
use engine::{End, KeyRange};
use state::watch_index::FoldedMultiply;

/// The bits of a bucket.
pub(super) const MAX_LOOPS: usize = u64::BITS as usize;
const BUCKETS: usize = 8192;
/// A longer prefix is shortened, which bounds the buckets of a search.
const MAX_PREFIX_BYTES: usize = 32;
/// The bit of `lengths` that stands for whole keys.
const WHOLE_KEY: usize = 63;

/// The router's fences order `add` and `find`.
pub(super) struct Filter {
    /// Allocated with the first watcher.
    buckets: OnceLock<Box<[AtomicU64]>>,
    /// A bit for each length of a prefix that was ever added. There are at most 13, so they are never cleared.
    lengths: AtomicU64,
    /// For each loop, the number of its watchers in each bucket.
    counts: Box<[Mutex<HashMap<usize, u32>>]>,
}

impl Filter {
    pub(super) fn new(loops: usize) -> Filter {
        assert!(loops <= MAX_LOOPS);
        let counts = (0..loops).map(|_| Mutex::default()).collect();
        Filter { buckets: OnceLock::new(), lengths: AtomicU64::new(0), counts }
    }

    /// Adds a watcher of the loop with the number `at`.
    pub(super) fn add(&self, at: usize, range: &KeyRange) {
        let (length, bucket) = place(range);
        self.lengths.fetch_or(1 << length, Ordering::Relaxed);
        let mut counts = lock(&self.counts[at]);
        *counts.entry(bucket).or_default() += 1;
        self.buckets()[bucket].fetch_or(1 << at, Ordering::Relaxed);
    }

    pub(super) fn remove(&self, at: usize, range: &KeyRange) {
        let (_, bucket) = place(range);
        let mut counts = lock(&self.counts[at]);
        let count = counts.get_mut(&bucket).expect("the watcher was added");
        *count -= 1;
        let is_last = *count == 0;
        fault!(WatchFault::ClearsSharedBucket, let is_last = true);
        if is_last {
            self.buckets()[bucket].fetch_and(!(1 << at), Ordering::Relaxed);
        }
    }

    /// The bits of those of the loops in `among` that may watch one of the keys.
    pub(super) fn find<'k>(&self, keys: impl Iterator<Item = &'k [u8]>, among: u64) -> u64 {
        let Some(buckets) = self.buckets.get() else { return 0 };
        let (lengths, mut found) = (self.lengths.load(Ordering::Relaxed), 0);
        for key in keys {
            let mut rest = lengths;
            while rest != 0 {
                if found == among {
                    return found;
                }
                let length = rest.trailing_zeros() as usize;
                rest &= rest - 1;
                if let Some(prefix) = if length == WHOLE_KEY { Some(key) } else { key.get(..length) } {
                    found |= buckets[bucket(prefix)].load(Ordering::Relaxed) & among;
                }
            }
        }
        found
    }

    fn buckets(&self) -> &[AtomicU64] {
        self.buckets.get_or_init(|| (0..BUCKETS).map(|_| AtomicU64::new(0)).collect())
    }
}

/// A range's bit in `lengths`, and its bucket.
fn place(range: &KeyRange) -> (usize, usize) {
    let length = match &range.end {
        End::Single => return (WHOLE_KEY, bucket(&range.start)),
        End::Before(end) => shared_prefix_len(&range.start, end),
        End::Unbounded => 0,
    };
    let length = if length <= 4 { length } else { length.min(MAX_PREFIX_BYTES) / 4 * 4 };
    (length, bucket(&range.start[..length]))
}

/// The number of bytes of `start` with which all keys from `start` up to `end` begin.
fn shared_prefix_len(start: &[u8], end: &[u8]) -> usize {
    let equal = start.iter().zip(end).take_while(|(one, other)| one == other).count();
    match (&start[equal..], &end[equal..]) {
        ([first, ..], [last]) if first.checked_add(1) == Some(*last) => equal + 1,
        _ => equal,
    }
}

fn bucket(bytes: &[u8]) -> usize {
    FoldedMultiply::FIXED.hash_one(bytes) as usize % BUCKETS
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    #[test]
    fn finds_every_range_that_contains_a_key() {
        for prefix in [0, 3, 7, 40] {
            let tails: [&[u8]; 9] = [b"", b"\0", b"a", b"a\0", b"a\xff", b"ab", b"b", b"b\0", b"\xff"];
            let keys = tails.map(|tail| Bytes::from([&vec![b'p'; prefix][..], tail].concat()));
            let ends = || keys.iter().cloned().map(End::Before).chain([End::Single, End::Unbounded]);
            let filter = Filter::new(2);
            for range in
                keys.iter().flat_map(|start| ends().map(move |end| KeyRange { start: start.clone(), end }))
            {
                let found = |key: &Bytes| filter.find(std::iter::once(&key[..]), 0b11);
                filter.add(1, &range);
                assert!(keys.iter().all(|key| !range.contains(key) || found(key) == 0b10), "{range:?}");
                filter.remove(1, &range);
                assert!(keys.iter().all(|key| found(key) == 0), "{range:?}");
            }
        }
    }
}
