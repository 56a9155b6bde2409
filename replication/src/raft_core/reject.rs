//! Callers whose proposals are not carried out here, and when they are told.

use super::RaftCore;
use crate::proposals::batch::ProposalBatch;
use crate::proposals::pending::{AppendedBatch, SentAt};
use crate::state_machine::{RejectReason, ReplicatedState};

impl<S: ReplicatedState> RaftCore<S> {
    /// At each tick: whoever has waited for too long, or for a leader that is gone.
    pub(super) fn expire(&mut self) {
        let before = self.tick.saturating_sub(self.request_timeout);
        self.reads.expire(before);
        self.relay.expire(self.tick.saturating_sub(2 * self.election_ticks));
        if self.leadership.leader != 0 {
            self.last_leader_tick = self.tick;
        } else if self.tick - self.last_leader_tick > 2 * self.election_ticks {
            self.reject_in_flight(RejectReason::LeaderChanged);
        }
        // Once an entry of a later term is applied, only a former leader that passes it on can still bring it, and does so at once.
        let is_superseded =
            |sent: SentAt| sent.term < self.applied.term && sent.tick + self.election_ticks <= self.tick;
        for lost in self.pending.take_expired(|sent| sent.tick < before || is_superseded(sent)) {
            self.reject_one(lost.ticket, lost.bytes, RejectReason::LeaderChanged);
        }
        while self.leaderless.front().is_some_and(|(arrived_at, _)| *arrived_at < before) {
            let (_, batch) = self.leaderless.pop_front().expect("looked at just now");
            self.reject_batch(batch, RejectReason::NoLeader);
        }
        while !self.node.accepts_proposals()
            && self.changes.front().is_some_and(|(arrived_at, ..)| *arrived_at < before)
        {
            let (_, change, ticket) = self.changes.pop_front().expect("looked at just now");
            self.reject_one(ticket, change.context.len(), RejectReason::NoLeader);
        }
    }

    /// All whose proposals are in the log or on their way to the leader.
    pub(super) fn reject_in_flight(&mut self, why: RejectReason) {
        let (placed, forwarded) = self.pending.drain();
        for batch in placed {
            self.reject_appended(batch, why);
        }
        for sent in forwarded {
            self.reject_one(sent.ticket, sent.bytes, why);
        }
    }

    /// All that are left of a flight: of those who had their answers the queue hears now, too.
    pub(super) fn reject_appended(&mut self, batch: AppendedBatch<S::Ticket>, why: RejectReason) {
        self.queue.release(batch.count - batch.callers.len(), 0);
        self.reject_all(batch.callers.into_iter().map(|caller| caller.ticket), batch.bytes, why);
    }

    pub(super) fn reject_batch(&mut self, batch: ProposalBatch<S::Ticket>, why: RejectReason) {
        let bytes = batch.bytes();
        self.reject_all(batch.into_callers().into_iter().map(|caller| caller.ticket), bytes, why);
    }

    pub(super) fn reject_all(
        &mut self,
        tickets: impl IntoIterator<Item = S::Ticket, IntoIter: ExactSizeIterator>,
        bytes: usize,
        why: RejectReason,
    ) {
        let tickets = tickets.into_iter();
        self.dirty = true;
        self.queue.release(tickets.len(), bytes);
        self.failed += tickets.len() as u64;
        tickets.for_each(|ticket| self.state.reject(ticket, why));
    }

    pub(super) fn reject_one(&mut self, ticket: S::Ticket, bytes: usize, why: RejectReason) {
        self.dirty = true;
        self.queue.release(1, bytes);
        self.failed += 1;
        self.state.reject(ticket, why);
    }
}
