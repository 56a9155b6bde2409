//! Applies committed entries to the state machine and publishes the result.

use std::mem;
use std::sync::atomic::Ordering;

use super::RaftCore;
use crate::entry::{Entry, EntryKind, Position};
use crate::error::Error;
use crate::format_v1::{self, BatchV1};
use crate::membership::MembershipChange;
use crate::state_machine::{Leadership, Progress, RejectReason, ReplicatedState};
use bytes::Bytes;

impl<S: ReplicatedState> RaftCore<S> {
    pub(super) fn on_leadership_change(&mut self, leadership: Leadership) {
        if !leadership.is_leader {
            self.local_reads.permit(false);
        }
        if leadership.leader != 0 && leadership.leader != self.leadership.leader {
            self.status.cells().leader_changes.fetch_add(1, Ordering::Relaxed);
        }
        if leadership.leader != 0 && !leadership.is_leader {
            self.quorum_space.forget_followers();
        }
        self.leadership = leadership;
        self.state.leadership_changed(leadership);
        self.dirty = true;
    }

    pub(super) fn apply(&mut self, entry: Entry) -> Result<(), Error> {
        let at = Position { index: entry.index, term: entry.term };
        assert_eq!(at.index, self.applied.index + 1, "entries are applied in order");
        while let Some(batch) = self.pending.pop_overwritten(at) {
            self.reject_appended(batch, RejectReason::Overwritten);
        }
        match entry.kind {
            EntryKind::Proposal if entry.data.is_empty() => self.state.apply_empty(at),
            EntryKind::Proposal => self.apply_proposal(at, entry.data)?,
            EntryKind::Membership => self.apply_change(at, MembershipChange::decode(&entry.data)?),
            EntryKind::FormerProposals => self.apply_batch_v1(at, entry.data)?,
            EntryKind::FormerMembership => self.apply_change(at, format_v1::decode_change(&entry.data)?),
        }
        self.applied = at;
        self.dirty = true;
        if let Some(batch) = self.pending.pop_completed() {
            self.queue.release(batch.count, batch.bytes);
            if self.spare_callers.len() < 4 {
                self.spare_callers.push(batch.callers);
            }
        }
        Ok(())
    }

    fn apply_proposal(&mut self, at: Position, proposal: Bytes) -> Result<(), Error> {
        if at.index > self.node.commit() {
            self.await_log_for(&proposal)?;
        }
        let ticket = self.take_ticket(at, |state| state.request_id(&proposal));
        self.state.apply_proposal(at, proposal, ticket);
        self.proposals_applied += 1;
        Ok(())
    }

    /// Takes the ticket of the entry's caller. Decodes the request ID only while forwarded proposals are pending.
    fn take_ticket(&mut self, at: Position, id: impl FnOnce(&S) -> Option<u64>) -> Option<S::Ticket> {
        let ticket = self.pending.take_by_position(at);
        if ticket.is_some() || !self.pending.has_forwarded() {
            return ticket;
        }
        let forwarded = self.pending.take_by_id(id(&self.state)?)?;
        self.queue.release(1, forwarded.bytes);
        Some(forwarded.ticket)
    }

    /// These entries predate this process, so no caller waits for them.
    fn apply_batch_v1(&mut self, at: Position, data: Bytes) -> Result<(), Error> {
        for proposal in BatchV1::decode(data)? {
            self.state.apply_proposal(at, proposal, None);
            self.proposals_applied += 1;
        }
        Ok(())
    }

    fn apply_change(&mut self, at: Position, change: MembershipChange) {
        // From now on another member may acknowledge writes.
        self.local_reads.permit(false);
        if self.state.is_valid_conf_change(&change) {
            self.node.apply_membership(&change);
        }
        self.members_changed = true;
        let ticket = self.take_ticket(at, |_| Some(change.id));
        self.state.apply_conf_change(at, change, self.node.membership().encode(), ticket);
        self.proposals_applied += 1;
    }

    /// Makes the state visible, then responds to callers and readers.
    pub(super) fn publish(&mut self) {
        if mem::take(&mut self.dirty) {
            let progress =
                Progress { commit: self.node.commit(), applied: self.applied.index, term: self.node.term() };
            let cells = self.status.cells();
            cells.proposals_applied.store(self.proposals_applied, Ordering::Relaxed);
            cells.commit.store(progress.commit, Ordering::Release);
            cells.is_learner.store(self.node.membership().learners.contains(&self.id), Ordering::Release);
            self.state.publish_batch(progress);
            // The member just removed may have served any committed entry.
            let is_newest = self.local_reads.permitted() || progress.applied >= progress.commit;
            self.local_reads.permit(self.node.is_alone() && self.node.applied_in_term() && is_newest);
            cells.applied.store(self.applied.index, Ordering::Release);
            self.published = true;
        }
        if mem::take(&mut self.members_changed) {
            self.quorum_space.retain_voters(&self.node.membership().voters);
            self.transport.members(&self.node.membership().members());
        }
        self.reads.published(self.applied.index);
    }
}
