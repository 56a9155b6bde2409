//! Linearizable reads by the ReadIndex protocol (Raft thesis, section 6.4).
//!
//! 1. A caller checks the gate. The leader of a single-member cluster may read at once; any other read is queued.
//! 2. The driver keeps queued reads in `pending`. It starts one request for all of them when their pacing allows that.
//! 3. The node's `tracker` runs the request. A leader confirms its leadership with one round of heartbeats and returns its
//!    commit index. A follower sends `MsgReadIndex` to the leader, which does the same for it. Among three voters, that
//!    follower and the leader are a quorum already, so the leader responds at once. `Node::confirms_leadership` in
//!    `node/inbound.rs` decides this, before the tracker sees the request.
//!    Either way, the index also covers the entries that followers may have committed themselves (`node/announce.rs`).
//! 4. The reads complete once that index is applied and published here.

pub(crate) mod pending;
pub(crate) mod tracker;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use entries::RejectReason;

/// The result of a ReadIndex request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadIndexResult {
    /// The ID passed to `Node::read_index`.
    pub round: u64,
    /// The index that must be applied before reading.
    pub index: Result<u64, RejectReason>,
}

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
