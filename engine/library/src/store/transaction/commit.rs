//! Validates transactions one at a time, submits them in that order, and repeats closures.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::mem::ManuallyDrop;
use std::sync::Arc;
use std::time::Duration;

use base::mutants::fault;
use base::thresholds::crossed;
use state::feeds::FeedChange;

use super::owner::{EndsWith, OwningThread};
use super::pending::{Outcome, Pending};
use super::phases::{InFlight, Phase, Phases};
use super::reads::Reads;
use super::turns::{Turn, Turns};
use super::{Mode, State, Transaction, exclusive_commit};
use crate::member::{self, Request};
use crate::store::{Loads, Store};
use crate::thresholds::MAX_PENDING_BYTES;
use crate::{Batch, Condition, Error, Result, Revision};

thread_local! {
    /// The sequencers for which this thread is running a closure. They are only compared. The variable has no
    /// destructor, so that it also serves the destructors of others. An empty list has no memory.
    static IN_CLOSURE: ManuallyDrop<RefCell<Vec<*const Sequencer>>> = const { ManuallyDrop::new(RefCell::new(Vec::new())) };
}

/// Orders the writes of a store.
pub(in crate::store) struct Sequencer {
    pub(super) phases: Phases,
    turns: Turns<Pending>,
    pub(super) owner: OwningThread,
    /// A transaction whose writes need more memory becomes exclusive.
    pub(super) buffer_bytes: usize,
    pub(in crate::store) loads: Loads,
}

/// An entry of [`IN_CLOSURE`].
struct InClosure;

/// The batch of a transaction, from its place in the queue to its outcome.
struct Submitted<'s> {
    /// `None` once `outcome` is set.
    queued: Option<member::Pending<'s>>,
    outcome: Outcome,
    batch: Batch,
    /// The highest revision that it acknowledges for a feed, or 0.
    acknowledged: Revision,
}

impl Sequencer {
    pub(in crate::store) fn new(buffer_bytes: usize, deadlock_timeout: Duration) -> Sequencer {
        Sequencer {
            phases: Phases::default(),
            turns: Turns::default(),
            owner: OwningThread::new(deadlock_timeout),
            buffer_bytes,
            loads: Loads::default(),
        }
    }

    /// Whether this thread is running a closure of [`Store::transaction`].
    pub(super) fn is_in_closure(&self) -> bool {
        IN_CLOSURE.with(|running| running.borrow().contains(&std::ptr::from_ref(self)))
    }
}

impl Store {
    /// Waits for the write's phase. Every write of keys holds the returned guard until it is visible, except for the
    /// end of a lease.
    pub(in crate::store) fn begin_write(&self, phase: Phase) -> Result<InFlight<'_>> {
        self.check_may_write()?;
        Ok(self.sequencer.phases.enter(phase))
    }

    pub(super) fn check_may_write(&self) -> Result<()> {
        // In the child of a `fork`, the locks may be held forever.
        self.member.check()?;
        // In a second attempt this write would wait for itself. It fails in the first too, so that a test finds it.
        if self.sequencer.is_in_closure() {
            let reason =
                "the closure of a transaction must write through its argument, not through the store";
            return Err(Error::InvalidArgument { reason: reason.into() });
        }
        self.check_may_wait()
    }

    fn begin_for_closure(&self) -> Result<Transaction> {
        let sequencer = &self.sequencer;
        if sequencer.is_in_closure() {
            // It cannot commit, and must not wait for the outer closure to become exclusive.
            return self.begin();
        }
        self.begin_in(Mode::Growing, Reads::up_to(sequencer.buffer_bytes))
    }
}

/// Commits a transaction without a retry.
pub(super) fn commit(txn: Transaction) -> Result<Revision> {
    drop(txn.checked_state()?);
    if txn.pending.is_some() {
        // A closure has swapped it for another, so its turn is over.
        return Err(Error::Conflict);
    }
    if !txn.has_writes() {
        return Ok(txn.view().revision());
    }
    if txn.needs_exclusive_commit() {
        return exclusive_commit::commit(txn);
    }

    let store = txn.store.clone();
    let in_flight = store.begin_write(Phase::Transactions)?;
    let mut turn = store.sequencer.turns.take();
    let submitted = try_submit(&store, txn, &mut turn)?;
    // The turn ends before the wait for the disk, so that the next commits share the sync.
    drop(turn);

    let Some(submitted) = submitted else { return Err(Error::Conflict) };
    let revision = submitted.wait(&store, in_flight)?;
    revision.ok_or(Error::Conflict)
}

/// Runs the closure of [`Store::transaction`] until its writes are committed, or it has a result without writes.
pub(super) fn run<T, E: From<Error>>(
    store: &Store,
    body: &mut impl FnMut(&mut Transaction) -> Result<T, E>,
) -> Result<T, E> {
    if let Some(value) = run_optimistically(store, body)? {
        return Ok(value);
    }
    let mut txn = store.begin_exclusive_until(EndsWith::Closure)?;
    let result = call(&mut txn, body);
    commit_large(store, txn, result, body)?.ok_or_else(|| Error::Conflict.into())
}

/// Commits a closure's attempt that is exclusive or must become so. Returns `None` after a conflict.
fn commit_large<T, E: From<Error>>(
    store: &Store,
    txn: Transaction,
    result: Result<T, E>,
    body: &mut impl FnMut(&mut Transaction) -> Result<T, E>,
) -> Result<Option<T>, E> {
    let only_deletes = !txn.state().has_put;
    let failure = txn.state().failure.clone();
    let committed = match (result, failure) {
        (Ok(value), _) => commit(txn).map(|_| value),
        (Err(_), Some(no_space @ Error::NoSpace { .. })) if only_deletes => {
            drop(txn);
            Err(no_space)
        }
        (Err(error), _) => return Err(error),
    };
    match committed {
        Ok(value) => Ok(Some(value)),
        Err(Error::Conflict) => Ok(None),
        Err(no_space @ Error::NoSpace { .. }) if only_deletes => {
            run_as_batch(store, body)?.map(Some).ok_or_else(|| no_space.into())
        }
        Err(error) => Err(error.into()),
    }
}

/// Sorted files need disk space, and their commit must leave the reserve of the database, which exists for deletions.
/// So on a full disk a closure that only deletes runs again as a batch, for which `Committer::route` decides. Returns
/// `None` if it exceeds the limits of a batch.
fn run_as_batch<T, E: From<Error>>(
    store: &Store,
    body: &mut impl FnMut(&mut Transaction) -> Result<T, E>,
) -> Result<Option<T>, E> {
    loop {
        let mut txn = store.begin()?;
        let result = call(&mut txn, body);
        if txn.state().failure.as_ref().is_some_and(exceeds_log_entry) {
            return Ok(None);
        }
        let value = result?;
        match commit(txn) {
            Ok(_) => return Ok(Some(value)),
            Err(Error::Conflict) => {}
            Err(error) if exceeds_log_entry(&error) => return Ok(None),
            Err(error) => return Err(error.into()),
        }
    }
}

/// Returns `None` if the closure is large and must run again, exclusively. Nothing is written then.
fn run_optimistically<T, E: From<Error>>(
    store: &Store,
    body: &mut impl FnMut(&mut Transaction) -> Result<T, E>,
) -> Result<Option<T>, E> {
    // The first attempt blocks no other write while it is small. Without writes it has read one view, and needs no
    // commit.
    let mut txn = store.begin_for_closure()?;
    let result = call(&mut txn, body);
    if txn.has_conflict() {
        return Ok(None);
    }
    if txn.needs_exclusive_commit() {
        return commit_large(store, txn, result, body);
    }
    let value = result?;
    if !txn.has_writes() {
        return Ok(Some(value));
    }

    let mut first_attempt = Some((txn, value));
    let mut is_repeated = false;
    loop {
        let in_flight = store.begin_write(Phase::Transactions)?;
        let mut turn = store.sequencer.turns.take();

        let mut attempt = None;
        if let Some((txn, value)) = first_attempt.take() {
            match try_submit(store, txn, &mut turn) {
                Err(error) if exceeds_log_entry(&error) => return Ok(None),
                submitted => attempt = submitted?.map(|submitted| (submitted, value)),
            }
        }

        // After a conflict the closure runs again within the turn, where no write can come between it and its commit.
        if attempt.is_none() {
            // Reading pending writes has failed once. Without them, only the end of a lease can cause a conflict.
            if is_repeated {
                turn.wait_for_all();
            }
            turn.remove_finished();
            let mut txn =
                Transaction { pending: Some(Arc::clone(&turn.values)), ..store.begin_for_closure()? };
            let result = call(&mut txn, body);
            if txn.has_conflict() || txn.needs_exclusive_commit() {
                return Ok(None);
            }
            match result {
                Ok(value) if txn.has_writes() => match try_submit(store, txn, &mut turn) {
                    Err(error) if exceeds_log_entry(&error) => return Ok(None),
                    submitted => attempt = submitted?.map(|submitted| (submitted, value)),
                },
                // The closure has failed or written nothing, so no commit checks what it has read.
                result => {
                    if has_read_one_revision(store, txn, turn)? {
                        return result.map(Some);
                    }
                    is_repeated = true;
                    continue;
                }
            }
        }

        // The turn ends before the wait for the disk, so that the next commits share the sync.
        drop(turn);
        if let Some((submitted, value)) = attempt
            && submitted.wait(store, in_flight)?.is_some()
        {
            return Ok(Some(value));
        }
        is_repeated = true;
    }
}

/// The writes alone fit into an entry, but may not with their conditions. An exclusive transaction needs none.
fn exceeds_log_entry(error: &Error) -> bool {
    matches!(error, Error::TooLarge { .. } | Error::TooManyOperations { .. })
}

/// For an attempt within a turn that commits nothing. Ends the turn, and waits for the writes that were pending in it.
fn has_read_one_revision(store: &Store, txn: Transaction, turn: Turn<'_, Pending>) -> Result<bool> {
    let reads = txn.into_state().reads;
    let seen = turn.outcomes();
    let has_lease = turn.has_lease();
    drop(turn);
    fault!(TransactionFault::ReturnsPendingRead, return Ok(true));
    if seen.is_empty() {
        return Ok(true);
    }
    // The view may already show the end of a lease, whose pending keys would then outlive the others.
    if has_lease {
        return Ok(false);
    }
    let have_all_succeeded = seen.iter().all(|outcome| matches!(outcome.wait(), Ok(Some(_))));
    if !have_all_succeeded {
        return Ok(false);
    }
    // The end of a lease may be queued before a pending write, and be missing from the view.
    fault!(TransactionFault::IgnoresEndOfLease, return Ok(true));
    reads.have_all_leases(&store.view()?)
}

/// Runs the closure once. Fails also if the closure has ignored the error of a write.
fn call<T, E: From<Error>>(
    txn: &mut Transaction,
    body: &mut impl FnMut(&mut Transaction) -> Result<T, E>,
) -> Result<T, E> {
    IN_CLOSURE.with(|running| running.borrow_mut().push(Arc::as_ptr(&txn.store.sequencer)));
    let _running = InClosure;
    let value = body(txn)?;
    drop(txn.checked_state()?);
    Ok(value)
}

impl Drop for InClosure {
    fn drop(&mut self) {
        IN_CLOSURE.with(|running| {
            let mut running = running.borrow_mut();
            running.pop();
            running.shrink_to_fit();
        });
    }
}

/// Call it during a turn. Returns `None` for a conflict, which writes nothing.
fn try_submit<'s>(
    store: &'s Store,
    txn: Transaction,
    pending: &mut Pending,
) -> Result<Option<Submitted<'s>>> {
    let is_of_this_turn = txn.pending.is_some();
    if !is_of_this_turn {
        pending.remove_finished();
    }
    if !pending.values.is_empty() {
        txn.state().reads.end_scans(txn.view())?;
    }
    if !is_of_this_turn && !is_current(&txn, pending)? {
        return Ok(None);
    }

    // This also drops the transaction's pending values. Otherwise `Pending::add` would copy them all.
    let State { writes, reads, feed_changes, .. } = txn.into_state();
    let batch = writes.to_batch();

    // A pending write may still be rejected, and a lease may end, so the batch depends on those that were read.
    let read_values = reads.among(&pending.values);
    fault!(TransactionFault::TrustsPendingWrite, let read_values = BTreeMap::new());
    let has_read_values = !read_values.is_empty();
    let on_values = read_values.into_iter().map(|(key, value)| match value {
        Some(value) => Condition::value(key, value),
        None => Condition::absent(key),
    });
    let on_leases: Vec<_> = reads.lease_conditions().collect();
    fault!(TransactionFault::IgnoresEndOfLease, let on_leases = Vec::new());
    let on_pending_leases = reads.pending_lease_conditions(&pending.values);
    let conditions: Vec<_> = on_values.chain(on_leases).chain(on_pending_leases).collect();
    let request = match Request::batch(&conditions, &batch) {
        // The next attempt needs no conditions on pending values.
        Err(Error::TooLarge { .. } | Error::TooManyOperations { .. }) if has_read_values => return Ok(None),
        request => request?,
    };
    drop(conditions);

    let counts = reads.counts;
    fault!(TransactionFault::IgnoresEndOfLease, let counts = Default::default());
    let acknowledged = FeedChange::highest_position(&feed_changes);
    let request = request.if_counts(counts).with_feeds(feed_changes);
    let queued = match store.member.proposals.submit(request) {
        // The rejected writes may follow from a state that will never exist.
        Err(_) if is_of_this_turn && has_read_values => return Ok(None),
        queued => Some(queued?),
    };

    let mut submitted = Submitted { queued, outcome: Outcome::default(), batch, acknowledged };
    let may_be_pending = writes.deleted.is_empty() && writes.bytes <= MAX_PENDING_BYTES.get();
    if may_be_pending {
        pending.add(writes, &submitted.outcome);
    } else {
        // The next turn reads these writes from its view, where no earlier pending value may hide them.
        submitted.finish();
        pending.wait_for_all();
        crossed!(MAX_PENDING_BYTES, return Ok(None));
    }
    Ok(Some(submitted))
}

/// Whether all that a transaction has read is unchanged in the newest view and by the pending writes.
fn is_current(txn: &Transaction, pending: &Pending) -> Result<bool> {
    let reads = &mut txn.state().reads;
    let newest = txn.store.view()?.verifying();
    // A batch is visible shortly before it is finished, so the transaction may have read it from its view.
    for (key, value) in reads.among(&pending.values) {
        if txn.view().get(key)?.as_deref() != value {
            return Ok(false);
        }
    }
    // The batch's condition would find such a count too, but only after a sync.
    for (key, exists) in reads.counted_among(&pending.values) {
        if txn.view().contains(key)? != exists {
            return Ok(false);
        }
    }
    reads.are_unchanged(txn.view(), &newest)
}

/// Other transactions wait for the outcome, also if this thread has panicked while it committed the group.
impl Drop for Submitted<'_> {
    fn drop(&mut self) {
        self.outcome.get_or_init(|| Err(Error::Closed));
    }
}

impl Submitted<'_> {
    /// Commits the batch on this thread, or waits for the thread that does.
    fn finish(&mut self) {
        let Some(queued) = self.queued.take() else { return };
        let outcome = queued.wait().map(|response| response.map(|response| response.revision));
        self.outcome.get_or_init(|| outcome);
    }

    /// `None` if a condition was false.
    fn wait(mut self, store: &Store, in_flight: InFlight<'_>) -> Result<Option<Revision>> {
        self.finish();
        let revision = self.outcome.wait().clone()?;
        drop(in_flight);
        if let Some(revision) = revision {
            store.after_batch(revision, &self.batch);
            store.member.compactor.after_release(self.acknowledged);
        }
        Ok(revision)
    }
}
