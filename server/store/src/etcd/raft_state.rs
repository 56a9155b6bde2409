//! A member's persistent raft state.

use bytes::Bytes;

use crate::etcd::members::Member;
use crate::etcd::request::version_set_by;
use crate::etcd::snapshot::Position;

/// A member's promises to its peers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HardState {
    /// The highest term that it has seen.
    pub term: u64,
    /// The member it voted for in that term; 0 for none.
    pub vote: u64,
    /// The last entry that it knows to be committed.
    pub commit: u64,
}

impl HardState {
    /// Brings a stored hard state up to date. Applied entries are committed, even if the log does not record that. And
    /// a crash may have kept a new leader's entries or snapshot without its term; no vote was sent in that term.
    #[must_use]
    pub fn covering(self, applied: u64, last_term: u64) -> HardState {
        let (term, vote) = if self.term < last_term { (last_term, 0) } else { (self.term, self.vote) };
        HardState { term, vote, commit: self.commit.max(applied) }
    }
}

/// An entry of the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogEntry {
    /// Its index and term.
    pub at: Position,
    /// Whether `data` is a `raftpb.ConfChange`. Otherwise it is a request, or empty.
    pub is_membership: bool,
    /// Its contents.
    pub data: Bytes,
}

impl LogEntry {
    /// The cluster version that this entry sets, if it sets one.
    pub fn cluster_version(&self) -> Option<String> {
        if self.is_membership { None } else { version_set_by(&self.data) }
    }
}

/// The raft state of a stopped member.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct RaftState {
    /// The last entry applied to the database.
    pub applied: Position,
    /// The members after that entry, sorted by id.
    pub members: Vec<Member>,
    /// The ids that were removed up to that entry.
    pub removed: Vec<u64>,
    /// The term, the vote and the commit index.
    pub hard_state: HardState,
    /// All entries after `applied`, committed or not.
    pub entries: Vec<LogEntry>,
}
