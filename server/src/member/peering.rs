//! What a member's tasks work with: they propose and wait, catch up with the cluster, and ask peers.
//!
//! A task is whatever waits for several things in a row: a change of the membership, a renewal that the leader must
//! grant, a check of hashes. All of them run on one thread, `graven-cluster`, so nothing comes between two steps of a task
//! unless it waits there.

use std::pin::Pin;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use bytes::BytesMut;
use front::grpc::{self, CallId, Frame, Outcome, Patience, Status};
use peers::Peers;
use prost::Message;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

use super::Member;
use super::peer_requests::ForwardLimiter;
use crate::apply::TaskNotifier;
use crate::descriptors;

/// The pause before something is asked again that could not be answered yet.
pub(super) const RETRY_INTERVAL: Duration = Duration::from_millis(20);

pub(crate) type Task = Pin<Box<dyn Future<Output = ()> + Send>>;

/// A member's ties to its peers, and the way to the thread of its tasks.
pub struct Peering {
    pub(crate) notices: Arc<TaskNotifier>,
    pub(super) peers: OnceLock<Peers>,
    /// When it last gave up the lead because of its disk.
    pub(super) last_stall_transfer: Mutex<Option<Instant>>,
    pub(crate) leader_loss: super::LeaderLossListeners,
    pub(super) forwarding: ForwardLimiter,
    tasks: mpsc::UnboundedSender<Task>,
    queued: Mutex<Option<mpsc::UnboundedReceiver<Task>>>,
}

impl Peering {
    /// With the `notices` that the machine was given. No peer can be reached before [`Peering::connect`].
    pub fn new(notices: Arc<TaskNotifier>) -> Peering {
        let (tasks, queued) = mpsc::unbounded_channel();
        Peering {
            notices,
            peers: OnceLock::new(),
            last_stall_transfer: Mutex::default(),
            leader_loss: super::LeaderLossListeners::default(),
            // Nobody forwards to a follower, so it has these descriptors to spare.
            forwarding: ForwardLimiter::new(descriptors::for_peers() / 2),
            tasks,
            queued: Mutex::new(Some(queued)),
        }
    }

    /// Gives it the transport, once.
    pub fn connect(&self, peers: Peers) {
        assert!(self.peers.set(peers).is_ok(), "a member has one transport");
    }

    pub(crate) fn take_tasks(&self) -> mpsc::UnboundedReceiver<Task> {
        self.queued.lock().unwrap_or_else(PoisonError::into_inner).take().expect("one thread runs them")
    }

    /// Starts a task. It is dropped when the member stops.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let _ = self.tasks.send(Box::pin(task));
    }

    /// Starts a task that goes on only while somebody waits for its result, and calls `done` once that can be taken.
    pub(crate) fn run<T: Send + 'static>(
        &self,
        task: impl Future<Output = T> + Send + 'static,
        done: impl FnOnce() + Send + 'static,
    ) -> oneshot::Receiver<T> {
        let (mut sender, receiver) = oneshot::channel();
        self.spawn(async move {
            let result = tokio::select! {
                result = task => result,
                () = sender.closed() => return,
            };
            if sender.send(result).is_ok() {
                done();
            }
        });
        receiver
    }

    /// Blocks until a task has ended; `None` if the member has stopped.
    pub(crate) fn wait_for<T: Send + 'static>(
        &self,
        task: impl Future<Output = T> + Send + 'static,
    ) -> Option<T> {
        let (sender, receiver) = std::sync::mpsc::channel();
        self.spawn(async move { _ = sender.send(task.await) });
        receiver.recv().ok()
    }
}

impl Member {
    /// Answers a call with what a task comes to. The task has its own time limits.
    pub(crate) fn respond_from_task<M: Message, F: Future<Output = Result<M, Status>> + Send + 'static>(
        self: &Arc<Self>,
        call: CallId,
        task: impl FnOnce(Arc<Member>) -> F,
    ) -> Outcome {
        let (task, completions) = (task(Arc::clone(self)), self.completions.clone());
        self.peering.spawn(async move {
            let response = task.await.map(|message| Frame::encode(&message, &mut BytesMut::new()));
            completions.complete(call, response);
        });
        Outcome::Pending(Patience { limit: 2 * self.limits.request_timeout, late: grpc::TIMEOUT })
    }

    /// Gives up after the time that a request may take.
    pub(crate) async fn with_timeout<T>(
        &self,
        work: impl Future<Output = Result<T, Status>>,
    ) -> Result<T, Status> {
        timeout(self.limits.request_timeout, work).await.unwrap_or(Err(grpc::TIMEOUT))
    }
}
