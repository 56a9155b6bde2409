//! Turns local proposals and membership changes into entries, if there is a leader and space in the log.

use std::mem;

use mutants::fault;

use super::quorum_space::Allowed;
use super::{RaftCore, Staged};
use crate::due::Due;
use crate::entry::ENTRY_OVERHEAD;
use crate::node::Placement;
use crate::proposals::batch::{Caller, ProposalBatch};
use crate::proposals::pending::Original;
use crate::queue::Inputs;
use crate::state_machine::{RejectReason, ReplicatedState, SpaceEffect};
use crate::storage::space::Priority;

impl<S: ReplicatedState> RaftCore<S> {
    /// Whether proposals can be appended or forwarded now. A new leader that knows of full disks first waits for its
    /// followers' progress, because their room depends on it.
    pub(super) fn accepts_proposals(&self) -> bool {
        self.node.accepts_proposals()
            && !(self.quorum_space.has_full_followers() && self.node.awaits_first_acks())
    }

    /// Stages everything that may be appended in this step, and proposes it in one call.
    pub(super) fn propose(&mut self, inputs: &mut Inputs<S::Ticket>) {
        let tick = self.tick;
        self.waiting.extend(inputs.proposals.drain(..).map(|batch| (tick, batch)));
        if !inputs.canceled.is_empty() {
            self.cancel(inputs.canceled.drain(..));
        }
        self.transfer_if_disk_is_full(|core| {
            core.waiting.iter().map(|(_, batch)| batch.size()).sum::<usize>() + core.relay.bytes()
        });
        let mut forwarders = Vec::new();
        if !self.accepts_proposals() {
            self.reject_term_bound();
        } else if self.proposals_due() == Due::Now {
            self.stage_waiting();
            if self.can_relay() {
                self.stage_relayed(&mut forwarders);
            }
        }
        self.propose_staged();
        if self.node.is_leader() {
            forwarders
                .into_iter()
                .for_each(|member| self.deferred.await_commit(member, self.node.last_index()));
        }
        self.propose_change();
    }

    /// A proposal for one term does not wait for another leader.
    fn reject_term_bound(&mut self) {
        while let Some(at) = self.waiting.iter().position(|(_, batch)| batch.term().is_some()) {
            let (_, batch) = self.waiting.remove(at).expect("it was found there");
            self.reject_batch(batch, RejectReason::NotLeader);
        }
    }

    pub(super) fn can_propose_conf_change(&self) -> bool {
        let waits = !self.changes.is_empty() || self.relay.next_change().is_some();
        waits && self.accepts_proposals() && self.node.may_change_membership()
    }

    /// Stages one step's worth of the waiting proposals.
    fn stage_waiting(&mut self) {
        let mut bytes = 0;
        while let Some((tick, batch)) = self.waiting.pop_front_if(|(_, batch)| {
            let first = bytes == 0;
            bytes += batch.size();
            first || bytes <= self.limits.batch_bytes
        }) {
            let Some(batch) = self.validate(batch) else { continue };
            let Some(allowed) = self.allowed(batch.size()) else {
                return self.waiting.push_front((tick, batch));
            };
            let Some(batch) = self.admit(batch, allowed) else { continue };
            let (bytes, inspect) = (batch.bytes(), self.state.inspect());
            // The state machine may have stopped knowing a proposal since it was validated.
            let id = |proposal| inspect.request_id(proposal).unwrap_or_default();
            let ids = if self.node.is_leader() { Vec::new() } else { batch.proposals().map(id).collect() };
            let may_resend = batch.term().is_none() && (self.node.is_leader() || self.node.binds_proposals());
            fault!(FailoverFault::ResendsUnbound, let may_resend = batch.term().is_none());
            let (callers, data) = batch.unpack(|proposal| self.node.stage(proposal));
            let original = may_resend.then_some(Original { data, arrival_tick: tick });
            self.staged.push(Staged { callers, bytes, ids, original });
        }
    }

    /// Rejects the proposals that must not enter the log, and returns the rest.
    fn validate(&mut self, batch: ProposalBatch<S::Ticket>) -> Option<ProposalBatch<S::Ticket>> {
        let batch = self.reject_canceled(batch)?;
        let batch = self.reject_unknown(batch)?;
        let required_term = batch.term();
        fault!(Mutant::FormerLeaderRevokes, let required_term = None);
        let why = if required_term.is_some_and(|term| !self.node.is_leader() || self.node.term() != term) {
            RejectReason::NotLeader
        } else if self.log_corrupt {
            RejectReason::LogDamaged
        } else {
            return Some(batch);
        };
        self.reject_batch(batch, why);
        None
    }

    /// Rejects the proposals that the state machine cannot apply, and returns the rest.
    fn reject_unknown(&mut self, batch: ProposalBatch<S::Ticket>) -> Option<ProposalBatch<S::Ticket>> {
        let state = self.state.inspect();
        let is_known = |proposal: &[u8]| !proposal.is_empty() && state.request_id(proposal).is_some();
        if batch.is_validated || batch.proposals().all(is_known) {
            return Some(batch);
        }
        let (kept, removed, bytes) = batch.retain(|proposal, _, _| is_known(proposal));
        self.reject_all(removed, bytes, RejectReason::Unknown);
        kept
    }

    /// Rejects the proposals that the log cannot accept now, and returns the rest.
    fn admit(
        &mut self,
        batch: ProposalBatch<S::Ticket>,
        allowed: Allowed,
    ) -> Option<ProposalBatch<S::Ticket>> {
        if batch.frees_space() {
            self.expect_space();
        }
        match allowed {
            Allowed::Everything => Some(batch),
            _ if self.may_wait_for_space(&batch) => {
                self.without_room.push(batch);
                None
            }
            Allowed::OnlyFreeing => {
                let (kept, removed, bytes) = batch.retain(|_, effect, _| effect == SpaceEffect::Frees);
                self.reject_all(removed, bytes, RejectReason::NoSpace);
                kept
            }
            Allowed::Nothing => {
                self.reject_batch(batch, RejectReason::NoSpace);
                None
            }
        }
    }

    fn propose_staged(&mut self) {
        if !self.node.has_staged() {
            return;
        }
        let mut placed = self.node.propose();
        (self.last_proposed, self.awaits_append) = (self.now, placed == Ok(Placement::Forwarded));
        let mut staged = mem::take(&mut self.staged);
        for Staged { callers, bytes, ids, mut original } in staged.drain(..) {
            match &mut placed {
                Ok(Placement::Here(first)) => {
                    let count = callers.len() as u64;
                    self.pending.appended(*first, callers, bytes, original);
                    first.index += count;
                }
                Ok(Placement::Forwarded) => {
                    for (id, caller) in ids.into_iter().zip(callers) {
                        let own = original.as_mut().map(|Original { data, arrival_tick }| Original {
                            data: data.split_to(caller.length()),
                            arrival_tick: *arrival_tick,
                        });
                        self.forwarded(id, caller.length(), caller.ticket, own);
                    }
                }
                Err(why) => self.reject_all(callers.into_iter().map(|caller| caller.ticket), bytes, *why),
            }
        }
        self.staged = staged;
    }

    fn propose_change(&mut self) {
        if !self.can_propose_conf_change() {
            return;
        }
        let Some((tick, change, ticket)) = self.changes.pop_front() else { return self.relay_change() };
        let bytes = change.context.len();
        let fits = if self.transfer_before_removal(&change) {
            None
        } else {
            self.change_fits(bytes + ENTRY_OVERHEAD)
        };
        match fits {
            None => return self.changes.push_front((tick, change, ticket)),
            _ if self.log_corrupt => return self.reject_one(ticket, bytes, RejectReason::LogDamaged),
            Some(false) => return self.reject_one(ticket, bytes, RejectReason::NoSpace),
            Some(true) => {}
        }
        match self.node.propose_membership(&change) {
            Ok(Placement::Here(at)) => {
                self.pending.appended(at, [Caller::new(ticket, bytes)].into(), bytes, None)
            }
            Ok(Placement::Forwarded) => self.forwarded(change.id, bytes, ticket, None),
            Err(why) => self.reject_one(ticket, bytes, why),
        }
    }

    /// `None`: ask again after the log's next job.
    pub(super) fn change_fits(&mut self, bytes: usize) -> Option<bool> {
        if self.log_corrupt || !self.node.is_leader() {
            return Some(!self.log_corrupt);
        }
        self.fits_in_log(bytes, Priority::Freeing)
    }
}
