//! What other threads leave for a loop: one lock, and a wake only when the loop sleeps.
//!
//! A loop that is awake looks into its inbox at every turn of a connection and once more before it sleeps
//! (`before_sleep`, run by the runtime just before it parks the thread). Whoever fills the inbox therefore rings only
//! when `asleep` is set; both sides use sequentially consistent stores, so that one of them always sees the other.

use std::any::Any;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use tokio::sync::Notify;

use super::frame::Frame;
use super::service::CallId;
use super::status::Status;
use crate::listener::IncomingConnection;

/// Numbers the loops from zero.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct LoopId(pub u16);

impl LoopId {
    /// For indexing.
    #[inline]
    pub fn index(self) -> usize {
        usize::from(self.0)
    }
}

/// One answer on its way to its call.
pub(crate) type Completion = (CallId, Result<Frame, Status>);

/// One thing left for a loop.
pub(crate) enum Parcel {
    /// For `Services::on_post`.
    Post(Arc<dyn Any + Send + Sync>),
    /// A stream of this loop was woken.
    Wake(CallId),
    /// A connection assigned to this loop.
    Connection(IncomingConnection),
    /// Stop taking calls; whatever is still open at the instant is ended.
    Stop(Instant),
}

/// Everything that waits for a loop, each kind in order of arrival.
#[derive(Default)]
pub(crate) struct Contents {
    pub(crate) completions: Vec<Completion>,
    pub(crate) parcels: Vec<Parcel>,
}

#[derive(Default)]
pub(crate) struct Inbox {
    contents: Mutex<Contents>,
    filled: AtomicBool,
    /// A `PostQueue` has items for this loop.
    posted: AtomicBool,
    /// The loop sleeps or is about to: whoever fills the inbox must ring.
    asleep: AtomicBool,
    bell: Notify,
}

impl Inbox {
    /// Takes over the list, leaving it empty with memory to use again.
    pub(crate) fn complete(&self, list: &mut Vec<Completion>) {
        {
            let mut contents = self.lock();
            if contents.completions.is_empty() {
                std::mem::swap(&mut contents.completions, list);
            } else {
                contents.completions.append(list);
            }
            self.filled.store(true, Ordering::SeqCst);
        }
        self.ring();
    }

    pub(crate) fn send(&self, parcel: Parcel) {
        {
            let mut contents = self.lock();
            contents.parcels.push(parcel);
            self.filled.store(true, Ordering::SeqCst);
        }
        self.ring();
    }

    /// Records that a `PostQueue` has items for this loop. Takes no lock.
    pub(crate) fn signal_posts(&self) {
        self.posted.store(true, Ordering::SeqCst);
        self.ring();
    }

    /// Whether `signal_posts` was called since the last call of this method.
    pub(crate) fn take_post_signal(&self) -> bool {
        self.posted.load(Ordering::SeqCst) && self.posted.swap(false, Ordering::SeqCst)
    }

    /// True when `take` would find something. One load: cheap enough for every turn.
    pub(crate) fn is_filled(&self) -> bool {
        self.filled.load(Ordering::SeqCst)
    }

    /// Exchanges the contents for `spare`, which must be empty.
    pub(crate) fn take(&self, spare: &mut Contents) {
        debug_assert!(spare.completions.is_empty() && spare.parcels.is_empty());
        let mut contents = self.lock();
        self.filled.store(false, Ordering::SeqCst);
        std::mem::swap(&mut *contents, spare);
    }

    /// Resolves after a ring.
    pub(crate) async fn rung(&self) {
        self.bell.notified().await;
    }

    /// Rings whether the loop sleeps or not, for what the loop itself must look at.
    pub(crate) fn nudge(&self) {
        self.bell.notify_one();
    }

    /// On the loop's thread, just before it parks.
    pub(crate) fn before_sleep(&self) {
        self.asleep.store(true, Ordering::SeqCst);
        if self.is_filled() || self.posted.load(Ordering::SeqCst) {
            self.asleep.store(false, Ordering::SeqCst);
            self.bell.notify_one();
        }
    }

    /// On the loop's thread, after it was unparked.
    pub(crate) fn after_sleep(&self) {
        self.asleep.store(false, Ordering::SeqCst);
    }

    fn ring(&self) {
        // Only the one who clears the flag rings: a second wake before the loop is up would be a wasted system call.
        if self.asleep.load(Ordering::SeqCst) && self.asleep.swap(false, Ordering::SeqCst) {
            self.bell.notify_one();
        }
    }

    fn lock(&self) -> MutexGuard<'_, Contents> {
        self.contents.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Where a `StreamWaker` points.
pub(crate) struct WakeTarget {
    pub(crate) inbox: Arc<Inbox>,
    pub(crate) id: CallId,
    /// Set between a wake and the stream's turn.
    pub(crate) called: AtomicBool,
}

impl WakeTarget {
    pub(crate) fn new(inbox: Arc<Inbox>, id: CallId) -> Arc<WakeTarget> {
        Arc::new(WakeTarget { inbox, id, called: AtomicBool::new(false) })
    }

    #[inline]
    pub(crate) fn wake(&self) {
        if !self.called.swap(true, Ordering::AcqRel) {
            self.inbox.send(Parcel::Wake(self.id));
        }
    }

    #[inline]
    pub(crate) fn loop_id(&self) -> LoopId {
        self.id.loop_id
    }
}
