//! Finds the watchers of a key: single keys in a hash map, ranges in a stabbing index.
//!
//! The key space is cut at every start and end of a watched range. Each segment lists the ranges that cover it, so a
//! lookup is one search among the cuts. Watchers of the same range share one entry, which keeps the lists short for the
//! common pattern of thousands of watchers on a few nested prefixes.

use std::collections::{BTreeMap, HashMap};
use std::ops::Bound::{Excluded, Included, Unbounded};

use bytes::Bytes;
use engine::{End, KeyRange};

/// Watchers by key or range. `T` identifies a watcher.
#[derive(Debug)]
pub struct Index<T> {
    exact: HashMap<Bytes, Vec<T>>,
    ranges: HashMap<(Bytes, Option<Bytes>), usize>,
    /// The first key of each segment -> the groups that cover the segment.
    segments: BTreeMap<Bytes, Segment>,
    /// Group number -> its watchers, for the hot path.
    groups: Vec<Vec<T>>,
    vacant: Vec<usize>,
}

#[derive(Clone, Debug, Default)]
struct Segment {
    covered_by: Vec<usize>,
    /// The number of ranges that start or end here. At zero the cut is removed.
    edges: usize,
}

impl<T> Default for Index<T> {
    fn default() -> Self {
        Self {
            exact: HashMap::new(),
            ranges: HashMap::new(),
            segments: BTreeMap::new(),
            groups: Vec::new(),
            vacant: Vec::new(),
        }
    }
}

impl<T: Copy + Eq> Index<T> {
    /// Adds a watcher of a range.
    pub fn insert(&mut self, range: &KeyRange, watcher: T) {
        let end = match &range.end {
            End::Single => {
                self.exact.entry(range.start.clone()).or_default().push(watcher);
                return;
            }
            End::Before(end) => Some(end.clone()),
            End::Unbounded => None,
        };
        let key = (range.start.clone(), end);
        if let Some(number) = self.ranges.get(&key) {
            self.groups[*number].push(watcher);
            return;
        }
        let number = self.vacant.pop().unwrap_or_else(|| {
            self.groups.push(Vec::new());
            self.groups.len() - 1
        });
        self.groups[number].push(watcher);
        self.cut(&key.0);
        if let Some(end) = &key.1 {
            self.cut(end);
        }
        for segment in self.covered(&key) {
            segment.covered_by.push(number);
        }
        self.ranges.insert(key, number);
    }

    /// Removes a watcher that was added with this range.
    pub fn remove(&mut self, range: &KeyRange, watcher: T) {
        self.remove_where(range, |other| other == watcher);
    }

    /// Removes the selected watchers of exactly this range, in one pass.
    #[doc(hidden)]
    pub fn remove_where(&mut self, range: &KeyRange, is_selected: impl Fn(T) -> bool) {
        let end = match &range.end {
            End::Single => {
                if let Some(list) = self.exact.get_mut(&range.start) {
                    list.retain(|other| !is_selected(*other));
                    if list.is_empty() {
                        self.exact.remove(&range.start);
                    }
                }
                return;
            }
            End::Before(end) => Some(end.clone()),
            End::Unbounded => None,
        };
        let key = (range.start.clone(), end);
        let Some(number) = self.ranges.get(&key).copied() else { return };
        self.groups[number].retain(|other| !is_selected(*other));
        if !self.groups[number].is_empty() {
            return;
        }
        for segment in self.covered(&key) {
            segment.covered_by.retain(|other| *other != number);
        }
        self.ranges.remove(&key);
        self.vacant.push(number);
        self.uncut(&key.0);
        if let Some(end) = &key.1 {
            self.uncut(end);
        }
    }

    /// Whether there is no watcher.
    pub fn is_empty(&self) -> bool {
        self.exact.is_empty() && self.ranges.is_empty()
    }

    /// Calls `found` for every watcher of `key`, once each.
    pub fn stab(&self, key: &[u8], mut found: impl FnMut(T)) {
        if let Some(list) = self.exact.get(key) {
            list.iter().copied().for_each(&mut found);
        }
        if self.segments.is_empty() {
            return;
        }
        let below = self.segments.range::<[u8], _>((Unbounded, Included(key))).next_back();
        if let Some((_, segment)) = below {
            for number in &segment.covered_by {
                self.groups[*number].iter().copied().for_each(&mut found);
            }
        }
    }

    fn cut(&mut self, at: &Bytes) {
        if let Some(segment) = self.segments.get_mut(at) {
            segment.edges += 1;
            return;
        }
        let below = self.segments.range::<[u8], _>((Unbounded, Excluded(&at[..]))).next_back();
        let covered_by = below.map(|(_, segment)| segment.covered_by.clone()).unwrap_or_default();
        self.segments.insert(at.clone(), Segment { covered_by, edges: 1 });
    }

    fn uncut(&mut self, at: &Bytes) {
        let segment = self.segments.get_mut(at).expect("a range's bounds are in the index");
        segment.edges -= 1;
        if segment.edges == 0 {
            self.segments.remove(at);
        }
    }

    fn covered(&mut self, key: &(Bytes, Option<Bytes>)) -> impl Iterator<Item = &mut Segment> {
        let end = match &key.1 {
            Some(end) => Excluded(&end[..]),
            None => Unbounded,
        };
        self.segments.range_mut::<[u8], _>((Included(&key.0[..]), end)).map(|(_, segment)| segment)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::{RngExt, SeedableRng};
    use rand_chacha::ChaCha8Rng;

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
        for seed in 0..20 {
            let mut rng = ChaCha8Rng::seed_from_u64(seed);
            let (mut index, mut plain) = (Index::default(), Vec::<(KeyRange, u32)>::new());
            for step in 0..400 {
                if plain.is_empty() || rng.random_range(0..5) < 3 {
                    let range = random_range(&mut rng);
                    index.insert(&range, step);
                    plain.push((range, step));
                } else {
                    let at = rng.random_range(0..plain.len());
                    let (range, watcher) = plain.swap_remove(at);
                    index.remove(&range, watcher);
                }
                let key = random_key(&mut rng);
                let mut found = Vec::new();
                index.stab(&key, |watcher| found.push(watcher));
                found.sort_unstable();
                let mut expected: Vec<_> =
                    plain.iter().filter(|(range, _)| range.contains(&key)).map(|(_, w)| *w).collect();
                expected.sort_unstable();
                assert_eq!(found, expected, "seed {seed} step {step} key {key:?}");
            }
            for (range, watcher) in plain {
                index.remove(&range, watcher);
            }
            assert!(
                index.exact.is_empty() && index.ranges.is_empty() && index.segments.is_empty(),
                "seed {seed}"
            );
        }
    }
}
