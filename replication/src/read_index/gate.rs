//! The callers' side of linearizable reads: read now, or wait for a read index.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use entries::RejectReason;

/// Called by the thread that steps raft, with the applied index, or with the reason for a rejection.
pub(crate) type ReadCallback = Box<dyn FnOnce(Result<u64, RejectReason>) + Send>;

/// Whether the published state may be read immediately.
#[must_use]
pub enum ReadGate {
    /// Read now. Take the view after this result, not before.
    Now,
    /// Wait until the leadership is confirmed and the state has caught up.
    Wait(ReadWaiter),
}

/// The handle for linearizable reads. Cheap to clone and thread-safe.
#[derive(Clone)]
pub struct Reads {
    local: Arc<LocalReads>,
    queue: Arc<dyn ReadQueue>,
}

impl Reads {
    pub(crate) fn new(local: Arc<LocalReads>, queue: Arc<dyn ReadQueue>) -> Reads {
        Reads { local, queue }
    }

    /// Whether `read_index` would return [`ReadGate::Now`]. It updates no reference count.
    #[inline]
    pub fn is_local(&self) -> bool {
        self.local.permitted()
    }

    /// Starts one linearizable read.
    #[inline]
    pub fn read_index(&self) -> ReadGate {
        if self.local.permitted() {
            ReadGate::Now
        } else {
            ReadGate::Wait(ReadWaiter { queue: Arc::clone(&self.queue) })
        }
    }
}

impl fmt::Debug for Reads {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Reads").field("local", &self.local.permitted()).finish_non_exhaustive()
    }
}

/// A read that must wait for a read index.
pub struct ReadWaiter {
    queue: Arc<dyn ReadQueue>,
}

impl ReadWaiter {
    /// Calls `callback` exactly once, on any thread: with an index at or after the read index once it
    /// is applied and published, or with a rejection. The callback must be short, must not block, and may run before
    /// `then` returns.
    ///
    /// Reads that wait at the same time share a request. Retries never stop, so the caller needs its own deadline.
    pub fn then(self, callback: impl FnOnce(Result<u64, RejectReason>) + Send + 'static) {
        self.queue.enqueue(Box::new(callback));
    }
}

impl fmt::Debug for ReadWaiter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ReadWaiter")
    }
}

/// The driver's queue, without its ticket type.
pub(crate) trait ReadQueue: Send + Sync {
    fn enqueue(&self, callback: ReadCallback);
}

/// Whether reads may skip ReadIndex. True while this member is the leader of a single-member cluster and has applied
/// the first entry of its term. Every acknowledged write is then published here, because publishing precedes the
/// response. Even a learner would break this, since it may apply an entry first.
///
/// The driver clears the flag before it adds a second member and before it stops leading.
#[derive(Debug, Default)]
pub(crate) struct LocalReads(AtomicBool);

impl LocalReads {
    #[inline]
    pub(crate) fn permitted(&self) -> bool {
        self.0.load(Ordering::Acquire)
    }

    pub(crate) fn set_permitted(&self, permitted: bool) {
        self.0.store(permitted, Ordering::Release);
    }

    pub(crate) fn forbid(&self) {
        self.set_permitted(false);
    }
}
