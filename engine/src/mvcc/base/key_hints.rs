//! A search among sorted keys in memory that seldom reads a key.

use crate::mmap::{LINE_BYTES, prefetch_line};
use crate::mvcc::layout::long_keys::common_bytes;
use crate::short_bytes::strip_prefix;

const GROUP_HINTS: usize = 32;
/// At most this many first hints of groups are prefetched.
const MAX_PREFETCHED_HINTS: usize = 64;

/// The *hint* of a key is the number in its eight bytes after the prefix that all keys share.
#[derive(Clone, Default)]
pub(super) struct KeyHints {
    prefix: Box<[u8]>,
    count: usize,
    /// The first hint of each group, and then all hints. So a search waits for the memory only twice.
    hints: Box<[u64]>,
}

/// The first bytes, padded with zeros. Where these differ, they have the order of the keys.
#[inline]
pub(super) fn first_bytes<const N: usize>(key: &[u8]) -> [u8; N] {
    let padded = || std::array::from_fn(|index| key.get(index).copied().unwrap_or(0));
    key.first_chunk().copied().unwrap_or_else(padded)
}

impl KeyHints {
    /// For `count` ascending keys.
    pub(super) fn new<'k>(count: usize, key_at: impl Fn(usize) -> &'k [u8]) -> KeyHints {
        let Some(last) = count.checked_sub(1) else { return KeyHints::default() };
        let prefix = &key_at(0)[..common_bytes(key_at(0), key_at(last))];
        let hint_at =
            |index| u64::from_be_bytes(first_bytes(key_at(index).get(prefix.len()..).unwrap_or(&[])));
        let hints = (0..count).step_by(GROUP_HINTS).chain(0..count).map(hint_at).collect();
        KeyHints { prefix: prefix.into(), count, hints }
    }

    /// The number of keys that are not above `key`.
    #[inline]
    pub(super) fn upper_bound<'k>(&self, key: &[u8], key_at: impl Fn(usize) -> &'k [u8]) -> usize {
        let (firsts, hints) = self.hints.split_at(self.hints.len() - self.count);
        prefetch_hints(&firsts[..firsts.len().min(MAX_PREFETCHED_HINTS)]);
        let Some(suffix) = strip_prefix(key, &self.prefix) else {
            return if key < &self.prefix[..] { 0 } else { self.count };
        };
        let hint = u64::from_be_bytes(first_bytes(suffix));
        let Some(group) = firsts.partition_point(|other| *other <= hint).checked_sub(1) else { return 0 };
        let start = group * GROUP_HINTS;
        let own = &hints[start..self.count.min(start + GROUP_HINTS)];
        prefetch_hints(own);
        let mut high = start + own.partition_point(|other| *other <= hint);
        if hints[high - 1] < hint {
            return high;
        }
        let mut low = hints[..high].partition_point(|other| *other < hint);
        while low < high {
            let middle = low.midpoint(high);
            if key_at(middle) <= key { low = middle + 1 } else { high = middle }
        }
        low
    }

    pub(super) fn bytes(&self) -> usize {
        self.prefix.len() + size_of_val(&*self.hints)
    }
}

#[inline]
fn prefetch_hints(hints: &[u64]) {
    let lines = hints.iter().step_by(LINE_BYTES / size_of::<u64>()).chain(hints.last());
    lines.for_each(|hint| prefetch_line(std::ptr::from_ref(hint).cast()));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn agrees_with_a_search_of_the_keys() {
        // Many keys have equal hints, and some differ only by zeros at their end.
        let key_of = |number: u32| {
            let key = format!("shared/{:02}-padding{}", number / 90, number % 90 / 3);
            [key.as_bytes(), &[0; 2][..number as usize % 3]].concat()
        };
        let mut all = Vec::from_iter((0..900).map(key_of).chain([vec![], b"shared".into(), b"z".into()]));
        all.sort();
        for (first, step, count) in [(2, 1, 0), (9, 1, 1), (2, 2, 32), (2, 7, 33), (5, 2, 400), (0, 3, 300)] {
            let keys = Vec::from_iter(all[first..].iter().step_by(step).take(count));
            let hints = KeyHints::new(count, |index| keys[index]);
            for key in &all {
                let expected = keys.partition_point(|other| *other <= key);
                assert_eq!(hints.upper_bound(key, |index| keys[index]), expected, "{count} keys");
            }
        }
    }
}
