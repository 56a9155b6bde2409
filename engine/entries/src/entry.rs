//! Log entries, and their conversion to and from those of the write-ahead log.

use bytes::Bytes;
pub use wal::{HardState, Position};

use crate::error::Error;

/// Bytes that the log stores per entry besides its data.
pub const ENTRY_OVERHEAD: usize = 16;

/// The kind of a log entry. The numbers are stored in the write-ahead log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[repr(u8)]
pub enum EntryKind {
    /// A batch of proposals in log format 1. Never sent: the peer gets a snapshot instead.
    FormerProposals = 0,
    /// A membership change in log format 1. Never sent.
    FormerMembership = 1,
    /// One proposal, or the empty entry of a new leader.
    Proposal = 2,
    /// A membership change: etcd's `raftpb.ConfChange`.
    Membership = 3,
}

impl EntryKind {
    /// Every kind.
    pub const ALL: [Self; 4] =
        [Self::FormerProposals, Self::FormerMembership, Self::Proposal, Self::Membership];

    /// Whether this kind belongs to log format 1, and so is never sent.
    #[inline]
    pub fn is_format_v1(self) -> bool {
        matches!(self, EntryKind::FormerProposals | EntryKind::FormerMembership)
    }
}

/// An entry of the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The entry's index.
    pub index: u64,
    /// The term of the leader that created it.
    pub term: u64,
    /// The kind of data.
    pub kind: EntryKind,
    /// The contents, whose meaning depends on `kind`.
    pub data: Bytes,
}

impl Entry {
    /// The entry's index and term.
    #[inline]
    pub fn position(&self) -> Position {
        Position { index: self.index, term: self.term }
    }

    /// The bytes that the log needs for it.
    #[inline]
    pub fn size(&self) -> usize {
        self.data.len() + ENTRY_OVERHEAD
    }

    /// Whether it holds one request for the state machine.
    #[inline]
    pub fn is_request(&self) -> bool {
        self.kind == EntryKind::Proposal && !self.data.is_empty()
    }

    /// Whether it holds a membership change, in either format.
    #[inline]
    pub fn is_membership_change(&self) -> bool {
        matches!(self.kind, EntryKind::Membership | EntryKind::FormerMembership)
    }
}

/// The entry as the log stores it.
#[inline]
pub fn to_wal(entry: Entry) -> wal::Entry {
    wal::Entry { index: entry.index, term: entry.term, kind: entry.kind as u8, data: entry.data }
}

/// Converts an entry that was read from the log. Fails if the entry is of an unknown kind.
#[inline]
pub fn from_wal(entry: wal::Entry) -> Result<Entry, Error> {
    let kind = match EntryKind::ALL.into_iter().find(|kind| *kind as u8 == entry.kind) {
        // An empty entry is the same in both formats.
        Some(EntryKind::FormerProposals) if entry.data.is_empty() => EntryKind::Proposal,
        Some(kind) => kind,
        None => {
            let why = format!("entry {} is of unknown kind {}", entry.index, entry.kind);
            return Err(Error::Malformed { what: "log", why });
        }
    };
    Ok(Entry { index: entry.index, term: entry.term, kind, data: entry.data })
}
