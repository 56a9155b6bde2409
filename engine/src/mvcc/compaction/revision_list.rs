//! A sorted list of revisions that takes two to four bytes for each, instead of sixteen.
//!
//! Each revision is stored as its distance from the one before, in varints. The lowest bit of the first varint says
//! whether the main revision differs. If so, the other bits are that difference, and the sub revision follows. If not,
//! they are the difference of the sub revisions.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::collections::binary_heap::PeekMut;

use base::threads;

use crate::mvcc::Revision;
use crate::mvcc::layout::varint;

/// Decoding can start after every so many revisions.
const BLOCK_REVISIONS: usize = 64;
const HAS_NEW_MAIN: u64 = 1;

#[derive(Debug, Default)]
pub(super) struct RevisionList {
    encoded: Vec<u8>,
    /// For each block, the revision before it and its offset in `encoded`.
    blocks: Vec<(Revision, usize)>,
    len: usize,
    last: Revision,
}

impl RevisionList {
    pub(super) fn of_unsorted(mut revisions: Vec<Revision>) -> RevisionList {
        revisions.sort_unstable_by(|left, right| {
            threads::pace(size_of::<Revision>());
            left.to_number().cmp(&right.to_number())
        });
        let mut list = RevisionList::default();
        for revision in revisions {
            list.push(revision);
        }
        list.encoded.shrink_to_fit();
        list
    }

    /// The revisions of all lists.
    pub(super) fn merged<'l>(lists: impl Iterator<Item = &'l RevisionList>) -> RevisionList {
        let mut sources: Vec<_> = lists.map(|list| list.iter_from(0)).collect();
        let first_of = |(index, source): (usize, &mut Iter<'_>)| Some(Reverse((source.next()?, index)));
        let mut heap: BinaryHeap<_> = sources.iter_mut().enumerate().filter_map(first_of).collect();

        let mut merged = RevisionList::default();
        while let Some(mut lowest) = heap.peek_mut() {
            threads::pace_item(0);
            let Reverse((revision, index)) = *lowest;
            merged.push(revision);
            match sources[index].next() {
                Some(next) => *lowest = Reverse((next, index)),
                None => drop(PeekMut::pop(lowest)),
            }
        }
        merged
    }

    fn push(&mut self, revision: Revision) {
        debug_assert!(revision >= self.last, "the revisions ascend");
        if self.len.is_multiple_of(BLOCK_REVISIONS) {
            self.blocks.push((self.last, self.encoded.len()));
        }
        if revision.main == self.last.main {
            varint::put(&mut self.encoded, ((revision.sub - self.last.sub) as u64) << 1);
        } else {
            varint::put(&mut self.encoded, ((revision.main - self.last.main) as u64) << 1 | HAS_NEW_MAIN);
            varint::put(&mut self.encoded, revision.sub as u64);
        }
        self.last = revision;
        self.len += 1;
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// The revisions from this position on.
    pub(super) fn iter_from(&self, position: usize) -> Iter<'_> {
        let Some(&(last, offset)) = self.blocks.get(position / BLOCK_REVISIONS) else {
            return Iter { encoded: &[], last: self.last };
        };
        let mut iter = Iter { encoded: &self.encoded[offset..], last };
        for _ in 0..position % BLOCK_REVISIONS {
            iter.next();
        }
        iter
    }

    /// The number of revisions below `revision`.
    pub(super) fn count_below(&self, revision: Revision) -> usize {
        let block = self.blocks.partition_point(|(before, _)| *before < revision).saturating_sub(1);
        let start = block * BLOCK_REVISIONS;
        start + self.iter_from(start).take_while(|listed| *listed < revision).count()
    }
}

pub(super) struct Iter<'l> {
    encoded: &'l [u8],
    last: Revision,
}

impl Iterator for Iter<'_> {
    type Item = Revision;

    #[inline]
    fn next(&mut self) -> Option<Revision> {
        let first = varint::take(&mut self.encoded)?;
        let distance = (first >> 1) as i64;
        self.last = if first & HAS_NEW_MAIN == 0 {
            Revision::new(self.last.main, self.last.sub + distance)
        } else {
            Revision::new(self.last.main + distance, varint::take(&mut self.encoded)? as i64)
        };
        Some(self.last)
    }
}

#[cfg(test)]
mod tests {
    use rand::{RngExt as _, SeedableRng as _};
    use rand_chacha::ChaCha8Rng;

    use super::*;

    #[test]
    fn merged_lists_equal_a_sorted_vector() {
        let mut rng = ChaCha8Rng::seed_from_u64(1);
        for (parts, max_main, max_sub) in [(0, 1, 1), (1, 3, 5), (7, 900, 64), (5, i64::MAX, i64::MAX)] {
            let mut draw = || Revision::new(rng.random_range(0..max_main), rng.random_range(0..max_sub));
            let parts =
                Vec::from_iter((0..parts).map(|part| Vec::from_iter((0..64 * (part + 1)).map(|_| draw()))));
            let mut expected = parts.concat();
            expected.sort_unstable();

            let lists = Vec::from_iter(parts.into_iter().map(RevisionList::of_unsorted));
            let list = RevisionList::merged(lists.iter());
            assert_eq!(list.len(), expected.len());
            for position in 0..=expected.len() {
                assert!(list.iter_from(position).eq(expected[position..].iter().copied()), "{position}");
                for revision in [expected.get(position).copied().unwrap_or(Revision::END), draw()] {
                    assert_eq!(
                        list.count_below(revision),
                        expected.partition_point(|listed| *listed < revision)
                    );
                }
            }
        }
    }

    #[test]
    fn an_eighth_of_a_history_takes_under_two_bytes_for_each_revision() {
        let revisions = (1..2000).flat_map(|main| (0..8).map(move |step| Revision::new(main, 8 * step)));
        let list = RevisionList::of_unsorted(revisions.collect());
        let bytes = list.encoded.len() + size_of_val(&list.blocks[..]);
        assert!(bytes < 2 * list.len(), "{bytes} bytes");
    }
}
