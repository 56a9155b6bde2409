//! How the result of a proposal reaches its caller.
//!
//! A poisoned member drops its tickets. A dropped ticket completes itself, so that no caller waits forever.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::{self, Thread};

use super::{Error, Response};
use crate::status::Status;

pub(super) enum Outcome {
    Applied(Result<Response, Status>),
    /// Nothing was written, because the request's check returned false.
    Skipped,
    /// Nothing was written, for this reason.
    Rejected(Error),
    /// The member has failed. The request may be durable.
    Stopped,
}

/// The caller of a proposal.
pub(super) struct Ticket(Option<Caller>);

enum Caller {
    Thread(Arc<Slot>),
    Callback(Box<dyn FnOnce(Outcome) + Send>),
}

/// A blocked thread has a slot of its own, so a group wakes only its own callers.
#[derive(Default)]
pub(super) struct Slot(Mutex<SlotState>);

#[derive(Default)]
struct SlotState {
    outcome: Option<Outcome>,
    waiter: Option<Thread>,
}

impl Ticket {
    pub(super) fn with_slot() -> (Ticket, Arc<Slot>) {
        let slot = Arc::<Slot>::default();
        (Ticket(Some(Caller::Thread(Arc::clone(&slot)))), slot)
    }

    pub(super) fn with_callback(done: impl FnOnce(Outcome) + Send + 'static) -> Ticket {
        Ticket(Some(Caller::Callback(Box::new(done))))
    }

    /// The thread that waits for this ticket.
    pub(super) fn waiter(&self) -> Option<Thread> {
        match &self.0 {
            Some(Caller::Thread(slot)) => slot.state().waiter.clone(),
            _ => None,
        }
    }

    pub(super) fn complete(mut self, outcome: Outcome) {
        self.deliver(outcome);
    }

    /// Drops a ticket that was never queued, without a result.
    pub(super) fn discard(mut self) {
        self.0 = None;
    }

    fn deliver(&mut self, outcome: Outcome) {
        match self.0.take() {
            Some(Caller::Thread(slot)) => {
                let mut state = slot.state();
                state.outcome = Some(outcome);
                let waiter = state.waiter.take();
                drop(state);
                waiter.inspect(|waiter| waiter.unpark());
            }
            Some(Caller::Callback(done)) => done(outcome),
            None => {}
        }
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        self.deliver(Outcome::Stopped);
    }
}

impl Slot {
    /// Without an outcome, the current thread is unparked when there is one.
    pub(super) fn poll(&self) -> Option<Outcome> {
        let mut state = self.state();
        state.waiter.get_or_insert_with(thread::current);
        state.outcome.take()
    }

    fn state(&self) -> MutexGuard<'_, SlotState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
