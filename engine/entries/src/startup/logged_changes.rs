//! The membership changes that the state lacks, for a caller that must know the members before it applies the log.

use super::{Log, LogOpener};
use crate::entry::{Entry, EntryKind, from_wal};
use crate::error::Error;
use crate::format_v1;
use crate::membership::MembershipChange;

/// A membership change in the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LoggedChange {
    /// The change, which may be invalid.
    pub change: MembershipChange,
    /// Whether the log's commit index covers it. That is true for every change that this member has applied.
    pub is_committed: bool,
}

impl LogOpener {
    /// The changes after the applied position, in order. Reads and verifies the whole log, and changes no file.
    pub fn read_membership_changes(&self) -> Result<Vec<LoggedChange>, Error> {
        if let Some(log) = &self.open
            && log.unread.is_none()
        {
            return log.membership_changes(self.applied.index);
        }

        let dir = &self.config.wal_dir;
        let summary = wal::Summary::read(dir, &self.io)?;
        let mut found = Vec::new();
        for entry in summary.entries(dir, &self.io, self.applied.index) {
            // The replay reports an entry of an unknown kind.
            found.extend(from_wal(entry?).ok().filter(Entry::is_membership_change));
        }
        let commit = summary.hard_state.map_or(0, |hard_state| hard_state.commit);
        changes_after(found.iter(), self.applied.index, commit)
    }
}

impl Log {
    /// The changes after the index `applied`, in order.
    pub fn membership_changes(&self, applied: u64) -> Result<Vec<LoggedChange>, Error> {
        changes_after(self.entries.iter(), applied, self.hard_state.commit)
    }
}

fn changes_after<'a>(
    entries: impl Iterator<Item = &'a Entry>,
    applied: u64,
    commit: u64,
) -> Result<Vec<LoggedChange>, Error> {
    let mut changes = Vec::new();
    for entry in entries.filter(|entry| entry.index > applied) {
        if let Some(change) = decode_change_in(entry)? {
            changes.push(LoggedChange { change, is_committed: entry.index <= commit });
        }
    }
    Ok(changes)
}

/// The membership change in an entry of either format, if it has one.
pub fn decode_change_in(entry: &Entry) -> Result<Option<MembershipChange>, Error> {
    match entry.kind {
        EntryKind::Membership => MembershipChange::decode(&entry.data).map(Some),
        EntryKind::FormerMembership => format_v1::decode_change(&entry.data).map(Some),
        EntryKind::Proposal | EntryKind::FormerProposals => Ok(None),
    }
}
