//! How the result of a proposal reaches its caller.
//!
//! After a storage failure the driver drops its tickets instead of completing them. A dropped ticket therefore
//! completes itself, so that no caller waits forever.

use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{self, Thread};

use replication::RejectReason;

use super::Response;
use crate::status::Status;

pub(super) enum Outcome {
    Applied(Result<Response, Status>),
    NotApplied(RejectReason),
}

/// The caller of a proposal.
pub(super) struct Ticket(Option<Caller>);

enum Caller {
    Thread(Arc<Slot>),
    Callback(Box<dyn FnOnce(Outcome) + Send>),
}

/// A blocked thread has a slot of its own, so a batch wakes only its own callers.
pub(super) struct Slot {
    outcome: Mutex<Option<Outcome>>,
    thread: Thread,
}

impl Ticket {
    /// For the current thread, which then calls [`Slot::wait`].
    pub(super) fn blocking() -> (Ticket, Arc<Slot>) {
        let slot = Arc::new(Slot { outcome: Mutex::new(None), thread: thread::current() });
        (Ticket(Some(Caller::Thread(Arc::clone(&slot)))), slot)
    }

    pub(super) fn with_callback(done: impl FnOnce(Outcome) + Send + 'static) -> Ticket {
        Ticket(Some(Caller::Callback(Box::new(done))))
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
                *slot.outcome.lock().unwrap_or_else(PoisonError::into_inner) = Some(outcome);
                slot.thread.unpark();
            }
            Some(Caller::Callback(done)) => done(outcome),
            None => {}
        }
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        self.deliver(Outcome::NotApplied(RejectReason::Stopped));
    }
}

impl Slot {
    pub(super) fn wait(&self) -> Outcome {
        loop {
            if let Some(outcome) = self.outcome.lock().unwrap_or_else(PoisonError::into_inner).take() {
                return outcome;
            }
            thread::park();
        }
    }
}
