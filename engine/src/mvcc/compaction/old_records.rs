//! The list of obsolete records, with which a compaction drops them in the order of their revisions.
//!
//! A compaction's scan drops the previous record of each record that it visits. Those lie anywhere in the history, and
//! each costs a descent and the verification of its whole extent, or even a read from the device. So with read-ahead
//! the scan proceeds in ranges, and each range takes two steps:
//!
//! 1. The read-ahead lists the previous records of all records in the range, and sorts them.
//! 2. Slices drop them, one extent after the other (`prepared.rs`). Within the range the scan advances with them.
//!
//! A previous record is older than its successor. So once all listed records before a revision are dropped, the scan
//! may skip the records before it, except for tombstones. No record is dropped before the scan passes it. The list is
//! only in memory. After a crash a new range starts at the scan, and dropping a record twice has no effect.
//!
//! A range ends before the compact revision, so a later compaction neither changes it nor scans it again.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::collections::binary_heap::PeekMut;
use std::ops::Range;
use std::sync::Arc;

use base::threads;

use super::summaries::Summaries;
use crate::error::Error;
use crate::limits::EXTENT_MIN_BYTES;
use crate::mvcc::layout::varint;
use crate::mvcc::{Revision, View};
use crate::schema;

/// A list has one record for this many bytes of the memory. It then takes about a 128th of that.
const MEMORY_BYTES_PER_RECORD: u64 = 512;
/// Limits a list to about 32 MiB, and its sorting to about a second.
const MAX_RECORDS: u64 = 1 << 23;

/// The records that the records in a range have replaced.
#[derive(Clone, Debug, Default)]
pub(in crate::mvcc) struct OldRecords {
    range: Range<Revision>,
    /// The previous records of those before this revision are dropped already, and are not listed.
    scanned_to: Revision,
    stage: Stage,
}

#[derive(Clone, Debug, Default)]
enum Stage {
    #[default]
    Unused,
    /// The range still grows, and its records have `range_bytes`. Each read-ahead adds one part.
    Listing { parts: Vec<Arc<RevisionList>>, range_bytes: u64 },
    /// The list is complete, and its first `dropped` records are dropped. `next` is the one after them.
    Dropping { sorted: Arc<RevisionList>, dropped: usize, next: Option<Revision> },
}

impl OldRecords {
    /// An empty list for a range that starts at the scan's position.
    pub(super) fn starting_at(scan: Revision, scanned_to: Revision) -> OldRecords {
        OldRecords {
            range: scan..scan,
            scanned_to,
            stage: Stage::Listing { parts: Vec::new(), range_bytes: 0 },
        }
    }

    pub(super) fn range(&self) -> &Range<Revision> {
        &self.range
    }

    pub(super) fn is_listing(&self) -> bool {
        matches!(self.stage, Stage::Listing { .. })
    }

    fn is_dropping(&self) -> bool {
        matches!(self.stage, Stage::Dropping { .. })
    }

    /// `None` while the list is incomplete.
    fn sorted(&self) -> Option<&RevisionList> {
        match &self.stage {
            Stage::Dropping { sorted, .. } => Some(sorted),
            Stage::Unused | Stage::Listing { .. } => None,
        }
    }

    /// The listed records from this position on, in order. There are none while the list is incomplete.
    pub(super) fn listed_from(&self, position: usize) -> impl Iterator<Item = Revision> {
        self.sorted().into_iter().flat_map(move |sorted| sorted.iter_from(position))
    }

    /// The number of listed records before `revision`.
    pub(super) fn count_before(&self, revision: Revision) -> usize {
        self.sorted().map_or(0, |sorted| sorted.count_below(revision))
    }

    /// The number of listed records that are dropped.
    pub(super) fn position(&self) -> usize {
        if let Stage::Dropping { dropped, .. } = self.stage { dropped } else { 0 }
    }

    pub(super) fn remaining(&self) -> impl Iterator<Item = Revision> {
        self.listed_from(self.position())
    }

    fn first_remaining(&self) -> Option<Revision> {
        if let Stage::Dropping { next, .. } = self.stage { next } else { None }
    }

    /// The first `count` of the remaining records are dropped.
    pub(super) fn advance(&mut self, count: usize) {
        if let Stage::Dropping { sorted, dropped, next } = &mut self.stage {
            *dropped += count;
            *next = sorted.iter_from(*dropped).next();
        }
    }

    /// The next revision to drop or to scan. `None` if the list is incomplete, or its range is finished.
    pub(super) fn next(&self, scan: Revision) -> Option<Revision> {
        if !self.is_dropping() {
            return None;
        }
        let next = self.first_remaining().map_or(scan, |first| scan.min(first));
        (next < self.range.end).then_some(next)
    }

    /// Whether `previous`, which the record of `revision` has replaced, is already dropped.
    pub(super) fn has_dropped(&self, revision: Revision, previous: Revision) -> bool {
        self.is_dropping()
            && self.range.contains(&revision)
            && self.first_remaining().is_none_or(|first| previous < first)
    }

    /// Extends the range by about `max_bytes` of records before the revision `compact`, and summarizes their extents.
    /// This blocks on I/O.
    pub(super) fn list(
        &mut self,
        view: &View,
        compact: i64,
        max_bytes: usize,
        summaries: &mut Summaries,
    ) -> Result<(), Error> {
        let Stage::Listing { parts, range_bytes } = &mut self.stage else { return Ok(()) };
        // The scan relies on the list, so the range must not cover records that this view lacks.
        let end = Revision::new(compact.min(view.revision() + 1), 0);
        let max_records = max_records(view);
        let mut listed: u64 = parts.iter().map(|part| part.len() as u64).sum();

        let contents = view.contents().verifying();
        let mut records = contents.records(self.range.end);
        let mut extent_end: Option<Revision> = None;
        let mut part = Vec::new();
        let mut bytes = 0;
        while bytes < max_bytes.max(1) && listed < max_records {
            let Some(record) = records.try_next()?.filter(|record| record.revision < end) else {
                self.range.end = self.range.end.max(end);
                break;
            };
            let starts_extent = extent_end.is_none_or(|last| record.revision > last);
            if starts_extent {
                extent_end = contents.extent_of(record.revision)?.and_then(|extent| extent.last());
                if let Some(found) = contents.bucket(schema::REVISIONS).floor(record.revision.to_number())? {
                    summaries.add(&contents, found)?;
                }
            }
            if record.revision >= self.scanned_to
                && let Some(previous) = super::previous_of(&record)?
            {
                part.push(previous);
                listed += 1;
            }
            base::threads::pace_item(0);
            bytes += record.event().len();
            self.range.end = record.revision.successor();
        }
        parts.push(Arc::new(RevisionList::of_unsorted(part)));
        *range_bytes += bytes as u64;

        // Extents without a summary are read twice. If the range mostly creates keys, that is cheapest while they
        // are still cached.
        let mostly_creates = listed * (EXTENT_MIN_BYTES as u64) < *range_bytes;
        if mostly_creates || listed >= max_records || self.range.end >= end {
            let sorted = RevisionList::merged(parts.iter().map(Arc::as_ref));
            let next = sorted.iter_from(0).next();
            self.stage = Stage::Dropping { sorted: Arc::new(sorted), dropped: 0, next };
        }
        Ok(())
    }
}

fn max_records(view: &View) -> u64 {
    (view.txn().view.pager.process_memory() / MEMORY_BYTES_PER_RECORD).clamp(1, MAX_RECORDS)
}

/// Decoding can start after every so many revisions.
const BLOCK_REVISIONS: usize = 64;
const HAS_NEW_MAIN: u64 = 1;

/// A sorted list of revisions that takes two to four bytes for each, instead of sixteen.
///
/// Each revision is stored as its distance from the one before, in varints. The lowest bit of the first varint says
/// whether the main revision differs. If so, the other bits are that difference, and the sub revision follows. If not,
/// they are the difference of the sub revisions.
#[derive(Debug, Default)]
struct RevisionList {
    encoded: Vec<u8>,
    /// For each block, the revision before it and its offset in `encoded`.
    blocks: Vec<(Revision, usize)>,
    len: usize,
    last: Revision,
}

impl RevisionList {
    fn of_unsorted(mut revisions: Vec<Revision>) -> RevisionList {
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
    fn merged<'l>(lists: impl Iterator<Item = &'l RevisionList>) -> RevisionList {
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

    fn len(&self) -> usize {
        self.len
    }

    /// The revisions from this position on.
    fn iter_from(&self, position: usize) -> Iter<'_> {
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
    fn count_below(&self, revision: Revision) -> usize {
        let block = self.blocks.partition_point(|(before, _)| *before < revision).saturating_sub(1);
        let start = block * BLOCK_REVISIONS;
        start + self.iter_from(start).take_while(|listed| *listed < revision).count()
    }
}

struct Iter<'l> {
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
