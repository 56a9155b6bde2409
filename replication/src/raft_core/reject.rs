//! Rejects proposals that time out or cannot be completed.

use std::mem;

use super::RaftCore;
use crate::proposals::batch::ProposalBatch;
use crate::proposals::pending::{AppendedBatch, SentAt};
use crate::state_machine::{RejectReason, ReplicatedState};

impl<S: ReplicatedState> RaftCore<S> {
    /// Rejects requests that have waited too long, or for a leader that is gone. Runs every tick.
    pub(super) fn expire(&mut self) {
        let before = self.tick.saturating_sub(self.request_timeout);
        self.reads.expire(before);
        self.relay.expire(self.tick.saturating_sub(2 * self.election_ticks));
        if self.leadership.leader != 0 {
            self.last_leader_tick = self.tick;
        } else if self.tick - self.last_leader_tick > 2 * self.election_ticks {
            self.reject_in_flight(RejectReason::LeaderChanged);
        }
        // After a later term's entry, only the old leader can forward an unbound proposal, and it does so at once.
        let is_superseded =
            |sent: SentAt| sent.term < self.applied.term && sent.tick + self.election_ticks <= self.tick;
        for lost in self.pending.take_expired(|sent| sent.tick < before || is_superseded(sent)) {
            self.reject_one(lost.ticket, lost.bytes, RejectReason::LeaderChanged);
        }
        while !self.accepts_proposals()
            && let Some((_, batch)) = self.waiting.pop_front_if(|(arrived_at, _)| *arrived_at < before)
        {
            self.reject_batch(batch, RejectReason::NoLeader);
        }
        while !self.accepts_proposals()
            && let Some((_, change, ticket)) = self.changes.pop_front_if(|(tick, ..)| *tick < before)
        {
            self.reject_one(ticket, change.context.len(), RejectReason::NoLeader);
        }
    }

    /// Rejects all proposals and reads. A proposal in flight may still be applied, so it never gets `NoLeader`.
    pub(super) fn reject_callers(&mut self, why: RejectReason) {
        self.reject_in_flight(if why == RejectReason::NoLeader { RejectReason::LeaderChanged } else { why });
        self.retry_without_room();
        for (_, batch) in mem::take(&mut self.waiting) {
            self.reject_batch(batch, why);
        }
        for (_, change, ticket) in mem::take(&mut self.changes) {
            self.reject_one(ticket, change.context.len(), why);
        }
        self.reads.reject_all(why);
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
        self.apply.notices.release(batch.count - batch.callers.len(), 0);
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
        self.apply.notices.release(tickets.len(), bytes);
        self.failed += tickets.len() as u64;
        self.apply.notices.rejections.extend(tickets.map(|ticket| (ticket, why)));
    }

    pub(super) fn reject_one(&mut self, ticket: S::Ticket, bytes: usize, why: RejectReason) {
        self.reject_all([ticket], bytes, why);
    }
}
