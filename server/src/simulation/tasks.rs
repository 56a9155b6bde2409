//! Runs a member's production tasks in simulated time, and carries their HTTP requests to its peers.

use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};
use std::task::{Context, Poll, Wake, Waker};
use std::time::{Duration, Instant};

use api::membershippb::Attributes;
use net::front::http::{HttpRequest, HttpResponse};
use peers::{HttpHandler as _, Request, Response};
use rand::RngExt as _;
use replication::witness::is_witness;
use state::lease::Clock;
use tokio::runtime::{self, Runtime};
use tokio::sync::{mpsc, oneshot};

use super::plan::Settings;
use super::process::Port;
use super::world::{Event, World};
use crate::Member;
use crate::config::AutoCompaction;
use crate::member::{BoxFuture, Environment, WitnessHost};
use crate::services::PeerHttpHandler;
use crate::tasks::{LocalTasks, run_cluster_tasks};

/// The context for code that uses tokio's timers instead of the member's `Environment`. Nothing drives this runtime, so
/// those timers never expire, and real time cannot change a run.
static STOPPED_RUNTIME: LazyLock<Runtime> =
    LazyLock::new(|| runtime::Builder::new_current_thread().enable_time().build().unwrap());

/// A request or a response on its way between two members.
pub(super) struct PeerCall<T> {
    to: u64,
    contents: T,
    reply: oneshot::Sender<Response>,
}

#[derive(Clone)]
pub(super) struct SimulatedEnvironment {
    pub(super) clock: Clock,
    /// The time of `clock` at the start of the simulation, and that of the wall clock.
    pub(super) epoch: Instant,
    pub(super) first_unix_time: Duration,
    pub(super) port: Port,
    pub(super) witness_host: Option<Arc<dyn WitnessHost>>,
}

impl Environment for SimulatedEnvironment {
    fn now(&self) -> Instant {
        (self.clock)()
    }

    fn boot_time(&self) -> Duration {
        self.now() - self.epoch
    }

    fn unix_time(&self) -> Duration {
        self.first_unix_time + self.boot_time()
    }

    /// Needs no waker, because each tick polls all tasks.
    fn sleep(&self, duration: Duration) -> BoxFuture<()> {
        let (clock, end) = (Arc::clone(&self.clock), self.now() + duration);
        Box::pin(std::future::poll_fn(move |_| if clock() >= end { Poll::Ready(()) } else { Poll::Pending }))
    }

    fn request(&self, to: u64, contents: Request, limit: Duration) -> BoxFuture<Option<Response>> {
        let ((reply, response), timeout) = (oneshot::channel(), self.sleep(limit));
        self.port.outbox().requests.push(PeerCall { to, contents, reply });
        Box::pin(async move {
            tokio::select! {
                biased;
                Ok(response) = response => Some(response),
                () = timeout => None,
            }
        })
    }

    fn run_blocking(&self, work: Box<dyn FnOnce() + Send>) {
        work();
    }

    fn witness_host(&self) -> Option<Arc<dyn WitnessHost>> {
        self.witness_host.clone()
    }
}

struct Woken(AtomicBool);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// The work of the threads `graven-leases` and `graven-cluster`.
pub(super) struct Tasks {
    local: LocalTasks,
    next_step: Instant,
    spawned: mpsc::UnboundedReceiver<BoxFuture<()>>,
    running: Vec<Pin<Box<dyn Future<Output = ()>>>>,
    woken: Arc<Woken>,
}

impl Tasks {
    pub(super) fn start(member: &Arc<Member>, settings: &Settings) -> Tasks {
        let retention = settings.retention.map(Duration::from_millis);
        let (now, own) = (member.handles.lessor.now(), Arc::clone(member));
        let attributes = Attributes { name: format!("m{}", member.member_id()), client_urls: Vec::new() };
        Tasks {
            local: LocalTasks::new(
                member,
                retention.map_or(AutoCompaction::Off, AutoCompaction::Periodic),
                now,
            ),
            next_step: now,
            spawned: member.tasks.take_receiver(),
            running: vec![Box::pin(async move { run_cluster_tasks(&own, attributes).await })],
            woken: Arc::new(Woken(AtomicBool::new(true))),
        }
    }

    pub(super) fn is_woken(&self) -> bool {
        self.woken.0.load(Ordering::Relaxed)
    }

    pub(super) fn tick(&self) {
        self.woken.0.store(true, Ordering::Relaxed);
    }

    /// Runs the tasks until they all wait.
    pub(super) fn run(&mut self, member: &Member) {
        let now = member.handles.lessor.now();
        if now >= self.next_step && !self.local.can_rest(member, now) {
            self.next_step = now + self.local.step(member, now);
        }
        while self.woken.0.swap(false, Ordering::Relaxed) {
            let _timers = STOPPED_RUNTIME.enter();
            let waker = Waker::from(Arc::clone(&self.woken));
            let context = &mut Context::from_waker(&waker);
            while let Poll::Ready(Some(task)) = self.spawned.poll_recv(context) {
                self.running.push(task);
            }
            self.running.retain_mut(|task| task.as_mut().poll(context).is_pending());
        }
    }
}

pub(super) fn to_http(request: Request) -> HttpRequest {
    let (method, path, body) = request.into_parts();
    HttpRequest {
        id: net::front::testing::call(0),
        method: method.to_string(),
        path,
        body,
        ..HttpRequest::default()
    }
}

fn from_http(response: HttpResponse) -> Response {
    let head = http::Response::builder().status(response.status);
    let head = response.headers.into_iter().fold(head, |head, (name, value)| head.header(name, value));
    head.body(response.body).unwrap().into()
}

fn falsify_hash(response: &mut Response, only_at: Option<i64>) {
    if let Ok(mut body) = serde_json::from_slice::<serde_json::Value>(&response.body)
        && let Some(hash) = body["hash"].as_u64()
        && only_at.is_none_or(|revision| body["hash_revision"] == revision)
    {
        body["hash"] = (hash ^ 1).into();
        response.body = body.to_string().into();
    }
}

impl World {
    /// Sends what the member's tasks have put into its outbox.
    pub(super) fn send_peer_calls(
        &mut self,
        from: u64,
        requests: Vec<PeerCall<Request>>,
        responses: Vec<PeerCall<Response>>,
    ) {
        assert!(
            requests.iter().all(|call| !is_witness(call.to)),
            "member {from} calls the witness as a peer"
        );
        let requests = requests.into_iter().map(|call| Event::PeerRequest(from, Box::new(call)));
        let responses = responses.into_iter().map(|call| Event::PeerResponse(from, Box::new(call)));
        for event in requests.chain(responses) {
            let delay = self.rng.random_range(0..self.settings.latency);
            self.after(delay, event);
        }
    }

    /// Sends a request to a member's peer endpoints, over a link that no partition cuts.
    pub(super) fn request_as_peer(&mut self, to: u64, contents: Request) -> oneshot::Receiver<Response> {
        let (reply, response) = oneshot::channel();
        self.deliver_request(to, PeerCall { to, contents, reply });
        response
    }

    pub(super) fn deliver_request(&mut self, from: u64, call: PeerCall<Request>) {
        self.count("requests to peers");
        let to = self.listener_at(call.to);
        let process = self.hosts.get(&to).and_then(|host| host.process.as_ref());
        let Some(process) = process.filter(|_| !self.is_cut(from, to)) else { return };
        let page = PeerHttpHandler::new(&process.member).page(to_http(call.contents));
        let port = process.shared.port.clone();
        process.member.tasks.spawn(async move {
            let contents = from_http(page.await);
            port.outbox().responses.push(PeerCall { to: from, contents, reply: call.reply });
        });
        self.wake(to);
    }

    pub(super) fn deliver_response(&mut self, from: u64, mut call: PeerCall<Response>) {
        // A replica reports no hash, so the hashes that it receives differ instead.
        let is_learner = self.oracle.membership.learners.contains(&call.to);
        if self.oracle.diverged == Some(from) || (is_learner && self.oracle.diverged == Some(call.to)) {
            falsify_hash(&mut call.contents, self.oracle.diverged_revision);
        }
        if !self.is_cut(from, call.to) && call.reply.send(call.contents).is_ok() {
            self.wake(call.to);
        }
    }
}
