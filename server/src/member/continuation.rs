//! A call's work on another thread: how the call resumes on its event loop.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Instant;

use bytes::BytesMut;
use net::front::grpc::{Call, CallId, CallTimer, Metadata, Method, Status};
use net::front::loops::{LoopId, LoopInbox, PostQueue};

use crate::Member;

/// A read that waits for the result of a ReadIndex request, and then builds its response in the loop's arena.
pub(super) type ParkedRead = Box<dyn FnOnce(&Arc<Member>, Result<(), Status>, &mut BytesMut) + Send>;

type Job = Box<dyn FnOnce(&Arc<Member>) + Send>;

enum Continuation {
    Run(Job),
    /// The event loop allocates and frees the closure. Another thread would contend for the allocator's lock.
    Read(ParkedRead, Result<(), Status>),
}

/// The work that waits to run on each event loop. Clones share the queues.
#[derive(Clone)]
pub(crate) struct Continuations {
    queue: PostQueue<Continuation>,
    loops: usize,
}

impl Continuations {
    pub(crate) fn new(inbox: &LoopInbox) -> Continuations {
        Continuations { queue: PostQueue::new(inbox), loops: inbox.loops() }
    }

    /// The number of event loops.
    pub(crate) fn loops(&self) -> usize {
        self.loops
    }

    /// Whether the loop has no thread.
    pub(crate) fn is_deferred(&self, id: LoopId) -> bool {
        self.queue.is_deferred(id)
    }

    /// Runs `rest` on a loop. It gets the member as its argument, because the member owns the queue. The work of a
    /// call uses [`Member::resume_on_loop`] instead.
    pub(crate) fn post(&self, to: LoopId, rest: impl FnOnce(&Arc<Member>) + Send + 'static) {
        self.queue.post(to, Continuation::Run(Box::new(rest)));
    }

    /// Runs a parked read on its loop.
    pub(super) fn post_read(&self, to: LoopId, read: ParkedRead, result: Result<(), Status>) {
        self.queue.post(to, Continuation::Read(read, result));
    }
}

impl Member {
    /// Handles everything that other threads have posted to a loop. Call it on that loop's thread.
    pub(crate) fn drain_posts(self: &Arc<Self>, id: LoopId, arena: &mut BytesMut) {
        self.hub.deliver_posts(id);
        self.continuations.queue.drain(id, |continuation| match continuation {
            Continuation::Run(rest) => rest(self),
            Continuation::Read(read, result) => read(self, result, arena),
        });
    }

    /// Runs `slow` on a password thread, then runs the closure that it returns on the call's event loop. Skips both
    /// if the call is canceled. Returns false if the queue is full.
    pub(crate) fn run_on_password_thread<W>(
        self: &Arc<Self>,
        call: CallId,
        slow: impl FnOnce(&Member) -> Result<W, Status> + Send + 'static,
    ) -> bool
    where
        W: FnOnce(&Arc<Member>) + Send + 'static,
    {
        let member = Arc::clone(self);
        let cancellation = self.cancellation(call);
        let queued = cancellation.clone();
        let is_abandoned = move || queued.is_canceled();
        self.authorizer().passwords.threads.run(is_abandoned, move || match slow(&member) {
            Ok(rest) => member.resume_on_loop(cancellation, rest),
            Err(status) => member.completions().complete(call, Err(status)),
        })
    }
}

/// A copy of a call, for work that outlives its handler.
#[derive(Clone)]
pub(crate) struct SavedCall {
    pub(crate) method: Method,
    pub(crate) id: CallId,
    pub(crate) address: Option<IpAddr>,
    pub(crate) now: Instant,
    metadata: Metadata,
    common_name: Option<String>,
}

impl SavedCall {
    pub(crate) fn of(call: &Call<'_>) -> SavedCall {
        let Call { method, id, address, now, .. } = *call;
        let (metadata, common_name) = (call.metadata.clone(), call.common_name.map(str::to_owned));
        SavedCall { method, id, address, now, metadata, common_name }
    }

    pub(crate) fn resume<'c>(&'c self, laps: &'c CallTimer, buffer: &'c mut BytesMut) -> Call<'c> {
        let SavedCall { method, id, address, now, ref metadata, .. } = *self;
        let common_name = self.common_name.as_deref();
        Call { method, id, metadata, common_name, address, now, alone: false, laps, buffer }
    }
}
