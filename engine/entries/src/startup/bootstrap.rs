//! The first contents of a new log.

use base::thresholds::crossed;
use bytes::Bytes;

use super::Log;
use crate::config::{Bootstrap, InitialMember};
use crate::entry::{Entry, EntryKind, HardState, to_wal};
use crate::error::Error;
use crate::markers::MarkerFile;
use crate::membership::{MembershipChange, MembershipKind};
use crate::thresholds::MAX_BOOTSTRAP_BATCH_BYTES;

impl Log {
    /// Fills a log that has no entry and no hard state.
    pub(super) fn bootstrap(&mut self, bootstrap: &Bootstrap) -> Result<(), Error> {
        // Such a log replaces an earlier one, so its cluster exists already.
        if self.markers.has(MarkerFile::Recovering) || self.before.index > 0 {
            return self.bootstrap_empty();
        }
        match bootstrap {
            Bootstrap::New(members) => self.bootstrap_cluster(members, &[]),
            Bootstrap::Restored { members, requests } => self.bootstrap_cluster(members, requests),
            Bootstrap::Join | Bootstrap::Recover => self.bootstrap_empty(),
        }
    }

    /// Writes a hard state, so that the next start knows that the log is empty on purpose.
    fn bootstrap_empty(&mut self) -> Result<(), Error> {
        self.hard_state = HardState { term: self.before.term, vote: 0, commit: self.before.index };
        let hard_state = Some(self.hard_state);
        Ok(self.wal.append(&wal::Batch { entries: &[], hard_state })?)
    }

    /// Bootstraps as etcd does: the first entries add the initial members, at term 1, already committed.
    fn bootstrap_cluster(&mut self, members: &[InitialMember], requests: &[Bytes]) -> Result<(), Error> {
        self.entries = bootstrap_entries(members);
        for request in requests {
            let index = self.entries.len() as u64 + 1;
            self.entries.push(Entry { index, term: 1, kind: EntryKind::Proposal, data: request.clone() });
        }
        self.hard_state = HardState { term: 1, vote: 0, commit: self.entries.len() as u64 };

        let entries: Vec<wal::Entry> = self.entries.iter().cloned().map(to_wal).collect();
        let mut unwritten = &entries[..];
        while !unwritten.is_empty() {
            let (batch, rest) = unwritten.split_at(batch_len(unwritten));
            // The commit index goes with the last batch, when all entries are written.
            let hard_state = rest.is_empty().then_some(self.hard_state);
            self.wal.append(&wal::Batch { entries: batch, hard_state })?;
            if !rest.is_empty() {
                crossed!(MAX_BOOTSTRAP_BATCH_BYTES, break);
            }
            unwritten = rest;
        }
        Ok(())
    }
}

/// How many of the entries go into the next write. It is at least one.
fn batch_len(entries: &[wal::Entry]) -> usize {
    let mut bytes = 0;
    for (count, entry) in entries.iter().enumerate() {
        bytes += entry.data.len();
        if bytes > MAX_BOOTSTRAP_BATCH_BYTES.get() {
            return count.max(1);
        }
    }
    entries.len()
}

/// The entries that add the initial members. All members write the same bytes. No caller waits for these changes, so
/// their IDs are 0.
pub fn bootstrap_entries(members: &[InitialMember]) -> Vec<Entry> {
    let entry = |(index, member): (u64, &InitialMember)| {
        let kind = MembershipKind::AddVoter;
        let context = member.context.clone();
        let change = MembershipChange { id: 0, kind, member_id: member.id, context };
        Entry { index, term: 1, kind: EntryKind::Membership, data: change.encode() }
    };
    (1..).zip(members).map(entry).collect()
}
