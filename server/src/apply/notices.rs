//! What the machine tells the member's own tasks: what became of their proposals, and who leads.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use front::grpc::Status;
use replication::Leadership;
use tokio::sync::{oneshot, watch};

type Verdict = Result<(), Status>;

/// Shared by the machine and the member. Telling never waits.
#[derive(Debug, Default)]
pub struct Notices {
    pending: Mutex<HashMap<u64, oneshot::Sender<Verdict>>>,
    leadership: watch::Sender<Leadership>,
}

impl Notices {
    fn pending(&self) -> MutexGuard<'_, HashMap<u64, oneshot::Sender<Verdict>>> {
        self.pending.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Where the verdict on the proposal with this id will arrive.
    pub(crate) fn expect(&self, id: u64) -> oneshot::Receiver<Verdict> {
        let (sender, receiver) = oneshot::channel();
        self.pending().insert(id, sender);
        receiver
    }

    /// The proposal was refused, or its effect is published.
    pub(crate) fn settle(&self, id: u64, verdict: Verdict) {
        if let Some(sender) = self.pending().remove(&id) {
            // Whoever asked may have given up.
            let _ = sender.send(verdict);
        }
    }

    pub(crate) fn leadership(&self) -> watch::Receiver<Leadership> {
        self.leadership.subscribe()
    }

    pub(super) fn set_leadership(&self, leadership: Leadership) {
        self.leadership.send_replace(leadership);
    }
}
