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
use peers::{Answer, Peers, Request};
use prost::Message;
use replication::{ReadGate, Rejected};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::forwarding::Forwarding;
use super::{Member, read_refusal};
use crate::apply::{Errand, Notices, Ticket, Waiter, refusal};
use crate::kv::{Operation, Proposal};
use crate::{descriptors, metrics};

/// The pause before something is asked again that could not be answered yet.
pub(super) const RETRY: Duration = Duration::from_millis(20);

pub(super) type Task = Pin<Box<dyn Future<Output = ()> + Send>>;

/// A member's ties to its peers, and the way to the thread of its tasks.
pub struct Peering {
    pub(super) notices: Arc<Notices>,
    pub(super) peers: OnceLock<Peers>,
    /// When it last gave up the lead because of its disk.
    pub(super) stall_hand_over: Mutex<Option<Instant>>,
    pub(crate) outages: super::Outages,
    forwarding: Forwarding,
    tasks: mpsc::UnboundedSender<Task>,
    queued: Mutex<Option<mpsc::UnboundedReceiver<Task>>>,
}

impl Peering {
    /// With the `notices` that the machine was given. No peer can be reached before [`Peering::connect`].
    pub fn new(notices: Arc<Notices>) -> Peering {
        let (tasks, queued) = mpsc::unbounded_channel();
        Peering {
            notices,
            peers: OnceLock::new(),
            stall_hand_over: Mutex::default(),
            outages: super::Outages::default(),
            // Nobody forwards to a follower, so it has these descriptors to spare.
            forwarding: Forwarding::new(descriptors::for_peers() / 2),
            tasks,
            queued: Mutex::new(Some(queued)),
        }
    }

    /// Gives it the transport, once.
    pub fn connect(&self, peers: Peers) {
        assert!(self.peers.set(peers).is_ok(), "a member has one transport");
    }

    pub(super) fn take_tasks(&self) -> mpsc::UnboundedReceiver<Task> {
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
    pub(super) fn wait_for<T: Send + 'static>(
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
    pub(crate) fn answer_by<M: Message, F: Future<Output = Result<M, Status>> + Send + 'static>(
        self: &Arc<Self>,
        call: CallId,
        task: impl FnOnce(Arc<Member>) -> F,
    ) -> Outcome {
        let (task, completions) = (task(Arc::clone(self)), self.completions.clone());
        self.peering.spawn(async move {
            let answer = task.await.map(|message| Frame::encode(&message, &mut BytesMut::new()));
            completions.complete(call, answer);
        });
        Outcome::Pending(Patience { limit: 2 * self.limits.request_timeout, late: grpc::TIMEOUT })
    }

    /// Gives up after the time that a request may take.
    pub(crate) async fn in_time<T>(
        &self,
        work: impl Future<Output = Result<T, Status>>,
    ) -> Result<T, Status> {
        timeout(self.limits.request_timeout, work).await.unwrap_or(Err(grpc::TIMEOUT))
    }

    /// Whether it knows that it leads and is up to date without asking anybody.
    pub(crate) fn decides_alone(&self) -> bool {
        matches!(self.reads.read_index(), ReadGate::Now)
    }

    /// Waits until everything is published here that was acknowledged anywhere before the call. A member that leads
    /// afterwards has had that confirmed by a quorum.
    pub(crate) async fn catch_up(&self) -> Result<(), Status> {
        let ReadGate::Wait(waiter) = self.reads.read_index() else { return Ok(()) };
        let (sender, verdict) = oneshot::channel();
        waiter.then(move |result| _ = sender.send(result.map(drop).map_err(read_refusal)));
        self.in_time(async { verdict.await.unwrap_or(Err(grpc::STOPPED)) }).await
    }

    /// Proposes a request of the member's own, and waits until its effect is published. With a `term` it enters the log
    /// only if this member leads in it.
    pub(super) async fn agree(
        &self,
        operation: Operation,
        request: &impl Message,
        term: Option<u64>,
    ) -> Result<(), Status> {
        let (request, own, room) = (request.encode_to_vec(), self.rights.own(), operation.room());
        let propose = |id, waiter| {
            let proposal = Proposal::wrap(own.header(id), operation, &request);
            match term {
                Some(term) => self.proposer.propose_in_term(proposal, waiter, room, term),
                None => self.proposer.propose(proposal, waiter, room),
            }
        };
        self.verdict_on(operation.kind(), propose).await
    }

    /// Has `propose` queue something under a new id, and waits for what becomes of it.
    pub(super) async fn verdict_on(
        &self,
        kind: metrics::Request,
        propose: impl FnOnce(u64, Waiter) -> Result<(), Rejected<Waiter>>,
    ) -> Result<(), Status> {
        let (id, notices) = (self.ids.next(), &self.peering.notices);
        let verdict = notices.expect(id);
        let waiter = Waiter { ticket: Ticket::Errand(Errand::Awaited(id)), kind, since: self.lessor.now() };
        if let Err(rejected) = propose(id, waiter) {
            notices.settle(id, Err(refusal(rejected.why)));
        }
        verdict.await.unwrap_or(Err(grpc::STOPPED))
    }

    /// A peer's answer, if it gives one.
    pub(super) fn ask(
        &self,
        id: u64,
        request: Request,
        limit: Duration,
    ) -> impl Future<Output = Option<Answer>> + use<> {
        let peers = self.peering.peers.get().cloned();
        let request = request.header("X-Etcd-Cluster-ID", &format!("{:x}", self.cluster_id));
        async move {
            let answer = peers?.ask(id, &request, limit).await;
            answer
                .inspect_err(
                    |error| tracing::debug!(peer = format!("{id:x}"), %error, "failed to reach peer"),
                )
                .ok()
        }
    }

    /// Asks all other members at once.
    pub(super) async fn ask_all(&self, request: &Request, limit: Duration) -> Vec<(u64, Option<Answer>)> {
        let mut questions = JoinSet::new();
        for peer in self.members.get().others(self.member_id) {
            let (id, answer) = (peer.id, self.ask(peer.id, request.clone(), limit));
            questions.spawn(async move { (id, answer.await) });
        }
        questions.join_all().await
    }

    /// Has whoever leads do something, through all changes of the leader until the time is up: this member by `here`,
    /// another by `request`, whose answer `read` understands. Either says `None` to have it tried again.
    pub(super) async fn at_leader<T, F: Future<Output = Option<Result<T, Status>>>>(
        &self,
        here: impl Fn() -> F,
        request: impl Fn() -> Request,
        read: impl Fn(Answer) -> Option<Result<T, Status>>,
    ) -> Result<T, Status> {
        let mut leadership = self.peering.notices.leadership();
        let attempts = async {
            loop {
                let leader = leadership.borrow_and_update().leader;
                let outcome = if leader == self.member_id {
                    here().await
                } else {
                    // A leader that hangs must not keep the request from its successor.
                    tokio::select! {
                        answer = self.forward(leader, request()) => answer.and_then(&read),
                        _ = leadership.changed() => continue,
                    }
                };
                match outcome {
                    Some(outcome) => return outcome,
                    None => _ = timeout(3 * RETRY, leadership.changed()).await,
                }
            }
        };
        let late = |_| Err(if self.status.leader() == 0 { grpc::NO_LEADER } else { grpc::TIMEOUT });
        timeout(self.limits.request_timeout, attempts).await.unwrap_or_else(late)
    }

    async fn forward(&self, leader: u64, request: Request) -> Option<Answer> {
        self.peering.forwarding.pass(self.ask(leader, request, self.limits.request_timeout)).await
    }

    /// Waits for the next round of a leader's periodic duty: for ever if `interval` is zero.
    pub(super) async fn next_round(&self, interval: Duration) {
        if interval.is_zero() {
            return std::future::pending().await;
        }
        sleep(interval).await;
        while !self.status.is_leader() {
            sleep(interval).await;
        }
    }
}
