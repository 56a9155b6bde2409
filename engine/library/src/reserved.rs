//! The keys in which tables record their types.
//!
//! They are ordinary keys for the log, for backups and for a server. But the library's ranges, counts, conditions and
//! watches leave them out, so a program finds only the keys that it has put. They have no `/`, so they are in no
//! keyspace. The deletion of the whole store deletes them too, and that of any other range keeps them. A program cannot
//! put or delete one by its key.

use bytes::Bytes;
use engine::{End, KeyRange};

use crate::operation::Operation;
use crate::{Error, Result};

/// It sorts before the names of tables, so a transaction's first puts of a table can still be ascending.
const PREFIX: &[u8] = b"\0graven.table-types:";
/// The lowest key above all that have the prefix.
const END: &[u8] = b"\0graven.table-types;";

pub(crate) fn record_key(table: &str) -> Vec<u8> {
    [PREFIX, table.as_bytes()].concat()
}

/// The reverse of [`record_key`].
pub(crate) fn table_of(key: &[u8]) -> Option<&[u8]> {
    key.strip_prefix(PREFIX)
}

#[inline]
pub(crate) fn contains(key: &[u8]) -> bool {
    // The first byte decides for nearly all keys.
    key.first() == PREFIX.first() && key.starts_with(PREFIX)
}

/// Call it for each key that a program puts or deletes.
#[inline]
pub(crate) fn reject(key: &[u8]) -> Result<()> {
    if contains(key) { Err(error()) } else { Ok(()) }
}

#[cold]
pub(crate) fn error() -> Error {
    let reason =
        format!("keys that begin with \"{}\" are reserved for the types of tables", PREFIX.escape_ascii());
    Error::InvalidArgument { reason }
}

/// False only if the operation changes no reserved key.
#[inline]
pub(crate) fn may_change(operation: Operation<'_>) -> bool {
    if operation.is_range() { operation.key() < END } else { contains(operation.key()) }
}

pub(crate) fn all() -> KeyRange {
    KeyRange { start: Bytes::from_static(PREFIX), end: End::Before(Bytes::from_static(END)) }
}

/// The reserved keys of a range of more than one key, unless there can be none.
#[inline]
pub(crate) fn within(range: &KeyRange) -> Option<KeyRange> {
    if range.start.first() > END.first() {
        return None;
    }
    let start = PREFIX.max(&range.start);
    let end = match &range.end {
        End::Single => return None,
        End::Before(end) => END.min(end),
        End::Unbounded => END,
    };
    let copy = Bytes::copy_from_slice;
    (start < end).then(|| KeyRange { start: copy(start), end: End::Before(copy(end)) })
}

/// The parts of a range below and above its reserved keys, unless it can have none. A part may be empty.
#[inline]
pub(crate) fn around(range: &KeyRange) -> Option<[crate::KeyRange; 2]> {
    let KeyRange { start, end: End::Before(end) } = within(range)? else { return None };
    let below = KeyRange { start: range.start.clone(), end: End::Before(start) };
    let above = KeyRange { start: end, end: range.end.clone() };
    Some([below, above].map(crate::KeyRange))
}

/// Whether the range has every key of a store.
pub(crate) fn is_whole_store(range: &KeyRange) -> bool {
    range.end == End::Unbounded && matches!(range.start[..], [] | [0])
}

/// The parts to delete instead of a range that includes reserved keys, unless it is the whole store.
#[inline]
pub(crate) fn split_deletion(range: &KeyRange) -> Option<[crate::KeyRange; 2]> {
    around(range).filter(|_| !is_whole_store(range))
}
