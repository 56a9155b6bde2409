//! Runs async tasks for the member, and paces the periodic ones.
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
use crate::activity::QUIET_PERIOD;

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

/// The interval of the polls that find nothing in an idle member.
pub(crate) const IDLE_INTERVAL: Duration = Duration::from_secs(10);

/// How the periodic tasks of an idle member pause (`activity.rs`).
impl Member {
    /// The interval of the idle polls that must notice what the peers do.
    pub(crate) fn idle_interval_with_peers(&self) -> Duration {
        if self.is_sole_member() { IDLE_INTERVAL } else { QUIET_PERIOD }
    }

    /// Whether the cluster has no other member.
    pub(crate) fn is_sole_member(&self) -> bool {
        self.members().get().others(self.member_id()).next().is_none()
    }

    /// Decides when the member is idle. A change of leadership or membership counts as activity. Never returns.
    pub(crate) async fn track_activity(&self) {
        let activity = &self.handles.activity;
        let mut leadership = self.handles.notifier.leadership();
        let observer = Arc::clone(activity);
        self.members().on_change(move |_| observer.record());
        let checks = async {
            loop {
                self.sleep(QUIET_PERIOD).await;
                activity.check();
                if activity.is_idle() {
                    activity.resumed().await;
                    activity.unpark();
                }
            }
        };
        let changes = async {
            while leadership.changed().await.is_ok() {
                activity.record();
            }
        };
        tokio::join!(checks, changes);
    }

    /// Sleeps for `interval`. An idle member instead sleeps until the next multiple of `idle_interval`, so that its tasks
    /// wake together, or until it is active and `interval` has passed.
    pub(crate) async fn next_poll(&self, interval: Duration, idle_interval: Duration) {
        let started = self.now();
        if self.handles.activity.is_idle() {
            let age = started.saturating_duration_since(self.created);
            if self
                .within(time_to_multiple(age, idle_interval), self.handles.activity.resumed())
                .await
                .is_none()
            {
                return;
            }
        }
        self.sleep(interval.saturating_sub(self.elapsed(started))).await;
    }
}

fn time_to_multiple(time: Duration, interval: Duration) -> Duration {
    let past = time.as_nanos().checked_rem(interval.as_nanos()).unwrap_or(0);
    interval - Duration::from_nanos(past as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_polls_share_their_times() {
        let ms = Duration::from_millis;
        let next = |now, interval| ms(now) + time_to_multiple(ms(now), ms(interval));
        assert_eq!([next(9001, 1000), next(3, 10_000), next(10_000, 1000)], [10_000, 10_000, 11_000].map(ms));
    }
}
