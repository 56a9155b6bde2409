//! Drops proposals whose callers have left, unless raft already has them. Those are not resent.
//!
//! A cancellation is queued after its proposal, and a step takes all queued proposals. So the
//! proposal is in `waiting` by then, or it is too late. Waiting batches are filtered when they are staged, and once a
//! tick, so that many cancellations do not cost a pass each.

use std::mem;

use entries::{RejectReason, ReplicatedState};

use super::proposals::Proposals;
use super::state::State;
use crate::proposals::batch::ProposalBatch;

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
