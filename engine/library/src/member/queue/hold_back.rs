//! The queue while an exclusive transaction is open.
//!
//! A transaction queues a request, and begins when all requests before that one are answered. Rounds then take no
//! requests until it ends. Its *owner* borrows the committer only for the duration of each call. So `graven-store`
//! still syncs the log and runs maintenance until the first write, and closing never waits for an idle owner.
//!
//! Once the member is poisoned or closing, the transaction no longer holds back any request.

use std::collections::VecDeque;
use std::mem;
use std::sync::PoisonError;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use base::threads::lock;

use super::{Queue, QueueState, Queued};
use crate::member::commit::Committer;
use crate::member::request::Origin;
use crate::member::stack::with_enough_stack;
use crate::member::ticket::Outcome;
use crate::member::{Error, Parker};

/// A thread that waits for a transaction runs a round without requests this often. It may be `graven-store`, and no
/// other thread would then sync the earlier writes of a member that does not sync each.
const STEP_INTERVAL: Duration = Duration::from_millis(100);

/// Returns the committer to the queue, also after a panic.
struct BorrowedCommitter<'q> {
    queue: &'q Queue,
    committer: Option<Box<Committer>>,
    /// False if the call has panicked, and may have left half of a change.
    has_returned: bool,
}

/// The calls of the owner.
impl Queue {
    /// Returns when the transaction has begun.
    pub(in crate::member) fn begin_exclusive(&self) -> Result<(), Error> {
        let (request, result) = Queued::new(None);
        self.push(Queued { begins_exclusive: true, ..request }, Origin::Caller)?;
        self.wait(&result);
        // The request is answered without a transaction only if the member is poisoned or closing.
        self.shared.check()
    }

    /// Lets the waiting requests proceed.
    pub(in crate::member) fn end_exclusive(&self) {
        let mut state = lock(&self.state);
        state.is_exclusive = false;
        self.wake_next(state);
    }

    /// Ends the transaction, and queues `request` before all others. The caller must wait for it, which wakes those.
    pub(in crate::member) fn end_exclusive_with(&self, request: Queued) -> Result<(), Error> {
        let mut state = lock(&self.state);
        // Under the lock, so that no request follows the last round.
        self.shared.check()?;
        self.shared.queued_bytes.fetch_add(request.size_bytes, Ordering::Relaxed);
        state.requests.push_front(request);
        state.is_exclusive = false;
        Ok(())
    }

    /// Waits for the round in progress, and calls the committer. A storage error or a panic poisons the member.
    pub(in crate::member) fn with_committer<T: Send>(
        &self,
        mut call: impl FnMut(&mut Committer) -> Result<T, Error> + Send,
    ) -> Result<T, Error> {
        let committer = Some(self.wait_for_committer()?);
        let mut borrowed = BorrowedCommitter { queue: self, committer, has_returned: false };
        let committer = borrowed.committer.as_mut().expect("only dropping takes the committer");
        let result = with_enough_stack(|| self.shared.applying(|| call(committer)));
        borrowed.has_returned = true;
        result.map_err(|error| if error.is_storage_failure() { self.shared.poison(error) } else { error })
    }

    fn wait_for_committer(&self) -> Result<Box<Committer>, Error> {
        let mut state = lock(&self.state);
        loop {
            self.shared.check()?;
            if let Some(committer) = state.committer.take() {
                return Ok(committer);
            }
            state.is_owner_waiting = true;
            state = self.round_ended.wait(state).unwrap_or_else(PoisonError::into_inner);
            state.is_owner_waiting = false;
        }
    }
}

impl Drop for BorrowedCommitter<'_> {
    fn drop(&mut self) {
        let queue = self.queue;
        if !self.has_returned {
            queue.shared.poison_after_panic();
        }
        let mut state = lock(&queue.state);
        state.committer = self.committer.take();
        // Otherwise the end of the transaction wakes the next thread.
        if !queue.holds_back_requests(&state) {
            queue.wake_next(state);
        }
    }
}

impl QueueState {
    /// Whether a transaction is open or queued.
    #[inline]
    pub(super) fn has_transactions(&self) -> bool {
        self.is_exclusive || self.waiting_transactions > 0
    }
}

/// Parks a thread that may be waiting for a transaction. Returns whether it should run a step.
pub(super) fn park_until_step(parker: &Parker) -> bool {
    let parked_at = Instant::now();
    parker.park(Some(STEP_INTERVAL));
    parked_at.elapsed() >= STEP_INTERVAL
}

/// The part of the other threads.
impl Queue {
    #[inline]
    pub(super) fn holds_back_requests(&self, state: &QueueState) -> bool {
        state.is_exclusive && self.shared.check().is_ok()
    }

    /// Begins the transaction whose request is the first. No round may be running.
    #[inline]
    pub(super) fn begin_first_if_exclusive(&self, state: &mut QueueState) {
        let is_first = state.requests.front().is_some_and(|request| request.begins_exclusive);
        if !is_first || state.is_exclusive || self.shared.check().is_err() {
            return;
        }
        state.is_exclusive = true;
        state.waiting_transactions -= 1;
        let request = state.requests.pop_front().expect("there is a first request");
        request.ticket.complete(Outcome::Skipped);
    }

    /// The requests for a round: those before the next transaction. `empty` provides the memory.
    #[inline]
    pub(super) fn take_requests(
        &self,
        state: &mut QueueState,
        mut empty: VecDeque<Queued>,
    ) -> VecDeque<Queued> {
        if !state.has_transactions() {
            return mem::replace(&mut state.requests, empty);
        }
        if self.holds_back_requests(state) {
            return empty;
        }
        match state.requests.iter().position(|request| request.begins_exclusive) {
            Some(index) if self.shared.check().is_ok() => {
                empty.extend(state.requests.drain(..index));
                empty
            }
            _ => mem::replace(&mut state.requests, empty),
        }
    }

    /// Call it once the member is closing. `graven-store` may be among the threads that wait for a transaction.
    pub(in crate::member) fn stop_waiting_for_exclusive(&self) {
        let state = lock(&self.state);
        if state.is_exclusive {
            self.wake_next(state);
        }
    }
}
