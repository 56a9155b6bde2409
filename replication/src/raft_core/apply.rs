//! Prepares the batches of the apply stage, matches their entries to callers, and handles their results.

use std::collections::VecDeque;
use std::mem;
use std::ops::Range;
use std::sync::atomic::Ordering;

use base::mutants::fault;
use entries::{
    Entry, EntryKind, Error, Inspect, Leadership, MIN_EARLY_APPLY_BYTES, Maintenance, Position, Progress,
    ReplicatedState, decode_change_in, set_flag,
};

use super::RaftCore;
use crate::apply_stage::{AppliedChange, ApplyBatch, ApplyStage, Entries, Notices};
use crate::node::Node;
use crate::node::ready::Output;
use crate::policy::MAX_SHORT_ENTRIES;
use crate::storage::job::NewLog;

/// An empty queue keeps memory for at most this many entries.
const MAX_KEPT_CAPACITY: usize = 1024;

/// The work that waits for the apply stage.
#[derive(Default)]
pub(super) struct ApplyQueue {
    pub(super) notices: Notices,
    committed: VecDeque<Entry>,
    pub(super) bytes: u64,
    /// The last entry given to the stage.
    pub(super) started: Position,
    pub(super) published: Position,
    /// The commit index when the last membership change was applied.
    commit_at_change: u64,
    /// The membership changed, and the transport does not know yet.
    pub(super) members_changed: bool,
    /// Raft may release published entries from memory.
    pub(super) needs_trim: bool,
    /// No membership change is applied before this output, which has its commit index, is durable.
    pub(super) change_barrier: u64,
    pub(super) held: HeldChanges,
    /// The stage has had work that it has not published.
    pub(super) needs_publish: bool,
    pub(super) needs_maintenance: bool,
    /// What the running batch publishes.
    pub(super) publishing: Option<Position>,
    /// The running batch shares its thread with the log, and ends soon.
    pub(super) is_running_short: bool,
    /// Ticks since a batch last ended. Every tick asks for one, unless the member is idle.
    pub(super) stalled_ticks: u64,
    /// Those of them since the stage's count of its steps last changed, and that count.
    pub(super) hung_ticks: u64,
    steps: u64,
}

impl ApplyQueue {
    pub(super) fn new(applied: Position) -> ApplyQueue {
        ApplyQueue { started: applied, published: applied, ..ApplyQueue::default() }
    }

    /// A tick has passed since a batch last ended. `steps` is the result of `Detached::apply_steps`.
    pub(super) fn count_stalled_tick(&mut self, steps: u64) {
        self.stalled_ticks += 1;
        let has_progressed = mem::replace(&mut self.steps, steps) != steps;
        self.hung_ticks = if has_progressed { 1 } else { self.hung_ticks + 1 };
    }

    pub(super) fn len(&self) -> usize {
        self.committed.len()
    }

    pub(super) fn next_index(&self) -> u64 {
        self.started.index + self.committed.len() as u64 + 1
    }

    /// Skips the entries that it already had before they were durable.
    pub(super) fn extend(&mut self, entries: impl IntoIterator<Item = Entry>) {
        let next = self.next_index();
        let entries = entries.into_iter().skip_while(|entry| entry.index < next);
        self.committed.extend(entries.inspect(|entry| self.bytes += entry.data.len() as u64));
    }

    /// Moves entries to `batch` up to the index `last`, a membership change, or the first that reaches `max_bytes`.
    fn take_run(&mut self, last: u64, max_bytes: u64, batch: &mut Vec<Entry>) {
        let mut count = 0;
        let mut bytes = 0;
        for entry in &self.committed {
            if bytes >= max_bytes || entry.index > last || entry.is_membership_change() {
                break;
            }
            count += 1;
            bytes += entry.data.len() as u64;
        }
        self.bytes -= bytes;
        batch.extend(self.committed.drain(..count));
    }

    fn pop(&mut self) -> Option<Entry> {
        let entry = self.committed.pop_front()?;
        self.bytes -= entry.data.len() as u64;
        Some(entry)
    }
}

impl<S: ReplicatedState> RaftCore<S> {
    pub(super) fn on_leadership_change(&mut self, leadership: Leadership) {
        if !leadership.is_leader {
            self.local_reads.forbid();
        }
        if leadership.leader != 0 && leadership.leader != self.leader.current.leader {
            self.status.cells().leader_changes.fetch_add(1, Ordering::Relaxed);
        }
        if leadership.leader != 0 && !leadership.is_leader {
            self.quorum_space.forget_followers();
        }
        self.outgoing.release_deferred();
        self.concurrent.forget_preparations();
        fault!(
            FailoverFault::ResendsAtNewTerm,
            self.proposals.resend_forwarded(leadership.term, self.state.inspect(), &self.clock)
        );
        self.reads.leadership_changed();
        self.leader.set(leadership, &self.clock);
        // A task that is woken by the announcement reads the status.
        self.update_status();
        self.state.announce_leadership(leadership);
        self.apply.notices.leaderships.push(leadership);
    }

    /// Whether entries were applied early and are not durable yet. They must not be visible.
    pub(super) fn is_ahead_of_commit(&self) -> bool {
        fault!(DriverFault::PublishesUncommitted, return false);
        self.apply.started.index > self.node.commit()
    }

    fn is_applicable(&self, entry: &Entry) -> bool {
        let is_held = entry.index > self.apply.held.last_applicable();
        !is_held
            && (!entry.is_membership_change() || self.storage.durable_output() >= self.apply.change_barrier)
    }

    /// The indexes of the entries that may be applied while they are being written. They must be committed as soon as
    /// they are durable here, and large enough to make it worthwhile.
    fn early_entries(&self) -> Option<Range<u64>> {
        let min_bytes = MIN_EARLY_APPLY_BYTES;
        fault!(Mutant::AnsweredBeforeDurable, let min_bytes = 0);
        let write = self.storage.only_write().filter(|write| write.bytes >= min_bytes)?;
        let first = write.entries.first()?;
        let is_next = first.index == self.apply.next_index() && first.term == self.node.term();
        let is_allowed =
            self.node.is_only_member() && self.node.applied_in_term() && !self.storage.is_blocked();
        fault!(DriverFault::AppliesEarlyWithPeers, let is_allowed = true);
        if !is_next || !is_allowed {
            return None;
        }
        let is_invisible =
            first.kind == EntryKind::Proposal as u8 && self.state.inspect().can_apply_early(&first.data);
        is_invisible.then_some(first.index..first.index + write.entries.len() as u64)
    }

    fn has_notices(&self) -> bool {
        !self.apply.notices.is_empty() || !self.proposals.outcomes.rejections.is_empty()
    }

    /// Whether the stage has work besides maintenance.
    pub(super) fn has_apply_work(&self) -> bool {
        self.has_notices()
            || self.apply.committed.front().is_some_and(|entry| self.is_applicable(entry))
            || (self.apply.needs_publish && !self.is_ahead_of_commit())
    }

    /// Whether `take_apply` would return the stage.
    pub(crate) fn has_apply_job(&self) -> bool {
        let maintains =
            self.apply.needs_maintenance && !self.shutdown.is_stopping && !self.is_ahead_of_commit();
        !self.state.is_borrowed() && (maintains || self.has_apply_work() || self.early_entries().is_some())
    }

    /// Whether `take_apply` would return a batch without an entry that can take long.
    pub(crate) fn has_short_apply_job(&self) -> bool {
        let committed = &self.apply.committed;
        self.has_apply_job()
            && committed.len() <= MAX_SHORT_ENTRIES
            && committed.iter().all(|entry| can_apply_early(self.state.inspect(), entry))
    }

    /// Lends the stage with its next batch. With `only_up_to`, it has no later entry and no maintenance.
    pub(crate) fn take_apply(
        &mut self,
        only_up_to: Option<u64>,
    ) -> Result<Option<Box<ApplyStage<S>>>, Error> {
        if !self.has_apply_job() {
            return Ok(None);
        }

        // 1. Whether the batch is short depends on the queue, so this is decided before entries leave it.
        let may_hold_proposals =
            self.policy.shares_log_thread(self.storage.write_latency()) && self.node.is_sole_voter();
        self.apply.is_running_short = may_hold_proposals && self.has_short_apply_job();

        // 2. A membership change can only begin a batch, because the state must have all earlier entries to validate it.
        let last = only_up_to.unwrap_or(u64::MAX).min(self.apply.held.last_applicable());
        let change = self.take_change(last)?;
        let mut batch = mem::take(self.state.batch());
        batch.change = change;

        // 3. The committed entries follow, up to the next change. A batch takes entries until it has reached the limit,
        // so a limit of 0 must count as 1, or no entry would ever be applied. The change counts as one byte, so that a
        // limit of 1 means one entry a batch for changes too.
        let batch_bytes = self.limits.committed_bytes_per_turn.max(1);
        let change_bytes = if batch.change.is_some() { 1 } else { 0 };
        self.apply.take_run(last, batch_bytes - change_bytes, &mut batch.committed.entries);
        self.take_tickets(&mut batch.committed);

        // 4. Taking the tickets ends some proposals and rejects those that were replaced, so the outcomes move after it.
        self.apply.needs_publish |= self.has_notices();
        mem::swap(&mut batch.notices, &mut self.apply.notices);
        mem::swap(&mut batch.outcomes, &mut self.proposals.outcomes);

        // 5. The batch publishes up to `started`. That is fixed before the early entries move `started` beyond the commit
        // index. Those can follow only when no committed entry is left before them.
        if !self.is_ahead_of_commit() {
            self.plan_publish(&mut batch, only_up_to);
        }
        if only_up_to.is_none() && self.apply.committed.is_empty() {
            self.plan_early(&mut batch);
        }

        // 6. The last entry of the batch is known now, and so are the preparations that belong to it.
        self.concurrent.lend_up_to(self.apply.started.index, &mut batch.preparations);
        batch.min_prepared = self.concurrent.min_prepared();

        *self.state.batch() = batch;
        self.check_apply()?;
        Ok(Some(self.state.borrow()))
    }

    /// Decides whether the batch publishes, and whether it runs maintenance after that.
    fn plan_publish(&mut self, batch: &mut ApplyBatch<S::Ticket>, only_up_to: Option<u64>) {
        let publishes = mem::take(&mut self.apply.needs_publish);
        if publishes {
            let at = self.apply.started;
            let progress = Progress { commit: self.node.commit(), applied: at.index, term: self.node.term() };
            set_flag(&self.status.cells().is_learner, self.node.membership().learners.contains(&self.id));
            batch.publish = Some((progress, at.term));
            // After a restart, the only voter commits its whole log before it accepts clients.
            batch.commit = (!self.node.is_sole_voter()).then_some(at);
            self.apply.publishing = Some(at);
        }
        if only_up_to.is_none() && !self.shutdown.is_stopping {
            let is_requested = mem::take(&mut self.apply.needs_maintenance);
            if is_requested || publishes {
                batch.maintain = Some(self.durable_commit());
            }
        }
        if publishes || batch.maintain.is_some() {
            self.idle.on_batch(batch.maintain);
        }
    }

    fn plan_early(&mut self, batch: &mut ApplyBatch<S::Ticket>) {
        let Some(indexes) = self.early_entries() else { return };
        let count = (indexes.end - indexes.start) as usize;
        let inspect = self.state.inspect();
        let entries =
            self.node.read_entries(indexes.start, count).take_while(|entry| can_apply_early(inspect, entry));
        batch.early.entries.extend(entries);
        self.take_tickets(&mut batch.early);
    }

    /// The index up to which entries are both committed and durable here. It never decreases.
    pub(super) fn durable_commit(&self) -> u64 {
        self.node.durable_index().min(self.node.commit())
    }

    /// Applies the next entry to raft if it is a membership change at `last` or before. The state has all earlier entries.
    fn take_change(&mut self, last: u64) -> Result<Option<AppliedChange<S::Ticket>>, Error> {
        let is_due =
            |entry: &Entry| entry.is_membership_change() && entry.index <= last && self.is_applicable(entry);
        if !self.apply.committed.front().is_some_and(is_due) {
            return Ok(None);
        }
        let entry = self.apply.pop().expect("the queue has the change");
        let change = decode_change_in(&entry)?.expect("the entry is a membership change");

        // From now on another member may acknowledge writes.
        self.local_reads.forbid();
        if self.state.machine().is_valid_conf_change(&change) {
            self.node.apply_membership(&change);
        }
        self.apply.members_changed = true;
        self.apply.commit_at_change = self.node.commit();

        let ticket = self.take_ticket(&entry, Some(change.id));
        let conf_state = self.node.membership().encode();
        Ok(Some(AppliedChange { at: entry.position(), change, conf_state, ticket }))
    }

    /// Like `take_ticket` for each entry. Only the first and the last of a batch of proposals need that much work.
    fn take_tickets(&mut self, lists: &mut Entries<S::Ticket>) {
        let Entries { entries, tickets } = lists;
        while let Some((entry, rest)) = entries[tickets.len()..].split_first() {
            tickets.push(self.take_ticket(entry, None));
            // The first entry of a term needs `take_ticket`, which resends the proposals of earlier terms.
            let is_rest_in_same_term = rest.last().is_some_and(|last| last.term == entry.term);
            if !is_rest_in_same_term {
                continue;
            }
            let count = if self.proposals.pending.is_empty() {
                tickets.resize_with(entries.len(), || None);
                rest.len()
            } else {
                self.proposals.pending.take_run(rest[0].position(), rest.len(), tickets)
            };
            self.apply.started.index += count as u64;
        }
    }

    /// Records that the stage gets this entry, and takes the ticket of its caller.
    fn take_ticket(&mut self, entry: &Entry, change_id: Option<u64>) -> Option<S::Ticket> {
        let at = entry.position();
        assert_eq!(at.index, self.apply.started.index + 1, "entries are applied in order");
        if at.term > self.apply.started.term {
            self.proposals.resend_forwarded(at.term, self.state.inspect(), &self.clock);
        }
        self.apply.started = at;
        self.apply.needs_publish = true;
        self.proposals.take_ticket(entry, change_id, self.state.inspect(), &self.clock)
    }

    /// Takes back the stage after it has run. The next step completes the reads that waited for it.
    pub(crate) fn complete_apply(&mut self, mut stage: Box<ApplyStage<S>>) -> Result<(), Error> {
        let result = mem::replace(&mut stage.result, Ok(None));
        if let Some(delay) = stage.maintenance_delay.take() {
            self.idle.on_maintenance(delay);
        }
        if mem::take(&mut stage.erases_log) {
            self.storage.begin_erasure();
        }
        self.state.put_back(stage);
        self.concurrent.skip_up_to(self.apply.started.index);
        self.apply.stalled_ticks = 0;
        self.apply.hung_ticks = 0;
        self.apply.is_running_short = false;

        // The stage is back before an error returns, because the state machine must be told of the failure.
        let maintenance = result?;
        if let Some(published) = self.apply.publishing.take() {
            self.apply.published = published;
        }
        if mem::take(&mut self.apply.members_changed) {
            self.quorum_space.retain_voters(&self.node.membership().voters);
            self.outgoing.report_members(&self.node);
        }
        if let Some(maintenance) = maintenance {
            self.handle_maintenance(maintenance)?;
        }
        Ok(())
    }

    fn handle_maintenance(&mut self, maintenance: Maintenance) -> Result<(), Error> {
        self.apply.needs_maintenance |= maintenance.again_soon;
        self.apply.needs_trim = true;
        // The state machine does not know yet of a restart that has ended meanwhile.
        self.log_corrupt = maintenance.log_damaged && !self.apply.notices.log_restarted;
        if maintenance.short_of_space {
            self.storage.release_spares();
        }

        if let Some(catch_up) = &mut self.catch_up {
            catch_up.erasure_spares = maintenance.erasure_spares;
        }
        fault!(Mutant::LogReleasedEarly, self.storage.release_before(self.apply.published.index + 1)?);
        let stored = maintenance.release_before.map(|index| index.min(self.apply.published.index + 1));
        self.release_log(stored, maintenance.short_of_space)?;

        let Some(index) = maintenance.release_before else { return Ok(()) };
        let is_needed = self.catch_up.as_ref().is_some_and(|catch_up| catch_up.keeps_log());
        let needs_restart = self.log_corrupt || (!is_needed && self.storage.is_erasure_blocked(index));
        let is_all_stored = index > self.apply.started.index;
        if needs_restart && is_all_stored && self.storage.is_idle() && !self.node.has_ready() {
            self.restart_log();
        }
        self.storage.continue_erasure();
        Ok(())
    }

    /// Restarts a log that is corrupt or being erased. Applied entries are in the stored state, and the others are
    /// rewritten from memory. If there is no space, the next maintenance retries.
    fn restart_log(&mut self) {
        let after = self.apply.published;
        let hard_state = self.node.hard_state();
        let rest = (self.node.last_index() - after.index) as usize;
        let contents = (rest > 0).then(|| {
            let entries = self.node.read_entries(after.index + 1, rest).collect();
            NewLog { after, entries, hard_state }
        });
        self.storage.restart(contents);
    }

    /// Tells raft and the waiting reads what is published. Raft must have no output left.
    pub(super) fn report_applied(&mut self) {
        self.node.applied(self.apply.published.index.min(self.node.durable_index()));

        // The member just removed may have served any entry that was committed then.
        let is_newest = self.apply.published.index >= self.apply.commit_at_change;
        let is_permitted = self.node.is_only_member()
            && self.node.applied_in_term()
            && is_newest
            && !self.shutdown.is_finished;
        if is_permitted != self.local_reads.permitted() {
            self.local_reads.set_permitted(is_permitted);
        }

        let applied = self.apply.published.index;
        fault!(Mutant::ReadBeforeApplied, let applied = self.node.commit());
        self.reads.published(applied);

        if mem::take(&mut self.apply.needs_trim) {
            self.limits = self.queue.current_limits();
            self.node.trim(&self.limits);
            if self.apply.committed.is_empty() {
                self.apply.committed.shrink_to(MAX_KEPT_CAPACITY);
            }
        }
    }
}

fn can_apply_early(inspect: &dyn Inspect, entry: &Entry) -> bool {
    entry.is_request() && inspect.can_apply_early(&entry.data)
}

/// Changes that are applied only when a commit index that includes them is durable, which costs one more write.
///
/// The commit index is usually synced late. A member remembers it after a kill (`known_commit.rs`), but after a power
/// cut it may not know that its last entries are committed. That is not acceptable for two kinds of changes:
///
/// - A change of users or permissions. A replica serves clients without a leader, and so does a member that waits for
///   its peer. Neither may forget a change that it has enforced.
/// - A write that a leader has committed alone. A restored witness can elect the peer, and only the commit index then
///   protects the only copy (`divergence.rs`). It is not enough that the member remembers being alone: it may have
///   sent its return just before the crash, and then its last entries are uncommitted and may be replaced.
///
/// This has the committed ones whose commit index is not durable yet, in order.
#[derive(Default)]
pub(super) struct HeldChanges(VecDeque<HeldChange>);

struct HeldChange {
    index: u64,
    /// The output that writes the commit index.
    output: u64,
}

impl HeldChanges {
    /// The index before the first held change.
    pub(super) fn last_applicable(&self) -> u64 {
        self.0.front().map_or(u64::MAX, |change| change.index - 1)
    }

    pub(super) fn release(&mut self, durable_output: u64) {
        while self.0.pop_front_if(|change| change.output <= durable_output).is_some() {}
    }
}

/// Whether the entry must wait for its commit index. The only voter commits its whole log before it serves clients.
/// An entry that was committed before the start needs no write, for which a full disk may have no space.
pub(super) fn is_held(node: &Node, inspect: &dyn Inspect, entry: &Entry) -> bool {
    fault!(AdmissionFault::ForgetsPermissions, return false);
    fault!(
        AdmissionFault::VoterForgetsPermissions,
        if node.membership().learners.is_empty() {
            return false;
        }
    );
    let may_be_forgotten = entry.index > node.initial_commit() && !node.is_sole_voter();
    may_be_forgotten
        && entry.is_request()
        && (node.may_have_only_copy(entry.index) || inspect.changes_permissions(&entry.data))
}

impl<S: ReplicatedState> RaftCore<S> {
    /// If the output commits such a change, makes it write the commit index, and holds the change until then.
    pub(super) fn hold_changes(&mut self, output: &mut Output) {
        let inspect = self.state.inspect();
        let Some(first) = output.committed.iter().find(|entry| is_held(&self.node, inspect, entry)) else {
            return;
        };
        self.apply.held.0.push_back(HeldChange { index: first.index, output: output.number });
        output.persist.hard_state.get_or_insert(self.node.hard_state());
        output.persist.can_wait = false;
    }
}

#[cfg(test)]
mod tests {
    use entries::{EntryKind, HardState, Membership, Position};

    use super::*;
    use crate::node::{InitialState, NodeConfig};

    struct OnlyPermissions;

    impl Inspect for OnlyPermissions {
        fn request_id(&self, _proposal: &[u8]) -> Option<u64> {
            Some(1)
        }

        fn changes_permissions(&self, _proposal: &[u8]) -> bool {
            true
        }
    }

    #[test]
    fn a_change_that_was_committed_before_the_start_needs_no_write() {
        let config = NodeConfig {
            id: 1,
            election_ticks: 10,
            seed: 1,
            uncommitted_bytes: u64::MAX,
            committed_bytes: u64::MAX,
        };
        let start = Position { index: 3, term: 1 };
        let changes =
            [4, 5].map(|index| Entry { index, term: 1, kind: EntryKind::Proposal, data: "x".into() });
        let state = InitialState {
            before: start,
            entries: changes.to_vec(),
            hard_state: HardState { term: 1, vote: 0, commit: 4 },
            applied: start,
            membership: Membership { voters: vec![1, 2, 3], ..Membership::default() },
        };
        let node = Node::new(&config, state).unwrap();
        assert_eq!(changes.map(|change| is_held(&node, &OnlyPermissions, &change)), [false, true]);
    }
}
