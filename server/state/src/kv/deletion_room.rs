//! Rejects a deletion that a nearly full disk cannot store.
//!
//! A deletion first adds data: a record and a changed head for each key. Only a later compaction and its checkpoint free
//! pages, so a deletion that exceeds the free pages would prevent that checkpoint. The check runs before the request is
//! proposed, against this member's disk.

use api::etcdserverpb::DeleteRangeRequest;
use engine::{KeyRange, View};

use super::{Failure, Op, Txn};
use crate::status::{Code, Status};

/// A deleted key takes about this many bytes, and twice its name.
const KEY_BYTES: u64 = 100;
/// A deletion may take this fraction of the room. The rest is for the compaction and for the next deletion.
const ROOM_DIVISOR: u64 = 2;
/// So many keys can always be deleted at once.
const MIN_KEYS: u64 = 16;
/// The length of names is estimated from this many keys.
const SAMPLE_KEYS: u64 = 64;
/// Bounds the time for a transaction with many nested ones.
const MAX_RANGES: usize = 1024;

/// A request that may delete keys.
#[doc(hidden)]
pub trait Deletions {
    /// Those of all branches.
    fn deletions(&self) -> impl Iterator<Item = &DeleteRangeRequest>;

    /// Fails if the disk is too full for the ranges that the request may delete. Only they need the `view`.
    fn check_room(&self, view: impl FnOnce() -> View) -> Result<(), Failure> {
        let ranges = self.deletions().filter(|delete| !delete.range_end.is_empty()).take(MAX_RANGES);
        let mut ranges =
            ranges.map(|delete| KeyRange::from_etcd(delete.key.clone(), delete.range_end.clone())).peekable();
        if ranges.peek().is_none() { Ok(()) } else { check(&view(), ranges) }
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

fn check(view: &View, ranges: impl Iterator<Item = KeyRange>) -> Result<(), Failure> {
    let (mut keys, mut samples, mut name_bytes) = (0, 0, 0);
    for range in ranges {
        keys += view.count(&range, 0)?;
        let mut found = view.range(&range, 0).heads_only();
        while samples < SAMPLE_KEYS
            && let Some(item) = found.try_next()?
        {
            (samples, name_bytes) = (samples + 1, name_bytes + item.key.len() as u64);
        }
    }
    if keys <= MIN_KEYS {
        return Ok(());
    }
    // Ranges may overlap.
    let keys = keys.min(view.count(&KeyRange::all(), 0)?);
    let room_per_key = ROOM_DIVISOR * (KEY_BYTES + 2 * name_bytes / samples.max(1));
    let Some(room) = view.room_below(keys.saturating_mul(room_per_key)) else { return Ok(()) };
    let max_keys = (room / room_per_key).max(MIN_KEYS);
    let message = format!(
        "etcdserver: the disk is too full to delete {keys} keys at once; delete a range of at most {max_keys} keys, \
         compact, and repeat"
    );
    Err(Status::new(Code::ResourceExhausted, message).into())
}
