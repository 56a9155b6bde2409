//! Finds the watchers of a key: single keys in a hash map, ranges in an interval tree.
//!
//! Watchers of the same key or range share one group, which keeps the tree small for the common pattern of thousands of
//! watchers on a few prefixes. Memory is linear in the watchers, and registering or unregistering one takes logarithmic
//! time, however they overlap.

mod interval_tree;

use std::collections::HashMap;
use std::hash::{BuildHasher, Hasher, RandomState};
use std::ops::ControlFlow;

use bytes::Bytes;
use engine::{End, KeyRange};
use interval_tree::{Interval, IntervalTree, Limit};

/// After a removal, the map of single keys keeps room for this many times its keys, and at least for [`MIN_CAPACITY`].
const CAPACITY_FACTOR: usize = 4;
const MIN_CAPACITY: usize = 256;

/// Watchers by key or range. `T` identifies a watcher.
#[derive(Debug)]
pub struct Index<T> {
    exact: HashMap<Bytes, Group<T>, FoldedMultiply>,
    ranges: IntervalTree<Group<T>>,
    last: Registration,
}

/// Finds a watcher among those of its range. The default belongs to no watcher.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Registration(u64);

impl<T> Default for Index<T> {
    fn default() -> Self {
        Self { exact: HashMap::default(), ranges: IntervalTree::new(), last: Registration::default() }
    }
}

impl<T: Copy + Eq> Index<T> {
    /// Adds a watcher of a range, for [`unregister`](Self::unregister).
    pub fn register(&mut self, range: &KeyRange, watcher: T) -> Registration {
        self.last.0 += 1;
        let registration = self.last;
        let entry = Entry { registration, watcher: Some(watcher) };
        if let Some(group) = self.group(range) {
            group.entries.push(entry);
            return registration;
        }

        let group = Group { entries: vec![entry], removed: 0 };
        if let Some(interval) = interval(range) {
            self.ranges.insert(interval, group);
        } else {
            self.exact.insert(range.start.clone(), group);
        }
        registration
    }

    /// Removes a watcher that was registered with this range.
    pub fn unregister(&mut self, range: &KeyRange, registration: Registration) {
        let Some(group) = self.group(range) else { return };
        group.remove(registration);
        if !group.entries.is_empty() {
            return;
        }

        if let Some(interval) = interval(range) {
            self.ranges.remove(&interval);
        } else {
            self.exact.remove(&range.start);
        }
        self.exact.shrink_to((CAPACITY_FACTOR * self.exact.len()).max(MIN_CAPACITY));
    }

    /// Whether there is no watcher.
    pub fn is_empty(&self) -> bool {
        self.exact.is_empty() && self.ranges.is_empty()
    }

    /// Calls `found` for every watcher of `key`, once each.
    pub fn stab(&self, key: &[u8], mut found: impl FnMut(T)) {
        let _ = self.try_stab(key, |watcher| {
            found(watcher);
            ControlFlow::Continue(())
        });
    }

    /// Like [`stab`](Self::stab), until `found` breaks.
    pub fn try_stab(&self, key: &[u8], mut found: impl FnMut(T) -> ControlFlow<()>) -> ControlFlow<()> {
        let mut visit = |group: &Group<T>| {
            let mut watchers = group.entries.iter().filter_map(|entry| entry.watcher);
            watchers.try_for_each(&mut found)
        };
        if let Some(group) = self.exact.get(key) {
            visit(group)?;
        }
        self.ranges.stab(key, &mut visit)
    }

    fn group(&mut self, range: &KeyRange) -> Option<&mut Group<T>> {
        match interval(range) {
            Some(interval) => self.ranges.get_mut(&interval),
            None => self.exact.get_mut(&range.start),
        }
    }
}

/// `None` for a single key.
fn interval(range: &KeyRange) -> Option<Interval> {
    let end = match &range.end {
        End::Single => return None,
        End::Before(end) => Limit::Before(end.clone()),
        End::Unbounded => Limit::Unbounded,
    };
    Some(Interval { start: range.start.clone(), end })
}

/// The watchers of one key or range, in the order of their registration.
#[derive(Debug)]
struct Group<T> {
    entries: Vec<Entry<T>>,
    /// The number of entries without a watcher.
    removed: usize,
}

#[derive(Debug)]
struct Entry<T> {
    registration: Registration,
    /// `None` after the watcher is removed.
    watcher: Option<T>,
}

impl<T> Group<T> {
    fn remove(&mut self, registration: Registration) {
        let Ok(index) = self.entries.binary_search_by_key(&registration, |entry| entry.registration) else {
            return;
        };
        if self.entries[index].watcher.take().is_some() {
            self.removed += 1;
        }

        // Dropping entries moves all later ones, so it waits until more than half of them are removed.
        if self.removed > self.entries.len() / 2 {
            self.entries.retain(|entry| entry.watcher.is_some());
            self.entries.shrink_to(2 * self.entries.len());
            self.removed = 0;
        }
    }
}

/// Digits of pi and of the golden ratio.
const PI: u64 = 0x243f_6a88_85a3_08d3;
const GOLDEN: u64 = 0x9e37_79b9_7f4a_7c15;

/// A hash function with one multiplication for eight bytes, for the lookups that each event makes.
///
/// `foldhash` saves about 4 ns for a key of 60 bytes, which is not worth another crate in the library's build.
///
/// Builds hashers. The default has random keys, so that a client cannot choose colliding input.
#[derive(Clone, Copy, Debug)]
pub struct FoldedMultiply {
    state: u64,
    multiplier: u64,
}

impl FoldedMultiply {
    /// For uses in which collisions do no harm.
    pub const FIXED: FoldedMultiply = FoldedMultiply { state: PI, multiplier: GOLDEN };
}

impl Default for FoldedMultiply {
    fn default() -> Self {
        let random = RandomState::new();
        FoldedMultiply { state: random.hash_one(0_u8), multiplier: random.hash_one(1_u8) | 1 }
    }
}

impl BuildHasher for FoldedMultiply {
    type Hasher = Self;

    #[inline]
    fn build_hasher(&self) -> Self {
        *self
    }
}

impl Hasher for FoldedMultiply {
    /// Pads the bytes with zeros, so the caller must hash their length too, as slices do.
    #[inline]
    fn write(&mut self, bytes: &[u8]) {
        let (words, rest) = bytes.as_chunks::<8>();
        for word in words {
            self.write_u64(u64::from_le_bytes(*word));
        }
        if !rest.is_empty() {
            let last_word = rest.iter().fold(0, |word, byte| word << 8 | u64::from(*byte));
            self.write_u64(last_word);
        }
    }

    #[inline]
    fn write_u64(&mut self, word: u64) {
        self.state = fold(self.state ^ word, self.multiplier);
    }

    #[inline]
    fn write_usize(&mut self, word: usize) {
        self.write_u64(word as u64);
    }

    #[inline]
    fn finish(&self) -> u64 {
        fold(self.state, GOLDEN)
    }
}

/// Multiplies, and combines the two halves of the product.
#[inline]
fn fold(one: u64, other: u64) -> u64 {
    let product = u128::from(one) * u128::from(other);
    let high = (product >> 64) as u64;
    let low = product as u64;
    high ^ low
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use rand::{RngExt, SeedableRng};
    use rand_chacha::ChaCha8Rng;

    use super::*;

    fn random_key(rng: &mut ChaCha8Rng) -> Bytes {
        let length = rng.random_range(1..4);
        (0..length).map(|_| b"abc"[rng.random_range(0..3)]).collect()
    }

    fn random_range(rng: &mut ChaCha8Rng) -> KeyRange {
        let start = random_key(rng);
        match rng.random_range(0..4) {
            0 => KeyRange { start, end: End::Single },
            1 => KeyRange { start, end: End::Unbounded },
            _ => loop {
                let end = random_key(rng);
                if end > start {
                    break KeyRange { start, end: End::Before(end) };
                }
                if start.iter().all(|b| *b == b'c') {
                    break KeyRange { start, end: End::Unbounded };
                }
            },
        }
    }

    #[test]
    fn agrees_with_a_plain_list() {
        for seed in harness::test_size::seeds(0..20) {
            let mut rng = ChaCha8Rng::seed_from_u64(seed);
            let mut index = Index::default();
            let mut plain = Vec::<(KeyRange, u32, Registration)>::new();
            for step in 0..400 {
                if plain.is_empty() || rng.random_range(0..5) < 3 {
                    let range = random_range(&mut rng);
                    let registration = index.register(&range, step);
                    plain.push((range, step, registration));
                } else {
                    let at = rng.random_range(0..plain.len());
                    let (range, _, registration) = plain.swap_remove(at);
                    index.unregister(&range, registration);
                }
                let key = random_key(&mut rng);
                let mut found = Vec::new();
                index.stab(&key, |watcher| found.push(watcher));
                found.sort_unstable();
                let mut expected: Vec<_> =
                    plain.iter().filter(|(range, ..)| range.contains(&key)).map(|(_, w, _)| *w).collect();
                expected.sort_unstable();
                assert_eq!(found, expected, "seed {seed} step {step} key {key:?}");
            }
            for (range, _, registration) in plain {
                index.unregister(&range, registration);
            }
            assert!(index.is_empty(), "seed {seed}");
        }
    }

    fn count(index: &Index<u32>, key: &[u8]) -> usize {
        let mut count = 0;
        index.stab(key, |_| count += 1);
        count
    }

    #[test]
    fn overlapping_ranges_in_ascending_order_make_a_shallow_tree() {
        let range = |n: u32| KeyRange { start: format!("{n:05}").into(), end: End::Before("z".into()) };
        let mut index = Index::default();
        let registered: Vec<_> = (0..20_000).map(|n| index.register(&range(n), n)).collect();
        // The expected depth is about 35.
        assert!(index.ranges.depth() < 100, "{}", index.ranges.depth());
        assert_eq!([&b"00009"[..], b"y", b"z"].map(|key| count(&index, key)), [10, 20_000, 0]);
        (0..).zip(registered).for_each(|(n, registration)| index.unregister(&range(n), registration));
        assert!(index.is_empty());
    }

    #[test]
    fn removing_the_watchers_of_one_key_moves_few_entries_and_frees_memory() {
        let range = KeyRange { start: "k".into(), end: End::Single };
        let mut index = Index::default();
        let registered: Vec<_> = (0..10_000).map(|n| index.register(&range, n)).collect();
        let mut moved = 0;
        for registration in &registered[..9_990] {
            let before = index.exact[&range.start].entries.len();
            index.unregister(&range, *registration);
            moved += if index.exact[&range.start].entries.len() == before { 0 } else { before };
        }
        assert!(moved <= 20_000, "{moved}");
        assert!(index.exact[&range.start].entries.capacity() < 100);
        let mut left = Vec::new();
        index.stab(b"k", |watcher| left.push(watcher));
        assert_eq!(left, Vec::from_iter(9_990..10_000));
    }

    #[test]
    fn similar_keys_spread_over_the_buckets() {
        let hasher = FoldedMultiply::FIXED;
        let of_keys = (0..4096).map(|number| hasher.hash_one(format!("/registry/{number:09}").as_bytes()));
        let of_ids = (0..4096_i64).map(|id| hasher.hash_one(id << 32));
        for hashes in [Vec::from_iter(of_keys), Vec::from_iter(of_ids)] {
            // Random hashes fill about 2,590.
            let buckets = BTreeSet::from_iter(hashes.iter().map(|hash| hash % 4096));
            assert!(buckets.len() > 2400, "{}", buckets.len());
        }
    }
}
