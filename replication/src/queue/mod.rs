//! The single queue into raft.
//!
//! Proposals are copied on arrival into the buffer that the log writes from. An event loop does that without a lock
//! (`buffer.rs`). `handoff.rs` decides which thread takes them.
//!
//! A proposal first reserves its place within the `Limits`, and keeps it until the apply stage ends the proposal. A
//! proposal that is not queued gives its ticket back at once. Nothing here is durable or acknowledged, so a crash loses
//! only requests whose callers have no response.

pub(crate) mod buffer;
pub(crate) mod handoff;
pub(crate) mod peer_inbox;
pub(crate) mod proposer;

use std::collections::VecDeque;
use std::ops::Deref;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

use bytes::Buf;
use entries::{
    ENTRY_OVERHEAD, LARGE_PROPOSAL_BYTES, Limits, MembershipChange, RejectReason, SpaceEffect, set_flag,
};

use crate::clock::Due;
use crate::proposals::{Caller, ProposalBatch};
use crate::queue::handoff::{Handoff, Wake};
use crate::queue::peer_inbox::{Inbox, InboxSink};
use crate::queue::proposer::Rejected;
use crate::read_index::{ReadCallback, ReadQueue};

/// Inputs queued since the last step.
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
    pub(crate) will_stop: bool,
    pub(crate) wants_maintenance: bool,
    /// Empty lists whose allocations are reused.
    spare_callers: Vec<VecDeque<Caller<T>>>,
}

/// The inputs that need no step of their own; see `raft_core/propose.rs`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Hold {
    pub(crate) proposals: Due,
    pub(crate) reads: Due,
}

impl Default for Hold {
    fn default() -> Hold {
        Hold { proposals: Due::Now, reads: Due::Now }
    }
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
            will_stop: false,
            wants_maintenance: false,
            spare_callers: Vec::new(),
        }
    }
}

impl<T> Inputs<T> {
    fn due(&self, hold: Hold) -> Due {
        if self.has_events() {
            return Due::Now;
        }
        let proposals = if self.proposals.is_empty() { Due::Never } else { hold.proposals };
        if self.reads.is_empty() { proposals } else { proposals.min(hold.reads) }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.due(Hold::default()) == Due::Never
    }

    /// Whether there is anything but proposals and reads.
    fn has_events(&self) -> bool {
        let has_command =
            self.transfer_to.is_some() || self.is_removed || self.will_stop || !self.canceled.is_empty();
        has_command || self.wants_maintenance || !self.changes.is_empty() || !self.inbox.is_empty()
    }

    /// The entry size, if the only input is one small proposal.
    pub(crate) fn single_small_proposal(&self) -> Option<usize> {
        if self.proposals.len() != 1 || !self.reads.is_empty() || self.has_events() {
            return None;
        }
        let batch = &self.proposals[0];
        let is_single_small = batch.count() == 1 && batch.bytes() < LARGE_PROPOSAL_BYTES;
        is_single_small.then(|| batch.size())
    }

    /// Takes empty lists for later batches, and frees those that are too many.
    pub(crate) fn add_spare_callers(&mut self, lists: &mut Vec<VecDeque<Caller<T>>>) {
        self.spare_callers.append(lists);
        self.spare_callers.truncate(MAX_SPARE_CALLERS);
    }

    /// Adds a proposal to the last batch if it fits, or starts a new batch.
    fn pack(&mut self, proposal: impl Buf, ticket: T, admission: Admission, batch_bytes: usize) {
        let bytes = proposal.remaining() + ENTRY_OVERHEAD;
        let Admission { effect, term } = admission;
        if let Some(last) = self.proposals.back_mut()
            && last.size() + bytes <= batch_bytes
            && last.term() == term
            && !last.is_validated
        {
            return last.push(proposal, ticket, effect);
        }
        let callers = self.spare_callers.pop().unwrap_or_default();
        let capacity = INITIAL_BATCH_BYTES.max(bytes + INITIAL_BATCH_BYTES / 4);
        let mut batch = ProposalBatch::new(capacity, callers, term);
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

/// Shared by all callers and the driver.
pub(crate) struct Queue<T> {
    handoff: Handoff<T>,
    /// Proposals are only forwarded, so a worker would have no job.
    forwards: AtomicBool,
    limits: Limits,
    /// The memory of the process, if it was reported; else 0.
    memory_bytes: AtomicU64,
    pending: Pending,
    rejected: AtomicU64,
    /// The log accepts only proposals that free space.
    low_space: AtomicBool,
}

/// An event loop updates it once for each batch. It shares no cache line with the fields that callers only read.
#[derive(Default)]
#[repr(align(128))]
struct Pending {
    count: AtomicUsize,
    bytes: AtomicUsize,
}

const INITIAL_BATCH_BYTES: usize = 1 << 10;
/// Lists of callers that are kept for reuse.
pub(crate) const MAX_SPARE_CALLERS: usize = 4;

impl<T> Queue<T> {
    pub(crate) fn new(limits: Limits) -> Queue<T> {
        Queue {
            handoff: Handoff::new(),
            forwards: AtomicBool::new(false),
            limits,
            memory_bytes: AtomicU64::new(0),
            pending: Pending::default(),
            rejected: AtomicU64::new(0),
            low_space: AtomicBool::new(false),
        }
    }

    /// The configured limits, lowered to the memory that the process has now.
    pub(crate) fn current_limits(&self) -> Limits {
        match self.memory_bytes.load(Ordering::Relaxed) {
            0 => self.limits.clone(),
            memory => self.limits.within_memory(memory),
        }
    }

    fn push_and_wake(&self, insert: impl FnOnce(&mut Inputs<T>)) -> Result<(), RejectReason> {
        self.put(Wake::Worker, insert)
    }

    fn put(&self, wake: Wake, insert: impl FnOnce(&mut Inputs<T>)) -> Result<(), RejectReason> {
        if let Some(runner) = self.handoff.put(wake, insert)? {
            runner.step();
        }
        Ok(())
    }

    pub(crate) fn set_forwards(&self, forwards: bool) {
        set_flag(&self.forwards, forwards);
    }

    pub(crate) fn propose(
        &self,
        proposal: impl Buf,
        ticket: T,
        admission: impl Into<Admission>,
        wake: Wake,
    ) -> Result<(), Rejected<T>> {
        let bytes = proposal.remaining();
        let admission = admission.into();
        if let Err(why) = self.reserve(bytes, admission.effect) {
            return Err(Rejected { ticket, why });
        }
        if bytes < LARGE_PROPOSAL_BYTES {
            self.put_small(proposal, ticket, admission, wake)
        } else {
            self.put_large(proposal, ticket, admission, wake)
        }
    }

    /// Copies a reserved proposal under the queue's lock, into the batch of the proposals before it.
    fn put_small(
        &self,
        proposal: impl Buf,
        ticket: T,
        admission: Admission,
        wake: Wake,
    ) -> Result<(), Rejected<T>> {
        let bytes = proposal.remaining();
        let forwards = wake == Wake::Worker && self.forwards.load(Ordering::Relaxed);
        let wake = if forwards { Wake::Caller } else { wake };
        let mut unsent = Some((proposal, ticket));
        let put = self.put(wake, |inputs| {
            let (proposal, ticket) = unsent.take().expect("called once");
            inputs.pack(proposal, ticket, admission, self.limits.batch_bytes);
        });
        put.map_err(|why| self.cancel_reservation(bytes, unsent.map(|(_, ticket)| ticket), why))
    }

    /// Copies a reserved proposal into a batch of its own, before it takes the queue's lock.
    fn put_large(
        &self,
        proposal: impl Buf,
        ticket: T,
        admission: Admission,
        wake: Wake,
    ) -> Result<(), Rejected<T>> {
        let bytes = proposal.remaining();
        let mut batch = ProposalBatch::new(bytes + INITIAL_BATCH_BYTES, VecDeque::new(), admission.term);
        batch.push(proposal, ticket, admission.effect);
        let mut unsent = Some(batch);
        let put = self.put(wake, |inputs| inputs.proposals.extend(unsent.take()));
        put.map_err(|why| {
            let caller = unsent.and_then(|batch| batch.into_callers().pop_front());
            self.cancel_reservation(bytes, caller.map(|caller| caller.ticket), why)
        })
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

        // The counters are raised before they are checked, so two callers cannot both take the last place.
        let count = self.pending.count.fetch_add(1, Ordering::Relaxed);
        let waiting = self.pending.bytes.fetch_add(bytes, Ordering::Relaxed);
        let max_bytes = self.current_limits().pending_bytes_for(bytes, waiting);
        if count >= self.limits.pending || waiting.saturating_add(bytes) > max_bytes {
            self.release(1, bytes);
            // It does not count as failed, because its caller may wait for room.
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
        self.pending.count.fetch_sub(count, Ordering::Relaxed);
        self.pending.bytes.fetch_sub(bytes, Ordering::Relaxed);
    }

    /// While set, proposals that need space are rejected without being queued.
    pub(crate) fn set_low_space(&self, low_space: bool) {
        self.low_space.store(low_space, Ordering::Relaxed);
    }

    fn is_low_on_space(&self) -> bool {
        self.low_space.load(Ordering::Relaxed)
    }

    pub(crate) fn pending(&self) -> usize {
        self.pending.count.load(Ordering::Relaxed)
    }

    /// Proposals rejected before they reached the driver.
    pub(crate) fn rejected_count(&self) -> u64 {
        self.rejected.load(Ordering::Relaxed)
    }

    /// Runs a `Wake::Deferred` proposal on this thread and returns true, or gets it a step.
    pub(crate) fn run_inline_or_wake(&self, allow_inline: bool) -> bool {
        let forwards = self.forwards.load(Ordering::Relaxed);
        let wants =
            |inputs: &Inputs<T>| forwards || (allow_inline && inputs.single_small_proposal().is_some());
        let Some(runner) = self.handoff.enter_if_due(wants) else { return false };
        if forwards {
            runner.step();
            return false;
        }
        runner.complete_proposal()
    }
}

impl<T: Send> InboxSink for Queue<T> {
    fn fill(&self, wake: Wake, insert: &mut dyn FnMut(&mut Inbox)) {
        let _ = self.put(wake, |inputs| insert(&mut inputs.inbox));
    }
}

impl<T: Send + 'static> ReadQueue for Queue<T> {
    fn enqueue(&self, callback: ReadCallback) {
        let mut unsent = Some(callback);
        let put = self.put(Wake::Caller, |inputs| inputs.reads.extend(unsent.take()));
        if let Err(why) = put
            && let Some(callback) = unsent
        {
            callback(Err(why));
        }
    }
}

/// Exposes scheduling and closing.
impl<T> Deref for Queue<T> {
    type Target = Handoff<T>;

    fn deref(&self) -> &Self::Target {
        &self.handoff
    }
}
