//! Lets a server reject a range deletion that a nearly full disk cannot store.
//!
//! A deletion first adds data: a record and a changed head for each key. Only a later compaction and its checkpoint free
//! pages, so a deletion that exceeds the free pages would prevent that checkpoint. The check runs before the request is
//! proposed, against this member's disk.

use std::borrow::Borrow;

use api::Rejection;
use api::etcdserverpb::DeleteRangeRequest;
use engine::{KeyRange, View};

use super::write_cost::{WriteCost, merge_ranges};
use crate::kv::{Failure, Op, Txn};

/// A deletion may take this fraction of the room. The rest is for the compaction and for the next deletion.
pub(super) const ROOM_DIVISOR: u64 = 2;
/// This many keys can always be deleted at once.
pub(super) const MIN_KEYS: u64 = 16;
/// Bounds the time for a transaction with many nested ones.
const MAX_RANGES: usize = 1024;

/// The reason of every rejection of a deletion for lack of room begins with this. No other reason does.
pub const DISK_TOO_FULL: &str = "the disk is too full";

/// A request that may delete keys.
pub trait Deletions {
    /// The deletions of all branches.
    fn deletions(&self) -> impl Iterator<Item = &DeleteRangeRequest>;

    /// Fails if the disk is too full for the ranges that the request may delete. `view` is called only if there are
    /// any.
    fn check_room<V: Borrow<View>>(&self, view: impl FnOnce() -> V) -> Result<(), Failure> {
        let ranges = self.deletions().filter(|delete| !delete.range_end.is_empty()).take(MAX_RANGES);
        let mut ranges: Vec<_> =
            ranges.map(|delete| KeyRange::from_etcd(delete.key.clone(), delete.range_end.clone())).collect();
        merge_ranges(&mut ranges);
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

/// Fails if the keys of the ranges do not fit into the room.
fn check(view: &View, ranges: &[KeyRange]) -> Result<(), Failure> {
    let keys = ranges.iter().map(|range| view.count(range, 0)).sum::<Result<u64, _>>()?;
    if keys <= MIN_KEYS {
        return Ok(());
    }

    // The names need no reading if even the longest possible ones fit.
    let max_needed = ROOM_DIVISOR * WriteCost::of_keys(keys, view.max_key_bytes(keys)).disk_bytes;
    let Some(room) = view.room_below(max_needed) else { return Ok(()) };

    let bound = WriteCost::disk_bound(room / ROOM_DIVISOR);
    let first = WriteCost::first_keys_within(view.contents(), ranges, bound, u64::MAX)?;
    if first.next.is_none() {
        return Ok(());
    }
    Err(Rejection::TooManyDeletions { keys, fitting: first.count.max(MIN_KEYS) }.into())
}

/// The reason of a rejection.
pub(super) fn too_many_keys(keys: u64, fitting: u64) -> String {
    format!(
        "{DISK_TOO_FULL} to delete {keys} keys at once; delete at most the first {fitting} of them, compact, and repeat"
    )
}
