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

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::Ordering;

use entries::{Entry, EntryKind, MembershipChange, ReplicatedState, SpaceEffect};

use super::RaftCore;
use super::quorum_space::Allowed;
use crate::extension::Extension;
use crate::node::validate::DropReason;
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

pub(crate) struct Relayed {
    pub(crate) from: u64,
    /// The term to which the proposal is bound, or 0.
    pub(crate) term: u64,
    pub(crate) entry: Entry,
    arrival_tick: u64,
}

/// The oldest proposals, which make one batch.
pub(crate) struct NextProposals {
    pub(crate) count: usize,
    pub(crate) bytes: usize,
}

/// Proposals forwarded by other members. They wait here until they are appended with this member's own, or, unless they
/// are bound to a term, forwarded to a new leader. A proposal that expires here times out at its proposer.
#[derive(Default)]
pub(crate) struct Relay {
    proposals: VecDeque<Relayed>,
    changes: VecDeque<Relayed>,
    bytes: usize,
}

impl Relay {
    pub(crate) fn bytes(&self) -> usize {
        self.bytes + (self.proposals.len() + self.changes.len()) * size_of::<Relayed>()
    }

    pub(crate) fn push(&mut self, arrival_tick: u64, from: u64, term: u64, entry: Entry) {
        self.bytes += entry.size();
        let queue = if entry.kind == EntryKind::Membership { &mut self.changes } else { &mut self.proposals };
        queue.push_back(Relayed { from, term, entry, arrival_tick });
    }

    pub(crate) fn has_proposals(&self) -> bool {
        !self.proposals.is_empty()
    }

    /// The oldest proposals up to `max_bytes`. The first may be larger.
    pub(crate) fn next_proposals(&self, max_bytes: usize) -> NextProposals {
        let mut count = 0;
        let mut bytes = 0;
        for size in self.proposals.iter().map(|next| next.entry.size()) {
            if count > 0 && bytes + size > max_bytes {
                break;
            }
            count += 1;
            bytes += size;
        }
        NextProposals { count, bytes }
    }

    pub(crate) fn take_proposal(&mut self) -> Option<Relayed> {
        let next = self.proposals.pop_front()?;
        self.bytes -= next.entry.size();
        Some(next)
    }

    pub(crate) fn next_change(&self) -> Option<&Entry> {
        self.changes.front().map(|next| &next.entry)
    }

    pub(crate) fn take_change(&mut self) -> Option<Entry> {
        let next = self.changes.pop_front()?;
        self.bytes -= next.entry.size();
        Some(next.entry)
    }

    /// Drops entries that arrived before this tick.
    pub(crate) fn expire(&mut self, before: u64) {
        for waiting in [&mut self.proposals, &mut self.changes] {
            while let Some(expired) = waiting.pop_front_if(|next| next.arrival_tick < before) {
                self.bytes -= expired.entry.size();
            }
        }
    }
}
