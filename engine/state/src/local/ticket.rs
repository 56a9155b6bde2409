//! How the result of a proposal reaches its caller.
//!
//! A poisoned member drops its tickets. A dropped ticket completes itself, so that no caller waits forever.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::{Error, Parker, Response};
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
pub(super) struct Slot {
    state: Mutex<SlotState>,
    pub(super) parker: Parker,
}

#[derive(Default)]
struct SlotState {
    outcome: Option<Outcome>,
    is_awaited: bool,
}

impl Ticket {
    pub(super) fn with_slot() -> (Ticket, Arc<Slot>) {
        let slot = Arc::<Slot>::default();
        (Ticket(Some(Caller::Thread(Arc::clone(&slot)))), slot)
    }

    pub(super) fn with_callback(done: impl FnOnce(Outcome) + Send + 'static) -> Ticket {
        Ticket(Some(Caller::Callback(Box::new(done))))
    }

    /// The slot of this ticket, if a thread waits for it.
    pub(super) fn waiter(&self) -> Option<Arc<Slot>> {
        match &self.0 {
            Some(Caller::Thread(slot)) if slot.state().is_awaited => Some(Arc::clone(slot)),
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
                slot.state().outcome = Some(outcome);
                slot.parker.unpark();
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
    /// Without an outcome, the parker is unparked when there is one.
    pub(super) fn poll(&self) -> Option<Outcome> {
        let mut state = self.state();
        state.is_awaited = true;
        state.outcome.take()
    }

    fn state(&self) -> MutexGuard<'_, SlotState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
