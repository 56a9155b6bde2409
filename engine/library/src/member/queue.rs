//! Group commit: the queue of requests, and which thread commits them.
//!
//! A thread that waits for its request takes the [`Committer`] if it is free, and runs one round (`commit.rs`) for all
//! queued requests. Otherwise it parks. After a round, the thread wakes the first caller that still waits, or else
//! `graven-store` if that has work. So no timer forms a group: it consists of the requests that have arrived during the
//! previous round.
//!
//! `queue/hold_back.rs` holds the requests back while an exclusive transaction is open.

mod hold_back;

use std::collections::VecDeque;
use std::mem;
use std::panic::{self, AssertUnwindSafe};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::time::Duration;

use base::threads::lock;

use super::Error;
use super::commit::Committer;
use super::member_state::MemberState;
use super::request::{NewEntry, Origin};
use super::stack::with_enough_stack;
use super::ticket::{Outcome, ResultCell, Ticket};

/// While callers run rounds, they also run maintenance, so `graven-store` need not compete with them at once.
const MIN_DELAY_AFTER_CALLER: Duration = Duration::from_millis(1);

pub(super) struct Queue {
    shared: Arc<MemberState>,
    state: Mutex<QueueState>,
    /// Notified only for the owner of an exclusive transaction.
    round_ended: Condvar,
}

struct QueueState {
    requests: VecDeque<Queued>,
    /// `None` during a round, and after the member is closed.
    committer: Option<Box<Committer>>,
    /// `graven-store` has found a round running, whose step may have been too early for it.
    wants_step: bool,
    /// An exclusive transaction is open.
    is_exclusive: bool,
    /// The queued requests that begin one.
    waiting_transactions: usize,
    /// The owner of the open one waits for the committer.
    is_owner_waiting: bool,
}

/// A request in the queue.
pub(super) struct Queued {
    /// `None` if the request only waits until all earlier ones are durable.
    pub(super) entry: Option<NewEntry>,
    pub(super) ticket: Ticket,
    /// The size of the entry when it was queued. Its admission may make it longer.
    pub(super) size_bytes: usize,
    /// It has no entry, and is answered when its exclusive transaction begins.
    pub(super) begins_exclusive: bool,
}

impl Queued {
    /// Also returns the cell for the thread that will wait for it.
    pub(super) fn new(entry: Option<NewEntry>) -> (Queued, Arc<ResultCell>) {
        let (ticket, result) = Ticket::with_result_cell();
        let size_bytes = entry.as_ref().map_or(0, |entry| entry.data.len());
        (Queued { entry, ticket, size_bytes, begins_exclusive: false }, result)
    }

    pub(super) fn has_conditions(&self) -> bool {
        self.entry.as_ref().is_some_and(|entry| entry.conditions.is_some())
    }
}

impl Queue {
    pub(super) fn new(shared: Arc<MemberState>, committer: Box<Committer>) -> Queue {
        let state = QueueState {
            requests: VecDeque::new(),
            committer: Some(committer),
            wants_step: false,
            is_exclusive: false,
            waiting_transactions: 0,
            is_owner_waiting: false,
        };
        Queue { shared, state: Mutex::new(state), round_ended: Condvar::new() }
    }

    /// Fails without completing the ticket if the member is poisoned or closed.
    pub(super) fn push(&self, request: Queued, origin: Origin) -> Result<(), Error> {
        let mut state = lock(&self.state);
        // Under the lock, so that no request follows the last round.
        match self.shared.check() {
            Err(Error::Closed) if origin == Origin::Close => {}
            Err(error) => {
                request.ticket.discard();
                return Err(error);
            }
            Ok(()) => {}
        }
        self.shared.queued_bytes.fetch_add(request.size_bytes, Ordering::Relaxed);
        if request.begins_exclusive {
            state.waiting_transactions += 1;
        }
        state.requests.push_back(request);
        Ok(())
    }

    /// Runs rounds, or waits for those of other threads, until `result` has its outcome.
    pub(super) fn wait(&self, result: &ResultCell) -> Outcome {
        let mut is_step_due = false;
        loop {
            if let Some(outcome) = result.poll() {
                return outcome;
            }
            let mut state = lock(&self.state);
            if state.committer.is_some() {
                self.begin_first_if_exclusive(&mut state);
            }
            let may_step = mem::take(&mut is_step_due) && !state.is_owner_waiting;
            let may_run_round = !self.holds_back_requests(&state) || may_step;
            match state.committer.take_if(|_| may_run_round) {
                Some(committer) => self.run_round(state, committer, MIN_DELAY_AFTER_CALLER),
                None if state.has_transactions() => {
                    drop(state);
                    is_step_due = hold_back::park_until_step(&result.parker);
                }
                None => {
                    // The thread of the round unparks this one, with its outcome or to run the next round.
                    drop(state);
                    result.parker.park(None);
                }
            }
        }
    }

    /// For `graven-store`: runs a round, or makes sure that one follows the current one.
    pub(super) fn step(&self) {
        let mut state = lock(&self.state);
        // Steps may follow each other without a pause, and the owner of a transaction would then wait for all of them.
        let may_run_round = !state.is_owner_waiting || !self.holds_back_requests(&state);
        match state.committer.take_if(|_| may_run_round) {
            Some(committer) => self.run_round(state, committer, Duration::ZERO),
            None => state.wants_step = true,
        }
    }

    /// Completes the queued requests, and returns the committer. No other thread may push any more.
    pub(super) fn close(&self) -> Box<Committer> {
        loop {
            let mut state = lock(&self.state);
            match state.committer.take() {
                Some(committer) if state.requests.is_empty() => return committer,
                Some(committer) => self.run_round(state, committer, Duration::ZERO),
                None => {
                    // The thread of the round wakes only callers that wait for a request, so this queues one.
                    let (barrier, result) = Queued::new(None);
                    state.requests.push_back(barrier);
                    drop(state);
                    self.wait(&result);
                }
            }
        }
    }

    fn run_round(
        &self,
        mut state: MutexGuard<'_, QueueState>,
        mut committer: Box<Committer>,
        min_delay: Duration,
    ) {
        // The round runs without the lock, so that the requests of the next group can be queued meanwhile.
        state.wants_step = false;
        committer.is_held_back = self.holds_back_requests(&state);
        let empty_queue = mem::take(&mut committer.spare_queue);
        let mut requests = self.take_requests(&mut state, empty_queue);
        drop(state);

        // After a panic the committer must still return to the queue, or all other callers would wait forever.
        let run = AssertUnwindSafe(|| {
            with_enough_stack(|| self.shared.applying(|| committer.run_round(&mut requests)))
        });
        let round = panic::catch_unwind(run);
        match round {
            Ok(Some(delay)) => self.shared.timer.set_within(delay.max(min_delay)),
            Ok(None) => {}
            Err(_) => {
                self.shared.poison_after_panic();
                committer.drop_group();
            }
        }

        self.end_round(committer, requests);
        if let Err(panicked) = round {
            panic::resume_unwind(panicked);
        }
    }

    /// `rest` did not fit into the group, and precedes the requests that have arrived meanwhile.
    fn end_round(&self, mut committer: Box<Committer>, mut rest: VecDeque<Queued>) {
        let mut state = lock(&self.state);
        if !rest.is_empty() {
            rest.append(&mut state.requests);
            mem::swap(&mut rest, &mut state.requests);
        }
        committer.spare_queue = rest;
        state.committer = Some(committer);
        if state.is_owner_waiting {
            self.round_ended.notify_one();
        }
        self.wake_next(state);
    }

    /// Wakes the thread that should run the next round, if there is work for one.
    #[inline]
    fn wake_next(&self, mut state: MutexGuard<'_, QueueState>) {
        if state.committer.is_none() {
            // The thread that has the committer calls this when it returns it.
            return;
        }
        if self.shared.failure().is_some() {
            let failed = mem::take(&mut state.requests);
            drop(state);
            // A dropped ticket may run a callback, so the lock is released first.
            drop(failed);
            return;
        }

        self.begin_first_if_exclusive(&mut state);
        if self.holds_back_requests(&state) {
            if state.wants_step {
                self.shared.timer.set_now();
            }
            return;
        }

        let next_caller = state.requests.iter().find_map(|request| request.ticket.waiter());
        let has_work = state.wants_step;
        drop(state);
        match next_caller {
            Some(result) => result.parker.unpark(),
            None if has_work => self.shared.timer.set_now(),
            None => {}
        }
    }

    pub(super) fn len(&self) -> usize {
        lock(&self.state).requests.len()
    }
}
