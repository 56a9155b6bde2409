//! Group commit: the queue of requests, and which thread commits them.
//!
//! A thread that waits for its request takes the [`Committer`] if it is free, and runs one round for all queued requests.
//! Otherwise it parks. After a round, the thread wakes the first one that still waits, or else `graven-store` if that has
//! work. So no timer makes a group: it is whatever arrived during the previous write.

use std::collections::VecDeque;
use std::mem;
use std::panic::{self, AssertUnwindSafe};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use super::Error;
use super::commit::{Committer, Queued};
use super::request::Origin;
use super::shared::Shared;
use super::stack::with_enough_stack;
use super::ticket::{Outcome, Slot};

/// While callers run rounds, they also run maintenance, so `graven-store` need not compete with them at once.
const MIN_DELAY_AFTER_CALLER: Duration = Duration::from_millis(1);

pub(super) struct Queue {
    shared: Arc<Shared>,
    state: Mutex<State>,
}

struct State {
    requests: VecDeque<Queued>,
    /// `None` during a round, and after the member is closed.
    committer: Option<Box<Committer>>,
    /// `graven-store` has found a round running, whose step may have been too early for it.
    wants_step: bool,
}

impl Queue {
    pub(super) fn new(shared: Arc<Shared>, committer: Box<Committer>) -> Queue {
        let state = State { requests: VecDeque::new(), committer: Some(committer), wants_step: false };
        Queue { shared, state: Mutex::new(state) }
    }

    /// Fails without completing the ticket if the member is poisoned or closed.
    pub(super) fn push(&self, request: Queued, origin: Origin) -> Result<(), Error> {
        let mut state = self.state();
        // Under the lock, so that no request follows the last round.
        match self.shared.check() {
            Err(Error::Closed) if origin == Origin::Close => {}
            Err(error) => {
                request.ticket.discard();
                return Err(error);
            }
            Ok(()) => {}
        }
        self.shared.add_queued(request.size_bytes());
        state.requests.push_back(request);
        Ok(())
    }

    /// Runs rounds, or waits for those of other threads, until the slot has its outcome.
    pub(super) fn wait(&self, slot: &Slot) -> Outcome {
        loop {
            if let Some(outcome) = slot.poll() {
                return outcome;
            }
            let mut state = self.state();
            match state.committer.take() {
                Some(committer) => self.run_round(state, committer, MIN_DELAY_AFTER_CALLER),
                None => {
                    drop(state);
                    slot.parker.park(None);
                }
            }
        }
    }

    /// For `graven-store`: runs a round, or makes sure that one follows the current one.
    pub(super) fn step(&self) {
        let mut state = self.state();
        match state.committer.take() {
            Some(committer) => self.run_round(state, committer, Duration::ZERO),
            None => state.wants_step = true,
        }
    }

    /// Completes the queued requests, and returns the committer. No other thread may push any more.
    pub(super) fn close(&self) -> Box<Committer> {
        loop {
            let mut state = self.state();
            match state.committer.take() {
                Some(committer) if state.requests.is_empty() => return committer,
                Some(committer) => self.run_round(state, committer, Duration::ZERO),
                None => {
                    // The thread of the round wakes the first one that waits.
                    let (barrier, slot) = Queued::sync();
                    state.requests.push_back(barrier);
                    drop(state);
                    self.wait(&slot);
                }
            }
        }
    }

    fn run_round(
        &self,
        mut state: MutexGuard<'_, State>,
        mut committer: Box<Committer>,
        min_delay: Duration,
    ) {
        state.wants_step = false;
        let mut requests = mem::replace(&mut state.requests, mem::take(&mut committer.spare_queue));
        drop(state);
        let round = panic::catch_unwind(AssertUnwindSafe(|| {
            with_enough_stack(|| committer.run_round(&mut requests))
        }));
        if round.is_err() {
            self.shared.poison_after_panic();
            committer.drop_group();
        }
        if let Ok(Some(delay)) = round {
            self.shared.timer.set_within(delay.max(min_delay));
        }
        self.end_round(committer, requests);
        if let Err(panicked) = round {
            panic::resume_unwind(panicked);
        }
    }

    /// `rest` did not fit into the group, and precedes the requests that have arrived meanwhile.
    fn end_round(&self, mut committer: Box<Committer>, mut rest: VecDeque<Queued>) {
        let mut state = self.state();
        if !rest.is_empty() {
            rest.append(&mut state.requests);
            mem::swap(&mut rest, &mut state.requests);
        }
        committer.spare_queue = rest;
        state.committer = Some(committer);
        if self.shared.failure().is_some() {
            let failed = mem::take(&mut state.requests);
            drop(state);
            return drop(failed);
        }
        let next = state.requests.iter().find_map(|request| request.ticket.waiter());
        let has_work = state.wants_step || state.requests.iter().any(|request| request.is_detached);
        drop(state);
        match next {
            Some(slot) => slot.parker.unpark(),
            None if has_work => self.shared.timer.set_now(),
            None => {}
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn len(&self) -> usize {
        self.state().requests.len()
    }
}
