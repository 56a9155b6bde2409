//! Turns local proposals and membership changes into entries, if there is a leader and space in the log.

use std::collections::VecDeque;
use std::mem;

use mutants::fault;

use super::{RaftCore, Staged};
use crate::entry::ENTRY_OVERHEAD;
use crate::error::Error;
use crate::node::Placement;
use crate::proposals::batch::{Caller, ProposalBatch};
use crate::state_machine::{RejectReason, ReplicatedState, SpaceEffect};
use crate::storage::space::{self, Allowed};

impl<S: ReplicatedState> RaftCore<S> {
    pub(super) fn fits_in_log(&mut self, bytes: usize) -> Result<bool, Error> {
        self.space.fits_in_log(&mut self.storage, space::unwritten_cost(&self.node), bytes)
    }

    /// Stages everything that may be appended in this iteration, and proposes it in one call.
    pub(super) fn propose(&mut self, new: &mut VecDeque<ProposalBatch<S::Ticket>>) -> Result<(), Error> {
        if self.node.accepts_proposals() {
            self.stage_waiting()?;
        }
        for batch in new.drain(..) {
            let waits = !self.node.accepts_proposals() || !self.leaderless.is_empty();
            if waits && batch.term().is_none() {
                self.leaderless.push_back((self.tick, batch));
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
        let waits = !self.changes.is_empty() || self.relay.has_changes();
        waits && self.node.accepts_proposals() && self.node.may_change_membership()
    }

    /// Stages one iteration's worth of the proposals that arrived while there was no leader.
    fn stage_waiting(&mut self) -> Result<(), Error> {
        let mut bytes = 0;
        while let Some((_, batch)) = self.leaderless.pop_front_if(|(_, batch)| {
            let first = bytes == 0;
            bytes += batch.size();
            first || bytes <= self.limits.batch_bytes
        }) {
            self.stage(batch)?;
        }
        Ok(())
    }

    fn stage(&mut self, batch: ProposalBatch<S::Ticket>) -> Result<(), Error> {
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
        let (kept, removed, bytes) = batch.retain(|proposal, _| is_known(proposal));
        self.reject_all(removed, bytes, RejectReason::Unknown);
        kept
    }

    /// Rejects the proposals that the log cannot accept now, and returns the rest.
    fn admit(&mut self, batch: ProposalBatch<S::Ticket>) -> Result<Option<ProposalBatch<S::Ticket>>, Error> {
        if self.log_corrupt {
            self.reject_batch(batch, RejectReason::LogDamaged);
            return Ok(None);
        }
        let unwritten_cost = space::unwritten_cost(&self.node);
        match self.space.allowed(&mut self.storage, unwritten_cost, batch.size())? {
            Allowed::Everything => return Ok(Some(batch)),
            Allowed::OnlyFreeing => {
                let (kept, removed, bytes) = batch.retain(|_, effect| effect == SpaceEffect::Frees);
                self.reject_all(removed, bytes, RejectReason::NoSpace);
                self.update_space_state();
                return Ok(kept);
            }
            Allowed::Nothing => self.reject_batch(batch, RejectReason::NoSpace),
        }
        self.update_space_state();
        Ok(None)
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
        let Some((_, change, ticket)) = self.changes.pop_front() else { return self.relay_change() };
        let bytes = change.context.len();
        if self.log_corrupt {
            self.reject_one(ticket, bytes, RejectReason::LogDamaged);
            return Ok(());
        }
        if !self.fits_in_log(bytes + ENTRY_OVERHEAD)? {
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

    /// Retries preallocation, for a log without a background thread.
    pub(crate) fn retry_space(&mut self) -> Result<(), Error> {
        if self.storage.is_out_of_space() {
            self.storage.await_space()?;
        }
        Ok(())
    }

    /// Updates whether the queue rejects proposals that need space.
    pub(super) fn update_space_state(&mut self) {
        let low_space = self.space.update(&self.storage);
        if low_space != self.queue.is_low_on_space() {
            self.queue.set_low_space(low_space);
            match low_space {
                true => tracing::warn!(
                    cause =
                        self.storage.no_space_reason().as_deref().unwrap_or("preallocation is being retried"),
                    "no space left for the log: accepting only requests that free space"
                ),
                false => tracing::info!("there is space for the log again"),
            }
        }
    }
}
