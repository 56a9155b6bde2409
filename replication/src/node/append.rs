//! Appends proposals and a leader's entries to the log.
//!
//! In the usual case, where entries only continue the log, they do not pass through raft-rs; see `log.rs`. Raft still
//! decides everything else: what is sent, acknowledged and committed.

use bytes::Bytes;
use mutants::fault;

use super::log::to_raft;
use super::raft_rs::{MessageType, RaftEntry, RaftMessage, StateRole};
use super::{Node, Placement};
use crate::entry::{Entry, EntryKind, Position};
use crate::hints::Hints;
use crate::membership::MembershipChange;
use crate::state_machine::{Leadership, RejectReason};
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
            self.messages.push(message.with_hints(Hints::BoundProposal { term }));
            return Ok(Placement::Forwarded);
        }
        let may_append = self.is_leader()
            && !self.raft.is_transferring_leadership()
            && self.membership.voters.contains(&self.id);
        if may_append && self.has_too_much_uncommitted() {
            return Err(RejectReason::TooMany);
        }
        if !may_append || !self.raft.can_append_to_store() {
            let entries = self.staged.drain(..).map(to_raft).collect();
            return self.step_proposal(entries);
        }
        let first = Position { index: self.last_index() + 1, term: self.term() };
        let place = |(index, entry): (u64, Entry)| Entry { index, term: first.term, ..entry };
        self.raft.append_to_store((first.index..).zip(self.staged.drain(..)).map(place));
        fault!(DriverFault::SkipsBroadcast, return Ok(Placement::Here(first)));
        self.raft.broadcast_append();
        self.limit_inflight();
        Ok(Placement::Here(first))
    }

    /// Whether the staged proposals exceed the limit. Entries of earlier terms do not count, and the first proposals
    /// may have any size.
    fn has_too_much_uncommitted(&self) -> bool {
        let first = self.commit().min(self.durable_index()).max(self.first_of_term) + 1;
        let (_, bytes) = self.raft.store().measure(first..u64::MAX);
        bytes > 0 && self.staged_bytes > 0 && (bytes + self.staged_bytes) as u64 > self.max_uncommitted_bytes
    }

    /// Whether raft would accept a membership change now. Only one can be in progress.
    pub fn may_change_membership(&self) -> bool {
        !self.is_leader() || !self.raft.has_pending_change()
    }

    /// Proposes a membership change.
    pub fn propose_membership(&mut self, change: &MembershipChange) -> Result<Placement, RejectReason> {
        self.propose_encoded_change(change.encode())
    }

    pub(crate) fn propose_encoded_change(&mut self, data: Bytes) -> Result<Placement, RejectReason> {
        debug_assert!(self.may_change_membership());
        let is_own_removal = self.removes_leader_beside_witness(&data);
        if is_own_removal && !self.may_append_own_removal() {
            return Err(RejectReason::NoLeader);
        }
        let placement = self.step_proposal(vec![to_raft(Entry {
            index: 0,
            term: 0,
            kind: EntryKind::Membership,
            data,
        })])?;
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
        if self.raft.role() == StateRole::Follower
            && (append.from, append.term) == (self.leadership.leader, self.term())
            && (append.index, append.log_term) == (self.last_index(), self.raft.last_term())
            && self.raft.can_append_to_store()
        {
            self.raft.append_to_store(std::mem::take(&mut append.entries));
            append.index = index;
            append.log_term = term;
        }
    }
}
