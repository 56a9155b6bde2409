//! The proposals of an event loop's batch, which reach raft's queue together (`front/src/call/batch.rs`).
//!
//! Outside of a batch, a proposal is queued at once. Anything else that a loop adds to the queue follows the proposals
//! that it has collected, so their order stays.

use std::ops::Range;
use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Buf;
use front::loops::LoopId;
use replication::{ProposalBuffer, Proposer, Rejected, SpaceEffect};

use crate::Member;
use crate::apply::Waiter;

/// No limit counts the collected bytes, so they are handed over at this size.
const MAX_COLLECTED_BYTES: usize = 256 << 10;
/// A larger proposal gains nothing from a batch, and is rejected under overload before it is copied.
const MAX_PROPOSAL_BYTES: usize = 16 << 10;
/// Each of several loops takes this many proposal ids at a time.
const ID_BLOCK: u64 = 256;

pub(super) struct ProposalBatches(Box<[LoopBatch]>);

/// Only its loop locks it.
#[repr(align(128))]
struct LoopBatch(Mutex<Batch>);

pub(super) struct Batch {
    is_open: bool,
    proposals: ProposalBuffer<Waiter>,
    ids: Range<u64>,
}

impl ProposalBatches {
    pub(super) fn new(loops: usize, proposer: &Proposer<Waiter>) -> ProposalBatches {
        let batch =
            |_| LoopBatch(Mutex::new(Batch { is_open: false, proposals: proposer.buffer(), ids: 0..0 }));
        ProposalBatches((0..loops).map(batch).collect())
    }

    #[inline]
    fn lock(&self, id: LoopId) -> Option<MutexGuard<'_, Batch>> {
        Some(self.0.get(id.index())?.0.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// `None` if the loop has no open batch.
    #[inline]
    pub(super) fn open(&self, id: LoopId) -> Option<MutexGuard<'_, Batch>> {
        self.lock(id).filter(|batch| batch.is_open)
    }
}

impl Member {
    pub(crate) fn begin_batch(&self, id: LoopId) {
        if let Some(mut batch) = self.batches.lock(id) {
            batch.is_open = true;
        }
    }

    pub(crate) fn end_batch(&self, id: LoopId) {
        if let Some(mut batch) = self.batches.open(id) {
            batch.is_open = false;
            self.hand_over(&mut batch);
        }
    }

    /// Queues what the loop has collected, so that a cancellation finds it.
    pub(crate) fn flush_batch(&self, id: LoopId) {
        if let Some(mut batch) = self.batches.open(id) {
            self.hand_over(&mut batch);
        }
    }

    #[inline]
    pub(super) fn next_id_in(&self, batch: &mut Batch) -> u64 {
        if batch.ids.is_empty() && self.batches.0.len() > 1 {
            batch.ids = self.ids.next_block(ID_BLOCK);
        }
        batch.ids.next().unwrap_or_else(|| self.ids.next())
    }

    /// Like `Proposer::propose`, but a rejection may also follow as the call's completion.
    #[inline]
    pub(super) fn propose_in(
        &self,
        batch: &mut Batch,
        proposal: impl Buf,
        waiter: Waiter,
        space_effect: SpaceEffect,
    ) -> Result<(), Rejected<Waiter>> {
        if proposal.remaining() >= MAX_PROPOSAL_BYTES {
            self.hand_over(batch);
            return self.proposer.propose(proposal, waiter, space_effect);
        }
        batch.proposals.push(proposal, waiter, space_effect);
        if batch.proposals.bytes() >= MAX_COLLECTED_BYTES {
            self.hand_over(batch);
        }
        Ok(())
    }

    fn hand_over(&self, batch: &mut Batch) {
        self.proposer.propose_all(&mut batch.proposals, |rejected| {
            let id = rejected.ticket.ticket.caller().unwrap_or_default();
            self.completions.complete(id, Err(self.not_queued(&rejected)));
        });
    }
}
