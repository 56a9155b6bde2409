//! The apply stage: the state machine, and its next batch of work.
//!
//! The raft core fills the batch (`raft_core/apply.rs`) and lends the whole stage to a worker, which runs it outside
//! raft's lock. So a slow entry delays later entries, but no heartbeat, acknowledgment or write.

use std::collections::VecDeque;
use std::mem;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use base::mutants::fault;
use entries::format_v1::BatchV1;
use entries::{
    ConcurrentWork, Entry, EntryKind, Error, Leadership, Maintenance, MembershipChange, PREFETCH_ENTRIES,
    Position, Progress, RejectReason, ReplicatedState, Status, prefetch,
};

use crate::known_commit::KnownCommit;
use crate::policy::MIN_PREPARED_ENTRIES;
use crate::preparation::{Preparation, PreparedRun, prepare_next};
use crate::queue::Queue;

/// Entries between two calls of `poll`.
const POLL_ENTRIES: usize = 16;
const _: () = assert!(PREFETCH_ENTRIES.is_multiple_of(POLL_ENTRIES));
/// From this size on, the responses and events of a batch are timed separately.
const MIN_TIMED_ENTRIES: u64 = 16;

/// The thread that runs the stage.
pub(crate) trait StageThread {
    /// Returns whether it must be called again after a few entries.
    fn poll(&mut self) -> bool {
        false
    }

    /// Runs work that another thread could do.
    fn run_concurrent(&mut self, work: &mut dyn FnMut()) {
        work();
    }

    /// Runs the part of the stage that sends responses and events.
    fn finish(&mut self, work: &mut dyn FnMut()) {
        work();
    }
}

/// A thread that measures nothing, and has no write to poll.
impl StageThread for () {}

pub(crate) struct ApplyStage<S: ReplicatedState> {
    pub(crate) state: S,
    pub(crate) batch: ApplyBatch<S::Ticket>,
    pub(crate) known_commit: KnownCommit,
    /// The result of the last run.
    pub(crate) result: Result<Option<Maintenance>, Error>,
    /// Its maintenance has asked for an erasure of the log.
    pub(crate) erases_log: bool,
    /// Set if the last run had maintenance.
    pub(crate) maintenance_delay: Option<Duration>,
    pub(crate) work: Option<Arc<dyn ConcurrentWork>>,
    /// The entries before this index have been prepared, or need not be.
    prepared_before: u64,
    queue: Arc<Queue<S::Ticket>>,
    status: Status,
}

/// What the state machine must be told besides entries.
#[derive(Default)]
pub(crate) struct Notices {
    pub(crate) leaderships: Vec<Leadership>,
    pub(crate) log_restarted: bool,
    pub(crate) log_erased: Option<Result<(), String>>,
}

/// The proposals that have ended since the last batch.
pub(crate) struct Outcomes<T> {
    pub(crate) rejections: Vec<(T, RejectReason)>,
    /// The number and the bytes of the proposals whose reservations in the queue end.
    released_count: usize,
    released_bytes: usize,
}

/// The fields are handled in order.
pub(crate) struct ApplyBatch<T> {
    /// The position to record as committed.
    pub(crate) commit: Option<Position>,
    pub(crate) notices: Notices,
    pub(crate) change: Option<AppliedChange<T>>,
    /// For `committed` and `early`.
    pub(crate) preparations: VecDeque<Arc<Preparation>>,
    /// Fewer entries are not prepared by the stage itself.
    pub(crate) min_prepared: usize,
    pub(crate) committed: Entries<T>,
    pub(crate) outcomes: Outcomes<T>,
    /// The progress to publish, and the term of the last applied entry.
    pub(crate) publish: Option<(Progress, u64)>,
    /// Run maintenance. The log is durable up to this index.
    pub(crate) maintain: Option<u64>,
    /// Entries that the only voter is still writing. A later batch publishes them.
    pub(crate) early: Entries<T>,
}

/// Consecutive entries, and for each the ticket of its caller.
pub(crate) struct Entries<T> {
    pub(crate) entries: Vec<Entry>,
    pub(crate) tickets: Vec<Option<T>>,
}

/// A membership change that raft has applied already.
pub(crate) struct AppliedChange<T> {
    pub(crate) at: Position,
    pub(crate) change: MembershipChange,
    pub(crate) conf_state: Vec<u8>,
    pub(crate) ticket: Option<T>,
}

impl<T> Default for Outcomes<T> {
    fn default() -> Self {
        Outcomes { rejections: Vec::new(), released_count: 0, released_bytes: 0 }
    }
}

impl<T> Default for Entries<T> {
    fn default() -> Self {
        Entries { entries: Vec::new(), tickets: Vec::new() }
    }
}

impl<T> Entries<T> {
    /// Keeps the allocations.
    fn cleared(mut self) -> Self {
        self.entries.clear();
        self.tickets.clear();
        self
    }
}

impl<T> Default for ApplyBatch<T> {
    fn default() -> Self {
        ApplyBatch {
            commit: None,
            notices: Notices::default(),
            change: None,
            preparations: VecDeque::new(),
            min_prepared: MIN_PREPARED_ENTRIES,
            committed: Entries::default(),
            outcomes: Outcomes::default(),
            publish: None,
            maintain: None,
            early: Entries::default(),
        }
    }
}

impl Notices {
    pub(crate) fn is_empty(&self) -> bool {
        self.leaderships.is_empty() && !self.log_restarted && self.log_erased.is_none()
    }
}

impl<T> Outcomes<T> {
    pub(crate) fn release(&mut self, count: usize, bytes: usize) {
        self.released_count += count;
        self.released_bytes += bytes;
    }
}

impl<S: ReplicatedState> ApplyStage<S> {
    pub(crate) fn new(
        state: S,
        known_commit: KnownCommit,
        queue: Arc<Queue<S::Ticket>>,
        status: Status,
    ) -> ApplyStage<S> {
        ApplyStage {
            work: state.concurrent_work(),
            state,
            batch: ApplyBatch::default(),
            known_commit,
            result: Ok(None),
            erases_log: false,
            maintenance_delay: None,
            prepared_before: 0,
            queue,
            status,
        }
    }

    /// Handles the batch.
    pub(crate) fn run(&mut self, thread: &mut dyn StageThread) {
        self.result = self.try_run(thread);
        self.batch.preparations.clear();
        let has_maintained = matches!(self.result, Ok(Some(_)));
        self.erases_log = has_maintained && self.state.take_log_erasure_request();
        self.maintenance_delay = has_maintained.then(|| self.state.maintenance_delay());
    }

    fn try_run(&mut self, thread: &mut dyn StageThread) -> Result<Option<Maintenance>, Error> {
        // This comes before any effect of an entry, so that no kill can undo one.
        if let Some(committed) = self.batch.commit.take() {
            self.known_commit.record(committed);
        }
        // A new leader is reported before the entries of its term are applied.
        self.deliver_notices();
        if let Some(AppliedChange { at, change, conf_state, ticket }) = self.batch.change.take() {
            self.state.apply_conf_change(at, change, conf_state, ticket);
            self.status.cells().proposals_applied.fetch_add(1, Ordering::Relaxed);
        }
        let mut committed = mem::take(&mut self.batch.committed);
        self.apply_all(&mut committed, thread)?;

        self.end_proposals();
        self.publish(thread);
        // The entries are freed only now, so that no response waits for that.
        self.batch.committed = committed.cleared();

        let mut maintenance = None;
        if let Some(durable) = self.batch.maintain.take() {
            self.state.log_durable(durable);
            maintenance = Some(self.state.run_maintenance());
        }

        // These entries are not committed yet. They come last, so that they are neither published nor stored.
        let mut early = mem::take(&mut self.batch.early);
        self.apply_all(&mut early, thread)?;
        self.batch.early = early.cleared();
        fault!(Mutant::AnsweredBeforeDurable, publish_all(&mut self.state));
        Ok(maintenance)
    }

    fn deliver_notices(&mut self) {
        let notices = &mut self.batch.notices;
        for leadership in notices.leaderships.drain(..) {
            self.state.leadership_changed(leadership);
        }
        if mem::take(&mut notices.log_restarted) {
            self.state.log_restarted();
        }
        if let Some(result) = notices.log_erased.take() {
            self.state.log_erased(result);
        }
    }

    fn end_proposals(&mut self) {
        let outcomes = &mut self.batch.outcomes;
        // A caller that has its response can propose again at once, so its reservation must end first.
        let count = mem::take(&mut outcomes.released_count);
        let bytes = mem::take(&mut outcomes.released_bytes);
        self.queue.release(count, bytes);
        for (ticket, why) in outcomes.rejections.drain(..) {
            self.state.reject(ticket, why);
        }
    }

    fn publish(&mut self, thread: &mut dyn StageThread) {
        let Some((progress, term)) = self.batch.publish.take() else { return };
        let is_timed = progress.applied >= self.status.applied() + MIN_TIMED_ENTRIES;
        if is_timed {
            self.state.publish_unfinished(progress);
        } else {
            self.state.publish_batch(progress);
        }
        self.status.cells().applied_term.store(term, Ordering::Release);
        self.status.cells().applied.store(progress.applied, Ordering::Release);
        fault!(DriverFault::LosesFinishing, return);
        if is_timed {
            thread.finish(&mut || self.state.finish_batch());
        }
    }

    /// Applies the entries in runs. A run ends where the stage must prefetch, prepare or poll again.
    fn apply_all(
        &mut self,
        lists: &mut Entries<S::Ticket>,
        thread: &mut dyn StageThread,
    ) -> Result<(), Error> {
        let mut done = 0usize;
        let mut proposals = 0;
        while done < lists.entries.len() {
            let entries = &mut lists.entries[done..];
            let tickets = &mut lists.tickets[done..];
            let at = entries[0].position();
            if done.is_multiple_of(PREFETCH_ENTRIES) {
                prefetch(&mut self.state, entries.iter().zip(tickets.iter().map(Option::is_some)));
            }
            if at.index >= self.prepared_before {
                self.offer_prepared(entries, thread);
            }

            let interval = if thread.poll() { POLL_ENTRIES } else { PREFETCH_ENTRIES };
            let left_in_interval = interval - done % interval;
            let left_prepared = (self.prepared_before - at.index) as usize;
            let max_count = left_in_interval.min(left_prepared);
            let count = entries.iter().take(max_count).take_while(|entry| entry.is_request()).count();

            if count > 0 {
                self.state.apply_proposals(&mut entries[..count], &mut tickets[..count]);
                proposals += count as u64;
                done += count;
            } else if entries[0].kind == EntryKind::FormerProposals {
                // These entries predate this process, so no caller waits for them.
                for proposal in BatchV1::decode(mem::take(&mut entries[0].data))? {
                    self.state.apply_proposal(at, proposal, None);
                    proposals += 1;
                }
                done += 1;
            } else {
                assert!(entries[0].data.is_empty(), "a run has at least one proposal");
                self.state.apply_empty(at);
                done += 1;
            }
        }
        if proposals > 0 {
            self.status.cells().proposals_applied.fetch_add(proposals, Ordering::Relaxed);
        }
        Ok(())
    }

    /// `entries` are the next ones to apply.
    fn offer_prepared(&mut self, entries: &[Entry], thread: &mut dyn StageThread) {
        let preparations = &mut self.batch.preparations;
        let min_prepared = self.batch.min_prepared;
        let mut next = PreparedRun { result: None, count: entries.len() };
        if let Some(work) = self.work.as_deref()
            && (entries.len() >= min_prepared || !preparations.is_empty())
        {
            thread.run_concurrent(&mut || next = prepare_next(work, entries, preparations, min_prepared));
        }
        self.prepared_before = entries[0].index + next.count as u64;
        if let Some(prepared) = next.result {
            self.state.offer_prepared(prepared);
        }
    }
}

/// A planted fault: publishes entries that are not committed.
fn publish_all<S: ReplicatedState>(state: &mut S) {
    let Position { index, term } = state.last_applied();
    state.publish_batch(Progress { commit: index, applied: index, term });
}
