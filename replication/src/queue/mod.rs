//! The one queue into the driver. Proposals are copied as they come, one behind the other, to where the log takes them
//! from. A turn takes so many bytes of them; the rest stays, in order, and whatever comes next is packed behind it. `handoff.rs` says who takes it, and when.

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
use crate::read_index::gate::{ReadCallback, ReadQueue};
use crate::state_machine::{RejectReason, SpaceEffect};

/// What the callers have handed in since the last turn.
pub(crate) struct Inputs<T> {
    pub(crate) proposals: VecDeque<ProposalBatch<T>>,
    pub(crate) changes: Vec<(MembershipChange, T)>,
    pub(crate) reads: Vec<ReadCallback>,
    pub(crate) inbox: Inbox,
    pub(crate) transfer_to: Option<u64>,
    pub(crate) stop: Option<Stop>,
    /// Emptied lists to be used again.
    pub(crate) spare_callers: Vec<VecDeque<Caller<T>>>,
}

/// How the driver is asked to end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stop {
    /// Answer everything taken, close the log.
    Graceful,
    /// At once, as if the process had been killed.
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
            stop: None,
            spare_callers: Vec::new(),
        }
    }
}

impl<T> Input for Inputs<T> {
    fn is_empty(&self) -> bool {
        self.proposals.is_empty()
            && self.changes.is_empty()
            && self.reads.is_empty()
            && self.inbox.is_empty()
            && self.transfer_to.is_none()
            && self.stop.is_none()
    }
}

impl<T> Inputs<T> {
    /// If there is one small proposal and nothing else, the size of its entry.
    fn single_small_proposal(&self) -> Option<usize> {
        let one = |batch: &ProposalBatch<T>| batch.count() == 1 && batch.bytes() < LARGE_PROPOSAL_BYTES;
        let only = self.proposals.len() == 1
            && one(&self.proposals[0])
            && self.changes.is_empty()
            && self.reads.is_empty()
            && self.inbox.is_empty()
            && self.transfer_to.is_none()
            && self.stop.is_none();
        only.then(|| self.proposals[0].size())
    }

    /// What does not belong into the same turn goes back in front of what came meanwhile.
    fn put_back(&mut self, remaining: &mut Inputs<T>, batch_bytes: usize) {
        if self.proposals.len() > 1 {
            let sizes = self.proposals.iter().scan(0, |sum, batch| {
                *sum += batch.size();
                Some(*sum)
            });
            let taken = sizes.take_while(|sum| *sum <= batch_bytes).count().max(1);
            remaining.proposals.extend(self.proposals.drain(taken..));
        }
    }

    /// Behind the last proposal, as long as a turn takes both.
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

/// On what conditions a proposal may enter the log.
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
    /// Wait for something to come in.
    Wait,
    /// There is more to do right now.
    Continue,
}

/// Who works on what has gathered, whichever thread it is done on.
pub(crate) trait Worker<T>: Send {
    /// Takes everything given and carries it as far as it goes without hearing from a peer.
    fn step(&mut self, inputs: &mut Inputs<T>, ticked: bool) -> Result<Next, Error>;
    /// As `step`, without a clock and without upkeep, which waits for the next tick.
    fn step_inline(&mut self, inputs: &mut Inputs<T>) -> Result<Next, Error>;
    /// Whether `step_inline` with one entry of so many bytes would wait for nothing but its own durable write.
    fn can_step_inline(&self, bytes: usize) -> bool;
    /// Whether turns without input lead nowhere: at most upkeep is left.
    fn is_idle(&self) -> bool;
    /// The last turn: what is in the log and committed has been applied and answered, the rest is refused.
    fn finish(&mut self) -> Result<(), Error>;
    /// Nothing may be answered any more.
    fn fail(&mut self, error: &Error);
    /// Sends the state machine back to the driver and drops everything else.
    fn return_state(self: Box<Self>);
}

/// What sits in the driver's seat.
pub(crate) struct DriverState<T> {
    /// There from `slot` until `push_and_wake`.
    pub(crate) core: Option<Box<dyn Worker<T>>>,
    /// What a caller met who worked in the driver's stead.
    pub(crate) failed: Option<Error>,
}

pub(crate) type DriverSlot<T> = WorkerSlot<Inputs<T>, DriverState<T>>;

/// Shared by all callers and the driver.
pub(crate) struct Queue<T> {
    handoff: Handoff<Inputs<T>, RejectReason, DriverState<T>>,
    limits: Limits,
    /// Proposals taken and not answered, and their bytes.
    pending: AtomicUsize,
    pending_bytes: AtomicUsize,
    rejected: AtomicU64,
    /// The log has room for nothing but what frees space.
    low_space: AtomicBool,
}

/// What there is room for at first.
const INITIAL_BATCH_BYTES: usize = 1 << 10;
/// A proposal from this size on is packed before the queue is locked, apart from those before it.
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
    ) -> Result<(), (T, RejectReason)> {
        let (bytes, admission) = (proposal.remaining(), admission.into());
        if let Err(why) = self.reserve(bytes, admission.effect) {
            return Err((ticket, why));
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

    pub(crate) fn propose_membership(
        &self,
        change: MembershipChange,
        ticket: T,
    ) -> Result<(), (T, RejectReason)> {
        let bytes = change.context.len();
        if let Err(why) = self.reserve(bytes, SpaceEffect::Frees) {
            return Err((ticket, why));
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

    fn cancel_reservation(&self, bytes: usize, ticket: Option<T>, why: RejectReason) -> (T, RejectReason) {
        self.release(1, bytes);
        self.rejected.fetch_add(1, Ordering::Relaxed);
        (ticket.expect("a closed queue takes nothing"), why)
    }

    /// So many proposals have been answered.
    pub(crate) fn release(&self, count: usize, bytes: usize) {
        self.pending.fetch_sub(count, Ordering::Relaxed);
        self.pending_bytes.fetch_sub(bytes, Ordering::Relaxed);
    }

    /// From here on what needs room is refused at once, or not any more.
    pub(crate) fn set_low_space(&self, low_space: bool) {
        self.low_space.store(low_space, Ordering::Relaxed);
    }

    pub(crate) fn is_low_on_space(&self) -> bool {
        self.low_space.load(Ordering::Relaxed)
    }

    pub(crate) fn pending(&self) -> usize {
        self.pending.load(Ordering::Relaxed)
    }

    /// Proposals that were turned away before they reached the driver.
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

    pub(crate) fn stop(&self, stop: Stop) {
        let _ = self.push_and_wake(|inputs| inputs.stop = Some(stop));
    }

    /// What was proposed with `Wake::Deferred` is seen to: carried out here and now if that may be, it is alone and the
    /// driver is parked, else the driver is woken. Whether it was carried out.
    pub(crate) fn run_inline_or_wake(&self, allow_inline: bool) -> bool {
        let can_run = |inputs: &Inputs<T>, driver: &DriverState<T>| {
            // After a failure the driver is still parked until it has heard of it: nobody works any more.
            let worker = driver.core.as_ref().filter(|_| allow_inline && driver.failed.is_none());
            inputs
                .single_small_proposal()
                .zip(worker)
                .is_some_and(|(bytes, worker)| worker.can_step_inline(bytes))
        };
        let ran_inline = self.handoff.run_inline_or_wake(can_run, |slot| {
            let Some(worker) = &mut slot.worker.core else { return Next::Continue };
            worker.step_inline(&mut slot.taken).unwrap_or_else(|error| {
                // Nothing is taken or answered from here on. The driver says why.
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

    /// Who sits takes everything gathered; of the proposals only as many as a turn may have, or one that is larger.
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

/// Parking, sitting down and closing are the hand-over's.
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

    /// Ends its turns as told, by default with a failure; meanwhile another caller leaves a proposal.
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

    /// The turns that callers took with a driver that is parked and does not hear of anything, and the queue they left.
    fn turns_beside_a_parked_driver(has_space: bool, allow_inline: bool) -> (usize, Arc<Queue<u64>>) {
        let queue = Arc::new(Queue::new(Limits::default()));
        let iterations = Arc::new(AtomicUsize::new(0));
        let failing = MockWorker {
            queue: Arc::clone(&queue),
            iterations: Arc::clone(&iterations),
            has_space,
            next: None,
        };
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
        assert!(
            !queue.run_inline_or_wake(true),
            "nobody works after a failure, and what was given away is the driver's"
        );
        parked.thread().unpark();
        let _ = end.recv();
        parked.join().unwrap();
        (iterations.load(Ordering::Relaxed), queue)
    }

    #[test]
    fn after_a_turn_that_failed_no_caller_takes_another() {
        let (iterations, queue) = turns_beside_a_parked_driver(true, true);
        assert_eq!(iterations, 1);
        assert!(queue.lock_worker().worker.failed.is_some());
        let rejected = queue.propose(&b"later"[..], 3, SpaceEffect::Needs, Wake::Now);
        assert_eq!(rejected, Err((3, RejectReason::Stopped)));
    }

    /// The driver is parked, and nothing but this check at the end of the caller's turn tells it to go on.
    #[test]
    fn a_callers_turn_that_leaves_something_to_do_wakes_the_driver() {
        let queue = Arc::new(Queue::new(Limits::default()));
        let iterations = Arc::new(AtomicUsize::new(0));
        let next = Some(Next::Continue);
        let worker = MockWorker {
            queue: Arc::clone(&queue),
            iterations: Arc::clone(&iterations),
            has_space: true,
            next,
        };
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
        assert!(queue.run_inline_or_wake(true), "carried out here");
        assert_eq!(iterations.load(Ordering::Relaxed), 1);
        wakeups.recv_timeout(Duration::from_secs(60)).expect("the driver goes on");
        driver.join().unwrap();
    }

    #[test]
    fn a_turn_that_would_wait_for_more_than_its_write_is_the_drivers() {
        assert_eq!(turns_beside_a_parked_driver(false, true).0, 0);
        assert_eq!(turns_beside_a_parked_driver(true, false).0, 0);
    }
}
