//! Forwarding of proposals to the leader: the part of a write that differs on a follower.
//!
//! ```text
//!   follower   server/src/member/writes/propose.rs -> queue/ -> propose.rs -> here -> server/src/transport/raft_messages.rs
//!   leader     messages.rs -> here -> persist.rs
//!   follower   messages.rs -> apply.rs -> apply_stage.rs -> server/src/apply/machine.rs, which responds
//! ```
//!
//! On a follower, raft turns the staged proposals into one `Propose` message. The callers wait by request ID until their
//! entries come back committed, are resent (`resend.rs`) or time out (`reject.rs`). The receiver validates the
//! proposals, keeps them in the `Relay`, and appends them after its own. If it has lost the leadership, it drops those
//! that are bound to its term and forwards the others again. If it has no space for them, it tells the sender.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use entries::{EntryKind, MembershipChange, ReplicatedState, SpaceEffect};

use super::RaftCore;
use super::quorum_space::Allowed;
use crate::extension::Extension;
use crate::node::validate::DropReason;
use crate::proposals::relay::{NextProposals, Relayed};
use crate::transport::Message;

impl<S: ReplicatedState> RaftCore<S> {
    /// Accepts only proposals that can be applied. Once the leader has appended an entry, it is too late to reject it.
    pub(super) fn accept_proposals(
        &mut self,
        message: Message,
        extension: &Extension,
    ) -> Result<(), DropReason> {
        self.node.validate(&message, extension)?;
        if self.relay.bytes() + message.entry_bytes() > self.limits.pending_bytes {
            return Err(DropReason::NoMemory);
        }
        let mut accepted = Ok(());
        for entry in message.entries {
            if entry.kind == EntryKind::Membership || self.state.inspect().request_id(&entry.data).is_some() {
                self.relay.push(self.clock.tick, message.from, extension.bound_term(), entry);
            } else {
                accepted = Err(DropReason::Unknown);
            }
        }
        accepted
    }

    /// Proposals wait for memory only while the state can be stored. On a full disk, `allowed` decides.
    pub(super) fn can_relay(&self) -> bool {
        self.relay.has_proposals()
            && self.accepts_proposals()
            && !self.log_corrupt
            && (!self.state.is_memory_full || self.state.memory_left_on_full_disk.is_some())
    }

    /// Must run after local proposals are staged, because those are matched to their callers by index. Adds the senders
    /// to `forwarders`.
    pub(super) fn stage_relayed(&mut self, forwarders: &mut Vec<u64>) {
        let NextProposals { count, bytes } = self.relay.next_proposals(self.limits.batch_bytes);
        let Some(allowed) = self.allowed(bytes) else { return };
        let mut rejected = BTreeMap::<u64, Vec<u64>>::new();
        for _ in 0..count {
            let Some(Relayed { from, term, entry, .. }) = self.relay.take_proposal() else { break };
            // Rule append-in-bound-term. The leadership may have changed since the proposal arrived.
            if !self.node.accepts_bound_to(term) {
                continue;
            }
            if !forwarders.contains(&from) && self.node.membership().members().contains(&from) {
                forwarders.push(from);
            }
            match allowed {
                Allowed::Everything => self.node.stage(entry.data),
                Allowed::OnlyFreeing
                    if self.state.inspect().space_effect(&entry.data) == SpaceEffect::Frees =>
                {
                    self.expect_space();
                    self.node.stage(entry.data)
                }
                _ => {
                    self.status.cells().messages_dropped.fetch_add(1, Ordering::Relaxed);
                    rejected.entry(from).or_default().extend(self.state.inspect().request_id(&entry.data));
                }
            }
        }
        for (to, ids) in rejected {
            self.reject_relayed(to, &ids);
        }
    }

    /// Tells the sender that there is no space for these proposals.
    fn reject_relayed(&mut self, to: u64, ids: &[u64]) {
        // etcd returns a proposal to a new leader under the name of its first sender.
        if to == self.id {
            self.proposals.reject_forwarded(ids, self.node.term());
        } else {
            self.outgoing.messages.extend(Message::rejections(self.id, to, self.node.term(), ids));
        }
    }

    /// Proposes the next forwarded membership change, unless it has to wait for a transfer or for the log.
    pub(super) fn relay_change(&mut self) {
        let Some(entry) = self.relay.next_change() else { return };
        let change = MembershipChange::decode(&entry.data).ok();
        let bytes = entry.size();
        if change.is_some_and(|change| self.transfer_before_removal(&change)) {
            return;
        }
        let Some(fits) = self.change_fits(bytes) else { return };
        let Some(entry) = self.relay.take_change() else { return };
        if !fits || self.node.propose_encoded_change(entry.data).is_err() {
            self.status.cells().messages_dropped.fetch_add(1, Ordering::Relaxed);
        }
    }
}
