//! The proposals of this member's callers, from the queue until the apply stage gets their tickets. A ticket that gets
//! no entry leaves by `reject.rs`, or waits again by `resend.rs`.

use std::collections::{BTreeSet, VecDeque};
use std::mem;
use std::time::Duration;

use base::mutants::fault;
use entries::{Entry, Inspect, MembershipChange, RejectReason, ReplicatedState};

use crate::apply_stage::Outcomes;
use crate::clock::Clock;
use crate::node::{Node, Placement};
use crate::proposals::{Caller, Forwarded, Original, PendingProposals, ProposalBatch, SentAt};
use crate::queue::{Inputs, MAX_SPARE_CALLERS};

pub(super) struct Proposals<S: ReplicatedState> {
    /// Those that wait for a leader or for earlier ones, with their arrival tick.
    pub(super) waiting: VecDeque<(u64, ProposalBatch<S::Ticket>)>,
    /// Those that wait for space until the next tick.
    pub(super) without_room: Vec<ProposalBatch<S::Ticket>>,
    pub(super) changes: VecDeque<WaitingChange<S::Ticket>>,
    /// Empty between steps.
    staged: Vec<Staged<S::Ticket>>,
    pub(super) pending: PendingProposals<S::Ticket>,
    /// For the next batch of the apply stage.
    pub(super) outcomes: Outcomes<S::Ticket>,
    /// Callers that have left since the last tick.
    pub(super) canceled: BTreeSet<u128>,
    spare_callers: Vec<VecDeque<Caller<S::Ticket>>>,
    /// When proposals were last appended or forwarded.
    pub(super) last_proposed: Duration,
    /// Proposals were forwarded, and no entries have come from the leader since.
    pub(super) awaits_append: bool,
    /// How many were rejected and resent so far.
    pub(super) failed: u64,
    pub(super) resent: u64,
}

/// A membership change that waits for the previous one.
pub(super) struct WaitingChange<T> {
    pub(super) arrival_tick: u64,
    pub(super) change: MembershipChange,
    pub(super) ticket: T,
}

/// The callers of proposals that are staged in the node.
struct Staged<T> {
    callers: VecDeque<Caller<T>>,
    bytes: usize,
    /// Their request IDs, if they will be forwarded.
    ids: Vec<u64>,
    /// Set if they may be resent.
    original: Option<Original>,
}

impl<S: ReplicatedState> Proposals<S> {
    pub(super) fn new() -> Proposals<S> {
        Proposals {
            waiting: VecDeque::new(),
            without_room: Vec::new(),
            changes: VecDeque::new(),
            staged: Vec::new(),
            pending: PendingProposals::default(),
            outcomes: Outcomes::default(),
            canceled: BTreeSet::new(),
            spare_callers: Vec::new(),
            last_proposed: Duration::ZERO,
            awaits_append: false,
            failed: 0,
            resent: 0,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        let has_waiting =
            !self.waiting.is_empty() || !self.without_room.is_empty() || !self.changes.is_empty();
        !has_waiting && self.pending.is_empty() && self.canceled.is_empty()
    }

    pub(super) fn accept(&mut self, inputs: &mut Inputs<S::Ticket>, tick: u64) {
        inputs.add_spare_callers(&mut self.spare_callers);
        for (change, ticket) in inputs.changes.drain(..) {
            self.changes.push_back(WaitingChange { arrival_tick: tick, change, ticket });
        }
        self.waiting.extend(inputs.proposals.drain(..).map(|batch| (tick, batch)));
    }

    /// Gives the node a batch that has arrived at `tick`.
    pub(super) fn stage(
        &mut self,
        batch: ProposalBatch<S::Ticket>,
        tick: u64,
        node: &mut Node,
        state: &dyn Inspect,
    ) {
        // The state machine may have stopped knowing a proposal since it was validated.
        let id = |proposal| state.request_id(proposal).unwrap_or_default();
        let ids = if node.is_leader() { Vec::new() } else { batch.proposals().map(id).collect() };
        let may_resend = batch.term().is_none() && (node.is_leader() || node.binds_proposals());
        fault!(FailoverFault::ResendsUnbound, let may_resend = batch.term().is_none());
        let bytes = batch.bytes();
        let (callers, data) = batch.unpack(|proposal| node.stage(proposal));
        let original = may_resend.then_some(Original { data, arrival_tick: tick });
        self.staged.push(Staged { callers, bytes, ids, original });
    }

    /// Appends or forwards what is staged in the node, and records its callers as pending.
    pub(super) fn propose_staged(&mut self, node: &mut Node, clock: &Clock) {
        if !node.has_staged() {
            return;
        }
        let mut placed = node.propose();
        self.last_proposed = clock.now;
        self.awaits_append = placed == Ok(Placement::Forwarded);

        let sent = SentAt { tick: clock.tick, term: node.term() };
        let mut staged = mem::take(&mut self.staged);
        for batch in staged.drain(..) {
            match &mut placed {
                Ok(Placement::Here(first)) => {
                    let count = batch.callers.len() as u64;
                    self.pending.appended(*first, batch.callers, batch.bytes, batch.original);
                    first.index += count;
                }
                Ok(Placement::Forwarded) => self.forwarded_batch(batch, sent),
                Err(why) => {
                    let tickets = batch.callers.into_iter().map(|caller| caller.ticket);
                    self.reject_all(tickets, batch.bytes, *why);
                }
            }
        }
        // The empty list keeps its allocation.
        self.staged = staged;
    }

    /// Forwarded proposals come back one by one, so each caller gets its own part of the data.
    fn forwarded_batch(&mut self, mut batch: Staged<S::Ticket>, sent: SentAt) {
        for (id, caller) in batch.ids.into_iter().zip(batch.callers) {
            let bytes = caller.length();
            let original = batch
                .original
                .as_mut()
                .map(|rest| Original { data: rest.data.split_to(bytes), arrival_tick: rest.arrival_tick });
            self.forwarded(id, Forwarded { ticket: caller.ticket, bytes, sent, original });
        }
    }

    pub(super) fn forwarded(&mut self, id: u64, forwarded: Forwarded<S::Ticket>) {
        if let Some(replaced) = self.pending.forwarded(id, forwarded) {
            self.reject_one(replaced.ticket, replaced.bytes, RejectReason::LeaderChanged);
        }
    }

    /// Returns the batches that wait for space to the other waiting ones.
    pub(super) fn retry_without_room(&mut self, tick: u64) {
        self.waiting.extend(self.without_room.drain(..).map(|batch| (tick, batch)));
    }

    /// The ticket of the next entry to apply. Decodes the request ID only while forwarded proposals are pending.
    pub(super) fn take_ticket(
        &mut self,
        entry: &Entry,
        change_id: Option<u64>,
        state: &dyn Inspect,
        clock: &Clock,
    ) -> Option<S::Ticket> {
        let at = entry.position();
        while let Some(batch) = self.pending.pop_overwritten(at) {
            self.resend_overwritten(batch, state, clock);
        }
        let ticket = self.pending.take_by_position(at);
        if let Some(batch) = self.pending.pop_completed() {
            self.outcomes.release(batch.count, batch.bytes);
            if self.spare_callers.len() < MAX_SPARE_CALLERS {
                self.spare_callers.push(batch.callers);
            }
        }
        if ticket.is_some() || !self.pending.has_forwarded() {
            return ticket;
        }

        let is_request = entry.is_request();
        let id = if is_request { state.request_id(&entry.data) } else { change_id };
        if is_request && id.is_none() {
            // It could be any of the pending ones.
            self.pending.forbid_resending(|_| true);
        }
        let forwarded = self.pending.take_by_id(id?)?;
        self.outcomes.release(1, forwarded.bytes);
        Some(forwarded.ticket)
    }
}
