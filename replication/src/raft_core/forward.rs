//! Forwarding of proposals to the leader: the part of a write that differs on a follower.
//!
//! ```text
//!   follower   server/src/member/propose.rs -> queue/ -> propose.rs -> here -> server/src/transport/raft_messages.rs
//!   leader     messages.rs -> here -> persist.rs
//!   follower   messages.rs -> persist.rs -> apply.rs -> server/src/apply/machine.rs, which responds
//! ```
//!
//! On a follower, raft turns the staged proposals into one `Propose` message. The callers wait by request ID until their
//! entries come back committed, or until they time out (`reject.rs`). The receiver validates the proposals, keeps them in
//! the `Relay`, and appends them after its own. If it has lost the leadership, it forwards them again.

use std::sync::atomic::Ordering;

use super::RaftCore;
use crate::entry::EntryKind;
use crate::error::Error;
use crate::node::validate::DropReason;
use crate::proposals::pending::SentAt;
use crate::state_machine::{RejectReason, ReplicatedState, SpaceEffect};
use crate::storage::space::{self, Allowed};
use crate::transport::Message;

impl<S: ReplicatedState> RaftCore<S> {
    pub(super) fn forwarded(&mut self, id: u64, bytes: usize, ticket: S::Ticket) {
        let sent = SentAt { tick: self.tick, term: self.node.term() };
        if let Some(replaced) = self.pending.forwarded(id, ticket, bytes, sent) {
            self.reject_one(replaced.ticket, replaced.bytes, RejectReason::LeaderChanged);
        }
    }

    /// Accepts only proposals that can be applied. Once the leader has appended an entry, it is too late to reject it.
    pub(super) fn accept_proposals(&mut self, message: Message) -> Result<(), DropReason> {
        self.node.validate(&message)?;
        if self.relay.bytes() + message.entry_bytes() > self.limits.pending_bytes {
            return Err(DropReason::NoMemory);
        }
        let mut accepted = Ok(());
        for entry in message.entries {
            if entry.kind == EntryKind::Membership || self.state.request_id(&entry.data).is_some() {
                self.relay.push(self.tick, entry);
            } else {
                accepted = Err(DropReason::Unknown);
            }
        }
        accepted
    }

    pub(super) fn can_relay(&self) -> bool {
        self.relay.has_proposals()
            && self.node.accepts_proposals()
            && !self.log_corrupt
            && !self.state.is_memory_full()
    }

    /// Must run after local proposals are staged, because those are matched to their callers by index.
    pub(super) fn stage_relayed(&mut self) -> Result<(), Error> {
        let (entries, bytes) = self.relay.take_proposals(self.limits.batch_bytes);
        let allowed = match self.node.is_leader() {
            true if bytes as u64 > self.storage.append_bytes() => Allowed::Nothing,
            true => self.space.allowed(&mut self.storage, space::unwritten_cost(&self.node), bytes)?,
            false => Allowed::Everything,
        };
        for entry in entries {
            match allowed {
                Allowed::Everything => self.node.stage(entry.data),
                Allowed::OnlyFreeing if self.state.space_effect(&entry.data) == SpaceEffect::Frees => {
                    self.node.stage(entry.data)
                }
                _ => _ = self.status.cells().messages_dropped.fetch_add(1, Ordering::Relaxed),
            }
        }
        Ok(())
    }

    pub(super) fn relay_change(&mut self) -> Result<(), Error> {
        let Some(entry) = self.relay.take_change() else { return Ok(()) };
        if self.log_corrupt
            || !self.fits_in_log(entry.size())?
            || self.node.propose_encoded_change(entry.data).is_err()
        {
            self.status.cells().messages_dropped.fetch_add(1, Ordering::Relaxed);
        }
        Ok(())
    }
}
