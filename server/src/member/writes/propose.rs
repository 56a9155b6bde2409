//! The write path: a request becomes a raft proposal, on the leader and on a follower alike.
//!
//! ```text
//!   services        validate and authorize the request
//!   here            wrap it in an `InternalRaftRequest`, wait for room (`mod.rs`), queue it with a
//!                   `Waiter`, together with the others of its event loop (`loop_batches.rs`)
//!   replication     the leader appends it to the log. A follower keeps the waiter under the proposal id and
//!                   forwards the proposal as a raft message (`crate::transport`)
//!   apply           every member applies the committed entry. The member that has the waiter responds
//! ```
//!
//! The forwarding is in `replication/src/raft_core/forward.rs`.

use std::sync::Arc;
use std::time::Duration;

use base::mutants::fault;
use bytes::{Buf, BufMut, BytesMut};
use features::diagnosis::Overload;
use net::front::grpc::{
    self, Call, CallId, CallTimer, MemoryBudget, Metadata, Outcome, Reservation, Status, Timeout,
};
use net::spans::Span;
use prost::Message;
use replication::{Proposer, RejectReason, Rejected, SpaceEffect};
use state::kv::{Operation, Proposal};

use super::Class;
use crate::apply::{InternalProposal, Ticket, Waiter, rejection};
use crate::auth::Caller;
use crate::kv::{Failure, Layout, LongResponse, WriteReads, effective_revision};
use crate::member::{NOT_PROPOSED, SavedCall, Start};
use crate::{Member, metrics};

impl Member {
    pub(crate) fn propose(
        &self,
        call: Call<'_>,
        caller: &Caller,
        operation: Operation,
        request: &[u8],
    ) -> Outcome {
        self.propose_with_space_effect(&call, caller, operation, request, operation.space_effect())
    }

    /// Like `propose`, for a request whose effect on disk space depends on its contents.
    #[inline]
    pub(crate) fn propose_with_space_effect(
        &self,
        call: &Call<'_>,
        caller: &Caller,
        operation: Operation,
        request: &[u8],
        space_effect: SpaceEffect,
    ) -> Outcome {
        let waiter = Waiter { ticket: Ticket::Call(call.id), kind: operation.kind(), since: call.now };
        // The event loop of a single client has no other call to serve, so it may run the write itself.
        // A request that frees space triggers maintenance, which must not run on an event loop. Nor must a write that may
        // wait for a read from the device.
        let may_run_inline = call.alone && space_effect == SpaceEffect::Needs && !self.reader().is_cold();
        let metadata = Some(call.metadata);
        let write = ClientWrite { operation, request, space_effect, metadata, may_run_inline };
        match self.submit(waiter, caller, write) {
            Ok(limit) => Outcome::Pending(Timeout { limit, late: grpc::TIMEOUT }),
            Err(status) => status.into(),
        }
    }

    /// Proposes the request of a call that is already pending. Errors are sent to the caller.
    pub(crate) fn propose_deferred(
        &self,
        waiter: Waiter,
        caller: &Caller,
        operation: Operation,
        request: &[u8],
    ) {
        let space_effect = operation.space_effect();
        let write = ClientWrite { operation, request, space_effect, metadata: None, may_run_inline: false };
        if let Err(status) = self.submit(waiter, caller, write)
            && let Some(id) = waiter.ticket.caller()
        {
            self.completions().complete(id, Err(status));
        }
    }

    /// Queues the write for raft, or lets it wait for room. Returns the call's timeout. Runs on its event loop.
    fn submit(&self, waiter: Waiter, caller: &Caller, write: ClientWrite<'_>) -> Result<Duration, Status> {
        let ClientWrite { operation, request, space_effect, metadata, may_run_inline } = write;
        if self.unavailable().is_some() {
            return Err(NOT_PROPOSED);
        }

        let writes = &self.writes;
        let id = waiter.call();
        let mut batch = if may_run_inline { None } else { writes.batches.open(id.loop_id()) };
        let proposal_id = match &mut batch {
            Some(batch) => writes.batches.next_id(batch, &writes.ids),
            None => writes.ids.next(),
        };
        let proposal = Proposal::wrap(caller.header(proposal_id), operation, request);
        if proposal.remaining() > self.limits.max_request_bytes {
            // etcd's metrics count an oversized request as a success.
            self.record_rejection(&waiter, true);
            return Err(grpc::REQUEST_TOO_LARGE);
        }
        if let Some(work) = metadata.and_then(Metadata::span).and_then(Span::operation) {
            work.event("Send raft proposal", self.now());
            self.metrics().traced.add(id, work.clone());
        }

        let deadline = metadata.and_then(Metadata::deadline);
        let class = Class::of(&waiter, space_effect, request.len());
        let cause = if writes.waiting.has_any(class) {
            // The writes of one class keep their order, so this one waits even if there is room now.
            None
        } else if let Err(cause) =
            writes.bounds.admit(class, self.status.apply_backlog(), &self.handles.memory)
        {
            Some(cause)
        } else {
            let proposed = match &mut batch {
                Some(batch) => self.propose_in(batch, proposal, waiter, space_effect, deadline),
                None => writes.proposer.try_propose(proposal, waiter, space_effect, !may_run_inline),
            };
            match proposed.map_err(|rejected| rejected.why) {
                Ok(()) => return Ok(self.limits.request_timeout),
                Err(RejectReason::TooMany) => Some(Overload::Log),
                Err(why) => return Err(self.not_proposed(&waiter, rejection(why))),
            }
        };

        // The earlier writes of the batch stay ahead of this one.
        drop(batch);
        self.flush_batch(id.loop_id());

        // The request is only borrowed, so a write that waits needs a copy.
        let proposal = Proposal::wrap(caller.header(proposal_id), operation, request);
        let mut copy = Vec::with_capacity(proposal.remaining());
        copy.put(proposal);
        let wait = self.wait_for_room(waiter, class, copy, deadline, cause)?;
        Ok(wait + self.limits.request_timeout)
    }

    /// Removes the call's write, unless it is in the log or was sent to the leader. The steps follow the write's own
    /// path, so that it cannot pass between them.
    pub(in crate::member) fn withdraw_write(&self, call: CallId) {
        fault!(CancellationFault::PrecedesBatch, return self.withdraw_queued_write(call));
        self.flush_batch(call.loop_id());
        self.withdraw_queued_write(call);
    }

    fn withdraw_queued_write(&self, call: CallId) {
        fault!(CancellationFault::KeepsWaitingWrite, return self.writes.proposer.cancel(call.to_bits()));
        if self.writes.waiting.cancel(call) {
            self.metrics().traced.take(call);
            return;
        }
        fault!(CancellationFault::KeepsQueuedProposal, return);
        self.writes.proposer.cancel(call.to_bits());
    }

    /// Ends the span and the metrics of a write that does not reach raft's queue. Call it on its event loop.
    #[cold]
    pub(super) fn not_proposed(&self, waiter: &Waiter, status: Status) -> Status {
        self.metrics().traced.take(waiter.call());
        self.record_rejection(waiter, false);
        status
    }

    #[cold]
    fn record_rejection(&self, waiter: &Waiter, success: bool) {
        let cells = self.metrics().of_loop(waiter.call().loop_id());
        cells.request(waiter.kind, success, self.elapsed(waiter.since), 1);
    }

    /// Proposes a request of the member itself, and waits until its effect is published. With a `term`, the proposal
    /// enters the log only if this member is leader in that term.
    pub(crate) async fn propose_and_wait(
        &self,
        operation: Operation,
        request: &impl Message,
        term: Option<u64>,
    ) -> Result<(), Status> {
        let request = request.encode_to_vec();
        let propose = |id, waiter| self.queue_own(id, waiter, operation, &request, term);
        self.wait_for_proposal(operation.kind(), propose).await
    }

    /// Like [`Member::propose_and_wait`] in any term, for at most the request timeout.
    pub(crate) async fn commit(&self, operation: Operation, request: &impl Message) -> Result<(), Status> {
        self.with_timeout(self.propose_and_wait(operation, request, None)).await
    }

    /// Like [`Member::propose_and_wait`], but does not wait. `ticket` tells the state machine where to report the result.
    pub(crate) fn propose_own(
        &self,
        ticket: Ticket,
        operation: Operation,
        request: &impl Message,
        term: Option<u64>,
    ) -> Result<(), Status> {
        let (id, waiter) = (self.writes.ids.next(), self.waiter(ticket, operation));
        self.queue_own(id, waiter, operation, &request.encode_to_vec(), term)
            .map_err(|rejected| rejection(rejected.why))
    }

    fn queue_own(
        &self,
        id: u64,
        waiter: Waiter,
        operation: Operation,
        request: &[u8],
        term: Option<u64>,
    ) -> Result<(), Rejected<Waiter>> {
        let caller = self.authorizer().internal_caller();
        let (proposal, effect) =
            (Proposal::wrap(caller.header(id), operation, request), operation.space_effect());
        match term {
            Some(term) => self.writes.proposer.propose_in_term(proposal, waiter, effect, term),
            None => self.writes.proposer.propose(proposal, waiter, effect),
        }
    }

    pub(crate) async fn wait_for_proposal(
        &self,
        kind: metrics::Request,
        propose: impl FnOnce(u64, Waiter) -> Result<(), Rejected<Waiter>>,
    ) -> Result<(), Status> {
        if self.unavailable().is_some() {
            return Err(NOT_PROPOSED);
        }
        let id = self.writes.ids.next();
        let result = self.handles.notifier.expect(id);
        let waiter = Waiter {
            ticket: Ticket::Internal(InternalProposal::Awaited(id)),
            kind,
            since: self.handles.lessor.now(),
        };
        if let Err(rejected) = propose(id, waiter) {
            self.metrics().proposal_rejected(rejected.why, self.now());
            self.handles.notifier.complete(id, Err(rejection(rejected.why)));
        }
        let mut guard =
            CancelOnDrop { proposer: &self.writes.proposer, caller_id: waiter.ticket.caller_id() };
        let result = result.await.unwrap_or(Err(grpc::STOPPED));
        guard.caller_id = None;
        result
    }

    /// The waiter for a proposal that this member makes itself.
    pub(crate) fn waiter(&self, ticket: Ticket, operation: Operation) -> Waiter {
        Waiter { ticket, kind: operation.kind(), since: self.handles.lessor.now() }
    }
}

/// Cancels the proposal of a task that has timed out or was canceled.
struct CancelOnDrop<'p> {
    proposer: &'p Proposer<Waiter>,
    caller_id: Option<u128>,
}

impl Drop for CancelOnDrop<'_> {
    fn drop(&mut self) {
        if let Some(caller_id) = self.caller_id {
            self.proposer.cancel(caller_id);
        }
    }
}

/// A client's request that is about to become a proposal.
#[derive(Clone, Copy)]
struct ClientWrite<'r> {
    operation: Operation,
    request: &'r [u8],
    space_effect: SpaceEffect,
    /// `None` if the call is already pending.
    metadata: Option<&'r Metadata>,
    /// Whether the event loop may run the write itself, instead of waking raft's thread.
    may_run_inline: bool,
}

/// Apply collects the keys, and then copies them into the message.
const COPIES: usize = 2;

/// Writes that return many keys: transactions with ranges, and deletions with `prev_kv`.
///
/// Apply builds such a response and must not wait. So the member estimates its size from the current state, and waits
/// for the memory before it proposes. A write whose response can never fit is rejected while it has had no effect.
impl Member {
    /// Proposes `encoded` once the budget has room for the response to `request`.
    pub(crate) fn propose_within_budget(
        self: &Arc<Self>,
        call: Call<'_>,
        caller: Caller,
        operation: Operation,
        space_effect: SpaceEffect,
        request: impl WriteReads,
        encoded: &[u8],
    ) -> Outcome {
        let is_small =
            || self.reader().view().contents().if_cached(|contents| request.has_small_response(contents));
        if request.reads_little() || is_small() == Ok(true) {
            return self.propose_with_space_effect(&call, &caller, operation, encoded, space_effect);
        }

        // The write is proposed later, so it needs its own copy of the call.
        let (id, call, encoded) = (call.id, SavedCall::of(&call), encoded.to_vec());
        let propose = move |member: &Member| {
            let (laps, mut buffer) = (CallTimer::default(), BytesMut::new());
            let call = call.resume(&laps, &mut buffer);
            member.propose_with_space_effect(&call, &caller, operation, &encoded, space_effect)
        };
        self.spawn_long_read(id, Start::InOrder, move |member| async move {
            let reservation = match member.reserve_for_write(request).await {
                Ok(reservation) => reservation,
                Err(failure) => return member.complete_long_read(id, Err(member.status_of(failure))),
            };
            member.finish_long_read(id, move |member| {
                let budget = &member.handles.budget;
                budget.hold(id, reservation);
                if let Outcome::Ready(rejected) = propose(member) {
                    budget.release(id);
                    member.completions().complete(id, rejected);
                }
            });
        });
        Outcome::Pending(self.request_timeout())
    }

    async fn reserve_for_write(&self, request: impl WriteReads) -> Result<Reservation, Failure> {
        let budget = &self.handles.budget;
        let mut rows = None;
        let bytes = loop {
            let view = self.reader().view().for_random_reads();
            let mut reads = request.expected_reads(view.contents())?;
            // Apply reports an invalid revision, and this member may not have reached a valid one yet.
            reads.retain(|read| effective_revision(view.contents(), read.revision).is_ok());
            let mut response = LongResponse::new(view.contents(), Layout::of_ranges(&reads)).await?;
            let sort_bytes = response.sort_bytes();
            if sort_bytes > budget.limit() {
                return Err(response_too_large(budget).into());
            }
            if sort_bytes > 0 {
                rows = budget.try_reserve_with_overdraft(rows, sort_bytes)?;
                if rows.is_none() {
                    // The read holds no view while it waits for memory, and then starts again.
                    drop(response);
                    drop(view);
                    rows = Some(budget.reserve_with_overdraft(sort_bytes).await?);
                    continue;
                }
            }
            let max_bytes = budget.limit().saturating_sub(sort_bytes) / COPIES;
            let too_large = response_too_large(budget);
            break sort_bytes + COPIES * response.measure_within(Some((max_bytes, &too_large))).await?;
        };
        drop(rows);
        Ok(budget.reserve(bytes).await?)
    }
}

fn response_too_large(budget: &MemoryBudget) -> Status {
    let Status { code, message, .. } = budget.too_large();
    let max_bytes = budget.limit() / COPIES;
    let advice = "omit prev_kv, or read the keys with a separate request";
    Status::new(code, format!("{message}; a write may return {max_bytes} bytes: {advice}"))
}
