//! The write path: a request becomes a raft proposal, on the leader and on a follower alike.
//!
//! ```text
//!   services        validate and authorize the request
//!   here            apply backpressure, wrap it in an `InternalRaftRequest`, queue it with a `Waiter`,
//!                   together with the others of its event loop (`loop_batches.rs`)
//!   replication     the leader appends it to the log. A follower keeps the waiter under the proposal id and
//!                   forwards the proposal as a raft message (`crate::transport`)
//!   apply           every member applies the committed entry. The member that has the waiter responds
//! ```
//!
//! The forwarding is in `replication/src/raft_core/forward.rs`.

use bytes::Buf;
use front::grpc::{self, Call, Outcome, Status};
use prost::Message;
use replication::{Proposer, Rejected, SpaceEffect};
use spans::Span;
use state::apply::rejection;
use state::kv::{Operation, Proposal};
use state::maintenance::MemoryEffect;

use super::availability::NOT_PROPOSED;
use crate::Member;
use crate::apply::{InternalProposal, InternalTicket, Ticket, Waiter};
use crate::auth::Caller;
use crate::metrics;

/// Proposals are rejected while more than this many entries are committed but not applied.
const MAX_UNAPPLIED_ENTRIES: u64 = 5000;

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
        let may_run_inline =
            call.is_single_client() && space_effect == SpaceEffect::Needs && !self.reader.is_cold();
        match self.submit(
            waiter,
            may_run_inline,
            caller,
            ProposalRequest { operation, request, space_effect, span: call.metadata.span() },
        ) {
            Ok(()) => Outcome::Pending(self.request_timeout()),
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
        let proposal_request =
            ProposalRequest { operation, request, space_effect: operation.space_effect(), span: None };
        if let (Err(status), Some(id)) =
            (self.submit(waiter, false, caller, proposal_request), waiter.ticket.caller())
        {
            self.completions.complete(id, Err(status));
        }
    }

    /// Runs on the caller's event loop.
    fn submit(
        &self,
        waiter: Waiter,
        may_run_inline: bool,
        caller: &Caller,
        proposal_request: ProposalRequest<'_>,
    ) -> Result<(), Status> {
        let ProposalRequest { operation, request, space_effect, span } = proposal_request;
        if self.unavailable().is_some() {
            return Err(NOT_PROPOSED);
        }
        if is_too_far_behind(self.status.apply_backlog(), operation) {
            return Err(grpc::REQUEST_TOO_MANY_REQUESTS);
        }
        // Backpressure: too much applied data waits in memory for a checkpoint. etcd returns this error when apply lags
        // behind commit, so clients know to back off.
        if self.small_writes.rejects(&self.memory, memory_effect(space_effect), request.len()) {
            self.metrics.refused_for_memory_total.inc();
            return Err(grpc::REQUEST_TOO_MANY_REQUESTS);
        }
        let id = waiter.ticket.caller().unwrap_or_default();
        let mut batch = if may_run_inline { None } else { self.batches.open(id.loop_id()) };
        let proposal_id = batch.as_mut().map_or_else(|| self.ids.next(), |batch| self.next_id_in(batch));
        let proposal = Proposal::wrap(caller.header(proposal_id), operation, request);
        if proposal.remaining() > self.limits.max_request_bytes {
            // etcd's metrics count an oversized request as a success.
            self.record_rejection(&waiter, true);
            return Err(grpc::REQUEST_TOO_LARGE);
        }
        if let Some(work) = span.and_then(Span::operation) {
            work.event("Send raft proposal", self.now());
            self.metrics.traced.add(id, work.clone());
        }
        let proposed = match &mut batch {
            Some(batch) => self.propose_in(batch, proposal, waiter, space_effect),
            None if may_run_inline => self.proposer.propose_without_wake(proposal, waiter, space_effect),
            None => self.proposer.propose(proposal, waiter, space_effect),
        };
        proposed.map_err(|rejected| self.not_queued(&rejected))
    }

    /// The error for a call whose proposal raft's queue has rejected. Call it on the caller's event loop.
    #[cold]
    pub(super) fn not_queued(&self, rejected: &Rejected<Waiter>) -> Status {
        self.metrics.traced.take(rejected.ticket.ticket.caller().unwrap_or_default());
        self.record_rejection(&rejected.ticket, false);
        rejection(rejected.why)
    }

    #[cold]
    fn record_rejection(&self, waiter: &Waiter, success: bool) {
        let cells = self.metrics.of_loop(waiter.ticket.caller().unwrap_or_default().loop_id());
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
        let caller = self.authorizer.internal_caller();
        let space_effect = operation.space_effect();
        let propose = |id, waiter| {
            let proposal = Proposal::wrap(caller.header(id), operation, &request);
            match term {
                Some(term) => self.proposer.propose_in_term(proposal, waiter, space_effect, term),
                None => self.proposer.propose(proposal, waiter, space_effect),
            }
        };
        self.wait_for_proposal(operation.kind(), propose).await
    }

    pub(crate) async fn wait_for_proposal(
        &self,
        kind: metrics::Request,
        propose: impl FnOnce(u64, Waiter) -> Result<(), Rejected<Waiter>>,
    ) -> Result<(), Status> {
        if self.unavailable().is_some() {
            return Err(NOT_PROPOSED);
        }
        let id = self.ids.next();
        let result = self.notifier.expect(id);
        let waiter =
            Waiter { ticket: InternalTicket(InternalProposal::Awaited(id)), kind, since: self.lessor.now() };
        if let Err(rejected) = propose(id, waiter) {
            self.notifier.complete(id, Err(rejection(rejected.why)));
        }
        let mut guard = CancelOnDrop { proposer: &self.proposer, caller_id: waiter.ticket.caller_id() };
        let result = result.await.unwrap_or(Err(grpc::STOPPED));
        guard.caller_id = None;
        result
    }

    /// The waiter for a proposal that this member makes itself.
    pub(crate) fn waiter(&self, ticket: Ticket, operation: Operation) -> Waiter {
        Waiter { ticket, kind: operation.kind(), since: self.lessor.now() }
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

#[derive(Clone, Copy)]
struct ProposalRequest<'r> {
    operation: Operation,
    request: &'r [u8],
    space_effect: SpaceEffect,
    span: Option<&'r Span>,
}

/// A request that needs disk space needs memory too.
fn memory_effect(space_effect: SpaceEffect) -> MemoryEffect {
    match space_effect {
        SpaceEffect::Needs => MemoryEffect::Grows,
        SpaceEffect::Frees => MemoryEffect::Frees,
    }
}

/// Revocations have twice the limit, as with etcd's gate `PriorityRequest`, because they release locks.
fn is_too_far_behind(unapplied: u64, operation: Operation) -> bool {
    unapplied > MAX_UNAPPLIED_ENTRIES * if operation == Operation::LeaseRevoke { 2 } else { 1 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lagging_member_rejects_revocations_last() {
        let first_rejection =
            |operation| (0..20_000).find(|unapplied| is_too_far_behind(*unapplied, operation));
        assert_eq!([Operation::Put, Operation::LeaseRevoke].map(first_rejection), [Some(5001), Some(10_001)]);
    }
}
