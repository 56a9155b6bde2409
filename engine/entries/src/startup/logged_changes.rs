//! Finds the membership changes that are in the log but not in the state, for a caller that must know the members before
//! it starts the driver.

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
        if let Some(log) = self.open.as_ref().filter(|log| log.unread.is_none()) {
            return log.membership_changes(self.applied.index);
        }
        let mut found = BTreeMap::new();
        let walked = wal::walk(&self.config.wal_dir, Arc::clone(&self.io), &mut |segment| {
            let wal::SegmentContent::Frames { frames, .. } = segment.content else { return };
            let entries = frames.into_iter().flat_map(|frame| frame.entries);
            // The replay reports an entry of an unknown kind.
            let changes =
                entries.filter_map(|entry| from_wal(entry).ok()).filter(Entry::is_membership_change);
            found.extend(changes.map(|entry| (entry.index, entry)));
        })?;
        let summary = walked.verdict?;
        // A later write may have replaced an entry.
        let kept = found.values().filter(|entry| summary.term_at(entry.index) == Some(entry.term));
        decode(kept, self.applied.index, summary.hard_state.map_or(0, |hard_state| hard_state.commit))
    }
}

impl Log {
    /// The changes after the index `applied`, in order.
    pub fn membership_changes(&self, applied: u64) -> Result<Vec<LoggedChange>, Error> {
        decode(
            self.entries.iter().filter(|entry| entry.is_membership_change()),
            applied,
            self.hard_state.commit,
        )
    }
}

fn decode<'a>(
    entries: impl Iterator<Item = &'a Entry>,
    applied: u64,
    commit: u64,
) -> Result<Vec<LoggedChange>, Error> {
    let logged = |entry: &Entry| {
        let change = match entry.kind {
            EntryKind::FormerMembership => format_v1::decode_change(&entry.data)?,
            _ => MembershipChange::decode(&entry.data)?,
        };
        Ok(LoggedChange { change, is_committed: entry.index <= commit })
    };
    entries.filter(|entry| entry.index > applied).map(logged).collect()
}

/// The membership change in an entry of either format, if it has one.
pub fn decode_change_in(entry: &Entry) -> Result<Option<MembershipChange>, Error> {
    match entry.kind {
        EntryKind::Membership => MembershipChange::decode(&entry.data).map(Some),
        EntryKind::FormerMembership => format_v1::decode_change(&entry.data).map(Some),
        EntryKind::Proposal | EntryKind::FormerProposals => Ok(None),
    }
}
