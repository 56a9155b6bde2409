//! Carries requests in flight across a change of leader. A proposal is sent again only when it can never commit.
//!
//! | rule | what it says |
//! |---|---|
//! | bind-to-term | A follower that has a notice from its leader sends proposals with that leader's term. |
//! | append-in-bound-term | Only the leader of exactly that term appends such a proposal, and no member forwards it. |
//! | resend-after-later-term | Terms never decrease along the log. So a bound proposal that is not among the committed entries before the first one of a later term never commits, and is resent. So is a leader's own proposal whose entry was replaced. |
//! | no-resend-after-snapshot | A snapshot may include the proposal, so it fails all that are in flight (`snapshots.rs`). |
//! | current-rejection | An earlier leader's rejection does not count for a proposal that was resent (`forward.rs`). |
//! | resend-within-deadline | Nothing is resent after its caller has left or the request timeout has passed. |
//! | repeat-reads | A read that the change has interrupted asks the next leader. |
//!
//! A delayed copy is also harmless at another program that has taken over the leader's address. etcd ignores one of an
//! earlier term, and in the same term it has no other leader.
//!
//! Proposals to an etcd leader and membership changes are not bound. They fail with `LeaderChanged` (`reject.rs`).

use std::collections::VecDeque;

use entries::{Inspect, Leadership, RejectReason, ReplicatedState};

use super::proposals::Proposals;
use crate::clock::Clock;
use crate::proposals::{AppendedBatch, Forwarded, Original, ProposalBatch};
use crate::read_index::pending::PendingReads;

impl<S: ReplicatedState> Proposals<S> {
    /// Call this when all committed entries before the first one of `term` have been matched to their callers.
    pub(super) fn resend_forwarded(&mut self, term: u64, state: &dyn Inspect, clock: &Clock) {
        for Forwarded { ticket, original, .. } in self.pending.take_bound_before(term) {
            let Original { data, arrival_tick } = original.expect("only those are taken");
            self.resend(&data, ticket, arrival_tick, state, clock);
        }
    }

    /// Another leader has replaced the entries of the batch's remaining callers.
    pub(super) fn resend_overwritten(
        &mut self,
        mut batch: AppendedBatch<S::Ticket>,
        state: &dyn Inspect,
        clock: &Clock,
    ) {
        let Some(Original { data, arrival_tick }) = batch.original.take() else {
            return self.reject_appended(batch, RejectReason::Overwritten);
        };
        // The first proposals of the batch may have been applied, and their callers are gone from it.
        let remaining_bytes: usize = batch.callers.iter().map(|caller| caller.length()).sum();
        let applied_bytes = data.len() - remaining_bytes;
        self.outcomes.release(batch.count - batch.callers.len(), applied_bytes);
        let mut rest = data.slice(applied_bytes..);
        for caller in batch.callers {
            let proposal = rest.split_to(caller.length());
            if caller.has_left {
                self.reject_one(caller.ticket, proposal.len(), RejectReason::Overwritten);
            } else {
                self.resend(&proposal, caller.ticket, arrival_tick, state, clock);
            }
        }
    }

    /// The proposal keeps its reservation in the queue, and its place among the waiting ones.
    fn resend(
        &mut self,
        proposal: &[u8],
        ticket: S::Ticket,
        arrival_tick: u64,
        state: &dyn Inspect,
        clock: &Clock,
    ) {
        if arrival_tick + clock.request_timeout < clock.tick {
            return self.reject_one(ticket, proposal.len(), RejectReason::Overwritten);
        }
        let mut batch = ProposalBatch::new(proposal.len(), VecDeque::new(), None);
        batch.push(proposal, ticket, state.space_effect(proposal));
        let place = self.waiting.partition_point(|(tick, _)| *tick <= arrival_tick);
        self.waiting.insert(place, (arrival_tick, batch));
        self.resent += 1;
    }
}

/// The leader that requests wait for.
#[derive(Default)]
pub(super) struct KnownLeader {
    pub(super) current: Leadership,
    /// The last tick at which a leader was known.
    last_known: u64,
    /// Until this tick, requests wait for the election that has just begun.
    election_ends: u64,
}

impl KnownLeader {
    pub(super) fn set(&mut self, new: Leadership, clock: &Clock) {
        if new.leader != 0 {
            self.election_ends = 0;
        } else if self.current.leader != 0 && new.term > self.current.term {
            // A quorum has agreed to this election. A member that is cut off does not raise its term.
            self.election_ends = clock.tick + clock.election_ticks / 2 + 1;
        }
        self.current = new;
    }

    /// Returns the number of ticks since a leader was known.
    pub(super) fn tick(&mut self, clock: &Clock) -> u64 {
        if self.current.leader != 0 {
            self.last_known = clock.tick;
        }
        clock.tick - self.last_known
    }

    pub(super) fn is_expected(&self, clock: &Clock) -> bool {
        self.current.leader != 0 || clock.tick < self.election_ends
    }

    /// Rule repeat-reads. Without an election in progress, the callers are better off at another member.
    pub(super) fn repeat_reads(&self, reads: &mut PendingReads, commit: u64, clock: &Clock) {
        reads.interrupt_uncommitted(commit);
        if self.current.leader != 0 {
            reads.repeat_interrupted();
        } else if !self.is_expected(clock) {
            reads.reject_interrupted();
        }
    }
}
