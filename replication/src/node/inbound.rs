//! Steps messages and snapshots from peers into raft.

use bytes::Bytes;
use entries::{Membership, Position};

use super::Node;
use crate::hints::Hints;
use crate::node::ready::{message_to_raft, snapshot_to_raft};
use crate::node::recovery::Recovery;
use crate::node::validate::{DropReason, LogView, validate, validate_snapshot};
use crate::transport::{Message, MessageKind};

impl Node {
    /// Steps a peer's message, or drops it if it fails validation.
    pub fn step(&mut self, message: Message) -> Result<(), DropReason> {
        let (message, hints) = message.decode_hints();
        self.step_decoded(message, &hints)
    }

    pub(crate) fn step_decoded(&mut self, mut message: Message, hints: &Hints) -> Result<(), DropReason> {
        let validated = self.validate(&message, hints);
        let own_term = self.term();
        if let (Some(recovery), Ok(()) | Err(DropReason::CommitBeyondLog)) = (&mut self.recovery, validated)
            && !recovery.admits(&message, own_term, &mut self.reads)
        {
            return Ok(());
        }
        validated?;
        let Message { kind, from, term, index, .. } = message;
        self.leader_unreachable &= from != self.leadership.leader;
        self.record_peer_message(&message);
        // A recovering peer repeats its request for an election.
        if kind == MessageKind::TimeoutNow && self.is_alone_without_witness() {
            return Ok(());
        }
        if let Hints::Notice { durable_index } = *hints {
            return self.on_notice(from, term, durable_index);
        }
        if (self.has_witness() && !self.admit_beside_witness(&message))
            || !self.admit_to_election(&message, hints)
        {
            return Ok(());
        }
        // This commit index assumes the acknowledged entries. After lost writes, an older leader's may be there.
        if kind == MessageKind::Heartbeat && self.raft.last_term() != term {
            message.commit = 0;
        }
        let is_response = matches!(kind, MessageKind::AppendResponse | MessageKind::HeartbeatResponse);
        if is_response && self.is_leader() && term == own_term {
            self.on_follower_response(from);
            self.require_snapshot_if_unknown(&message);
            if let Hints::Response { notice_state, .. } = *hints {
                self.on_notice_state(from, notice_state);
            }
            self.limit_inflight();
        }
        match kind {
            MessageKind::ReadRequest if self.can_respond_at_once(from, hints) => {
                self.reads.respond(
                    from,
                    Bytes::copy_from_slice(&message.entries[0].data),
                    self.min_read_index(),
                );
            }
            MessageKind::ReadRequest => self.reads.on_peer_request(from, &message.entries[0].data),
            MessageKind::ReadResponse => self.reads.on_leader_response(&message.entries[0].data, index),
            _ => {
                if kind == MessageKind::Append {
                    self.append_if_continued(&mut message);
                }
                let message = message_to_raft(message).expect("raft has every other kind");
                let was_alone = self.is_acking_for_witness();
                let stepped = match kind {
                    MessageKind::PreVote | MessageKind::Vote => self.step_vote_request(message),
                    MessageKind::HeartbeatResponse => self.step_heartbeat_response(message),
                    MessageKind::AppendResponse => self.step_append_response(message),
                    _ => self.raft.step(message),
                };
                self.after_input();
                // The peer has come back with the term of an election that it could not win.
                if was_alone && is_response && !self.is_leader() {
                    self.campaign_now();
                }
                stepped.map_err(|_| DropReason::OutOfPlace)?;
            }
        }
        Ok(())
    }

    /// Whether a ReadIndex request needs no round of heartbeats.
    fn can_respond_at_once(&self, reader: u64, hints: &Hints) -> bool {
        let Hints::ReadRequest { reader_term, accepts_announced_index } = *hints else { return false };
        // Other readers could wait forever for an index that never commits.
        self.confirms_leadership(reader, reader_term)
            && (accepts_announced_index || self.min_read_index() == self.commit())
    }

    /// Whether the sender of a ReadIndex request and this leader are a quorum. Both were then in this term after the read
    /// had begun, so no later leader was elected before it. Rule shortcut-in-same-term, rule shortcut-needs-quorum.
    fn confirms_leadership(&self, reader: u64, reader_term: u64) -> bool {
        let is_voter = |member| self.membership.voters.contains(&member);
        reader_term == self.term()
            && self.quorum() == 2
            && is_voter(reader)
            && is_voter(self.id)
            && self.raft.has_committed_in_term()
    }

    /// Steps a snapshot from the leader of `term`. Call `ready` next: its output says whether to install it.
    pub fn step_snapshot(
        &mut self,
        from: u64,
        term: u64,
        at: Position,
        membership: Membership,
    ) -> Result<(), DropReason> {
        self.validate_snapshot(from, term, at, &membership)?;
        let stepped = self.raft.step(snapshot_to_raft((from, term), self.id, at, &membership));
        if term == self.term() {
            self.loss = None;
        }
        if self.raft.has_snapshot() {
            self.membership = membership;
            self.update_witness();
        }
        self.after_input();
        stepped.map_err(|_| DropReason::OutOfPlace)
    }

    pub(crate) fn validate_snapshot(
        &self,
        from: u64,
        term: u64,
        at: Position,
        membership: &Membership,
    ) -> Result<(), DropReason> {
        let commit = self.raft.commit_position();
        validate_snapshot((from, term), at, membership, commit, &self.view_for(from))?;
        if self.recovery.as_ref().is_some_and(|recovery| !recovery.trusts(term)) {
            return Err(DropReason::OutOfPlace);
        }
        Ok(())
    }

    pub(crate) fn validate(&self, message: &Message, hints: &Hints) -> Result<(), DropReason> {
        validate(message, hints, &self.view_for(message.from))?;
        let is_too_late = message.kind == MessageKind::Propose && !self.accepts_bound_to(hints.bound_term());
        if is_too_late { Err(DropReason::NotLeader) } else { Ok(()) }
    }

    fn view_for(&self, sender: u64) -> LogView {
        LogView {
            id: self.id,
            term: self.term(),
            last: self.last_index(),
            persisted: self.durable_index(),
            is_leader: self.is_leader(),
            sender_is_member: self.raft.progress(sender).is_some(),
            is_sole_voter: self.is_sole_voter(),
        }
    }

    /// Starts recovery from the loss of acknowledged data; see `recovery.rs`.
    pub(crate) fn recover(&mut self) {
        self.recovery = Some(Recovery::default());
        self.raft.step_down(None);
        self.after_input();
    }

    pub(crate) fn is_recovering(&self) -> bool {
        self.recovery.is_some()
    }

    /// Ends recovery if applying this entry has restored everything that was lost. Returns whether it did.
    pub(crate) fn recovered_at(&mut self, applied: Position) -> bool {
        self.recovery.take_if(|recovery| recovery.trusts(applied.term)).is_some()
    }

    /// Whether the log has no entry from any leader. The first leader has term 2.
    pub(crate) fn is_blank(&self) -> bool {
        self.raft.last_term() <= 1
    }
}
