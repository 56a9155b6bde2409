//! The data that the log stores.

use bytes::Bytes;

/// Opaque bytes (at most 256) that identify the log's owner. They are fixed at creation and repeated in every segment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Metadata(pub Bytes);

/// An entry's index and term.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Position {
    /// Index of the entry; 0 is before the first.
    pub index: u64,
    /// Term of that entry.
    pub term: u64,
}

/// One entry. The log does not interpret its kind or data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// Index in the log; indexes are consecutive.
    pub index: u64,
    /// The term in which it was proposed.
    pub term: u64,
    /// The entry type, defined by the caller.
    pub kind: u8,
    /// Content.
    pub data: Bytes,
}

impl Entry {
    pub(crate) fn position(&self) -> Position {
        Position { index: self.index, term: self.term }
    }
}

/// Raft's persistent state. The newest one applies.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HardState {
    /// Current term.
    pub term: u64,
    /// The candidate voted for in this term, or 0.
    pub vote: u64,
    /// Highest index known to be committed.
    pub commit: u64,
}

/// The data that one append makes durable atomically.
///
/// Entries are consecutive. If the first does not follow the log's last entry, it replaces the entries from its index
/// on.
#[derive(Clone, Copy, Debug, Default)]
pub struct Batch<'a> {
    /// Entries, in order; may be empty.
    pub entries: &'a [Entry],
    /// The new hard state, if it changed.
    pub hard_state: Option<HardState>,
}

impl Batch<'_> {
    pub(crate) fn is_empty(&self) -> bool {
        self.entries.is_empty() && self.hard_state.is_none()
    }
}

/// An upper bound of a frame's fixed overhead.
const FRAME_OVERHEAD_BYTES: u64 = 512;
/// The stamps of the sectors add 1/63 to the bytes, which is less than one part in this many.
const STAMP_OVERHEAD_DIVISOR: u64 = 32;

/// The most space that an append takes whose encoded entries have this many bytes.
#[inline]
pub fn append_cost(bytes: u64) -> u64 {
    bytes + bytes / STAMP_OVERHEAD_DIVISOR + FRAME_OVERHEAD_BYTES
}
