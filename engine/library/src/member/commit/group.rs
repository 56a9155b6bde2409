//! The requests of the current round, from their admission to their responses.

use std::collections::VecDeque;

use base::thresholds::crossed;
use entries::Position;
use state::space::write_cost::WriteCost;

use crate::member::machine::Machine;
use crate::member::request::NewEntry;
use crate::member::ticket::{Outcome, Ticket};
use crate::member::{Error, Response};
use crate::thresholds::LOOKUP_ENTRIES;

/// Dropping it fails the requests that have no response yet.
#[derive(Default)]
pub(super) struct Group {
    /// In the order of the log.
    unapplied: VecDeque<Unapplied>,
    /// The requests that are applied or have no entry. They wait until the group is published.
    finished: Vec<(Ticket, Outcome)>,
    entry_bytes: u64,
    /// About what its entries need in memory and in the database.
    pub(super) cost: WriteCost,
    /// See [`engine::Store::ample_bytes`]. `None` until an entry of this group needs it.
    pub(super) ample_bytes: Option<u64>,
    /// The round must sync the log before it responds.
    pub(super) must_sync: bool,
    forbids_early_apply: bool,
}

struct Unapplied {
    at: Position,
    entry: NewEntry,
    ticket: Ticket,
}

impl Group {
    /// The size of its entries, applied or not.
    pub(super) fn entry_bytes(&self) -> u64 {
        self.entry_bytes
    }

    pub(super) fn has_unapplied(&self) -> bool {
        !self.unapplied.is_empty()
    }

    /// Whether it has an entry that must not be applied before it is durable.
    pub(super) fn forbids_early_apply(&self) -> bool {
        self.forbids_early_apply
    }

    /// Adds a request whose entry has the position `at` in the log.
    pub(super) fn add_entry(&mut self, at: Position, entry: NewEntry, ticket: Ticket) {
        self.entry_bytes += entry.data.len() as u64;
        if entry.forbids_early_apply() {
            self.forbids_early_apply = true;
            self.must_sync = true;
        }
        self.unapplied.push_back(Unapplied { at, entry, ticket });
    }

    /// Adds a request that needs no entry.
    pub(super) fn add_finished(&mut self, ticket: Ticket, outcome: Outcome) {
        self.finished.push((ticket, outcome));
    }

    /// Applies the entries that are not applied yet, and keeps their responses.
    pub(super) fn apply(&mut self, machine: &mut Machine) -> Result<(), Error> {
        let mut applied = 0_usize;
        while !self.unapplied.is_empty() {
            if applied.is_multiple_of(LOOKUP_ENTRIES.get()) {
                if applied > 0 {
                    crossed!(LOOKUP_ENTRIES);
                }
                let following = self.unapplied.iter().take(LOOKUP_ENTRIES.get());
                machine.state.prepare_writes(following.map(|unapplied| &unapplied.entry.data[..]));
            }
            applied += 1;

            let next = &self.unapplied[0];
            // The ticket stays in the group meanwhile, so after an error it fails only once the member is poisoned.
            let result = machine.apply(next.at, &next.entry.data, next.entry.caller())?;
            let result =
                result.map(|response| Response { expired_keys: next.entry.expired_keys, ..response });
            let ticket = self.unapplied.pop_front().expect("the entry has just been applied").ticket;
            self.add_finished(ticket, Outcome::Applied(result));
        }
        Ok(())
    }

    /// Gives each caller its outcome, which leaves the group empty. The entries must be published.
    pub(super) fn respond(&mut self) {
        assert!(self.unapplied.is_empty(), "a group is applied before it is answered");
        self.entry_bytes = 0;
        self.cost = WriteCost::default();
        self.ample_bytes = None;
        self.forbids_early_apply = false;
        for (ticket, outcome) in self.finished.drain(..) {
            ticket.complete(outcome);
        }
    }
}
