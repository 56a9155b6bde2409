//! What comes in: proposals and changes become entries, as far as there is a leader and room for them.

use std::mem;
use std::sync::atomic::Ordering;

use mutants::{Mutant, mutated};

use super::{Staged, Turns};
use crate::Error;
use crate::ledger::Sent;
use crate::node::Placed;
use crate::packed::{Caller, ENTRY_OVERHEAD, Packed};
use crate::proposer::Room;
use crate::space::{self, Admits};
use crate::state_machine::{Refused, StateMachine};

impl<S: StateMachine> Turns<S> {
    pub(super) fn takes(&mut self, bytes: usize) -> Result<bool, Error> {
        self.space.takes(&mut self.storage, space::held(&self.node), bytes)
    }

    /// Everything that may enter the log in this turn, in one proposal.
    pub(super) fn propose(&mut self, new: impl Iterator<Item = Packed<S::Ticket>>) -> Result<(), Error> {
        if self.node.takes_proposals() {
            self.stage_waiting()?;
        }
        for packed in new {
            let waits = !self.node.takes_proposals() || !self.leaderless.is_empty();
            if waits && packed.term().is_none() {
                self.leaderless.push_back((self.tick, packed));
            } else {
                self.stage(packed)?;
            }
        }
        if self.can_relay() {
            self.stage_relayed()?;
        }
        self.propose_staged();
        self.propose_change()
    }

    pub(super) fn can_relay(&self) -> bool {
        self.relay.has_proposals()
            && self.node.takes_proposals()
            && !self.log_damaged
            && !self.state.is_full()
    }

    pub(super) fn can_change(&self) -> bool {
        let waits = !self.changes.is_empty() || self.relay.has_changes();
        waits && self.node.takes_proposals() && self.node.may_change_membership()
    }

    /// Behind this member's own, whose callers are known by their places.
    fn stage_relayed(&mut self) -> Result<(), Error> {
        let (entries, bytes) = self.relay.take_proposals(self.limits.batch_bytes);
        let admits = match self.node.is_leader() {
            true if bytes as u64 > self.storage.append_bytes() => Admits::Nothing,
            true => self.space.admits(&mut self.storage, space::held(&self.node), bytes)?,
            false => Admits::Everything,
        };
        for entry in entries {
            match admits {
                Admits::Everything => self.node.stage(entry.data),
                Admits::WhatFrees if self.state.room(&entry.data) == Room::Frees => {
                    self.node.stage(entry.data)
                }
                _ => _ = self.status.cells().messages_dropped.fetch_add(1, Ordering::Relaxed),
            }
        }
        Ok(())
    }

    /// What came while there was no leader, as much of it as belongs into one turn.
    fn stage_waiting(&mut self) -> Result<(), Error> {
        let mut bytes = 0;
        while let Some((_, packed)) = self.leaderless.pop_front_if(|(_, packed)| {
            let first = bytes == 0;
            bytes += packed.size();
            first || bytes <= self.limits.batch_bytes
        }) {
            self.stage(packed)?;
        }
        Ok(())
    }

    fn stage(&mut self, packed: Packed<S::Ticket>) -> Result<(), Error> {
        let Some(packed) = self.known(packed) else { return Ok(()) };
        if packed.term().is_some_and(|term| !self.node.is_leader() || self.node.term() != term)
            && !mutated(Mutant::FormerLeaderRevokes)
        {
            self.refuse_packed(packed, Refused::NotLeader);
            return Ok(());
        }
        let Some(packed) = self.admit(packed)? else { return Ok(()) };
        let bytes = packed.bytes();
        let ids = match self.node.is_leader() {
            true => Vec::new(),
            false => {
                let id = |proposal| self.state.identify(proposal).expect("only known ones are left");
                packed.proposals().map(id).collect()
            }
        };
        let callers = packed.unpack(|proposal| self.node.stage(proposal));
        self.staged.push(Staged { callers, bytes, ids });
        Ok(())
    }

    /// Without what the state machine would not know how to apply.
    fn known(&mut self, packed: Packed<S::Ticket>) -> Option<Packed<S::Ticket>> {
        let state = &self.state;
        let is_known = |proposal: &[u8]| !proposal.is_empty() && state.identify(proposal).is_some();
        if packed.proposals().all(is_known) {
            return Some(packed);
        }
        let (kept, gone, bytes) = packed.retain(|proposal, _| is_known(proposal));
        self.refuse_all(gone, bytes, Refused::Unknown);
        kept
    }

    /// What of it the log has room for.
    fn admit(&mut self, packed: Packed<S::Ticket>) -> Result<Option<Packed<S::Ticket>>, Error> {
        if self.log_damaged {
            self.refuse_packed(packed, Refused::LogDamaged);
            return Ok(None);
        }
        let held = space::held(&self.node);
        match self.space.admits(&mut self.storage, held, packed.size())? {
            Admits::Everything => return Ok(Some(packed)),
            Admits::WhatFrees => {
                let (kept, gone, bytes) = packed.retain(|_, room| room == Room::Frees);
                self.refuse_all(gone, bytes, Refused::NoSpace);
                self.note_space();
                return Ok(kept);
            }
            Admits::Nothing => self.refuse_packed(packed, Refused::NoSpace),
        }
        self.note_space();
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
                Ok(Placed::Here(first)) => {
                    let count = callers.len() as u64;
                    self.ledger.placed(*first, callers, bytes);
                    first.index += count;
                }
                Ok(Placed::Forwarded) => {
                    for (id, caller) in ids.into_iter().zip(callers) {
                        self.forwarded(id, caller.length(), caller.ticket);
                    }
                }
                Err(why) => self.refuse_all(callers.into_iter().map(|caller| caller.ticket), bytes, *why),
            }
        }
        self.staged = staged;
    }

    fn forwarded(&mut self, id: u64, bytes: usize, ticket: S::Ticket) {
        let sent = Sent { tick: self.tick, term: self.node.term() };
        if let Some(former) = self.ledger.forwarded(id, ticket, bytes, sent) {
            self.refuse_one(former.ticket, former.bytes, Refused::LeaderChanged);
        }
    }

    fn propose_change(&mut self) -> Result<(), Error> {
        if !self.can_change() {
            return Ok(());
        }
        let Some((_, change, ticket)) = self.changes.pop_front() else { return self.relay_change() };
        let bytes = change.context.len();
        if self.log_damaged {
            self.refuse_one(ticket, bytes, Refused::LogDamaged);
            return Ok(());
        }
        if !self.takes(bytes + ENTRY_OVERHEAD)? {
            self.refuse_one(ticket, bytes, Refused::NoSpace);
            return Ok(());
        }
        match self.node.propose_membership(&change) {
            Ok(Placed::Here(at)) => self.ledger.placed(at, [Caller::new(ticket, bytes)].into(), bytes),
            Ok(Placed::Forwarded) => self.forwarded(change.id, bytes, ticket),
            Err(why) => self.refuse_one(ticket, bytes, why),
        }
        Ok(())
    }

    fn relay_change(&mut self) -> Result<(), Error> {
        let Some(entry) = self.relay.take_change() else { return Ok(()) };
        if self.log_damaged
            || !self.takes(entry.size())?
            || self.node.propose_encoded_change(entry.data).is_err()
        {
            self.status.cells().messages_dropped.fetch_add(1, Ordering::Relaxed);
        }
        Ok(())
    }

    /// What the log's own thread does now and then, for a log that has none.
    pub(crate) fn retry_space(&mut self) -> Result<(), Error> {
        if self.storage.is_refused_space() {
            self.storage.await_space()?;
        }
        Ok(())
    }

    /// From here on callers are refused at once, or let in again.
    pub(super) fn note_space(&mut self) {
        let tight = self.space.look(&self.storage);
        if tight != self.queue.is_tight() {
            self.queue.set_tight(tight);
            match tight {
                true => tracing::warn!(
                    cause = self.storage.why_no_room().as_deref().unwrap_or("it is being tried again"),
                    "no space left for the log: only what frees space is taken"
                ),
                false => tracing::info!("there is space for the log again"),
            }
        }
    }
}
