//! Callers whose proposals are not carried out here, and when they are told.

use super::Turns;
use crate::ledger::{Flight, Sent};
use crate::packed::Packed;
use crate::state_machine::{Refused, StateMachine};

impl<S: StateMachine> Turns<S> {
    /// At each tick: whoever has waited for too long, or for a leader that is gone.
    pub(super) fn expire(&mut self) {
        let before = self.tick.saturating_sub(self.patience);
        self.reads.expire(before);
        self.relay.expire(self.tick.saturating_sub(2 * self.election));
        if self.leadership.leader != 0 {
            self.led_until = self.tick;
        } else if self.tick - self.led_until > 2 * self.election {
            self.give_up_all(Refused::LeaderChanged);
        }
        // Once an entry of a later term is applied, only a former leader that passes it on can still bring it, and does so at once.
        let is_overtaken =
            |sent: Sent| sent.term < self.applied.term && sent.tick + self.election <= self.tick;
        for lost in self.ledger.expired(|sent| sent.tick < before || is_overtaken(sent)) {
            self.refuse_one(lost.ticket, lost.bytes, Refused::LeaderChanged);
        }
        while self.leaderless.front().is_some_and(|(came, _)| *came < before) {
            let (_, packed) = self.leaderless.pop_front().expect("looked at just now");
            self.refuse_packed(packed, Refused::NoLeader);
        }
        while !self.node.takes_proposals() && self.changes.front().is_some_and(|(came, ..)| *came < before) {
            let (_, change, ticket) = self.changes.pop_front().expect("looked at just now");
            self.refuse_one(ticket, change.context.len(), Refused::NoLeader);
        }
    }

    /// All whose proposals are in the log or on their way to the leader.
    pub(super) fn give_up_all(&mut self, why: Refused) {
        let (placed, forwarded) = self.ledger.drain();
        for flight in placed {
            self.refuse_flight(flight, why);
        }
        for sent in forwarded {
            self.refuse_one(sent.ticket, sent.bytes, why);
        }
    }

    /// All that are left of a flight: of those who had their answers the queue hears now, too.
    pub(super) fn refuse_flight(&mut self, flight: Flight<S::Ticket>, why: Refused) {
        self.queue.release(flight.count - flight.callers.len(), 0);
        self.refuse_all(flight.callers.into_iter().map(|caller| caller.ticket), flight.bytes, why);
    }

    pub(super) fn refuse_packed(&mut self, packed: Packed<S::Ticket>, why: Refused) {
        let bytes = packed.bytes();
        self.refuse_all(packed.into_callers().into_iter().map(|caller| caller.ticket), bytes, why);
    }

    pub(super) fn refuse_all(
        &mut self,
        tickets: impl IntoIterator<Item = S::Ticket, IntoIter: ExactSizeIterator>,
        bytes: usize,
        why: Refused,
    ) {
        let tickets = tickets.into_iter();
        self.dirty = true;
        self.queue.release(tickets.len(), bytes);
        self.failed += tickets.len() as u64;
        tickets.for_each(|ticket| self.state.refused(ticket, why));
    }

    pub(super) fn refuse_one(&mut self, ticket: S::Ticket, bytes: usize, why: Refused) {
        self.dirty = true;
        self.queue.release(1, bytes);
        self.failed += 1;
        self.state.refused(ticket, why);
    }
}
