//! The queue from other threads to a loop. Sending takes one lock, and wakes the loop only if it is parked.

mod parking;

use std::any::Any;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use self::parking::Parking;
use super::client_addresses::ClientAddresses;
use super::frame::Frame;
use super::service::CallId;
use crate::listener::IncomingConnection;
use grpc::Status;

/// The number of a loop, starting at zero.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct LoopId(pub u16);

impl LoopId {
    /// The number as an index.
    #[inline]
    pub fn index(self) -> usize {
        usize::from(self.0)
    }
}

pub(crate) type Completion = (CallId, Result<Frame, Status>);

pub(crate) enum InboxItem {
    /// An item of the deprecated `LoopInbox::post`.
    Post(Arc<dyn Any + Send + Sync>),
    /// A stream of this loop was woken.
    Wake(CallId),
    Connection(IncomingConnection),
    /// Starts a shutdown. Calls that are still in flight at this time are ended.
    Stop(Instant),
}

/// Each list is in order of arrival.
#[derive(Default)]
pub(crate) struct InboxContents {
    pub(crate) completions: Vec<Completion>,
    pub(crate) items: Vec<InboxItem>,
}

#[derive(Default)]
pub(crate) struct Inbox {
    contents: Mutex<InboxContents>,
    non_empty: AtomicBool,
    /// A `PostQueue` has items for this loop.
    posted: AtomicBool,
    pub(crate) parking: Parking,
    /// The generation of the last call of an ended thread. Its completion may still arrive.
    pub(super) generation: AtomicU32,
    /// Includes those that are still in `contents`.
    connections: AtomicUsize,
    pub(crate) clients: ClientAddresses,
}

impl Inbox {
    /// Moves the completions out of `list`, which keeps an allocation for reuse.
    pub(crate) fn complete(&self, list: &mut Vec<Completion>) {
        {
            let mut contents = self.lock();
            if contents.completions.is_empty() {
                std::mem::swap(&mut contents.completions, list);
            } else {
                contents.completions.append(list);
            }
            self.non_empty.store(true, Ordering::SeqCst);
        }
        self.parking.wake_if_parked();
    }

    pub(crate) fn complete_one(&self, completion: Completion) {
        {
            let mut contents = self.lock();
            contents.completions.push(completion);
            self.non_empty.store(true, Ordering::SeqCst);
        }
        self.parking.wake_if_parked();
    }

    pub(crate) fn send(&self, item: InboxItem) {
        {
            let mut contents = self.lock();
            contents.items.push(item);
            self.non_empty.store(true, Ordering::SeqCst);
        }
        self.parking.wake_if_parked();
    }

    /// Records that a `PostQueue` has items for this loop. Takes no lock.
    pub(crate) fn signal_posts(&self) {
        self.posted.store(true, Ordering::SeqCst);
        self.parking.wake_if_parked();
    }

    /// Whether `signal_posts` was called since the last call of this method.
    pub(crate) fn take_post_signal(&self) -> bool {
        self.posted.load(Ordering::SeqCst) && self.posted.swap(false, Ordering::SeqCst)
    }

    /// Whether `take` would return anything. One atomic load, so cheap enough for every iteration.
    pub(crate) fn has_items(&self) -> bool {
        self.non_empty.load(Ordering::SeqCst)
    }

    /// Swaps the contents with `spare`, which must be empty.
    pub(crate) fn take(&self, spare: &mut InboxContents) {
        debug_assert!(spare.completions.is_empty() && spare.items.is_empty());
        let mut contents = self.lock();
        self.non_empty.store(false, Ordering::SeqCst);
        std::mem::swap(&mut *contents, spare);
    }

    /// Whether the loop has items or posts.
    pub(crate) fn has_work(&self) -> bool {
        self.has_items() || self.posted.load(Ordering::SeqCst)
    }

    pub(crate) fn has_connections(&self) -> bool {
        self.connections.load(Ordering::Relaxed) > 0
    }

    pub(crate) fn connection_assigned(&self) {
        self.connections.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn connection_ended(&self) {
        self.connections.fetch_sub(1, Ordering::Relaxed);
    }

    fn lock(&self) -> MutexGuard<'_, InboxContents> {
        self.contents.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The state that the clones of a `StreamWaker` share.
pub(crate) struct WakeTarget {
    pub(crate) inbox: Arc<Inbox>,
    pub(crate) id: CallId,
    /// Set from a wake until the stream's handler runs.
    pub(crate) woken: AtomicBool,
}

impl WakeTarget {
    pub(crate) fn new(inbox: Arc<Inbox>, id: CallId) -> Arc<WakeTarget> {
        Arc::new(WakeTarget { inbox, id, woken: AtomicBool::new(false) })
    }

    #[inline]
    pub(crate) fn wake(&self) {
        if !self.woken.swap(true, Ordering::AcqRel) {
            self.inbox.send(InboxItem::Wake(self.id));
        }
    }

    #[inline]
    pub(crate) fn loop_id(&self) -> LoopId {
        self.id.loop_id
    }
}
