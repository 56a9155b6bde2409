//! A leader's own removal. If the record named a leader that has left, W would never vote for the remaining member.

use base::mutants::fault;
use entries::{EntryKind, MembershipChange, MembershipKind};

use super::Mode;
use crate::node::Node;

impl Node {
    /// Whether the encoded change removes this member from a cluster that it leads beside a witness.
    pub(in crate::node) fn removes_leader_beside_witness(&self, change: &[u8]) -> bool {
        let is_own =
            |change: MembershipChange| change.kind == MembershipKind::Remove && change.member_id == self.id;
        self.has_witness() && self.is_leader() && MembershipChange::decode(change).is_ok_and(is_own)
    }

    /// Rule remove-self-after-return.
    pub(in crate::node) fn may_append_own_removal(&self) -> bool {
        fault!(WitnessFault::RemoveSelfAfterReturn, return true);
        fault!(WitnessFault::NoAloneWhenRemoved, return true);
        self.witness.mode == Mode::Together
    }

    pub(in crate::node) fn record_own_removal(&mut self) {
        self.witness.removal = self.last_index();
    }

    /// For a new leader. Returns the index, or 0.
    pub(super) fn find_own_removal(&self) -> u64 {
        let applied = self.raft.applied_index();
        let log = self.raft.store();
        let unapplied = log.range(applied + 1, (log.last() - applied) as usize);
        let removals = unapplied.filter(|entry| {
            entry.kind == EntryKind::Membership && self.removes_leader_beside_witness(&entry.data)
        });
        removals.last().map_or(0, |entry| entry.index)
    }
}
