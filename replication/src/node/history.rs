//! What `raft_core/divergence.rs` needs to know about this member's log.

use entries::{EntryKind, Position};

use super::Node;
use super::raft_rs::ProgressState;
use crate::transport::Message;

impl Node {
    /// Whether a log with an entry at this position cannot contain this member's committed entries. Terms never
    /// decrease, so this also works beyond the commit index, and for released entries.
    pub(crate) fn contradicts_committed(&self, at: Position) -> bool {
        if self.contradicts_own_mark(at) {
            return true;
        }
        // The committed entry with a known term that is nearest to the position.
        let nearest = at.index.max(self.raft.first_index() - 1).min(self.commit());
        let Some(own_term) = self.raft.term_at(nearest) else { return false };
        let is_too_high = at.index <= nearest && at.term > own_term;
        let is_too_low = at.index >= nearest && at.term < own_term;
        is_too_high || is_too_low
    }

    /// The proposal at exactly this position, if it is in memory or has been read for a follower.
    pub(crate) fn proposal_at(&self, at: Position) -> Option<&[u8]> {
        let log = self.raft.store();
        let is_kept = (log.first_kept()..=log.last()).contains(&at.index);
        let entry =
            if is_kept { log.range(at.index, 1).next()? } else { log.stored.read_from(at.index)?.next()? };
        (entry.term == at.term && entry.kind == EntryKind::Proposal).then_some(&entry.data[..])
    }

    /// The commit index that this member had before its request, if the `ReadResponse` has a lower read index.
    pub(crate) fn commit_beyond_read_index(&self, response: &Message) -> Option<u64> {
        let context = &response.entries.first()?.data;
        let commit = self.reads.commit_before(context)?.max(self.initial_commit);
        // An etcd that is the only voter responds before it has committed an entry of its term.
        (response.index < commit && self.membership.voters.len() > 1).then_some(commit)
    }

    /// The index of the first entry of `term`, if this member leads in it.
    pub(crate) fn first_of_term(&self, term: u64) -> Option<u64> {
        (self.is_leader() && self.term() == term).then_some(self.first_of_term)
    }

    /// Whether this leader is searching for the last entry that it shares with a member.
    pub(crate) fn is_probing(&self, member: u64) -> bool {
        self.raft.progress(member).is_some_and(|progress| progress.state == ProgressState::Probe)
    }
}
