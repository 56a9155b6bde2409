//! The single queue into the driver.
//!
//! Proposals are copied on arrival into the buffer that the log writes from. An iteration takes a limited number of
//! bytes; the rest stays queued, in order. `handoff.rs` decides which thread runs an iteration.

pub(crate) mod handoff;
pub(crate) mod peer_inbox;
pub(crate) mod proposer;
mod sync;

use std::collections::VecDeque;
use std::ops::Deref;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

use bytes::Buf;

use crate::config::Limits;
use crate::entry::ENTRY_OVERHEAD;
use crate::error::Error;
use crate::membership::MembershipChange;
use crate::proposals::batch::{Caller, ProposalBatch};
use crate::queue::handoff::{Handoff, Input, Wake, WorkerSlot};
use crate::queue::peer_inbox::{Inbox, InboxSink};
use crate::queue::proposer::Rejected;
use crate::read_index::gate::{ReadCallback, ReadQueue};
use crate::state_machine::{RejectReason, SpaceEffect};

/// Inputs queued since the last iteration.
pub(crate) struct Inputs<T> {
    pub(crate) proposals: VecDeque<ProposalBatch<T>>,
    pub(crate) changes: Vec<(MembershipChange, T)>,
    pub(crate) reads: Vec<ReadCallback>,
    pub(crate) inbox: Inbox,
    pub(crate) transfer_to: Option<u64>,
    /// Callers that have left.
    pub(crate) canceled: Vec<u128>,
    /// This member was removed from its cluster.
    pub(crate) is_removed: bool,
    pub(crate) stop: Option<Stop>,
    /// Empty lists whose allocations are reused.
    pub(crate) spare_callers: Vec<VecDeque<Caller<T>>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stop {
    /// Complete everything queued, then close the log.
    Graceful,
    /// Stop at once, as if the process had been killed.
    Immediate,
}

impl<T> Default for Inputs<T> {
    fn default() -> Self {
        Inputs {
            proposals: VecDeque::new(),
            changes: Vec::new(),
            reads: Vec::new(),
            inbox: Inbox::default(),
            transfer_to: None,
            canceled: Vec::new(),
            is_removed: false,
            stop: None,
            spare_callers: Vec::new(),
        }
    }
}

impl<T> Input for Inputs<T> {
    fn is_empty(&self) -> bool {
        self.proposals.is_empty() && self.has_only_proposals()
    }
}

impl<T> Inputs<T> {
    fn has_only_proposals(&self) -> bool {
        let has_command =
            self.transfer_to.is_some() || self.stop.is_some() || self.is_removed || !self.canceled.is_empty();
        !has_command && self.changes.is_empty() && self.reads.is_empty() && self.inbox.is_empty()
    }

    /// The entry size, if the only input is one small proposal.
    fn single_small_proposal(&self) -> Option<usize> {
        let one = |batch: &ProposalBatch<T>| batch.count() == 1 && batch.bytes() < LARGE_PROPOSAL_BYTES;
        let only = self.proposals.len() == 1 && one(&self.proposals[0]) && self.has_only_proposals();
        only.then(|| self.proposals[0].size())
    }

    /// Returns the proposals beyond `batch_bytes` to the queue, ahead of later ones. A cancellation may refer to any
    /// of them, so with one they all stay.
    fn put_back(&mut self, remaining: &mut Inputs<T>, batch_bytes: usize) {
        if self.proposals.len() > 1 && self.canceled.is_empty() {
            let sizes = self.proposals.iter().scan(0, |sum, batch| {
                *sum += batch.size();
                Some(*sum)
            });
            let taken = sizes.take_while(|sum| *sum <= batch_bytes).count().max(1);
            remaining.proposals.extend(self.proposals.drain(taken..));
        }
    }

    /// Adds a proposal to the last batch if it fits, or starts a new batch.
    fn pack(&mut self, proposal: impl Buf, ticket: T, admission: Admission, batch_bytes: usize) {
        let bytes = proposal.remaining() + ENTRY_OVERHEAD;
        let Admission { effect, term } = admission;
        if let Some(last) = self.proposals.back_mut()
            && last.size() + bytes <= batch_bytes
            && last.term() == term
        {
            return last.push(proposal, ticket, effect);
        }
        let callers = self.spare_callers.pop().unwrap_or_default();
        let mut batch =
            ProposalBatch::new(INITIAL_BATCH_BYTES.max(bytes + INITIAL_BATCH_BYTES / 4), callers, term);
        batch.push(proposal, ticket, effect);
        self.proposals.push_back(batch);
    }
}

/// The conditions under which a proposal may be appended.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Admission {
    pub(crate) effect: SpaceEffect,
    /// Only while this member leads in this term.
    pub(crate) term: Option<u64>,
}

impl From<SpaceEffect> for Admission {
    fn from(effect: SpaceEffect) -> Admission {
        Admission { effect, term: None }
    }
}

/// What the driver should do next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Next {
    Wait,
    /// Run another iteration at once.
    Continue,
}

/// Processes inputs, on the driver's thread or inline on a caller's. Implemented by `RaftCore`.
pub(crate) trait Worker<T>: Send {
    /// Runs one iteration: processes all inputs as far as possible without a response from a peer.
    fn step(&mut self, inputs: &mut Inputs<T>, ticked: bool) -> Result<Next, Error>;
    /// Like `step`, without a tick. Maintenance waits for the next tick.
    fn step_inline(&mut self, inputs: &mut Inputs<T>) -> Result<Next, Error>;
    /// Whether `step_inline` with one entry of this size would wait only for its own write.
    fn can_step_inline(&self, bytes: usize) -> bool;
    /// Whether further iterations without input would do nothing but maintenance.
    fn is_idle(&self) -> bool;
    /// Runs after the last iteration: rejects all pending requests and seals the log.
    fn finish(&mut self) -> Result<(), Error>;
    /// Reports a fatal error. No response may be sent after it.
    fn fail(&mut self, error: &Error);
    /// Sends the state machine back to the driver and drops everything else.
    fn return_state(self: Box<Self>);
}

/// The state behind the worker lock.
pub(crate) struct DriverState<T> {
    /// Present while the driver runs.
    pub(crate) core: Option<Box<dyn Worker<T>>>,
    /// An error from an inline iteration, for the driver to report.
    pub(crate) failed: Option<Error>,
}

impl<T> DriverState<T> {
    pub(crate) fn core(&mut self) -> &mut dyn Worker<T> {
        self.core.as_deref_mut().expect("the core is present until the driver exits")
    }
}

pub(crate) type DriverSlot<T> = WorkerSlot<Inputs<T>, DriverState<T>>;

/// Shared by all callers and the driver.
pub(crate) struct Queue<T> {
    handoff: Handoff<Inputs<T>, RejectReason, DriverState<T>>,
    limits: Limits,
    pending: AtomicUsize,
    pending_bytes: AtomicUsize,
    rejected: AtomicU64,
    /// The log accepts only proposals that free space.
    low_space: AtomicBool,
}

const INITIAL_BATCH_BYTES: usize = 1 << 10;
/// A proposal of this size is copied into its own batch before the queue is locked.
const LARGE_PROPOSAL_BYTES: usize = 16 << 10;

impl<T> Queue<T> {
    pub(crate) fn new(limits: Limits) -> Queue<T> {
        Queue {
            handoff: Handoff::new(DriverState { core: None, failed: None }),
            limits,
            pending: AtomicUsize::new(0),
            pending_bytes: AtomicUsize::new(0),
            rejected: AtomicU64::new(0),
            low_space: AtomicBool::new(false),
        }
    }

    fn push_and_wake(&self, insert: impl FnOnce(&mut Inputs<T>)) -> Result<(), RejectReason> {
        self.handoff.put(Wake::Now, insert)
    }

    pub(crate) fn propose(
        &self,
        proposal: impl Buf,
        ticket: T,
        admission: impl Into<Admission>,
        wake: Wake,
    ) -> Result<(), Rejected<T>> {
        let (bytes, admission) = (proposal.remaining(), admission.into());
        if let Err(why) = self.reserve(bytes, admission.effect) {
            return Err(Rejected { ticket, why });
        }
        let put = if bytes < LARGE_PROPOSAL_BYTES {
            let mut unsent = Some((proposal, ticket));
            let put = self.handoff.put(wake, |inputs| {
                let (proposal, ticket) = unsent.take().expect("called once");
                inputs.pack(proposal, ticket, admission, self.limits.batch_bytes);
            });
            put.map_err(|why| (unsent.map(|(_, ticket)| ticket), why))
        } else {
            let mut batch = ProposalBatch::new(bytes + INITIAL_BATCH_BYTES, VecDeque::new(), admission.term);
            batch.push(proposal, ticket, admission.effect);
            let mut unsent = Some(batch);
            let put = self.push_and_wake(|inputs| inputs.proposals.extend(unsent.take()));
            put.map_err(|why| {
                let callers = unsent.map(ProposalBatch::into_callers);
                (callers.and_then(|mut callers| callers.pop_front()).map(|caller| caller.ticket), why)
            })
        };
        put.map_err(|(ticket, why)| self.cancel_reservation(bytes, ticket, why))
    }

    pub(crate) fn propose_membership(&self, change: MembershipChange, ticket: T) -> Result<(), Rejected<T>> {
        let bytes = change.context.len();
        if let Err(why) = self.reserve(bytes, SpaceEffect::Frees) {
            return Err(Rejected { ticket, why });
        }
        let mut unsent = Some((change, ticket));
        let put = self.push_and_wake(|inputs| inputs.changes.extend(unsent.take()));
        put.map_err(|why| self.cancel_reservation(bytes, unsent.take().map(|(_, ticket)| ticket), why))
    }

    fn reserve(&self, bytes: usize, effect: SpaceEffect) -> Result<(), RejectReason> {
        if bytes > self.limits.proposal_bytes {
            self.rejected.fetch_add(1, Ordering::Relaxed);
            return Err(RejectReason::TooLarge);
        }
        if effect == SpaceEffect::Needs && self.is_low_on_space() {
            self.rejected.fetch_add(1, Ordering::Relaxed);
            return Err(RejectReason::NoSpace);
        }
        let count = self.pending.fetch_add(1, Ordering::Relaxed);
        let waiting = self.pending_bytes.fetch_add(bytes, Ordering::Relaxed);
        if count >= self.limits.pending || waiting.saturating_add(bytes) > self.limits.pending_bytes {
            self.release(1, bytes);
            self.rejected.fetch_add(1, Ordering::Relaxed);
            return Err(RejectReason::TooMany);
        }
        Ok(())
    }

    fn cancel_reservation(&self, bytes: usize, ticket: Option<T>, why: RejectReason) -> Rejected<T> {
        self.release(1, bytes);
        self.rejected.fetch_add(1, Ordering::Relaxed);
        Rejected { ticket: ticket.expect("a closed queue returns the ticket"), why }
    }

    pub(crate) fn release(&self, count: usize, bytes: usize) {
        self.pending.fetch_sub(count, Ordering::Relaxed);
        self.pending_bytes.fetch_sub(bytes, Ordering::Relaxed);
    }

    /// While set, proposals that need space are rejected without being queued.
    pub(crate) fn set_low_space(&self, low_space: bool) {
        self.low_space.store(low_space, Ordering::Relaxed);
    }

    fn is_low_on_space(&self) -> bool {
        self.low_space.load(Ordering::Relaxed)
    }

    pub(crate) fn pending(&self) -> usize {
        self.pending.load(Ordering::Relaxed)
    }

    /// Proposals rejected before they reached the driver.
    pub(crate) fn rejected_count(&self) -> u64 {
        self.rejected.load(Ordering::Relaxed)
    }

    pub(crate) fn read(&self, callback: ReadCallback) {
        let mut unsent = Some(callback);
        let put = self.push_and_wake(|inputs| inputs.reads.extend(unsent.take()));
        if let (Err(why), Some(callback)) = (put, unsent) {
            callback(Err(why));
        }
    }

    pub(crate) fn transfer_leader(&self, to: u64) {
        let _ = self.push_and_wake(|inputs| inputs.transfer_to = Some(to));
    }

    pub(crate) fn cancel(&self, caller: u128) {
        let _ = self.push_and_wake(|inputs| inputs.canceled.push(caller));
    }

    pub(crate) fn report_removal(&self) {
        let _ = self.push_and_wake(|inputs| inputs.is_removed = true);
    }

    pub(crate) fn stop(&self, stop: Stop) {
        let _ = self.push_and_wake(|inputs| inputs.stop = Some(stop));
    }

    /// Runs a `Wake::Deferred` proposal on this thread and returns true, or wakes the driver.
    pub(crate) fn run_inline_or_wake(&self, allow_inline: bool) -> bool {
        let can_run = |inputs: &Inputs<T>, driver: &DriverState<T>| {
            // After a failed inline iteration the driver may still be parked. No other iteration may run.
            let worker = driver.core.as_ref().filter(|_| allow_inline && driver.failed.is_none());
            let size = inputs.single_small_proposal();
            size.zip(worker).is_some_and(|(bytes, worker)| worker.can_step_inline(bytes))
        };
        let ran_inline = self.handoff.run_inline_or_wake(can_run, |slot| {
            let Some(worker) = &mut slot.worker.core else { return Next::Continue };
            worker.step_inline(&mut slot.taken).unwrap_or_else(|error| {
                // Accept nothing more. The driver reports the error.
                self.handoff.close(RejectReason::Stopped);
                slot.worker.failed = Some(error);
                Next::Continue
            })
        });
        if ran_inline == Some(Next::Continue) {
            self.handoff.wake();
        }
        ran_inline.is_some()
    }

    /// Takes all inputs, with proposals up to `batch_bytes` (at least one batch).
    pub(crate) fn take(&self, slot: &mut DriverSlot<T>) {
        self.handoff.take(slot, |taken, remaining| taken.put_back(remaining, self.limits.batch_bytes));
    }
}

impl<T: Send> InboxSink for Queue<T> {
    fn fill(&self, insert: &mut dyn FnMut(&mut Inbox)) {
        let _ = self.push_and_wake(|inputs| insert(&mut inputs.inbox));
    }
}

impl<T: Send + 'static> ReadQueue for Queue<T> {
    fn enqueue(&self, callback: ReadCallback) {
        self.read(callback);
    }
}

/// Exposes parking, locking and closing.
impl<T> Deref for Queue<T> {
    type Target = Handoff<Inputs<T>, RejectReason, DriverState<T>>;

    fn deref(&self) -> &Self::Target {
        &self.handoff
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::mpsc::channel;
    use std::thread;
    use std::time::Duration;

    use super::*;

    /// Its inline iterations return `next`. With `None` they fail, while another caller queues a proposal.
    struct MockWorker {
        queue: Arc<Queue<u64>>,
        iterations: Arc<AtomicUsize>,
        has_space: bool,
        next: Option<Next>,
    }

    impl Worker<u64> for MockWorker {
        fn step(&mut self, _: &mut Inputs<u64>, _: bool) -> Result<Next, Error> {
            unreachable!("the driver never wakes here")
        }
        fn step_inline(&mut self, inputs: &mut Inputs<u64>) -> Result<Next, Error> {
            inputs.proposals.clear();
            self.iterations.fetch_add(1, Ordering::Relaxed);
            if let Some(next) = self.next {
                return Ok(next);
            }
            self.queue.propose(&b"late"[..], 2, SpaceEffect::Needs, Wake::Deferred).unwrap();
            Err(Error::DriverEnded)
        }
        fn can_step_inline(&self, _: usize) -> bool {
            self.has_space
        }
        fn is_idle(&self) -> bool {
            true
        }
        fn finish(&mut self) -> Result<(), Error> {
            Ok(())
        }
        fn fail(&mut self, _: &Error) {}
        fn return_state(self: Box<Self>) {}
    }

    /// Proposes beside a parked driver that cannot be woken. Returns the number of inline iterations, and the queue.
    fn run_beside_a_parked_driver(has_space: bool, allow_inline: bool) -> (usize, Arc<Queue<u64>>) {
        let queue = Arc::new(Queue::new(Limits::default()));
        let iterations = Arc::new(AtomicUsize::new(0));
        let failing =
            MockWorker { queue: queue.clone(), iterations: iterations.clone(), has_space, next: None };
        queue.lock_worker().worker.core = Some(Box::new(failing));
        let (ended, end) = channel::<()>();
        let parked = thread::spawn({
            let queue = Arc::clone(&queue);
            move || {
                queue.wait(Duration::from_secs(60));
                drop(ended);
            }
        });
        while !queue.is_parked() {
            thread::yield_now();
        }
        queue.propose(&b"first"[..], 1, SpaceEffect::Needs, Wake::Deferred).unwrap();
        let ran_inline = queue.run_inline_or_wake(allow_inline);
        assert_eq!(ran_inline, has_space && allow_inline);
        assert!(!queue.run_inline_or_wake(true), "nothing runs inline after a failure or a wake-up");
        parked.thread().unpark();
        let _ = end.recv();
        parked.join().unwrap();
        (iterations.load(Ordering::Relaxed), queue)
    }

    #[test]
    fn no_iteration_runs_after_a_failed_inline_iteration() {
        let (iterations, queue) = run_beside_a_parked_driver(true, true);
        assert_eq!(iterations, 1);
        assert!(queue.lock_worker().worker.failed.is_some());
        let rejected = queue.propose(&b"later"[..], 3, SpaceEffect::Needs, Wake::Now);
        assert!(matches!(rejected, Err(Rejected { ticket: 3, why: RejectReason::Stopped })));
    }

    /// The driver is parked, and only the check at the end of the inline iteration wakes it.
    #[test]
    fn an_inline_iteration_that_leaves_work_wakes_the_driver() {
        let queue = Arc::new(Queue::new(Limits::default()));
        let iterations = Arc::new(AtomicUsize::new(0));
        let next = Some(Next::Continue);
        let worker =
            MockWorker { queue: queue.clone(), iterations: iterations.clone(), has_space: true, next };
        queue.lock_worker().worker.core = Some(Box::new(worker));
        let (woken, wakeups) = channel();
        let driver = thread::spawn({
            let queue = Arc::clone(&queue);
            move || {
                queue.attach();
                queue.wait(Duration::from_secs(3600));
                woken.send(()).unwrap();
            }
        });
        while !queue.is_parked() {
            thread::yield_now();
        }
        queue.propose(&b"alone"[..], 1, SpaceEffect::Needs, Wake::Deferred).unwrap();
        assert!(queue.run_inline_or_wake(true), "it ran inline");
        assert_eq!(iterations.load(Ordering::Relaxed), 1);
        wakeups.recv_timeout(Duration::from_secs(60)).expect("the driver wakes up");
        driver.join().unwrap();
    }

    #[test]
    fn an_iteration_that_could_block_is_left_to_the_driver() {
        assert_eq!(run_beside_a_parked_driver(false, true).0, 0);
        assert_eq!(run_beside_a_parked_driver(true, false).0, 0);
    }
}
