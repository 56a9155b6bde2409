//! Finds the membership changes that are in the log but not in the state, for a caller that must know the members before
//! it applies the log.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::{Log, LogOpener};
use crate::entry::{Entry, EntryKind, from_wal};
use crate::error::Error;
use crate::format_v1;
use crate::membership::MembershipChange;

/// A membership change in the log.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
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

        let mut found = BTreeMap::new();
        let walked = wal::walk(&self.config.wal_dir, Arc::clone(&self.io), &mut |segment| {
            let wal::SegmentContent::Frames { frames, .. } = segment.content else { return };
            for entry in frames.into_iter().flat_map(|frame| frame.entries) {
                // The replay reports an entry of an unknown kind.
                if let Ok(entry) = from_wal(entry)
                    && entry.is_membership_change()
                {
                    found.insert(entry.index, entry);
                }
            }
        })?;
        let summary = walked.verdict?;

        // A later write may have replaced an entry.
        let kept = found.values().filter(|entry| summary.term_at(entry.index) == Some(entry.term));
        let commit = summary.hard_state.map_or(0, |hard_state| hard_state.commit);
        changes_after(kept, self.applied.index, commit)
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
