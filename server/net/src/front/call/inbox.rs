//! The queue from other threads to a loop. Sending takes one lock, and wakes the loop only if it is parked.

mod clients;
mod parking;

use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Instant;

use base::threads::{WakeBatch, lock};
use server_base::grpc::Status;

use self::clients::{ClientAddresses, ConnectionNumbers};
use self::parking::{Parking, Relay};
use super::cancellation::ExecutedWrites;
use super::frame::Frame;
use super::service::CallId;
use crate::front::listener::IncomingConnection;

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

/// The inboxes of all loops, and what the loops know of each other.
pub(crate) struct Inboxes {
    all: Box<[Arc<Inbox>]>,
    pub(crate) numbers: ConnectionNumbers,
    pub(crate) clients: ClientAddresses,
    pub(crate) executed_writes: ExecutedWrites,
}

impl Inboxes {
    pub(crate) fn new(loops: usize) -> Arc<Inboxes> {
        let parkings: Vec<Arc<Parking>> = (0..loops).map(|_| Arc::default()).collect();
        let relay = Arc::new(Relay::new(&parkings));
        let inbox = |(index, parking)| Inbox {
            index,
            relay: relay.clone(),
            has_thread: Mutex::default(),
            contents: Mutex::default(),
            non_empty: false.into(),
            posted: false.into(),
            parking,
            generation: 0.into(),
            connections: 0.into(),
        };
        Arc::new(Inboxes {
            all: parkings.into_iter().enumerate().map(inbox).map(Arc::new).collect(),
            numbers: ConnectionNumbers::default(),
            clients: ClientAddresses::default(),
            executed_writes: ExecutedWrites::default(),
        })
    }
}

impl std::ops::Deref for Inboxes {
    type Target = [Arc<Inbox>];

    fn deref(&self) -> &[Arc<Inbox>] {
        &self.all
    }
}

pub(crate) struct Inbox {
    index: usize,
    relay: Arc<Relay>,
    has_thread: Mutex<bool>,
    contents: Mutex<InboxContents>,
    non_empty: AtomicBool,
    /// A `PostQueue` has items for this loop.
    posted: AtomicBool,
    pub(crate) parking: Arc<Parking>,
    /// The generation of the last call of an ended thread. Its completion may still arrive.
    pub(super) generation: AtomicU32,
    /// Includes those that are still in `contents`.
    connections: AtomicUsize,
}

impl Inbox {
    /// Moves the completions out of `list`, which keeps an allocation for reuse.
    pub(crate) fn complete(&self, list: &mut Vec<Completion>) {
        self.add(|contents| match contents.completions.is_empty() {
            true => std::mem::swap(&mut contents.completions, list),
            false => contents.completions.append(list),
        });
    }

    pub(crate) fn complete_one(&self, completion: Completion) {
        self.add(|contents| contents.completions.push(completion));
    }

    pub(crate) fn send(&self, item: InboxItem) {
        self.add(|contents| contents.items.push(item));
    }

    #[inline]
    fn add(&self, insert: impl FnOnce(&mut InboxContents)) {
        let mut contents = lock(&self.contents);
        insert(&mut contents);
        self.non_empty.store(true, Ordering::SeqCst);
        drop(contents);
        self.wake();
    }

    /// Records that a `PostQueue` has items for this loop. Takes no lock.
    pub(crate) fn signal_posts(&self) {
        self.posted.store(true, Ordering::SeqCst);
        self.wake();
    }

    fn wake(&self) {
        match self.parking.is_parked() {
            true if WakeBatch::defers_to(&self.relay) => self.relay.mark(self.index),
            true => _ = self.parking.wake_if_parked(),
            false => {}
        }
    }

    pub(crate) fn after_unpark(&self) {
        self.relay.after_unpark(self.index);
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
        let mut contents = lock(&self.contents);
        self.non_empty.store(false, Ordering::SeqCst);
        std::mem::swap(&mut *contents, spare);
    }

    /// Whether the loop has items or posts.
    pub(crate) fn has_work(&self) -> bool {
        self.has_items() || self.posted.load(Ordering::SeqCst)
    }

    /// Frees the capacity of a burst.
    pub(super) fn shrink(&self) {
        let mut contents = lock(&self.contents);
        contents.completions.shrink_to_fit();
        contents.items.shrink_to_fit();
    }

    /// No connection is assigned while the result is held.
    pub(crate) fn has_thread(&self) -> MutexGuard<'_, bool> {
        lock(&self.has_thread)
    }

    /// Assigns a connection to the loop if it has a thread, which then does not end.
    pub(crate) fn try_assign(&self) -> bool {
        let has_thread = self.has_thread();
        if *has_thread {
            self.connection_assigned();
        }
        *has_thread
    }

    pub(crate) fn connections(&self) -> usize {
        self.connections.load(Ordering::SeqCst)
    }

    pub(crate) fn connection_assigned(&self) {
        self.connections.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn connection_ended(&self) {
        if self.connections.fetch_sub(1, Ordering::SeqCst) == 1 {
            self.parking.wake_loop();
        }
    }
}

/// The state that the clones of a `StreamWaker` share.
pub(crate) struct WakeTarget {
    inbox: Arc<Inbox>,
    pub(crate) id: CallId,
    /// Set from a wake until the stream's handler runs.
    pub(crate) woken: AtomicBool,
}

impl WakeTarget {
    /// `inbox` is that of the call's loop.
    pub(crate) fn new(inbox: Arc<Inbox>, id: CallId) -> Arc<WakeTarget> {
        Arc::new(WakeTarget { inbox, id, woken: AtomicBool::new(false) })
    }

    #[inline]
    pub(crate) fn wake(&self) {
        if !self.woken.swap(true, Ordering::AcqRel) {
            self.inbox.send(InboxItem::Wake(self.id));
        }
    }
}
