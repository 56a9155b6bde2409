//! A set of keys, stored as disjoint ranges.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;
use engine::{End, KeyRange};

use super::ENTRY_OVERHEAD_BYTES;
use super::writes::Writes;
use crate::key_range::{bounds, successor};
use crate::view::owned_iter::Side;

/// Its arguments must come from [`half_open`].
#[derive(Default)]
pub(super) struct RangeSet {
    /// The end of each range by its start. No two ranges overlap or adjoin.
    ends: BTreeMap<Bytes, End>,
    memory_bytes: usize,
}

impl RangeSet {
    pub(super) fn len(&self) -> usize {
        self.ends.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.ends.is_empty()
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.memory_bytes
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = KeyRange> {
        self.ends.iter().map(to_range)
    }

    /// The start and the end of each range, in ascending order. Only the last range may lack an end.
    pub(super) fn bounds(&self) -> impl Iterator<Item = &[u8]> {
        self.ends.iter().flat_map(|(start, end)| {
            let end = if let End::Before(end) = end { Some(&end[..]) } else { None };
            std::iter::once(&start[..]).chain(end)
        })
    }

    pub(super) fn contains(&self, key: &[u8]) -> bool {
        self.last_up_to(Bound::Included(key)).is_some_and(|(_, end)| is_below(key, end))
    }

    pub(super) fn insert(&mut self, range: KeyRange) {
        self.merge(range, drop);
    }

    /// Inserts a range, and returns its union with the ranges that it touches. `replaced` gets each of those.
    pub(super) fn merge(&mut self, mut range: KeyRange, mut replaced: impl FnMut(KeyRange)) -> KeyRange {
        while let Some(other) = self.take_last_touching(&range) {
            range.start = range.start.min(other.start.clone());
            if !reaches(&range.end, &other.end) {
                range.end = other.end.clone();
            }
            replaced(other);
        }
        self.memory_bytes += range_memory_bytes(&range);
        self.ends.insert(range.start.clone(), range.end.clone());
        range
    }

    /// Removes the keys that are put. Of each range, only the parts before its first and after its last such key remain.
    pub(super) fn exclude(&mut self, writes: &Writes) {
        for range in std::mem::take(self).iter() {
            let mut inside = writes.put_keys(&range);
            let Some(first) = inside.next() else {
                self.insert(range.clone());
                continue;
            };
            let last = inside.next_back().unwrap_or(first);
            let before =
                KeyRange { start: range.start.clone(), end: End::Before(Bytes::copy_from_slice(first)) };
            let after = KeyRange { start: successor(last), end: range.end.clone() };
            for part in [before, after].into_iter().filter_map(half_open) {
                self.insert(part);
            }
        }
    }

    /// The parts of `range` that are in the set, in descending order.
    pub(super) fn within(&self, range: &KeyRange) -> impl Iterator<Item = KeyRange> {
        let (_, end) = bounds(range);
        let earlier = self.ends.range::<[u8], _>((Bound::Unbounded, end));
        earlier.rev().map_while(|other| intersection(&to_range(other), range))
    }

    /// The part of `range` from one side up to the set's first key, unless that is nothing.
    pub(super) fn before_first(&self, mut range: KeyRange, side: Side) -> Option<KeyRange> {
        if side == Side::Back {
            let last = self.within(&range).next();
            match last.map(|last| last.end) {
                Some(End::Before(end)) => range.start = end,
                Some(_) => return None,
                None => {}
            }
        } else if self.contains(&range.start) {
            return None;
        } else if let Some((start, _)) = self.ends.range::<[u8], _>(bounds(&range)).next() {
            range.end = End::Before(start.clone());
        }
        (!range.is_empty()).then_some(range)
    }

    /// If one side of `range` is in the set, removes that part of it. `None` is the empty range.
    pub(super) fn trim(&self, range: &mut Option<KeyRange>, side: Side) {
        let Some(rest) = range else { return };
        let (start, end) = bounds(rest);
        let edge = if side == Side::Front { start } else { end };
        match (side, self.last_up_to(edge)) {
            (Side::Front, Some((_, End::Unbounded))) => *range = None,
            (Side::Front, Some((_, End::Before(end)))) if *end > rest.start => rest.start = end.clone(),
            (Side::Back, Some((start, end))) if reaches(end, &rest.end) => {
                rest.end = End::Before(start.clone());
            }
            _ => return,
        }
        if range.as_ref().is_some_and(KeyRange::is_empty) {
            *range = None;
        }
    }

    fn last_up_to(&self, start: Bound<&[u8]>) -> Option<(&Bytes, &End)> {
        self.ends.range::<[u8], _>((Bound::Unbounded, start)).next_back()
    }

    /// Removes the last range that overlaps or adjoins this one.
    fn take_last_touching(&mut self, range: &KeyRange) -> Option<KeyRange> {
        let end = match &range.end {
            End::Before(end) => Bound::Included(&end[..]),
            _ => Bound::Unbounded,
        };
        let (start, end) = self.last_up_to(end)?;
        let leaves_gap = matches!(end, End::Before(end) if *end < range.start);
        if leaves_gap {
            return None;
        }
        let start = start.clone();
        let (start, end) = self.ends.remove_entry(&start)?;
        let removed = KeyRange { start, end };
        self.memory_bytes -= range_memory_bytes(&removed);
        Some(removed)
    }
}

/// About the memory of a range as an entry of a map.
pub(super) fn range_memory_bytes(range: &KeyRange) -> usize {
    let end_bytes = if let End::Before(end) = &range.end { end.len() } else { 0 };
    range.start.len() + end_bytes + ENTRY_OVERHEAD_BYTES
}

/// The same keys without [`End::Single`], unless there are none.
pub(super) fn half_open(range: KeyRange) -> Option<KeyRange> {
    let range = crate::key_range::without_empty_key(range);
    match range.end {
        End::Single => Some(KeyRange { end: End::Before(successor(&range.start)), ..range }),
        _ => (!range.is_empty()).then_some(range),
    }
}

/// The keys that two half-open ranges share, unless there are none.
pub(super) fn intersection(one: &KeyRange, other: &KeyRange) -> Option<KeyRange> {
    let end = if reaches(&one.end, &other.end) { &other.end } else { &one.end };
    let start = std::cmp::max(&one.start, &other.start);
    half_open(KeyRange { start: start.clone(), end: end.clone() })
}

fn to_range((start, end): (&Bytes, &End)) -> KeyRange {
    KeyRange { start: start.clone(), end: end.clone() }
}

fn is_below(key: &[u8], end: &End) -> bool {
    match end {
        End::Before(end) => key < &end[..],
        _ => true,
    }
}

/// Whether `end` is not below `other`.
pub(super) fn reaches(end: &End, other: &End) -> bool {
    match (end, other) {
        (End::Before(end), End::Before(other)) => end >= other,
        _ => *end == End::Unbounded,
    }
}
