//! Appends proposals and a leader's entries to the log.
//!
//! In the usual case, where entries only continue the log, they do not pass through raft-rs; see `log.rs`. Raft still
//! decides everything else: what is sent, acknowledged and committed.

use base::mutants::fault;
use bytes::Bytes;
use entries::{Entry, EntryKind, Leadership, MembershipChange, Position, RejectReason};

use super::log::to_raft;
use super::raft_rs::{MessageType, RaftEntry, RaftMessage, StateRole};
use super::{Node, Placement};
use crate::extension::Extension;
use crate::transport::{Message, MessageKind};

/// The list of staged proposals keeps at most this capacity between steps.
const MAX_KEPT_STAGED: usize = 1024;

impl Node {
    /// Stages a proposal for the next call of `propose`.
    #[inline]
    pub fn stage(&mut self, proposal: Bytes) {
        self.staged_bytes += proposal.len();
        self.staged.push(Entry { index: 0, term: 0, kind: EntryKind::Proposal, data: proposal });
    }

    pub(crate) fn has_staged(&self) -> bool {
        !self.staged.is_empty()
    }

    /// Appends the staged proposals as consecutive entries, or forwards them to the leader. All succeed or all fail.
    pub fn propose(&mut self) -> Result<Placement, RejectReason> {
        assert!(self.has_staged(), "something was staged");
        let placement = self.propose_staged();
        self.staged.clear();
        self.staged.shrink_to(MAX_KEPT_STAGED);
        self.staged_bytes = 0;
        placement
    }

    fn propose_staged(&mut self) -> Result<Placement, RejectReason> {
        if self.binds_proposals() {
            // Rule bind-to-term. Raft would not send a proposal with a term.
            let Leadership { leader: to, term, .. } = self.leadership;
            let entries = std::mem::take(&mut self.staged);
            let message = Message { from: self.id, to, entries, ..Message::empty(MessageKind::Propose) };
            self.messages.push(message.with_extension(Extension::BoundProposal { term }));
            return Ok(Placement::Forwarded);
        }

        let may_append = self.is_leader()
            && !self.raft.is_transferring_leadership()
            && self.membership.voters.contains(&self.id);
        if may_append && self.has_too_much_uncommitted(self.staged_bytes) {
            return Err(RejectReason::TooMany);
        }
        if !may_append || !self.raft.can_append_to_store() {
            let entries = self.staged.drain(..).map(to_raft).collect();
            return self.step_proposal(entries);
        }

        // The usual case: the entries go straight into the log.
        let first = Position { index: self.last_index() + 1, term: self.term() };
        let place = |(index, entry): (u64, Entry)| Entry { index, term: first.term, ..entry };
        self.raft.append_to_store((first.index..).zip(self.staged.drain(..)).map(place));
        fault!(DriverFault::SkipsBroadcast, return Ok(Placement::Here(first)));
        self.raft.broadcast_append();
        self.limit_inflight();
        Ok(Placement::Here(first))
    }

    /// Whether `added` bytes more exceed the limit. Entries of earlier terms do not count, and the first proposals
    /// may have any size.
    pub(crate) fn has_too_much_uncommitted(&self, added: usize) -> bool {
        let first = self.commit().min(self.durable_index()).max(self.first_of_term) + 1;
        let bytes = self.raft.store().measure(first..u64::MAX).bytes;
        bytes > 0 && added > 0 && (bytes + added) as u64 > self.max_uncommitted_bytes
    }

    /// Whether raft would accept a membership change now. Only one can be in progress.
    pub(crate) fn may_change_membership(&self) -> bool {
        !self.is_leader() || !self.raft.has_pending_change()
    }

    /// Proposes a membership change.
    pub fn propose_membership(&mut self, change: &MembershipChange) -> Result<Placement, RejectReason> {
        self.propose_encoded_change(change.encode())
    }

    pub(crate) fn propose_encoded_change(&mut self, data: Bytes) -> Result<Placement, RejectReason> {
        assert!(self.may_change_membership(), "one membership change is pending at a time");
        let is_own_removal = self.removes_leader_beside_witness(&data);
        if is_own_removal && !self.may_append_own_removal() {
            return Err(RejectReason::NoLeader);
        }
        let entry = Entry { index: 0, term: 0, kind: EntryKind::Membership, data };
        let placement = self.step_proposal(vec![to_raft(entry)])?;
        if is_own_removal {
            self.record_own_removal();
        }
        Ok(placement)
    }

    fn step_proposal(&mut self, entries: Vec<RaftEntry>) -> Result<Placement, RejectReason> {
        let count = entries.len() as u64;
        let message = RaftMessage {
            msg_type: MessageType::MsgPropose,
            from: self.id,
            entries: entries.into(),
            ..RaftMessage::default()
        };
        if self.raft.step(message).is_err() {
            return Err(match self.raft.role() {
                StateRole::Leader if self.raft.is_transferring_leadership() => RejectReason::NotLeader,
                StateRole::Leader if self.membership.voters.contains(&self.id) => RejectReason::TooMany,
                _ => RejectReason::NoLeader,
            });
        }
        if !self.is_leader() {
            return Ok(Placement::Forwarded);
        }
        self.limit_inflight();
        let index = self.last_index() + 1 - count;
        Ok(Placement::Here(Position { index, term: self.term() }))
    }

    /// If a valid append of the current leader continues this log, appends its entries. The message is then an empty
    /// append after them, which raft acknowledges in the same output that writes them.
    pub(super) fn append_if_continued(&mut self, append: &mut Message) {
        let Some(&Entry { index, term, .. }) = append.entries.last() else { return };
        let last_term = self.raft.last_term();
        fault!(DriverFault::AppendsAfterConflict, let last_term = append.log_term);
        let is_from_leader = append.from == self.leadership.leader && append.term == self.term();
        let continues = append.index == self.last_index() && append.log_term == last_term;
        let follows = self.raft.role() == StateRole::Follower;
        if follows && is_from_leader && continues && self.raft.can_append_to_store() {
            self.raft.append_to_store(std::mem::take(&mut append.entries));
            append.index = index;
            append.log_term = term;
        }
    }
}

#[cfg(test)]
mod tests {
    use base::mutants::{DriverFault, plant_fault};
    use entries::{HardState, Membership};

    use super::*;
    use crate::node::{InitialState, NodeConfig};

    /// The last index of a follower with entry 4 of term 2, after a later leader sends entry 5.
    fn last_index_after(previous_term: u64) -> u64 {
        let config = NodeConfig {
            id: 1,
            election_ticks: 10,
            seed: 1,
            uncommitted_bytes: u64::MAX,
            committed_bytes: u64::MAX,
        };
        let start = Position { index: 3, term: 1 };
        let state = InitialState {
            before: start,
            entries: Vec::new(),
            hard_state: HardState { term: 1, vote: 0, commit: 3 },
            applied: start,
            membership: Membership { voters: (1..=3).collect(), ..Membership::default() },
        };
        let mut node = Node::new(&config, state).unwrap();
        for (from, term, index, log_term) in [(2, 2, 3, 1), (3, 4, 4, previous_term)] {
            let heartbeat = Message { from, to: 1, term, ..Message::empty(MessageKind::Heartbeat) };
            let entries =
                vec![Entry { index: index + 1, term, kind: EntryKind::Proposal, data: Bytes::new() }];
            let append = Message {
                from,
                to: 1,
                term,
                index,
                log_term,
                entries,
                ..Message::empty(MessageKind::Append)
            };
            for message in [heartbeat, append] {
                node.step(message).unwrap();
                while let Some(output) = node.ready() {
                    node.persisted(output.number);
                }
            }
        }
        node.last_index()
    }

    #[test]
    fn a_follower_appends_directly_only_after_the_same_entry() {
        assert_eq!([2, 3].map(last_index_after), [5, 4]);
        plant_fault(Some(DriverFault::AppendsAfterConflict.into()));
        let with_fault = last_index_after(3);
        plant_fault(None);
        assert_eq!(with_fault, 5, "the planted fault is not found");
    }
}
