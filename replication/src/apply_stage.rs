//! The apply stage: the state machine, and its next batch of work.
//!
//! The raft core fills the batch (`raft_core/apply.rs`) and lends the whole stage to a worker, which runs it outside
//! raft's lock. So a slow entry delays later entries, but no heartbeat, acknowledgment or write.

use std::mem;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use mutants::fault;

use crate::entry::{Entry, EntryKind, Position};
use crate::error::Error;
use crate::format_v1::BatchV1;
use crate::membership::MembershipChange;
use crate::queue::Queue;
use crate::startup::replay::{PREPARE_ENTRIES, prepare};
use crate::state_machine::{Leadership, Maintenance, Progress, RejectReason, ReplicatedState};
use crate::status::Status;

/// Entries between two calls of `poll`.
const POLL_ENTRIES: usize = 8;
pub(crate) struct ApplyStage<S: ReplicatedState> {
    pub(crate) state: S,
    pub(crate) batch: ApplyBatch<S::Ticket>,
    /// The result of the last run.
    pub(crate) result: Result<Option<Maintenance>, Error>,
    /// Its maintenance has asked for an erasure of the log.
    pub(crate) erases_log: bool,
    queue: Arc<Queue<S::Ticket>>,
    status: Status,
}

/// What the state machine must be told besides entries.
pub(crate) struct Notices<T> {
    pub(crate) leaderships: Vec<Leadership>,
    pub(crate) rejections: Vec<(T, RejectReason)>,
    pub(crate) log_restarted: bool,
    pub(crate) log_erased: Option<Result<(), String>>,
    /// The number and bytes of proposals whose reservations in the queue end.
    pub(crate) released: (usize, usize),
}

/// The fields are handled in order.
pub(crate) struct ApplyBatch<T> {
    pub(crate) notices: Notices<T>,
    pub(crate) change: Option<AppliedChange<T>>,
    pub(crate) committed: Vec<(Entry, Option<T>)>,
    /// The progress to publish, and the term of the last applied entry.
    pub(crate) publish: Option<(Progress, u64)>,
    /// Run maintenance. The log is durable up to this index.
    pub(crate) maintain: Option<u64>,
    /// Entries that the only voter is still writing. A later batch publishes them.
    pub(crate) early: Vec<(Entry, Option<T>)>,
}

/// A membership change that raft has applied already.
pub(crate) struct AppliedChange<T> {
    pub(crate) at: Position,
    pub(crate) change: MembershipChange,
    pub(crate) conf_state: Vec<u8>,
    pub(crate) ticket: Option<T>,
}

impl<T> Default for Notices<T> {
    fn default() -> Self {
        Notices {
            leaderships: Vec::new(),
            rejections: Vec::new(),
            log_restarted: false,
            log_erased: None,
            released: (0, 0),
        }
    }
}

impl<T> Default for ApplyBatch<T> {
    fn default() -> Self {
        let (committed, early) = (Vec::new(), Vec::new());
        ApplyBatch {
            notices: Notices::default(),
            change: None,
            committed,
            publish: None,
            maintain: None,
            early,
        }
    }
}

impl<T> Notices<T> {
    pub(crate) fn is_empty(&self) -> bool {
        self.leaderships.is_empty()
            && self.rejections.is_empty()
            && !self.log_restarted
            && self.log_erased.is_none()
    }

    pub(crate) fn release(&mut self, count: usize, bytes: usize) {
        self.released = (self.released.0 + count, self.released.1 + bytes);
    }
}

impl<S: ReplicatedState> ApplyStage<S> {
    pub(crate) fn new(state: S, queue: Arc<Queue<S::Ticket>>, status: Status) -> ApplyStage<S> {
        ApplyStage { state, batch: ApplyBatch::default(), result: Ok(None), erases_log: false, queue, status }
    }

    /// Handles the batch. Calls `poll` every few entries.
    pub(crate) fn run(&mut self, poll: &mut dyn FnMut()) {
        self.result = self.try_run(poll);
        self.erases_log = matches!(self.result, Ok(Some(_))) && self.state.take_log_erasure_request();
    }

    fn try_run(&mut self, poll: &mut dyn FnMut()) -> Result<Option<Maintenance>, Error> {
        let ApplyStage { state, batch, queue, status, .. } = self;
        let notices = &mut batch.notices;
        notices.leaderships.drain(..).for_each(|leadership| state.leadership_changed(leadership));
        if mem::take(&mut notices.log_restarted) {
            state.log_restarted();
        }
        if let Some(result) = notices.log_erased.take() {
            state.log_erased(result);
        }
        let mut proposals = 0;
        if let Some(AppliedChange { at, change, conf_state, ticket }) = batch.change.take() {
            state.apply_conf_change(at, change, conf_state, ticket);
            proposals += 1;
        }
        proposals += apply_all(state, &mut batch.committed, poll)?;
        // A caller that has its response can propose again at once, so its reservation must end first.
        let (count, bytes) = mem::take(&mut notices.released);
        queue.release(count, bytes);
        notices.rejections.drain(..).for_each(|(ticket, why)| state.reject(ticket, why));
        let cells = status.cells();
        cells.proposals_applied.fetch_add(proposals, Ordering::Relaxed);
        if let Some((progress, term)) = batch.publish.take() {
            state.publish_batch(progress);
            cells.applied_term.store(term, Ordering::Release);
            cells.applied.store(progress.applied, Ordering::Release);
        }
        let maintenance = batch.maintain.take().map(|durable| {
            state.log_durable(durable);
            state.run_maintenance()
        });
        let early = apply_all(state, &mut batch.early, poll)?;
        cells.proposals_applied.fetch_add(early, Ordering::Relaxed);
        fault!(Mutant::AnsweredBeforeDurable, publish_all(state));
        Ok(maintenance)
    }
}

fn publish_all<S: ReplicatedState>(state: &mut S) {
    let Position { index, term } = state.last_applied();
    state.publish_batch(Progress { commit: index, applied: index, term });
}

/// Returns the number of proposals.
fn apply_all<S: ReplicatedState>(
    state: &mut S,
    entries: &mut Vec<(Entry, Option<S::Ticket>)>,
    poll: &mut dyn FnMut(),
) -> Result<u64, Error> {
    let mut proposals = 0;
    let mut entries = entries.drain(..);
    for number in 0..entries.len() {
        if number % PREPARE_ENTRIES == 0 {
            prepare(state, entries.as_slice().iter().map(|(entry, ticket)| (entry, ticket.is_some())));
        }
        let Some((entry, ticket)) = entries.next() else { break };
        if number % POLL_ENTRIES == 0 {
            poll();
        }
        let at = Position { index: entry.index, term: entry.term };
        if entry.kind == EntryKind::FormerProposals {
            // These entries predate this process, so no caller waits for them.
            for proposal in BatchV1::decode(entry.data)? {
                state.apply_proposal(at, proposal, None);
                proposals += 1;
            }
        } else if entry.data.is_empty() {
            state.apply_empty(at);
        } else {
            state.apply_proposal(at, entry.data, ticket);
            proposals += 1;
        }
    }
    Ok(proposals)
}
