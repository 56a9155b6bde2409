//! How the result of a proposal reaches its caller.
//!
//! A poisoned member drops its tickets. A dropped ticket completes itself, so that no caller waits forever.

use std::sync::{Arc, Mutex};

use api::Rejection;
use base::threads::lock;

use super::{Error, Parker, Response};

pub(super) enum Outcome {
    Applied(Result<Response, Rejection>),
    /// Nothing was written, because a condition of the request was false.
    Skipped,
    /// Nothing was written, for this reason.
    Rejected(Error),
    /// The member has failed. The request may be durable.
    Stopped,
}

/// Delivers the outcome of one proposal. It is empty afterward.
pub(super) struct Ticket(Option<Recipient>);

enum Recipient {
    Thread(Arc<ResultCell>),
    Callback(Box<dyn FnOnce(Outcome) + Send>),
}

/// A blocked thread has a cell of its own, so a group wakes only its own callers.
#[derive(Default)]
pub(super) struct ResultCell {
    state: Mutex<ResultState>,
    pub(super) parker: Parker,
}

#[derive(Default)]
struct ResultState {
    outcome: Option<Outcome>,
    /// A thread has polled the cell, so that thread can be woken to run a round.
    is_awaited: bool,
}

impl Ticket {
    pub(super) fn with_result_cell() -> (Ticket, Arc<ResultCell>) {
        let result = Arc::<ResultCell>::default();
        let recipient = Recipient::Thread(Arc::clone(&result));
        (Ticket(Some(recipient)), result)
    }

    pub(super) fn with_callback(done: impl FnOnce(Outcome) + Send + 'static) -> Ticket {
        Ticket(Some(Recipient::Callback(Box::new(done))))
    }

    /// For an entry whose outcome has no recipient.
    pub(super) fn none() -> Ticket {
        Ticket(None)
    }

    /// The cell of this ticket, if a thread waits for it.
    pub(super) fn waiter(&self) -> Option<Arc<ResultCell>> {
        match &self.0 {
            Some(Recipient::Thread(result)) if lock(&result.state).is_awaited => Some(Arc::clone(result)),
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
            Some(Recipient::Thread(result)) => {
                lock(&result.state).outcome = Some(outcome);
                result.parker.unpark();
            }
            Some(Recipient::Callback(done)) => done(outcome),
            None => {}
        }
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        self.deliver(Outcome::Stopped);
    }
}

impl ResultCell {
    /// Takes the outcome. If there is none yet, the thread may park: it is unparked when the outcome arrives.
    pub(super) fn poll(&self) -> Option<Outcome> {
        let mut state = lock(&self.state);
        state.is_awaited = true;
        state.outcome.take()
    }
}
