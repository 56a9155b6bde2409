//! The queue from other threads to a loop. Sending takes one lock, and wakes the loop only if it is parked.

mod directory;
mod parking;

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU16, AtomicU32, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Instant;

use base::threads::{WakeBatch, lock};
use server_base::grpc::Status;
use tokio::runtime::Handle;
use tokio::sync::Notify;

use self::directory::Directory;
use self::parking::{Parking, Relay};
use super::cancellation::ExecutedWrites;
use super::frame::Frame;
use super::moves::MovedConnection;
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
    Moved(Box<MovedConnection>),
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
    pub(crate) directory: Directory,
    pub(crate) clients: ClientAddresses,
    pub(crate) executed_writes: ExecutedWrites,
    /// On all loops, and between two.
    pub(crate) open_connections: AtomicUsize,
    /// The loops from this number on get no connections, and give up those that they have.
    pub(crate) in_use: AtomicUsize,
    /// Notified by a loop that may need another one beside it.
    pub(crate) busy: Notify,
}

impl Inboxes {
    pub(crate) fn new(loops: usize) -> Arc<Inboxes> {
        let parkings: Vec<Arc<Parking>> = (0..loops).map(|_| Arc::default()).collect();
        let relay = Arc::new(Relay::new(&parkings));
        let inbox = |(index, parking)| Inbox {
            index,
            relay: relay.clone(),
            runtime: Mutex::default(),
            contents: Mutex::default(),
            non_empty: false.into(),
            posted: false.into(),
            parking,
            generation: 0.into(),
            connections: 0.into(),
        };
        Arc::new(Inboxes {
            all: parkings.into_iter().enumerate().map(inbox).map(Arc::new).collect(),
            directory: Directory::default(),
            clients: ClientAddresses::default(),
            executed_writes: ExecutedWrites::default(),
            open_connections: 0.into(),
            in_use: loops.into(),
            busy: Notify::new(),
        })
    }

    pub(crate) fn in_use(&self) -> usize {
        self.in_use.load(Ordering::Relaxed)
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
    /// Set while the loop has a thread.
    runtime: Mutex<Option<Handle>>,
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

    pub(crate) fn runtime(&self) -> MutexGuard<'_, Option<Handle>> {
        lock(&self.runtime)
    }

    /// Assigns a connection to the loop if it has a thread, which then does not end.
    pub(crate) fn try_assign(&self) -> Option<Handle> {
        let runtime = self.runtime();
        runtime.clone().inspect(|_| self.connection_assigned())
    }

    pub(crate) fn has_connections(&self) -> bool {
        self.connections.load(Ordering::SeqCst) > 0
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
    inboxes: Arc<Inboxes>,
    /// The loop of the connection. One that it has just left forwards the wake.
    at: AtomicU16,
    pub(crate) id: CallId,
    /// Set from a wake until the stream's handler runs.
    pub(crate) woken: AtomicBool,
}

impl WakeTarget {
    pub(crate) fn new(inboxes: Arc<Inboxes>, at: LoopId, id: CallId) -> Arc<WakeTarget> {
        Arc::new(WakeTarget { inboxes, at: at.0.into(), id, woken: AtomicBool::new(false) })
    }

    pub(crate) fn move_to(&self, to: LoopId) {
        self.at.store(to.0, Ordering::Relaxed);
    }

    #[inline]
    pub(crate) fn wake(&self) {
        if !self.woken.swap(true, Ordering::AcqRel) {
            self.inboxes[self.loop_id().index()].send(InboxItem::Wake(self.id));
        }
    }

    #[inline]
    pub(crate) fn loop_id(&self) -> LoopId {
        LoopId(self.at.load(Ordering::Relaxed))
    }
}

// The addresses of the clients, for log lines about slow calls. A call costs nothing here: the table is written
// once for each connection, and read only for a log line.

/// A slow call may outlive its connection, and later connections reuse the index. This many are remembered.
const KEPT_PER_INDEX: usize = 4;

#[derive(Clone, Copy)]
struct Client {
    connected: Instant,
    address: Option<SocketAddr>,
}

/// For each connection index, its clients, newest first.
type Table = Vec<[Option<Client>; KEPT_PER_INDEX]>;

#[derive(Default)]
pub(crate) struct ClientAddresses(Mutex<Table>);

impl ClientAddresses {
    /// `address` is `None` on a Unix socket.
    pub(crate) fn record(&self, index: u32, address: Option<SocketAddr>, connected: Instant) {
        let (mut table, index) = (lock(&self.0), index as usize);
        if table.len() <= index {
            table.resize(index + 1, [None; KEPT_PER_INDEX]);
        }
        table[index].rotate_right(1);
        table[index][0] = Some(Client { connected, address });
    }

    /// The address of the client that had the index at that time.
    pub(crate) fn find(&self, index: u32, at: Instant) -> Option<SocketAddr> {
        lock(&self.0).get(index as usize)?.iter().flatten().find(|client| client.connected <= at)?.address
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_call_is_never_attributed_to_a_later_client() {
        let (addresses, start) = (ClientAddresses::default(), Instant::now());
        let at = |second: u16| start + Duration::from_secs(second.into());
        (1..=5).for_each(|port| addresses.record(2, Some(([127, 0, 0, 1], port).into()), at(10 * port)));
        let ports =
            [15, 25, 49, 50, 900].map(|second| addresses.find(2, at(second)).map(|found| found.port()));
        assert_eq!(ports, [None, Some(2), Some(4), Some(5), Some(5)]);
        assert_eq!([1, 3].map(|index| addresses.find(index, at(900))), [None, None]);
    }
}
