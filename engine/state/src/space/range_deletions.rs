//! Rejects a range deletion that a nearly full disk cannot store.
//!
//! A deletion first adds data: a record and a changed head for each key. Only a later compaction and its checkpoint free
//! pages, so a deletion that exceeds the free pages would prevent that checkpoint. The check runs before the request is
//! proposed, against this member's disk.

use std::borrow::Borrow;

use api::etcdserverpb::DeleteRangeRequest;
use engine::{End, KeyRange, View};

use crate::kv::{Failure, Op, Txn};
use crate::status::{Code, Status};

/// A deleted key takes about this many bytes, and twice its name.
const KEY_BYTES: u64 = 100;
/// A deletion may take this fraction of the room. The rest is for the compaction and for the next deletion.
const ROOM_DIVISOR: u64 = 2;
/// This many keys can always be deleted at once.
const MIN_KEYS: u64 = 16;
/// Bounds the time for a transaction with many nested ones.
const MAX_RANGES: usize = 1024;

/// A request that may delete keys.
#[doc(hidden)]
pub trait Deletions {
    /// The deletions of all branches.
    fn deletions(&self) -> impl Iterator<Item = &DeleteRangeRequest>;

    /// Fails if the disk is too full for the ranges that the request may delete. `view` is called only if there are
    /// any.
    fn check_room<V: Borrow<View>>(&self, view: impl FnOnce() -> V) -> Result<(), Failure> {
        let ranges = self.deletions().filter(|delete| !delete.range_end.is_empty()).take(MAX_RANGES);
        let mut ranges: Vec<_> =
            ranges.map(|delete| KeyRange::from_etcd(delete.key.clone(), delete.range_end.clone())).collect();
        merge(&mut ranges);
        if ranges.is_empty() {
            return Ok(());
        }
        check(view().borrow(), &ranges)
    }
}

impl Deletions for DeleteRangeRequest {
    fn deletions(&self) -> impl Iterator<Item = &DeleteRangeRequest> {
        std::iter::once(self)
    }
}

impl Deletions for Txn {
    fn deletions(&self) -> impl Iterator<Item = &DeleteRangeRequest> {
        self.operations().filter_map(|op| if let Op::DeleteRange(delete) = op { Some(delete) } else { None })
    }
}

/// The room that the deletion of these keys requires.
fn needed_room(keys: u64, name_bytes: u64) -> u64 {
    ROOM_DIVISOR * (keys * KEY_BYTES + 2 * name_bytes)
}

/// Fails if the keys of the ranges do not fit into the room.
fn check(view: &View, ranges: &[KeyRange]) -> Result<(), Failure> {
    let keys = ranges.iter().map(|range| view.count(range, 0)).sum::<Result<u64, _>>()?;
    if keys <= MIN_KEYS {
        return Ok(());
    }

    // The names need no reading if even the longest possible ones fit.
    let max_needed = needed_room(keys, view.max_key_bytes(keys));
    let Some(room) = view.room_below(max_needed) else { return Ok(()) };

    // The scan ends at the first key that does not fit.
    let mut fitting = 0;
    let mut name_bytes = 0;
    for range in ranges {
        let mut found = view.range(range, 0).heads_only();
        while let Some(item) = found.try_next()? {
            name_bytes += item.key.len() as u64;
            if fitting >= MIN_KEYS && needed_room(fitting + 1, name_bytes) > room {
                let message = format!(
                    "etcdserver: the disk is too full to delete {keys} keys at once; delete at most the first \
                     {fitting} of them, compact, and repeat"
                );
                return Err(Status::new(Code::ResourceExhausted, message).into());
            }
            fitting += 1;
        }
    }
    Ok(())
}

/// Sorts the ranges, and merges those that overlap. None of them is a single key.
fn merge(ranges: &mut Vec<KeyRange>) {
    ranges.retain(|range| !range.is_empty());
    ranges.sort_unstable_by(|one, other| one.start.cmp(&other.start));
    ranges.dedup_by(|next, merged| {
        let overlaps = merged.contains(&next.start);
        let ends_later = matches!(&merged.end, End::Before(end) if next.contains(end));
        if overlaps && ends_later {
            merged.end = next.end.clone();
        }
        overlaps
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overlapping_ranges_count_once() {
        let range =
            |(start, end): (&'static str, &'static str)| KeyRange::from_etcd(start.into(), end.into());
        let given = [("x", "y"), ("b", "c"), ("a", "d"), ("c", "f"), ("h", "g"), ("m", "p"), ("n", "\0")];
        let mut ranges = given.map(range).to_vec();
        merge(&mut ranges);
        assert_eq!(ranges, [("a", "f"), ("m", "\0")].map(range));
    }
}
