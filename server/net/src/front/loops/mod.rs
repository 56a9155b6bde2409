//! The threads that own the connections, and the handles through which other threads reach them.
//!
//! Each loop is a thread with a current-thread runtime. Their number is fixed. Loop 0 also accepts, and assigns each
//! connection to the loop with the fewest, where it stays until it closes (`running.rs`). Other threads reach a loop only
//! with results of pending calls ([`Completions`]), items for the services ([`PostQueue`]) and stream wakes
//! ([`crate::front::grpc::StreamWaker`]). A thread that is blocked in an inline write is replaced (`running.rs`).

mod new_connection;
mod posts;
mod running;
mod worker;

use std::io;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use base::threads;
use tokio::sync::Notify;

pub use self::posts::{LoopInbox, PostQueue};
use self::running::LoopThreads;
use crate::front::call::{CallId, Completion, Counters, Frame, InboxItem, Inboxes, Services, Status};

pub use crate::front::call::{LoopId, Options};
pub use crate::front::listener::{Acceptor, BoundSocket, Listener, Security};
pub use crate::front::net::Protocols;

/// When loops start and end.
#[derive(Clone, Copy, Default)]
struct Policy {
    /// `None` if all loops run until the shutdown, as loop 0 always does.
    idle_timeout: Option<Duration>,
    replaces_blocked_threads: bool,
}

/// Loops that are not started yet. They provide the handles from which the services are built.
pub struct PreparedLoops {
    pub(crate) inboxes: Arc<Inboxes>,
    policy: Policy,
}

impl PreparedLoops {
    /// The handle for completing pending calls.
    pub fn completions(&self) -> Completions {
        Completions { inboxes: self.inboxes.clone() }
    }

    /// The handle for creating a [`PostQueue`].
    pub fn inbox(&self) -> LoopInbox {
        LoopInbox { inboxes: self.inboxes.clone() }
    }

    /// Makes each loop but the first start with a connection, and end a few seconds after its last one.
    pub fn on_demand(self) -> PreparedLoops {
        self.with_idle_timeout(threads::IDLE_TIMEOUT)
    }

    /// Like [`PreparedLoops::on_demand`].
    pub fn with_idle_timeout(self, timeout: Duration) -> PreparedLoops {
        self.inboxes[1..].iter().for_each(|inbox| inbox.parking.defer_start());
        PreparedLoops { policy: Policy { idle_timeout: Some(timeout), ..self.policy }, ..self }
    }

    /// Gives a loop a new thread if [`Services::work_alone`] takes long. The old thread's tasks are dropped, so the
    /// services must not spawn any on a loop.
    pub fn replacing_blocked_threads(self) -> PreparedLoops {
        PreparedLoops { policy: Policy { replaces_blocked_threads: true, ..self.policy }, ..self }
    }

    /// Starts the threads and accepts connections.
    pub fn start(
        self,
        options: Options,
        listeners: Vec<Listener>,
        services: Arc<dyn Services>,
        counters: Arc<Counters>,
    ) -> io::Result<Loops> {
        let count = self.inboxes.iter().filter(|inbox| !inbox.parking.is_deferred()).count();
        let (options, state) = (Arc::new(options), Mutex::default());
        let rejections = base::text::LogRateLimiter::default();
        let PreparedLoops { inboxes, policy } = self;
        let has_listeners = Notify::new();
        let threads =
            LoopThreads { inboxes, policy, options, services, counters, rejections, has_listeners, state };
        let loops = Loops { threads: Arc::new(threads) };
        loops.listen(listeners);
        loops.threads.start(count)?;
        Ok(loops)
    }
}

/// The running loops. Dropping this stops them without a grace period.
pub struct Loops {
    threads: Arc<LoopThreads>,
}

impl Loops {
    /// Prepares `threads` loops (at least one).
    pub fn prepare(threads: usize) -> PreparedLoops {
        let threads = threads.clamp(1, usize::from(u16::MAX));
        PreparedLoops { inboxes: Inboxes::new(threads), policy: Policy::default() }
    }

    /// Starts accepting on more listeners. Until now their connections waited in the kernel's backlog.
    pub fn listen(&self, listeners: Vec<Listener>) {
        self.threads.listen(listeners);
    }

    /// Shuts down: stops accepting, sends GOAWAY, and lets calls in flight finish. After `grace` the remaining calls
    /// fail with Unavailable. Returns when the threads have exited.
    pub fn stop(mut self, grace: Duration) {
        self.stop_by(Instant::now() + grace);
    }

    fn stop_by(&mut self, deadline: Instant) {
        if self.threads.close() {
            self.threads.inboxes.iter().for_each(|inbox| inbox.send(InboxItem::Stop(deadline)));
        }
        while let Some(thread) = self.threads.next_to_join() {
            if thread.join().is_err() {
                tracing::error!("a network loop panicked");
            }
        }
    }
}

impl Drop for Loops {
    fn drop(&mut self) {
        self.stop_by(Instant::now());
    }
}

/// Sends the results of pending calls to their loops, from any thread.
#[derive(Clone)]
pub struct Completions {
    inboxes: Arc<Inboxes>,
}

impl Completions {
    /// Creates an empty batch. Reuse it to avoid allocations.
    pub fn batch(&self) -> CompletionBatch {
        CompletionBatch {
            inboxes: self.inboxes.clone(),
            pending: self.inboxes.iter().map(|_| Vec::new()).collect(),
            loops: Vec::new(),
        }
    }

    /// The address of the client whose call arrived at that time ([`Call::now`](crate::front::grpc::Call::now)). `None` on a
    /// Unix socket, or if the client left long ago. Takes a lock, so use it only for log lines.
    pub fn client_address(&self, id: CallId, arrived: std::time::Instant) -> Option<std::net::SocketAddr> {
        self.inboxes.clients.find(id.connection, arrived)
    }

    /// Tells the call's log that its write was executed at `revision`, although its result will be `ResourceExhausted`.
    /// Call it before that result is sent.
    pub fn mark_executed(&self, id: CallId, revision: i64) {
        self.inboxes.executed_writes.insert(id, revision);
    }

    /// Sends a single result.
    pub fn complete(&self, id: CallId, result: Result<Frame, Status>) {
        if let Some(inbox) = self.inboxes.get(id.loop_id.index()) {
            inbox.complete_one((id, result));
        }
    }
}

/// A batch of results. None reaches a client before `flush`.
pub struct CompletionBatch {
    inboxes: Arc<Inboxes>,
    pending: Vec<Vec<Completion>>,
    /// Those that have results, so that the others cost nothing.
    loops: Vec<usize>,
}

impl CompletionBatch {
    /// Adds a result.
    #[inline]
    pub fn push(&mut self, id: CallId, result: Result<Frame, Status>) {
        if let Some(list) = self.pending.get_mut(id.loop_id.index()) {
            if list.is_empty() {
                self.loops.push(id.loop_id.index());
            }
            list.push((id, result));
        }
    }

    /// Sends all results, with one lock per loop. It wakes at most four loops, which wake the others.
    pub fn flush(&mut self) {
        let _wakes = threads::WakeBatch::begin();
        for index in self.loops.drain(..) {
            let list = &mut self.pending[index];
            let used = list.len();
            self.inboxes[index].complete(list);
            shrink_after_burst(list, used);
        }
    }
}

/// Frees the capacity of a reused list that is far beyond its last use.
fn shrink_after_burst<T>(list: &mut Vec<T>, used: usize) {
    list.shrink_to(8 * used.max(128));
}
