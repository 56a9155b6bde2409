//! Steps messages and snapshots from peers into raft.

use bytes::Bytes;
use entries::{Membership, Position};

use super::Node;
use crate::extension::Extension;
use crate::node::ready::{message_to_raft, snapshot_to_raft};
use crate::node::recovery::Recovery;
use crate::node::validate::{DropReason, LogView, validate, validate_snapshot};
use crate::transport::{Message, MessageKind};

impl Node {
    /// Steps a peer's message, or drops it if it fails validation.
    pub fn step(&mut self, message: Message) -> Result<(), DropReason> {
        let (message, extension) = message.decode_extension();
        self.step_decoded(message, &extension)
    }

    pub(crate) fn step_decoded(
        &mut self,
        mut message: Message,
        extension: &Extension,
    ) -> Result<(), DropReason> {
        let validated = self.validate(&message, extension);
        let own_term = self.term();
        // A recovering member expects commit indexes beyond its log, and must still react to those heartbeats.
        if matches!(validated, Ok(()) | Err(DropReason::CommitBeyondLog))
            && let Some(recovery) = &mut self.recovery
            && !recovery.admits(&message, own_term, &mut self.reads)
        {
            return Ok(());
        }
        validated?;

        let Message { kind, from, term, index, .. } = message;
        if from == self.leadership.leader {
            self.leader_unreachable = false;
        }
        self.record_peer_message(&message);

        // Some messages end here, without raft.
        if kind == MessageKind::TimeoutNow && self.is_alone_without_witness() {
            // A recovering peer repeats its request for an election.
            return Ok(());
        }
        if let Extension::Notice { durable_index } = *extension {
            return self.on_notice(from, term, durable_index);
        }
        if self.has_witness() && !self.admit_beside_witness(&message) {
            return Ok(());
        }
        if !self.admit_to_election(&message, extension) {
            return Ok(());
        }

        // This commit index assumes the acknowledged entries. After lost writes, an older leader's may be there.
        if kind == MessageKind::Heartbeat && self.raft.last_term() != term {
            message.commit = 0;
        }
        if is_follower_response(kind) && self.is_leader() && term == own_term {
            self.track_follower(&message, extension);
        }
        match kind {
            MessageKind::ReadRequest => self.on_read_request(&message, extension),
            MessageKind::ReadResponse => self.reads.on_leader_response(&message.entries[0].data, index),
            _ => self.step_raft(message)?,
        }
        Ok(())
    }

    /// Runs before raft steps the response, because raft sends the follower's next entries at once.
    fn track_follower(&mut self, response: &Message, extension: &Extension) {
        self.on_follower_response(response.from);
        self.require_snapshot_if_unknown(response);
        if let Extension::Response { notice_state, .. } = *extension {
            self.on_notice_state(response.from, notice_state);
        }
        self.limit_inflight();
    }

    fn on_read_request(&mut self, request: &Message, extension: &Extension) {
        // Validation has shown that there is exactly one entry.
        let context = &request.entries[0].data;
        if self.can_respond_at_once(request.from, extension) {
            self.reads.respond(request.from, Bytes::copy_from_slice(context), self.min_read_index());
        } else {
            self.reads.on_peer_request(request.from, context);
        }
    }

    fn step_raft(&mut self, mut message: Message) -> Result<(), DropReason> {
        let kind = message.kind;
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
        if was_alone && is_follower_response(kind) && !self.is_leader() {
            self.campaign_now();
        }
        stepped.map_err(|_| DropReason::OutOfPlace)
    }

    /// Whether a ReadIndex request needs no round of heartbeats.
    fn can_respond_at_once(&self, reader: u64, extension: &Extension) -> bool {
        let Extension::ReadRequest { reader_term, accepts_announced_index } = *extension else {
            return false;
        };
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
    pub(crate) fn step_snapshot(
        &mut self,
        from: u64,
        term: u64,
        at: Position,
        membership: Membership,
    ) -> Result<(), DropReason> {
        self.validate_snapshot(from, term, at, &membership)?;
        let stepped = self.raft.step(snapshot_to_raft(from, term, self.id, at, &membership));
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
        validate_snapshot(from, term, at, membership, commit, &self.view_for(from))?;
        if self.recovery.as_ref().is_some_and(|recovery| !recovery.trusts(term)) {
            return Err(DropReason::OutOfPlace);
        }
        Ok(())
    }

    pub(crate) fn validate(&self, message: &Message, extension: &Extension) -> Result<(), DropReason> {
        validate(message, extension, &self.view_for(message.from))?;
        let is_too_late =
            message.kind == MessageKind::Propose && !self.accepts_bound_to(extension.bound_term());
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

fn is_follower_response(kind: MessageKind) -> bool {
    matches!(kind, MessageKind::AppendResponse | MessageKind::HeartbeatResponse)
}
