//! Notifies the member's own tasks of the results of their proposals, and of leadership changes.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use base::threads::lock;
use net::front::grpc::Status;
use replication::Leadership;
use tokio::sync::{oneshot, watch};

use crate::activity::Activity;

type ProposalResult = Result<(), Status>;

/// Shared by the state machine and the member. Notifying never blocks.
#[derive(Debug, Default)]
pub struct TaskNotifier {
    pending: Mutex<HashMap<u64, oneshot::Sender<ProposalResult>>>,
    leadership: watch::Sender<Leadership>,
    /// It is here because a state machine and a member that are built separately share only their released parts.
    pub(crate) activity: Arc<Activity>,
}

impl TaskNotifier {
    pub(crate) fn expect(&self, id: u64) -> oneshot::Receiver<ProposalResult> {
        let (sender, receiver) = oneshot::channel();
        lock(&self.pending).insert(id, sender);
        receiver
    }

    /// Reports that the proposal was rejected, or that its effect is published.
    pub(crate) fn complete(&self, id: u64, result: ProposalResult) {
        if let Some(sender) = lock(&self.pending).remove(&id) {
            // The task may have timed out.
            let _ = sender.send(result);
        }
    }

    pub(crate) fn leadership(&self) -> watch::Receiver<Leadership> {
        self.leadership.subscribe()
    }

    pub(super) fn set_leadership(&self, leadership: Leadership) {
        self.leadership.send_replace(leadership);
    }
}
