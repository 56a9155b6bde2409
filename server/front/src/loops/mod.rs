//! The threads that own the connections, and how other threads hand them work.
//!
//! One OS thread per core, each with a current-thread runtime and its own connections; nothing of a connection is
//! ever touched by two threads. Loop 0 also accepts, and deals connections out in turn. Other threads reach a loop
//! only through its `inbox`: answers of pending calls ([`Completions`]), items for the service ([`LoopInbox`]),
//! stream wake-ups ([`crate::grpc::StreamWaker`]).

use std::io;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use tokio::sync::mpsc;

use crate::call::{CallId, Completion, Counters, Frame, Inbox, Parcel, Services, Status};

mod post;
mod sniff;
mod worker;

pub use post::{LoopInbox, PostQueue};

pub use crate::call::{LoopId, Options};
pub use crate::deprecated::loops::*;
pub use crate::listener::{Acceptor, BoundSocket, Listener, Security};
pub use crate::net::Protocols;

/// The loops before they run: what services need of them can be had before the services exist.
pub struct PreparedLoops {
    pub(crate) inboxes: Arc<[Arc<Inbox>]>,
}

impl PreparedLoops {
    /// How answers of pending calls get back.
    pub fn completions(&self) -> Completions {
        Completions { inboxes: self.inboxes.clone() }
    }

    /// How items get to `Services::on_post`.
    pub fn inbox(&self) -> LoopInbox {
        LoopInbox { inboxes: self.inboxes.clone() }
    }

    /// Starts the threads and begins to accept.
    pub fn start(
        self,
        options: Options,
        listeners: Vec<Listener>,
        services: Arc<dyn Services>,
        counters: Arc<Counters>,
    ) -> io::Result<Loops> {
        let options = Arc::new(options);
        let (sender, receiver) = mpsc::unbounded_channel();
        let mut loops = Loops { inboxes: self.inboxes.clone(), threads: Vec::new(), listeners: sender };
        loops.listen(listeners);
        let mut listeners = Some(receiver);
        for index in 0..self.inboxes.len() {
            let plan = worker::Plan {
                id: LoopId(index as u16),
                inboxes: self.inboxes.clone(),
                options: options.clone(),
                listeners: listeners.take(),
                services: services.clone(),
                counters: counters.clone(),
            };
            loops.threads.push(worker::start(plan)?);
        }
        Ok(loops)
    }
}

/// The running loops. Dropping stops them without grace.
pub struct Loops {
    inboxes: Arc<[Arc<Inbox>]>,
    threads: Vec<JoinHandle<()>>,
    listeners: mpsc::UnboundedSender<Listener>,
}

impl Loops {
    /// Prepares `threads` loops (at least one); see [`Loops::cores`].
    pub fn prepare(threads: usize) -> PreparedLoops {
        let threads = threads.clamp(1, usize::from(u16::MAX));
        PreparedLoops { inboxes: (0..threads).map(|_| Arc::new(Inbox::default())).collect() }
    }

    /// One loop per core this process may use.
    pub fn cores() -> usize {
        std::thread::available_parallelism().map_or(1, usize::from)
    }

    /// Accepts on these too. Until now their connections have waited in the kernel.
    pub fn listen(&self, listeners: Vec<Listener>) {
        for listener in listeners {
            // A loop that has ended accepts nothing.
            let _ = self.listeners.send(listener);
        }
    }

    /// Accepts no more, tells clients to go away, lets calls in progress end, and after `grace` ends those that did
    /// not with Unavailable. Returns when the threads are gone.
    pub fn stop(mut self, grace: Duration) {
        self.stop_by(Instant::now() + grace);
    }

    fn stop_by(&mut self, deadline: Instant) {
        for inbox in self.inboxes.iter() {
            inbox.send(Parcel::Stop(deadline));
        }
        for thread in self.threads.drain(..) {
            if thread.join().is_err() {
                tracing::error!("a network loop ended by a panic");
            }
        }
    }
}

impl Drop for Loops {
    fn drop(&mut self) {
        self.stop_by(Instant::now());
    }
}

/// Hands answers of pending calls back to their loops, from any thread.
#[derive(Clone)]
pub struct Completions {
    inboxes: Arc<[Arc<Inbox>]>,
}

impl Completions {
    /// A batch to fill. Keep it and use it again: its memory is reused.
    pub fn batch(&self) -> CompletionBatch {
        CompletionBatch {
            inboxes: self.inboxes.clone(),
            pending: self.inboxes.iter().map(|_| Vec::new()).collect(),
        }
    }

    /// One answer by itself.
    pub fn complete(&self, id: CallId, answer: Result<Frame, Status>) {
        if let Some(inbox) = self.inboxes.get(id.loop_id.index()) {
            inbox.complete(&mut vec![(id, answer)]);
        }
    }
}

/// Answers of one batch of work. Nothing reaches a client before `flush`.
pub struct CompletionBatch {
    inboxes: Arc<[Arc<Inbox>]>,
    pending: Vec<Vec<Completion>>,
}

impl CompletionBatch {
    /// Adds an answer.
    #[inline]
    pub fn push(&mut self, id: CallId, answer: Result<Frame, Status>) {
        if let Some(list) = self.pending.get_mut(id.loop_id.index()) {
            list.push((id, answer));
        }
    }

    /// Hands everything over: one lock and at most one wake per loop.
    pub fn flush(&mut self) {
        for (inbox, list) in self.inboxes.iter().zip(&mut self.pending) {
            if !list.is_empty() {
                inbox.complete(list);
            }
        }
    }
}
