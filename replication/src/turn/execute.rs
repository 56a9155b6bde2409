//! What the node wants done: entries become durable and are applied, messages leave, and everybody hears of it in that
//! order.

use std::mem;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use mutants::{Mutant, mutated};

use super::Turns;
use crate::Error;
use crate::former::{self, Batch};
use crate::membership::MembershipChange;
use crate::ready::{Output, Persist};
use crate::state_machine::{Leadership, Position, Progress, Refused, StateMachine};
use crate::storage::is_without_space;
use crate::transport::{Entry, EntryKind};

/// What a dozen puts have: fewer are applied in the time it takes to begin a write and to wait for it.
const AHEAD_BYTES: usize = 4096;

impl<S: StateMachine> Turns<S> {
    /// Carries out what the node wants until there is nothing, or until enough was applied for one turn.
    pub(super) fn work(&mut self) -> Result<(), Error> {
        let mut applied_bytes = 0;
        while let Some(output) = self.unstored.take().or_else(|| self.node.ready()) {
            applied_bytes += self.carry_out(output)?;
            if self.unstored.is_some() {
                break;
            }
            self.node.campaign_if_alone();
            if applied_bytes >= self.limits.committed_bytes_per_turn {
                break;
            }
        }
        Ok(())
    }

    /// Returns the bytes of the entries applied.
    pub(super) fn carry_out(&mut self, mut output: Output) -> Result<u64, Error> {
        if let Some(leadership) = output.leadership.take() {
            self.tell_leadership(leadership);
        }
        if !output.send.is_empty() {
            self.transport.send(mem::take(&mut output.send));
        }
        self.snapshots.append(&mut output.snapshots);
        for outcome in output.reads.drain(..) {
            self.reads.ended(outcome);
        }
        let bytes = output.committed.iter().map(|entry| entry.data.len() as u64).sum();
        let entries = mem::take(&mut output.persist.entries);
        let (first, count) = (entries.first().map_or(0, |entry| entry.index), entries.len());
        let goes_ahead = self.goes_ahead(&entries);
        if count > 0 {
            self.state.log_begins();
        }
        let persist = Persist { entries, ..output.persist };
        let persisted = if goes_ahead {
            self.go_ahead(persist)
        } else if count > 0 && !self.node.is_sole_voter() && !output.changes_membership() {
            self.answer_while_writing(persist, &output.committed)
        } else {
            self.storage.persist(persist)
        };
        if is_without_space(&persisted) {
            if count > 0 {
                output.persist.entries = self.node.entries_again(first, count);
            }
            self.unstored = Some(output);
            return Ok(0);
        }
        persisted?;
        self.node.persisted(output.number);
        self.state.log_written();
        if !output.send_after.is_empty() {
            self.transport.send(output.send_after);
        }
        let last = output.committed.last().map(|entry| entry.index);
        for entry in output.committed {
            // Else it was applied during a write.
            if entry.index > self.applied.index {
                self.apply(entry)?;
            }
        }
        if let Some(last) = last {
            self.node.applied(last);
        }
        Ok(bytes)
    }

    /// What is committed was written before, so its callers need not wait for this write. A follower stops applying when
    /// the write has ended: the leader waits for that.
    fn answer_while_writing(&mut self, persist: Persist, committed: &[Entry]) -> Result<(), Error> {
        if committed.is_empty() {
            self.publish();
            return self.storage.persist(persist);
        }
        self.storage.begin(persist)?;
        for entry in committed {
            if !self.storage.is_writing()? && !self.leadership.is_leader {
                return self.storage.finish();
            }
            if entry.index > self.applied.index {
                self.apply(entry.clone())?;
            }
        }
        self.publish();
        self.storage.finish()
    }

    /// Whether these entries are applied while they are written: they are committed as soon as they are durable here, whatever
    /// comes, and there is enough in them to be worth it.
    fn goes_ahead(&self, entries: &[Entry]) -> bool {
        let bytes = || entries.iter().map(|entry| entry.data.len()).sum::<usize>();
        self.node.is_sole_voter()
            && (bytes() >= AHEAD_BYTES || mutated(Mutant::AnsweredBeforeDurable))
            && self.node.applied_in_term()
            && entries.first().is_some_and(|first| first.index == self.applied.index + 1)
            && entries.iter().all(|entry| entry.kind == EntryKind::Proposal && !entry.data.is_empty())
    }

    /// Applies entries while they are written. Where there was no room for them, some may have been applied all the same.
    fn go_ahead(&mut self, persist: Persist) -> Result<(), Error> {
        self.storage.begin(persist)?.into_iter().try_for_each(|entry| self.apply(entry))?;
        if mutated(Mutant::AnsweredBeforeDurable) {
            self.publish();
        }
        self.storage.finish()
    }

    pub(super) fn tell_leadership(&mut self, leadership: Leadership) {
        if !leadership.is_leader {
            self.local_reads.permit(false);
        }
        if leadership.leader != 0 && leadership.leader != self.leadership.leader {
            self.status.cells().leader_changes.fetch_add(1, Ordering::Relaxed);
        }
        self.leadership = leadership;
        self.state.leadership(leadership);
        self.dirty = true;
    }

    fn apply(&mut self, entry: Entry) -> Result<(), Error> {
        let at = Position { index: entry.index, term: entry.term };
        assert_eq!(at.index, self.applied.index + 1, "entries are applied one after the other");
        while let Some(flight) = self.ledger.overwritten(at) {
            self.refuse_flight(flight, Refused::Overwritten);
        }
        match entry.kind {
            EntryKind::Proposal if entry.data.is_empty() => self.state.applied_empty(at),
            EntryKind::Proposal => self.apply_proposal(at, entry.data)?,
            EntryKind::Membership => self.apply_change(at, MembershipChange::decode(&entry.data)?),
            EntryKind::FormerProposals => self.apply_former(at, entry.data)?,
            EntryKind::FormerMembership => self.apply_change(at, former::decode_change(&entry.data)?),
        }
        self.applied = at;
        self.dirty = true;
        if let Some(flight) = self.ledger.ended() {
            self.queue.release(flight.count, flight.bytes);
            if self.spare_callers.len() < 4 {
                self.spare_callers.push(flight.callers);
            }
        }
        Ok(())
    }

    fn apply_proposal(&mut self, at: Position, proposal: Bytes) -> Result<(), Error> {
        if at.index > self.node.commit() {
            self.await_log_for(&proposal)?;
        }
        let ticket = self.ticket_of(at, |state| state.identify(&proposal));
        self.state.apply(at, proposal, ticket);
        self.proposals_applied += 1;
        Ok(())
    }

    /// Whoever waits for the entry. Only one that came by way of another leader is asked for its id.
    fn ticket_of(&mut self, at: Position, id: impl FnOnce(&S) -> Option<u64>) -> Option<S::Ticket> {
        let ticket = self.ledger.arrived(at);
        if ticket.is_some() || !self.ledger.awaits_ids() {
            return ticket;
        }
        let forwarded = self.ledger.arrived_from_leader(id(&self.state)?)?;
        self.queue.release(1, forwarded.bytes);
        Some(forwarded.ticket)
    }

    /// Nobody waits for any of them: they are from before this start.
    fn apply_former(&mut self, at: Position, data: Bytes) -> Result<(), Error> {
        for proposal in Batch::decode(data)? {
            self.state.apply(at, proposal, None);
            self.proposals_applied += 1;
        }
        Ok(())
    }

    /// What others would see at once must be durable before.
    fn await_log_for(&mut self, proposal: &Bytes) -> Result<(), Error> {
        if self.storage.is_writing()? && !self.state.may_go_ahead(proposal) {
            self.storage.finish()?;
            self.state.log_written();
        }
        Ok(())
    }

    fn apply_change(&mut self, at: Position, change: MembershipChange) {
        // From here on somebody else may have a say.
        self.local_reads.permit(false);
        let admitted = self.state.admits(&change);
        let membership = if admitted {
            self.node.apply_membership(&change).clone()
        } else {
            self.node.membership().clone()
        };
        self.members_changed = true;
        let ticket = self.ticket_of(at, |_| Some(change.id));
        self.state.apply_membership(at, change, membership.encode(), ticket);
        self.proposals_applied += 1;
    }

    /// First the state becomes visible, then callers and readers hear of it.
    pub(super) fn publish(&mut self) {
        if mem::take(&mut self.dirty) {
            let progress =
                Progress { commit: self.node.commit(), applied: self.applied.index, term: self.node.term() };
            let cells = self.status.cells();
            cells.proposals_applied.store(self.proposals_applied, Ordering::Relaxed);
            cells.commit.store(progress.commit, Ordering::Release);
            cells.is_learner.store(self.node.membership().learners.contains(&self.id), Ordering::Release);
            self.state.end_batch(progress);
            // The last other member may have shown all that was committed before it left.
            let is_newest = self.local_reads.permitted() || progress.applied >= progress.commit;
            self.local_reads.permit(self.node.is_alone() && self.node.applied_in_term() && is_newest);
            cells.applied.store(self.applied.index, Ordering::Release);
            self.published = true;
        }
        if mem::take(&mut self.members_changed) {
            self.transport.members(&self.node.membership().members());
        }
        self.reads.published(self.applied.index);
    }
}
