//! Ends proposals early: those that time out or cannot be completed, and those whose callers have left.

use std::mem;

use entries::{Inspect, RejectReason, ReplicatedState};

use super::proposals::{Proposals, WaitingChange};
use super::state::State;
use crate::clock::Clock;
use crate::proposals::{AppendedBatch, Filtered, ProposalBatch, SentAt};

impl<S: ReplicatedState> Proposals<S> {
    /// Rejects those that have waited too long. `term` is that of the last published entry. Runs every tick.
    pub(super) fn expire(&mut self, clock: &Clock, term: u64, can_propose: bool) {
        let before = clock.tick.saturating_sub(clock.request_timeout);
        // After a later term's entry, only the old leader can forward an unbound proposal, and it does so at once.
        let is_superseded = |sent: SentAt| sent.term < term && sent.tick + clock.election_ticks <= clock.tick;
        for lost in self.pending.take_expired(|sent| sent.tick < before || is_superseded(sent)) {
            self.reject_one(lost.ticket, lost.bytes, RejectReason::LeaderChanged);
        }
        if !can_propose {
            self.reject_waiting(before, RejectReason::NoLeader);
        }
    }

    /// A proposal in flight may still be applied, so it never gets `NoLeader`.
    pub(super) fn reject_callers(&mut self, why: RejectReason) {
        self.reject_in_flight(if why == RejectReason::NoLeader { RejectReason::LeaderChanged } else { why });
        self.retry_without_room(0);
        self.reject_waiting(u64::MAX, why);
    }

    fn reject_waiting(&mut self, before: u64, why: RejectReason) {
        while let Some((_, batch)) = self.waiting.pop_front_if(|(tick, _)| *tick < before) {
            self.reject_batch(batch, why);
        }
        while let Some(waiting) = self.changes.pop_front_if(|waiting| waiting.arrival_tick < before) {
            self.reject_change(waiting, why);
        }
    }

    pub(super) fn reject_in_flight(&mut self, why: RejectReason) {
        let (placed, forwarded) = self.pending.drain();
        for batch in placed {
            self.reject_appended(batch, why);
        }
        for sent in forwarded {
            self.reject_one(sent.ticket, sent.bytes, why);
        }
    }

    /// Rejects a batch's remaining callers, and releases the reservation of the whole batch.
    pub(super) fn reject_appended(&mut self, batch: AppendedBatch<S::Ticket>, why: RejectReason) {
        self.outcomes.release(batch.count - batch.callers.len(), 0);
        self.reject_all(batch.callers.into_iter().map(|caller| caller.ticket), batch.bytes, why);
    }

    pub(super) fn reject_batch(&mut self, batch: ProposalBatch<S::Ticket>, why: RejectReason) {
        let bytes = batch.bytes();
        self.reject_all(batch.into_callers().into_iter().map(|caller| caller.ticket), bytes, why);
    }

    pub(super) fn reject_change(&mut self, waiting: WaitingChange<S::Ticket>, why: RejectReason) {
        self.reject_one(waiting.ticket, waiting.change.context.len(), why);
    }

    /// Rejects the proposals that were removed from a batch, and returns the rest.
    pub(super) fn reject_removed(
        &mut self,
        filtered: Filtered<S::Ticket>,
        why: RejectReason,
    ) -> Option<ProposalBatch<S::Ticket>> {
        self.reject_all(filtered.removed, filtered.removed_bytes, why);
        filtered.kept
    }

    /// `bytes` is the reservation of all these proposals in the queue.
    pub(super) fn reject_all(
        &mut self,
        tickets: impl IntoIterator<Item = S::Ticket, IntoIter: ExactSizeIterator>,
        bytes: usize,
        why: RejectReason,
    ) {
        let tickets = tickets.into_iter();
        self.outcomes.release(tickets.len(), bytes);
        self.failed += tickets.len() as u64;
        self.outcomes.rejections.extend(tickets.map(|ticket| (ticket, why)));
    }

    pub(super) fn reject_one(&mut self, ticket: S::Ticket, bytes: usize, why: RejectReason) {
        self.reject_all([ticket], bytes, why);
    }

    /// A proposal for one term does not wait for another leader.
    pub(super) fn reject_term_bound(&mut self) {
        while let Some(at) = self.waiting.iter().position(|(_, batch)| batch.term().is_some()) {
            let (_, batch) = self.waiting.remove(at).expect("it was found there");
            self.reject_batch(batch, RejectReason::NotLeader);
        }
    }

    /// Rejects the proposals that the state machine cannot apply, and returns the rest.
    pub(super) fn reject_unknown(
        &mut self,
        batch: ProposalBatch<S::Ticket>,
        state: &dyn Inspect,
    ) -> Option<ProposalBatch<S::Ticket>> {
        let is_known = |proposal: &[u8]| !proposal.is_empty() && state.request_id(proposal).is_some();
        if batch.is_validated || batch.proposals().all(is_known) {
            return Some(batch);
        }
        let filtered = batch.retain(|proposal, _, _| is_known(proposal));
        self.reject_removed(filtered, RejectReason::Unknown)
    }

    /// The leader of `term` has no space for these proposals. Rule current-rejection: that says nothing about a
    /// proposal that was resent since.
    pub(super) fn reject_forwarded(&mut self, ids: &[u64], term: u64) {
        for &id in ids {
            if let Some(rejected) = self.pending.take_sent_by(id, term) {
                self.reject_one(rejected.ticket, rejected.bytes, RejectReason::NoSpace);
            }
        }
    }
}

/// Drops proposals whose callers have left, unless raft already has them. Those are not resent.
///
/// A cancellation is queued after its proposal, and a step takes all queued proposals. So the
/// proposal is in `waiting` by then, or it is too late. Waiting batches are filtered when they are staged, and once a
/// tick, so that many cancellations do not cost a pass each.
impl<S: ReplicatedState> Proposals<S> {
    /// Call this after the new proposals and membership changes have joined the waiting ones.
    pub(super) fn cancel(&mut self, callers: impl Iterator<Item = u128>, state: &State<S>) {
        self.canceled.extend(callers);
        for waiting in mem::take(&mut self.changes) {
            if self.is_canceled(&waiting.ticket, state) {
                self.reject_change(waiting, RejectReason::NoLeader);
            } else {
                self.changes.push_back(waiting);
            }
        }
    }

    fn is_canceled(&self, ticket: &S::Ticket, state: &State<S>) -> bool {
        state.caller_id(ticket).is_some_and(|caller| self.canceled.contains(&caller))
    }

    /// Rejects the canceled proposals, and returns the rest.
    pub(super) fn reject_canceled(
        &mut self,
        batch: ProposalBatch<S::Ticket>,
        state: &State<S>,
    ) -> Option<ProposalBatch<S::Ticket>> {
        if self.canceled.is_empty() || !batch.tickets().any(|ticket| self.is_canceled(ticket, state)) {
            return Some(batch);
        }
        let filtered = batch.retain(|_, _, ticket| !self.is_canceled(ticket, state));
        self.reject_removed(filtered, RejectReason::NoLeader)
    }

    /// Runs every tick.
    pub(super) fn purge_canceled(&mut self, state: &State<S>) {
        if self.canceled.is_empty() {
            return;
        }
        for (tick, batch) in mem::take(&mut self.waiting) {
            if let Some(kept) = self.reject_canceled(batch, state) {
                self.waiting.push_back((tick, kept));
            }
        }
        self.pending
            .forbid_resending(|ticket| state.caller_id(ticket).is_some_and(|id| self.canceled.contains(&id)));
        self.canceled.clear();
    }
}
