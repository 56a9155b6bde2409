//! Runs async tasks for the member.
//!
//! A task is work that waits for several things in sequence: a membership change, a forwarded lease renewal, a hash
//! check. All tasks run on the one thread `graven-cluster`, so they interleave only at `.await`.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use base::mutants::fault;
use base::threads::lock;
use bytes::BytesMut;
use net::front::grpc::{self, CallId, Cancellations, Frame, Outcome, Status, Timeout};
use prost::Message;
use tokio::sync::{mpsc, oneshot};

use super::environment::BoxFuture;
use crate::Member;

pub(super) const RETRY_INTERVAL: Duration = Duration::from_millis(20);

pub(crate) type Task = BoxFuture<()>;

/// The queue of tasks for the cluster thread.
pub(crate) struct TaskQueue {
    cancellations: Cancellations,
    sender: mpsc::UnboundedSender<Task>,
    receiver: Mutex<Option<mpsc::UnboundedReceiver<Task>>>,
}

impl TaskQueue {
    pub(super) fn new(cancellations: Cancellations) -> TaskQueue {
        let (sender, receiver) = mpsc::unbounded_channel();
        TaskQueue { cancellations, sender, receiver: Mutex::new(Some(receiver)) }
    }

    pub(crate) fn take_receiver(&self) -> mpsc::UnboundedReceiver<Task> {
        lock(&self.receiver).take().expect("one thread runs them")
    }

    /// Starts a task. It is dropped when the member stops.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let _ = self.sender.send(Box::pin(task));
    }

    /// Starts a task that is canceled if the call is [abandoned](Member::abandon).
    pub(crate) fn spawn_for_call(&self, call: CallId, task: impl Future<Output = ()> + Send + 'static) {
        let cancellation = self.cancellations.of(call);
        fault!(CancellationFault::KeepsTask, let cancellation = grpc::Cancellation::default());
        self.spawn(async move {
            cancellation.run(task).await;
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
    /// Responds to a call with the result of a task. The task enforces its own timeouts.
    pub(crate) fn respond_from_task<M: Message, F: Future<Output = Result<M, Status>> + Send + 'static>(
        self: &Arc<Self>,
        call: CallId,
        task: impl FnOnce(Arc<Member>) -> F,
    ) -> Outcome {
        let task = task(Arc::clone(self));
        let completions = self.completions().clone();
        self.tasks.spawn_for_call(call, async move {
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
