//! Runs async tasks for the member, and holds its connection to the peers.
//!
//! A task is work that waits for several things in sequence: a membership change, a forwarded lease renewal, a hash
//! check. All tasks run on the one thread `graven-cluster`, so they interleave only at `.await`.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use bytes::BytesMut;
use front::grpc::{self, CallId, Frame, Outcome, Status, Timeout};
use peers::Peers;
use prost::Message;
use tokio::sync::{mpsc, oneshot};

use super::Member;
use super::availability::Availability;
use super::environment::{BoxFuture, Environment, ServerEnvironment};
use super::health_history::HealthHistory;
use super::peer_requests::ForwardLimiter;
use super::read_threads::ReadThreads;
use crate::apply::TaskNotifier;
use crate::descriptors;

pub(super) const RETRY_INTERVAL: Duration = Duration::from_millis(20);

pub(crate) type Task = BoxFuture<()>;

/// The peer transport, and the queue of tasks for the cluster thread.
pub struct Peering {
    /// Tells tasks the results of their proposals, and changes of leadership.
    pub(crate) notifier: Arc<TaskNotifier>,
    pub(super) peers: Arc<OnceLock<Peers>>,
    pub(crate) environment: Box<dyn Environment>,
    /// When a disk stall last caused a leader transfer.
    pub(super) last_stall_transfer: Mutex<Option<Instant>>,
    pub(crate) availability: Availability,
    pub(crate) health: HealthHistory,
    pub(super) forwarding: ForwardLimiter,
    pub(super) read_threads: ReadThreads,
    pub(crate) space: usage::SpaceWorker,
    /// The calls for which a task runs. A message cancels the task.
    calls: Arc<Mutex<HashMap<CallId, oneshot::Sender<()>>>>,
    tasks: mpsc::UnboundedSender<Task>,
    queued: Mutex<Option<mpsc::UnboundedReceiver<Task>>>,
}

impl Peering {
    /// `notifier` must be the state machine's. Peers are unreachable until [`Peering::connect`].
    pub fn new(notifier: Arc<TaskNotifier>) -> Peering {
        let (tasks, queued) = mpsc::unbounded_channel();
        let peers = Arc::default();
        Peering {
            notifier,
            environment: Box::new(ServerEnvironment(Arc::clone(&peers))),
            peers,
            last_stall_transfer: Mutex::default(),
            availability: Availability::default(),
            health: HealthHistory::default(),
            read_threads: ReadThreads::default(),
            space: usage::SpaceWorker::default(),
            calls: Arc::default(),
            // No member forwards to a follower, so a follower has these descriptors to spare.
            forwarding: ForwardLimiter::new(descriptors::for_peers() / 2),
            tasks,
            queued: Mutex::new(Some(queued)),
        }
    }

    /// Sets the transport. Call it once.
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

    /// Starts a task that is canceled if the call is [abandoned](Member::abandon).
    pub(crate) fn spawn_for_call(&self, call: CallId, task: impl Future<Output = ()> + Send + 'static) {
        let ((sender, abandoned), calls) = (oneshot::channel(), Arc::clone(&self.calls));
        calls.lock().unwrap_or_else(PoisonError::into_inner).insert(call, sender);
        self.spawn(async move {
            tokio::select! {
                biased;
                Ok(()) = abandoned => return,
                () = task => {}
            }
            // The call may already have its next task.
            let mut calls = calls.lock().unwrap_or_else(PoisonError::into_inner);
            if calls.get(&call).is_some_and(oneshot::Sender::is_closed) {
                calls.remove(&call);
            }
        });
    }

    /// Starts a task that is canceled when the receiver is dropped. Calls `done` when the result is ready.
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

    /// Blocks until a task finishes. `None` if the member has stopped.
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
    /// The call's client has left. Cancels its task, and its proposal unless raft already has it.
    pub(crate) fn abandon(&self, call: CallId) {
        if let Some(task) = self.peering.calls.lock().unwrap_or_else(PoisonError::into_inner).remove(&call) {
            // The task may just have finished.
            let _ = task.send(());
        }
        // The only member never waits for a leader, so its queue counts as proposed.
        if !self.can_read_locally() {
            self.proposer.cancel(call.to_bits());
        }
    }

    /// Responds to a call with the result of a task. The task enforces its own timeouts.
    pub(crate) fn respond_from_task<M: Message, F: Future<Output = Result<M, Status>> + Send + 'static>(
        self: &Arc<Self>,
        call: CallId,
        task: impl FnOnce(Arc<Member>) -> F,
    ) -> Outcome {
        let (task, completions) = (task(Arc::clone(self)), self.completions.clone());
        self.peering.spawn_for_call(call, async move {
            let response = task.await.map(|message| Frame::encode(&message, &mut BytesMut::new()));
            completions.complete(call, response);
        });
        Outcome::Pending(Timeout { limit: 2 * self.limits.request_timeout, late: grpc::TIMEOUT })
    }

    pub(crate) async fn with_timeout<T>(
        &self,
        work: impl Future<Output = Result<T, Status>>,
    ) -> Result<T, Status> {
        self.within(self.limits.request_timeout, work).await.unwrap_or(Err(grpc::TIMEOUT))
    }
}
