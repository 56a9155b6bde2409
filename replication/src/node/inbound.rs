//! What peers send, on its way to raft.

use super::Node;
use crate::inspect::{Dropped, LogView, inspect, inspect_snapshot};
use crate::membership::Membership;
use crate::ready::{message_to_raft, snapshot_to_raft};
use crate::recovery::Recovery;
use crate::state_machine::Position;
use crate::transport::{Message, MessageKind};

impl Node {
    /// A message of a peer. What does not stand up to inspection is dropped.
    pub fn step(&mut self, mut message: Message) -> Result<(), Dropped> {
        let (inspected, own_term) = (self.inspect(&message), self.term());
        if let (Some(recovery), Ok(()) | Err(Dropped::CommitBeyondLog)) = (&mut self.recovery, inspected)
            && !recovery.admits(&message, own_term, &mut self.reads)
        {
            return Ok(());
        }
        inspected?;
        let Message { kind, from, term, index, .. } = message;
        self.leader_unreachable &= from != self.leadership.leader;
        // A heartbeat relies on what was acknowledged. After lost writes, an older leader's entries may stand there again.
        if kind == MessageKind::Heartbeat && self.raw.raft.raft_log.last_term() != term {
            message.commit = 0;
        }
        let is_answer = matches!(kind, MessageKind::AppendResponse | MessageKind::HeartbeatResponse);
        if is_answer && self.is_leader() && term == own_term {
            self.heard_from_follower(from);
            self.limit_flights();
        }
        match kind {
            MessageKind::ReadRequest => self.reads.asked_by_peer(from, &message.entries[0].data),
            MessageKind::ReadResponse => self.reads.answered_by_leader(&message.entries[0].data, index),
            _ => {
                let stepped = self.raw.step(message_to_raft(message).expect("raft has every other kind"));
                self.after_input();
                stepped.map_err(|_| Dropped::OutOfPlace)?;
            }
        }
        Ok(())
    }

    /// The leader of `term` has sent a state. If it is needed, the next output says so; nothing else may be stepped before.
    pub fn step_snapshot(
        &mut self,
        from: u64,
        term: u64,
        at: Position,
        membership: Membership,
    ) -> Result<(), Dropped> {
        let (index, committed_in) = self.raw.raft.raft_log.commit_info();
        let commit = Position { index, term: committed_in };
        inspect_snapshot((from, term), at, &membership, commit, &self.view_for(from))?;
        if self.recovery.as_ref().is_some_and(|recovery| !recovery.trusts(term)) {
            return Err(Dropped::OutOfPlace);
        }
        let stepped = self.raw.step(snapshot_to_raft((from, term), self.id, at, &membership));
        if self.raw.snap().is_some() {
            self.membership = membership;
        }
        self.after_input();
        stepped.map_err(|_| Dropped::OutOfPlace)
    }

    pub(crate) fn inspect(&self, message: &Message) -> Result<(), Dropped> {
        inspect(message, &self.view_for(message.from))
    }

    fn view_for(&self, sender: u64) -> LogView {
        let raft = &self.raw.raft;
        LogView {
            id: self.id,
            term: raft.term,
            last: raft.raft_log.last_index(),
            persisted: raft.raft_log.persisted,
            is_leader: self.is_leader(),
            sender_is_member: raft.prs().get(sender).is_some(),
            is_sole_voter: self.is_sole_voter(),
        }
    }

    /// This member has lost something that it had promised; see `recovery.rs`.
    pub(crate) fn recover(&mut self) {
        self.recovery = Some(Recovery::default());
        let term = self.term();
        self.raw.raft.become_follower(term, 0);
        self.after_input();
    }

    pub(crate) fn is_recovering(&self) -> bool {
        self.recovery.is_some()
    }

    /// Ends the recovery if the state, with this entry applied, has all that was lost. Whether it did.
    pub(crate) fn recovered_at(&mut self, applied: Position) -> bool {
        self.recovery.take_if(|recovery| recovery.trusts(applied.term)).is_some()
    }

    /// Whether the log has nothing from any leader: the first one has term 2.
    pub(crate) fn is_blank(&self) -> bool {
        self.raw.raft.raft_log.last_term() <= 1
    }
}
