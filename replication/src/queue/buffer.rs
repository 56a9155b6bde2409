//! Proposals that one thread collects without a lock, and hands over together.

use std::collections::VecDeque;
use std::mem;
use std::sync::atomic::Ordering;

use base::mutants::fault;
use bytes::Buf;
use entries::{ENTRY_OVERHEAD, RejectReason, SpaceEffect};

use super::handoff::Wake;
use super::proposer::Rejected;
use super::{INITIAL_BATCH_BYTES, Queue};
use crate::proposals::{Caller, ProposalBatch};

/// The size of a batch, unless one proposal is larger. The allocator maps much larger buffers anew each time.
const MAX_BUFFER_BYTES: usize = 96 << 10;
/// A new batch reserves callers for proposals of the size of its first one, but of at least this size.
const MIN_EXPECTED_PROPOSAL_BYTES: usize = 256;

/// The proposals of one turn of an event loop, for [`Proposer::propose_all`](crate::Proposer::propose_all). Its bytes
/// count against no limit until then.
pub struct ProposalBuffer<T> {
    batches: Vec<ProposalBatch<T>>,
    /// An empty list for the next batch.
    spare_callers: Option<VecDeque<Caller<T>>>,
    count: usize,
    bytes: usize,
    largest: usize,
    /// The bytes of the previous turn, which predict those of this one.
    previous_bytes: usize,
    /// `Limits::batch_bytes`.
    max_batch_bytes: usize,
}

impl<T> ProposalBuffer<T> {
    pub(super) fn new(max_batch_bytes: usize) -> ProposalBuffer<T> {
        ProposalBuffer {
            batches: Vec::new(),
            spare_callers: None,
            count: 0,
            bytes: 0,
            largest: 0,
            previous_bytes: 0,
            max_batch_bytes,
        }
    }

    /// Copies a proposal into the buffer that the log writes from. The driver does not validate it, so
    /// [`Inspect::request_id`](crate::Inspect::request_id) must accept it.
    #[inline]
    pub fn push(&mut self, proposal: impl Buf, ticket: T, effect: SpaceEffect) {
        let bytes = proposal.remaining();
        let fits = |last: &ProposalBatch<T>| {
            bytes <= last.spare_bytes() && last.size() + bytes + ENTRY_OVERHEAD <= self.max_batch_bytes
        };
        if !self.batches.last().is_some_and(fits) {
            self.start_batch(bytes);
        }
        self.batches.last_mut().expect("there is one now").push(proposal, ticket, effect);
        self.count += 1;
        self.bytes += bytes;
        self.largest = self.largest.max(bytes);
    }

    /// A full batch does not grow, because that would copy it.
    fn start_batch(&mut self, bytes: usize) {
        // The turn is expected to be a quarter larger than the previous one. Beyond that, each batch doubles the buffer.
        let expected_total = self.previous_bytes + self.previous_bytes / 4;
        let expected = expected_total.saturating_sub(self.bytes).max(self.bytes);
        let capacity = expected.clamp(INITIAL_BATCH_BYTES, MAX_BUFFER_BYTES).max(bytes);
        let mut callers = self.spare_callers.take().unwrap_or_default();
        callers.reserve(capacity / bytes.max(MIN_EXPECTED_PROPOSAL_BYTES));
        let mut batch = ProposalBatch::new(capacity, callers, None);
        batch.is_validated = true;
        self.batches.push(batch);
    }

    /// Whether it has no proposal.
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// The bytes of its proposals.
    pub fn bytes(&self) -> usize {
        self.bytes
    }
}

impl<T> Queue<T> {
    pub(super) fn propose_all(
        &self,
        buffer: &mut ProposalBuffer<T>,
        mut reject: impl FnMut(Rejected<T>, Option<(Vec<u8>, SpaceEffect)>),
    ) {
        if buffer.is_empty() {
            return;
        }
        buffer.previous_bytes = mem::take(&mut buffer.bytes);
        let count = mem::take(&mut buffer.count);
        let largest = mem::take(&mut buffer.largest);
        let batches = &mut buffer.batches;
        let spare_callers = &mut buffer.spare_callers;
        if !self.reserve_all(count, buffer.previous_bytes, largest) {
            let admit = |batch| self.reserve_each(batch, &mut reject);
            *batches = mem::take(batches).into_iter().filter_map(admit).collect();
        }

        let wake = if self.forwards.load(Ordering::Relaxed) { Wake::Caller } else { Wake::Worker };
        fault!(DriverFault::BufferWakesNoWorker, let wake = Wake::Deferred);
        let put = self.put(wake, |inputs| {
            inputs.proposals.extend(batches.drain(..));
            *spare_callers = inputs.spare_callers.pop();
        });

        // The queue is closed, and has not taken the batches.
        let Err(why) = put else { return };
        for caller in batches.drain(..).flat_map(ProposalBatch::into_callers) {
            reject(self.cancel_reservation(caller.length(), Some(caller.ticket), why), None);
        }
    }

    /// Succeeds only if `reserve` would accept each of the proposals.
    fn reserve_all(&self, count: usize, bytes: usize, largest: usize) -> bool {
        if largest > self.limits.proposal_bytes || self.is_low_on_space() {
            return false;
        }
        let pending = self.pending.count.fetch_add(count, Ordering::Relaxed) + count;
        let waiting = self.pending.bytes.fetch_add(bytes, Ordering::Relaxed) + bytes;
        let max_bytes = self.current_limits().pending_bytes_for(largest, waiting);
        let fits = pending <= self.limits.pending && waiting <= max_bytes;
        if !fits {
            self.release(count, bytes);
        }
        fits
    }

    /// Returns the proposals that are within the limits.
    fn reserve_each(
        &self,
        batch: ProposalBatch<T>,
        reject: &mut impl FnMut(Rejected<T>, Option<(Vec<u8>, SpaceEffect)>),
    ) -> Option<ProposalBatch<T>> {
        let mut reasons = Vec::new();
        let filtered = batch.retain(|proposal, effect, _| {
            let Err(why) = self.reserve(proposal.len(), effect) else { return true };
            // After `TooMany` the caller may wait for room, so it gets its proposal back.
            let copy = (why == RejectReason::TooMany).then(|| (proposal.to_vec(), effect));
            reasons.push((why, copy));
            false
        });
        for (ticket, (why, copy)) in filtered.removed.into_iter().zip(reasons) {
            reject(Rejected { ticket, why }, copy);
        }
        filtered.kept
    }
}

#[cfg(test)]
mod tests {
    use entries::Limits;

    use super::*;
    use crate::driver::tests::scheduler;
    use crate::queue::Inputs;

    /// Hands over proposals of these sizes. Returns the rejections, and the number of proposals in each queued batch.
    fn turn(
        queue: &Queue<usize>,
        buffer: &mut ProposalBuffer<usize>,
        sizes: &[usize],
    ) -> (Vec<(usize, RejectReason)>, Vec<usize>) {
        for (ticket, size) in sizes.iter().enumerate() {
            buffer.push(&vec![1; *size][..], ticket, SpaceEffect::Needs);
        }
        let mut rejections = Vec::new();
        let mut taken = Inputs::default();
        queue.propose_all(buffer, |Rejected { ticket, why }, _| rejections.push((ticket, why)));
        queue.take(&mut taken);
        assert!(buffer.is_empty());
        (rejections, taken.proposals.iter().map(ProposalBatch::count).collect())
    }

    #[test]
    fn a_turn_takes_the_shared_lock_as_often_for_many_proposals_as_for_one() {
        // Each use of a lock lets the scheduler choose a thread.
        let choices = |count| {
            scheduler::run(0, move || {
                turn(&Queue::new(Limits::default()), &mut ProposalBuffer::new(1 << 20), &vec![300; count]);
                shuttle::current::context_switches()
            })
            .unwrap()
        };
        assert!(choices(0) < choices(1) && choices(1) == choices(500));
    }

    #[test]
    fn the_lists_of_applied_batches_are_reused_or_freed() {
        let test = || {
            let queue = Queue::new(Limits::default());
            let mut inputs = Inputs::default();
            for _ in 0..100 {
                inputs.add_spare_callers(&mut vec![VecDeque::with_capacity(1000)]);
            }
            assert_eq!(inputs.spare_callers.len(), crate::queue::MAX_SPARE_CALLERS);
            queue.take(&mut inputs);
            let mut buffer = ProposalBuffer::new(1 << 20);
            turn(&queue, &mut buffer, &[300]);
            buffer.push(&[1; 300][..], 0, SpaceEffect::Needs);
            assert!(buffer.batches.remove(0).into_callers().capacity() >= 1000);
        };
        scheduler::run(0, test).unwrap();
    }

    #[test]
    fn a_turn_like_the_previous_one_is_one_batch_and_each_proposal_is_held_to_the_limits() {
        use RejectReason::{Stopped, TooLarge, TooMany};
        let test = || {
            let queue = Queue::new(Limits { pending: 102, proposal_bytes: 1000, ..Limits::default() });
            let buffer = &mut ProposalBuffer::new(1 << 20);
            turn(&queue, buffer, &[300; 50]);
            assert_eq!(turn(&queue, buffer, &[300; 50]), (vec![], vec![50]));
            let rejections = vec![(1, TooLarge), (3, TooMany)];
            assert_eq!(turn(&queue, buffer, &[10, 1001, 10, 10]), (rejections, vec![2]));
            queue.release(102, 100 * 300 + 20);
            queue.close(Stopped);
            assert_eq!(turn(&queue, buffer, &[10, 10]), (vec![(0, Stopped), (1, Stopped)], vec![]));
            assert_eq!((queue.pending(), queue.pending.bytes.load(Ordering::Relaxed)), (0, 0));
        };
        scheduler::run(0, test).unwrap();
    }
}
