//! Which local callers wait for which entries.
//!
//! What was put into this leader's own log is known by its place: it is decided when that place is applied, or any place
//! before it with an entry of a later term. In a log terms never fall, so the entry can't follow there any more. What
//! was passed on to another leader is known by its id, wherever it turns up. It may get lost without a trace, so it is
//! given up after a while. Losing the leadership decides nothing: the new leader may well commit what the old one
//! proposed.

use std::collections::{BTreeMap, VecDeque};

use crate::packed::Caller;
use crate::state_machine::Position;

/// Entries that entered the log one after the other.
pub(crate) struct Flight<T> {
    /// Where the next caller's entry is.
    next: Position,
    pub(crate) callers: VecDeque<Caller<T>>,
    /// As reserved in the queue, until all of them are answered.
    pub(crate) count: usize,
    pub(crate) bytes: usize,
}

/// One that was passed on.
pub(crate) struct Forwarded<T> {
    pub(crate) ticket: T,
    pub(crate) bytes: usize,
    sent: Sent,
}

/// When something was passed on.
#[derive(Clone, Copy)]
pub(crate) struct Sent {
    pub(crate) tick: u64,
    pub(crate) term: u64,
}

pub(crate) struct Ledger<T> {
    /// By term, and within a term by index.
    placed: VecDeque<Flight<T>>,
    forwarded: BTreeMap<u64, Forwarded<T>>,
}

impl<T> Ledger<T> {
    pub(crate) fn new() -> Ledger<T> {
        Ledger { placed: VecDeque::new(), forwarded: BTreeMap::new() }
    }

    /// They are in the log from `first` on.
    pub(crate) fn placed(&mut self, first: Position, callers: VecDeque<Caller<T>>, bytes: usize) {
        self.placed.push_back(Flight { next: first, count: callers.len(), callers, bytes });
    }

    /// It is on its way to the leader. Whoever waits under the same id is given up.
    pub(crate) fn forwarded(&mut self, id: u64, ticket: T, bytes: usize, sent: Sent) -> Option<Forwarded<T>> {
        self.forwarded.insert(id, Forwarded { ticket, bytes, sent })
    }

    /// The entry at this place has been committed: who waits for it.
    pub(crate) fn arrived(&mut self, at: Position) -> Option<T> {
        let flight = self.placed.front_mut()?;
        if flight.next != at {
            return None;
        }
        flight.next.index += 1;
        flight.callers.pop_front().map(|caller| caller.ticket)
    }

    /// Whether an entry may be somebody's although its place says nothing.
    pub(crate) fn awaits_ids(&self) -> bool {
        !self.forwarded.is_empty()
    }

    /// An entry with this id has been committed.
    pub(crate) fn arrived_from_leader(&mut self, id: u64) -> Option<Forwarded<T>> {
        self.forwarded.remove(&id)
    }

    /// Entries of which every caller has got its answer.
    pub(crate) fn ended(&mut self) -> Option<Flight<T>> {
        self.placed.pop_front_if(|flight| flight.callers.is_empty())
    }

    /// Entries that can't be committed any more, now that this one is.
    pub(crate) fn overwritten(&mut self, at: Position) -> Option<Flight<T>> {
        self.placed.pop_front_if(|flight| flight.next.index < at.index || flight.next.term < at.term)
    }

    /// What was passed on so long ago that it may be lost.
    pub(crate) fn expired(&mut self, is_late: impl Fn(Sent) -> bool) -> Vec<Forwarded<T>> {
        self.forwarded
            .extract_if(.., |_, waiting| is_late(waiting.sent))
            .map(|(_, waiting)| waiting)
            .collect()
    }

    pub(crate) fn drain(&mut self) -> (VecDeque<Flight<T>>, Vec<Forwarded<T>>) {
        let forwarded = std::mem::take(&mut self.forwarded).into_values().collect();
        (std::mem::take(&mut self.placed), forwarded)
    }

    #[cfg(test)]
    pub(crate) fn is_empty(&self) -> bool {
        self.placed.is_empty() && self.forwarded.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::packed::Packed;
    use crate::proposer::Room;

    fn at(index: u64, term: u64) -> Position {
        Position { index, term }
    }

    fn callers(tickets: &[&'static str]) -> VecDeque<Caller<&'static str>> {
        let mut packed = Packed::new(0, VecDeque::new(), None);
        tickets.iter().for_each(|ticket| packed.push(&b"x"[..], *ticket, Room::Needs));
        packed.into_callers()
    }

    fn left(flight: Option<Flight<&'static str>>) -> Vec<&'static str> {
        flight.into_iter().flat_map(|flight| flight.callers).map(|caller| caller.ticket).collect()
    }

    #[test]
    fn every_caller_is_found_once_by_the_place_of_its_entry() {
        let mut ledger = Ledger::new();
        ledger.placed(at(5, 2), callers(&["a", "b", "c"]), 3);
        ledger.placed(at(8, 2), callers(&["d"]), 1);
        assert_eq!(ledger.arrived(at(4, 2)), None);
        assert_eq!(ledger.arrived(at(5, 2)), Some("a"));
        assert_eq!(ledger.arrived(at(5, 2)), None);
        assert!(ledger.overwritten(at(6, 2)).is_none() && ledger.ended().is_none());
        assert_eq!(ledger.arrived(at(6, 2)), Some("b"));
        assert_eq!(ledger.arrived(at(7, 2)), Some("c"));
        let ended = ledger.ended().unwrap();
        assert_eq!((ended.count, ended.bytes), (3, 3));
        assert_eq!(ledger.arrived(at(8, 2)), Some("d"));
        assert!(ledger.ended().is_some() && ledger.is_empty());
    }

    #[test]
    fn what_another_leader_replaced_is_given_up() {
        let mut ledger = Ledger::new();
        ledger.placed(at(5, 2), callers(&["a", "b"]), 2);
        ledger.placed(at(7, 2), callers(&["c"]), 1);
        // It leads again: the new entries are where the old ones were.
        ledger.placed(at(7, 4), callers(&["d"]), 1);
        assert_eq!(ledger.arrived(at(5, 2)), Some("a"));
        assert_eq!(left(ledger.overwritten(at(6, 3))), ["b"]);
        assert_eq!(left(ledger.overwritten(at(6, 3))), ["c"]);
        assert!(ledger.overwritten(at(6, 3)).is_none());
        assert_eq!(ledger.arrived(at(6, 3)), None);
        assert_eq!(ledger.arrived(at(7, 4)), Some("d"));
    }

    #[test]
    fn what_was_passed_on_is_known_by_its_id_or_given_up() {
        let mut ledger = Ledger::new();
        assert!(!ledger.awaits_ids());
        for (id, ticket) in [(77, "a"), (78, "b")] {
            assert!(ledger.forwarded(id, ticket, 1, Sent { tick: 30, term: 1 }).is_none());
        }
        assert!(ledger.awaits_ids() && ledger.arrived_from_leader(76).is_none());
        assert_eq!(ledger.arrived_from_leader(77).unwrap().ticket, "a");
        assert!(
            ledger.arrived_from_leader(77).is_none() && ledger.expired(|sent| sent.tick <= 29).is_empty()
        );
        assert_eq!(ledger.forwarded(78, "c", 1, Sent { tick: 40, term: 1 }).unwrap().ticket, "b");
        assert_eq!(ledger.expired(|sent| sent.tick <= 40)[0].ticket, "c");
        assert!(ledger.is_empty());
    }
}
