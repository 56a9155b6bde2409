//! The proposals and the linearizable reads of an event loop's batch, which reach raft's queue together
//! (`front/src/call/batch.rs`). Outside of a batch, each is queued at once.
//!
//! A large proposal or a cancellation follows the proposals that its loop has collected, so their order stays. The reads
//! of a batch wait for one read index, which is requested after the last of them has arrived.

use std::ops::Range;
use std::sync::{Mutex, MutexGuard};
use std::time::Instant;

use base::mutants::fault;
use base::threads::lock;
use bytes::Buf;
use features::diagnosis::Overload;
use net::front::grpc::CallId;
use net::front::loops::LoopId;
use replication::{LARGE_PROPOSAL_BYTES, ProposalBuffer, Proposer, Rejected, SpaceEffect};
use state::kv::RequestIds;

use super::Class;
use crate::Member;
use crate::apply::{Waiter, rejection};
use crate::member::continuation::ParkedRead;

/// No limit counts the collected bytes, so they are handed over at this size.
const MAX_COLLECTED_BYTES: usize = 256 << 10;
/// Each of several loops takes this many proposal ids at a time.
const ID_BLOCK: u64 = 256;
/// Raft's limit counts the reads of a batch as one. So only this many reads of a loop wait in batches.
const MAX_BATCHED_READS: usize = 1024;

pub(super) struct LoopBatches(Box<[LoopBatch]>);

/// Aligned so that the locks of two loops do not share a cache line.
#[repr(align(128))]
struct LoopBatch(Mutex<Batch>);

pub(super) struct Batch {
    is_open: bool,
    proposals: ProposalBuffer<Waiter>,
    /// Of the proposals that have one, in case they must wait for room.
    deadlines: Vec<(CallId, Instant)>,
    ids: Range<u64>,
    reads: Vec<ParkedRead>,
    /// Those in `reads`, and those of earlier batches that still wait.
    batched_reads: usize,
}

impl LoopBatches {
    pub(super) fn new(loops: usize, proposer: &Proposer<Waiter>) -> LoopBatches {
        let batch = |_| {
            LoopBatch(Mutex::new(Batch {
                is_open: false,
                proposals: proposer.buffer(),
                deadlines: Vec::new(),
                ids: 0..0,
                reads: Vec::new(),
                batched_reads: 0,
            }))
        };
        LoopBatches((0..loops).map(batch).collect())
    }

    #[inline]
    fn lock(&self, id: LoopId) -> Option<MutexGuard<'_, Batch>> {
        let batch = self.0.get(id.index())?;
        Some(lock(&batch.0))
    }

    pub(super) fn begin(&self, id: LoopId) {
        if let Some(mut batch) = self.lock(id) {
            batch.is_open = true;
        }
    }

    /// `None` if the loop has no open batch.
    #[inline]
    pub(super) fn open(&self, id: LoopId) -> Option<MutexGuard<'_, Batch>> {
        self.lock(id).filter(|batch| batch.is_open)
    }

    /// The id of the next proposal in `batch`.
    #[inline]
    pub(super) fn next_id(&self, batch: &mut Batch, ids: &RequestIds) -> u64 {
        let has_several_loops = self.0.len() > 1;
        if batch.ids.is_empty() && has_several_loops {
            batch.ids = ids.next_block(ID_BLOCK);
        }
        batch.ids.next().unwrap_or_else(|| ids.next())
    }
}

impl Member {
    pub(crate) fn end_batch(&self, id: LoopId) {
        let Some(mut batch) = self.writes.batches.open(id) else { return };
        batch.is_open = false;
        self.hand_over(&mut batch);

        fault!(BatchFault::LeavesReadsWaiting, return);
        if batch.reads.is_empty() {
            return;
        }
        let next = Vec::with_capacity(batch.reads.len());
        let reads = all_reads(id, std::mem::replace(&mut batch.reads, next));
        fault!(BatchFault::SkipsReadIndex, return self.continuations.post_read(id, reads, Ok(())));
        self.request_read_index(id, reads);
    }

    /// Runs `read` on the loop after a ReadIndex request.
    pub(in crate::member) fn queue_read(&self, id: LoopId, read: ParkedRead) {
        match self.writes.batches.open(id).filter(|batch| batch.batched_reads < MAX_BATCHED_READS) {
            Some(mut batch) => {
                batch.batched_reads += 1;
                batch.reads.push(read);
            }
            None => self.request_read_index(id, read),
        }
    }

    /// Queues what the loop has collected, so that a cancellation finds it.
    pub(super) fn flush_batch(&self, id: LoopId) {
        if let Some(mut batch) = self.writes.batches.open(id) {
            self.hand_over(&mut batch);
        }
    }

    /// Like `Proposer::propose`, but a rejection may also follow as the call's completion.
    #[inline]
    pub(super) fn propose_in(
        &self,
        batch: &mut Batch,
        proposal: impl Buf,
        waiter: Waiter,
        space_effect: SpaceEffect,
        deadline: Option<Instant>,
    ) -> Result<(), Rejected<Waiter>> {
        if proposal.remaining() >= LARGE_PROPOSAL_BYTES {
            self.hand_over(batch);
            return self.writes.proposer.try_propose(proposal, waiter, space_effect, true);
        }
        batch.proposals.push(proposal, waiter, space_effect);
        if let Some(deadline) = deadline {
            batch.deadlines.push((waiter.call(), deadline));
        }
        if batch.proposals.bytes() >= MAX_COLLECTED_BYTES {
            self.hand_over(batch);
        }
        Ok(())
    }

    /// Passes the collected proposals to raft's queue. Those that find no room there wait for it.
    fn hand_over(&self, batch: &mut Batch) {
        self.writes.proposer.propose_all(
            &mut batch.proposals,
            |Rejected { ticket: waiter, why }, proposal| {
                let result = match proposal {
                    Some((proposal, effect)) => {
                        let class = Class::of(&waiter, effect, proposal.len());
                        let entry = batch.deadlines.iter().find(|(call, _)| *call == waiter.call());
                        let deadline = entry.map(|(_, deadline)| *deadline);
                        self.wait_for_room(waiter, class, proposal, deadline, Some(Overload::Log))
                    }
                    None => Err(self.not_proposed(&waiter, rejection(why))),
                };
                if let Err(status) = result {
                    self.completions().complete(waiter.call(), Err(status));
                }
            },
        );
        batch.deadlines.clear();
    }
}

/// Joins the reads of a batch into one, so that they need one ReadIndex request.
fn all_reads(id: LoopId, reads: Vec<ParkedRead>) -> ParkedRead {
    Box::new(move |member, result, buffer| {
        if let Some(mut batch) = member.writes.batches.lock(id) {
            batch.batched_reads -= reads.len();
        }
        for read in reads {
            read(member, result.clone(), buffer);
        }
    })
}
