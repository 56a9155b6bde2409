//! The callers' side of the driver's queue.

use std::fmt;
use std::sync::Arc;

use bytes::Buf;

use crate::membership::MembershipChange;
use crate::queue::handoff::Wake;
use crate::queue::{Admission, Queue};
use crate::state_machine::{RejectReason, SpaceEffect};

/// A proposal that was not even queued: its ticket, and why.
#[derive(Debug)]
pub struct Rejected<T> {
    /// The ticket given.
    pub ticket: T,
    /// The reason.
    pub why: RejectReason,
}

/// Hands proposals to the driver. Cheap to clone, usable from every thread, never waits.
///
/// A proposal that is queued is answered exactly once: through `apply` or `apply_membership` with its ticket, or
/// through `rejected`. After a storage failure nothing is answered any more.
pub struct Proposer<T> {
    queue: Arc<Queue<T>>,
}

impl<T> Proposer<T> {
    pub(crate) fn new(queue: Arc<Queue<T>>) -> Proposer<T> {
        Proposer { queue }
    }

    /// Proposes opaque bytes. They are copied, once: to where the log takes them from.
    pub fn propose(&self, proposal: impl Buf, ticket: T, effect: SpaceEffect) -> Result<(), Rejected<T>> {
        let put = self.queue.propose(proposal, ticket, effect, Wake::Now);
        put.map_err(|(ticket, why)| Rejected { ticket, why })
    }

    /// As `propose`, but it enters the log only if this member still leads in `term`, and is never passed on: else it is
    /// refused with [`RejectReason::NotLeader`].
    pub fn propose_in_term(
        &self,
        proposal: impl Buf,
        ticket: T,
        effect: SpaceEffect,
        term: u64,
    ) -> Result<(), Rejected<T>> {
        let put = self.queue.propose(proposal, ticket, Admission { effect, term: Some(term) }, Wake::Now);
        put.map_err(|(ticket, why)| Rejected { ticket, why })
    }

    /// As `propose`, by a caller that has nothing else to do and will say so with `run_inline_or_wake` in a moment.
    pub fn propose_without_wake(
        &self,
        proposal: impl Buf,
        ticket: T,
        effect: SpaceEffect,
    ) -> Result<(), Rejected<T>> {
        let put = self.queue.propose(proposal, ticket, effect, Wake::Deferred);
        put.map_err(|(ticket, why)| Rejected { ticket, why })
    }

    /// Sees to what was proposed with `propose_without_wake`. If it may be done `allow_inline`, still is alone, and the driver has
    /// nothing to do, it is made durable, applied and answered on this thread, which saves waking the driver and being
    /// woken by it. That waits for one write of the log, and not for a segment: the driver does. Whether it was done;
    /// else the driver does it.
    pub fn run_inline_or_wake(&self, allow_inline: bool) -> bool {
        self.queue.run_inline_or_wake(allow_inline)
    }

    /// Proposes a membership change. Several are carried out one after the other.
    pub fn propose_membership(&self, change: MembershipChange, ticket: T) -> Result<(), Rejected<T>> {
        self.queue.propose_membership(change, ticket).map_err(|(ticket, why)| Rejected { ticket, why })
    }

    /// Hands over to that member, if this one still leads. Whether it did shows in `Status`.
    pub fn transfer_leader(&self, to: u64) {
        self.queue.transfer_leader(to);
    }
}

impl<T> Clone for Proposer<T> {
    fn clone(&self) -> Self {
        Proposer { queue: Arc::clone(&self.queue) }
    }
}

impl<T> fmt::Debug for Proposer<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Proposer").field("pending", &self.queue.pending()).finish_non_exhaustive()
    }
}
