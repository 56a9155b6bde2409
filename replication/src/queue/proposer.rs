//! The callers' side of the queue.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Buf;
use entries::{LARGE_PROPOSAL_BYTES, MembershipChange, RejectReason, SpaceEffect};

use crate::queue::buffer::ProposalBuffer;
use crate::queue::handoff::Wake;
use crate::queue::{Admission, Queue};

/// A proposal that was not queued.
#[derive(Debug)]
pub struct Rejected<T> {
    /// The caller's ticket.
    pub ticket: T,
    /// The reason.
    pub why: RejectReason,
}

/// Submits proposals to the driver. Cheap to clone, thread-safe, and blocks only where a method says so. On a
/// follower, the calling thread may forward the proposal itself.
///
/// Unless storage fails, each queued ticket reaches `apply_proposal`, `apply_conf_change` or `reject` exactly once.
pub struct Proposer<T> {
    queue: Arc<Queue<T>>,
}

impl<T> Proposer<T> {
    pub(crate) fn new(queue: Arc<Queue<T>>) -> Proposer<T> {
        Proposer { queue }
    }

    /// Reports the memory of the process. The [`Limits`](crate::Limits) follow it, but never exceed the configured ones.
    pub fn set_process_memory(&self, bytes: u64) {
        self.queue.memory_bytes.store(bytes, Ordering::Relaxed);
    }

    /// The proposals that were queued and have not ended. Unlike the status, it needs no step of raft.
    pub fn pending(&self) -> usize {
        self.queue.pending()
    }

    /// The limit for their bytes, at the current memory of the process.
    pub fn max_pending_bytes(&self) -> usize {
        self.queue.current_limits().pending_bytes
    }

    /// Proposes opaque bytes. They are copied once, into the buffer that the log writes from.
    pub fn propose(&self, proposal: impl Buf, ticket: T, effect: SpaceEffect) -> Result<(), Rejected<T>> {
        self.without_retry(self.queue.propose(proposal, ticket, effect, Wake::Worker))
    }

    /// Like `propose`, for a caller that waits for room after `TooMany`, so that counts as no failure. Unless it `wakes`
    /// the driver, the caller must call `run_inline_or_wake` soon.
    pub fn try_propose(
        &self,
        proposal: impl Buf,
        ticket: T,
        effect: SpaceEffect,
        wakes: bool,
    ) -> Result<(), Rejected<T>> {
        // A large proposal never runs inline.
        let wake =
            if wakes || proposal.remaining() >= LARGE_PROPOSAL_BYTES { Wake::Worker } else { Wake::Deferred };
        self.queue.propose(proposal, ticket, effect, wake)
    }

    /// Counts a proposal that has found no room, and is not tried again.
    pub fn count_failure(&self) {
        self.queue.rejected.fetch_add(1, Ordering::Relaxed);
    }

    fn without_retry(&self, result: Result<(), Rejected<T>>) -> Result<(), Rejected<T>> {
        if matches!(result, Err(Rejected { why: RejectReason::TooMany, .. })) {
            self.count_failure();
        }
        result
    }

    /// An empty buffer for `propose_all`. Keep it for the next turn.
    pub fn buffer(&self) -> ProposalBuffer<T> {
        ProposalBuffer::new(self.queue.limits.batch_bytes)
    }

    /// Like `try_propose` for each proposal of the buffer, in order, but with one lock and one update of the counters.
    /// `reject` gets those that are not queued, with the proposal after `TooMany`. The buffer is empty afterwards.
    pub fn propose_all(
        &self,
        buffer: &mut ProposalBuffer<T>,
        reject: impl FnMut(Rejected<T>, Option<(Vec<u8>, SpaceEffect)>),
    ) {
        self.queue.propose_all(buffer, reject);
    }

    /// Like `propose`, but never forwarded: fails with `NotLeader` unless this member still leads in `term`.
    pub fn propose_in_term(
        &self,
        proposal: impl Buf,
        ticket: T,
        effect: SpaceEffect,
        term: u64,
    ) -> Result<(), Rejected<T>> {
        let admission = Admission { effect, term: Some(term) };
        self.without_retry(self.queue.propose(proposal, ticket, admission, Wake::Worker))
    }

    /// Completes `try_propose`. If `allow_inline` is set, nothing else is queued and the driver is idle, this
    /// thread persists and applies the proposal and returns true. That saves two wake-ups, and waits for one log write
    /// but never for a new segment. Otherwise it wakes the driver and returns false.
    pub fn run_inline_or_wake(&self, allow_inline: bool) -> bool {
        self.queue.run_inline_or_wake(allow_inline)
    }

    /// Proposes a membership change. Changes run one at a time, in order.
    pub fn propose_membership(&self, change: MembershipChange, ticket: T) -> Result<(), Rejected<T>> {
        self.without_retry(self.queue.propose_membership(change, ticket))
    }

    /// Requests a leader transfer to `to`, if this member still leads. `Status` shows the result.
    pub fn transfer_leader(&self, to: u64) {
        let _ = self.queue.push_and_wake(|inputs| inputs.transfer_to = Some(to));
    }

    /// Rejects the proposals and membership changes of a caller that has left, unless they are already in the log or
    /// sent to the leader. See [`Apply::caller_id`](crate::Apply::caller_id).
    pub fn cancel(&self, caller: u128) {
        let _ = self.queue.push_and_wake(|inputs| inputs.canceled.push(caller));
    }

    /// Runs [`Maintain::run_maintenance`](crate::Maintain::run_maintenance) soon, without waiting for a tick.
    pub fn request_maintenance(&self) {
        let _ = self.queue.push_and_wake(|inputs| inputs.wants_maintenance = true);
    }

    /// Reports that this member was removed from its cluster. All proposals and reads fail with `Stopped` from now on.
    pub fn report_removal(&self) {
        let _ = self.queue.push_and_wake(|inputs| inputs.is_removed = true);
    }

    /// Reports that this member has begun to stop. It no longer goes alone, which would lock out its peer.
    pub fn report_stopping(&self) {
        let _ = self.queue.push_and_wake(|inputs| inputs.will_stop = true);
    }
}

impl<T> Clone for Proposer<T> {
    fn clone(&self) -> Self {
        Proposer { queue: Arc::clone(&self.queue) }
    }
}
