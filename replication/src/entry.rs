//! Log entries, and their conversion to and from those of the write-ahead log.

use bytes::Bytes;

use crate::error::Error;

/// What the log keeps beside an entry's data.
pub(crate) const ENTRY_OVERHEAD: usize = 16;

/// A place in the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Position {
    /// Index of the entry.
    pub index: u64,
    /// Term in which a leader made it.
    pub term: u64,
}

/// Kinds of entries in the log; the numbers are those that the write-ahead log has for them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[repr(u8)]
pub enum EntryKind {
    /// Many proposals, as the first format had them. Never sent to a peer: it gets a snapshot.
    FormerProposals = 0,
    /// A membership change of the first format. Never sent either.
    FormerMembership = 1,
    /// One proposal as it was made, or nothing at all (a new leader's first entry).
    Proposal = 2,
    /// A membership change: etcd's `raftpb.ConfChange`.
    Membership = 3,
}

impl EntryKind {
    /// Whether only this member's own log may have it.
    pub fn is_format_v1(self) -> bool {
        matches!(self, EntryKind::FormerProposals | EntryKind::FormerMembership)
    }
}

/// An entry on its way between members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// Its place in the log.
    pub index: u64,
    /// The term of the leader that made it.
    pub term: u64,
    /// What the data is.
    pub kind: EntryKind,
    /// Opaque to a transport.
    pub data: Bytes,
}

impl Entry {
    /// Bytes that the log needs for it.
    pub(crate) fn size(&self) -> usize {
        self.data.len() + ENTRY_OVERHEAD
    }
}

pub(crate) fn to_wal(entry: Entry) -> wal::Entry {
    wal::Entry { index: entry.index, term: entry.term, kind: entry.kind as u8, data: entry.data }
}

pub(crate) fn from_wal(entry: wal::Entry) -> Result<Entry, Error> {
    let kinds =
        [EntryKind::FormerProposals, EntryKind::FormerMembership, EntryKind::Proposal, EntryKind::Membership];
    let kind = match kinds.into_iter().find(|kind| *kind as u8 == entry.kind) {
        // Nothing at all is the same in both formats.
        Some(EntryKind::FormerProposals) if entry.data.is_empty() => EntryKind::Proposal,
        Some(kind) => kind,
        None => {
            let why = format!("entry {} is of unknown kind {}", entry.index, entry.kind);
            return Err(Error::Malformed { what: "log", why });
        }
    };
    Ok(Entry { index: entry.index, term: entry.term, kind, data: entry.data })
}
