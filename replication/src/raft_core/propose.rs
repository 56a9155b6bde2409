//! Turns local proposals and membership changes into entries, if there is a leader and space in the log.

use std::mem;

use mutants::fault;

use super::quorum_space::Allowed;
use super::{RaftCore, Staged};
use crate::entry::ENTRY_OVERHEAD;
use crate::error::Error;
use crate::node::Placement;
use crate::proposals::batch::{Caller, ProposalBatch};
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

    /// Stages everything that may be appended in this iteration, and proposes it in one call.
    pub(super) fn propose(&mut self, inputs: &mut Inputs<S::Ticket>) -> Result<(), Error> {
        let Inputs { proposals: new, canceled, .. } = inputs;
        if !canceled.is_empty() {
            let tick = self.tick;
            self.waiting.extend(new.drain(..).map(|batch| (tick, batch)));
            self.cancel(canceled.drain(..));
        }
        self.transfer_if_disk_is_full(|core| {
            let waiting = core.waiting.iter().map(|(_, batch)| batch);
            waiting.chain(&*new).map(ProposalBatch::size).sum::<usize>() + core.relay.bytes()
        });
        if self.accepts_proposals() {
            self.stage_waiting()?;
        }
        for batch in new.drain(..) {
            let waits = !self.accepts_proposals() || !self.waiting.is_empty();
            if waits && batch.term().is_none() {
                self.waiting.push_back((self.tick, batch));
            } else {
                self.stage(batch)?;
            }
        }
        if self.can_relay() {
            self.stage_relayed()?;
        }
        self.propose_staged();
        self.propose_change()
    }

    pub(super) fn can_propose_conf_change(&self) -> bool {
        let waits = !self.changes.is_empty() || self.relay.next_change().is_some();
        waits && self.accepts_proposals() && self.node.may_change_membership()
    }

    /// Stages one iteration's worth of the waiting proposals.
    fn stage_waiting(&mut self) -> Result<(), Error> {
        let mut bytes = 0;
        while let Some((_, batch)) = self.waiting.pop_front_if(|(_, batch)| {
            let first = bytes == 0;
            bytes += batch.size();
            first || bytes <= self.limits.batch_bytes
        }) {
            self.stage(batch)?;
        }
        Ok(())
    }

    fn stage(&mut self, batch: ProposalBatch<S::Ticket>) -> Result<(), Error> {
        let Some(batch) = self.reject_canceled(batch) else { return Ok(()) };
        let Some(batch) = self.reject_unknown(batch) else { return Ok(()) };
        let required_term = batch.term();
        fault!(Mutant::FormerLeaderRevokes, let required_term = None);
        if required_term.is_some_and(|term| !self.node.is_leader() || self.node.term() != term) {
            self.reject_batch(batch, RejectReason::NotLeader);
            return Ok(());
        }
        let Some(batch) = self.admit(batch)? else { return Ok(()) };
        let bytes = batch.bytes();
        let id = |proposal| self.state.request_id(proposal).expect("unknown proposals were rejected");
        let ids = if self.node.is_leader() { Vec::new() } else { batch.proposals().map(id).collect() };
        let callers = batch.unpack(|proposal| self.node.stage(proposal));
        self.staged.push(Staged { callers, bytes, ids });
        Ok(())
    }

    /// Rejects the proposals that the state machine cannot apply, and returns the rest.
    fn reject_unknown(&mut self, batch: ProposalBatch<S::Ticket>) -> Option<ProposalBatch<S::Ticket>> {
        let state = &self.state;
        let is_known = |proposal: &[u8]| !proposal.is_empty() && state.request_id(proposal).is_some();
        if batch.proposals().all(is_known) {
            return Some(batch);
        }
        let (kept, removed, bytes) = batch.retain(|proposal, _, _| is_known(proposal));
        self.reject_all(removed, bytes, RejectReason::Unknown);
        kept
    }

    /// Rejects the proposals that the log cannot accept now, and returns the rest.
    fn admit(&mut self, batch: ProposalBatch<S::Ticket>) -> Result<Option<ProposalBatch<S::Ticket>>, Error> {
        if self.log_corrupt {
            self.reject_batch(batch, RejectReason::LogDamaged);
            return Ok(None);
        }
        let allowed = self.allowed(batch.size())?;
        if batch.frees_space() {
            self.expect_space();
        }
        Ok(match allowed {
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
        })
    }

    fn propose_staged(&mut self) {
        if !self.node.has_staged() {
            return;
        }
        let mut placed = self.node.propose();
        let mut staged = mem::take(&mut self.staged);
        for Staged { callers, bytes, ids } in staged.drain(..) {
            match &mut placed {
                Ok(Placement::Here(first)) => {
                    let count = callers.len() as u64;
                    self.pending.appended(*first, callers, bytes);
                    first.index += count;
                }
                Ok(Placement::Forwarded) => {
                    for (id, caller) in ids.into_iter().zip(callers) {
                        self.forwarded(id, caller.length(), caller.ticket);
                    }
                }
                Err(why) => self.reject_all(callers.into_iter().map(|caller| caller.ticket), bytes, *why),
            }
        }
        self.staged = staged;
    }

    fn propose_change(&mut self) -> Result<(), Error> {
        if !self.can_propose_conf_change() {
            return Ok(());
        }
        let Some((tick, change, ticket)) = self.changes.pop_front() else { return self.relay_change() };
        if self.transfer_before_removal(&change) {
            self.changes.push_front((tick, change, ticket));
            return Ok(());
        }
        let bytes = change.context.len();
        if self.log_corrupt {
            self.reject_one(ticket, bytes, RejectReason::LogDamaged);
            return Ok(());
        }
        if self.node.is_leader() && !self.fits_in_log(bytes + ENTRY_OVERHEAD, Priority::Freeing)? {
            self.reject_one(ticket, bytes, RejectReason::NoSpace);
            return Ok(());
        }
        match self.node.propose_membership(&change) {
            Ok(Placement::Here(at)) => self.pending.appended(at, [Caller::new(ticket, bytes)].into(), bytes),
            Ok(Placement::Forwarded) => self.forwarded(change.id, bytes, ticket),
            Err(why) => self.reject_one(ticket, bytes, why),
        }
        Ok(())
    }
}
