//! The state that the connections of one loop share, and the delivery of inbox items to them.

use std::cell::{Cell, OnceCell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use bytes::BytesMut;
use tokio::sync::Notify;

use super::batch::Batch;
use super::counters::{Counters, GrpcShard};
use super::inbox::{Completion, Inbox, InboxContents, InboxItem, LoopId};
use super::method::Method;
use super::observer::ConnectionObserver;
use super::options::Options;
use super::service::{CallId, Services};
use super::single_client::SingleClientDetector;
use super::wakers::ConnectionWaker;
use crate::listener::IncomingConnection;
use crate::net::Origin;

pub(crate) struct EventLoop {
    pub(crate) id: LoopId,
    pub(crate) inbox: Arc<Inbox>,
    pub(crate) services: Arc<dyn Services>,
    pub(crate) options: Arc<Options>,
    pub(crate) counters: Arc<Counters>,
    pub(crate) arena: RefCell<BytesMut>,
    mailboxes: RefCell<Vec<Option<Rc<Mailbox>>>>,
    vacant: RefCell<Vec<u32>>,
    spare: RefCell<InboxContents>,
    new_connections: RefCell<Vec<IncomingConnection>>,
    generation: Cell<u32>,
    pub(crate) single_client: SingleClientDetector,
    pub(super) batch: Batch,
    open: Cell<usize>,
    stop_deadline: Cell<Option<Instant>>,
    stop_notify: Notify,
}

/// The completions and stream wakes that wait for one connection.
pub(crate) struct Mailbox {
    pub(crate) index: u32,
    pub(crate) completions: RefCell<Vec<Completion>>,
    pub(crate) wakes: RefCell<Vec<CallId>>,
    pub(crate) waker: ConnectionWaker,
    /// Set by the first call.
    pub(super) observer: OnceCell<Option<Rc<dyn ConnectionObserver>>>,
}

impl EventLoop {
    pub(crate) fn new(
        id: LoopId,
        inbox: Arc<Inbox>,
        services: Arc<dyn Services>,
        options: Arc<Options>,
        counters: Arc<Counters>,
    ) -> EventLoop {
        EventLoop {
            id,
            generation: Cell::new(inbox.generation.load(Ordering::Relaxed)),
            inbox,
            services,
            options,
            counters,
            arena: RefCell::new(BytesMut::with_capacity(grpc::framing::ARENA_BYTES)),
            mailboxes: RefCell::default(),
            vacant: RefCell::default(),
            spare: RefCell::default(),
            new_connections: RefCell::default(),
            single_client: SingleClientDetector::default(),
            batch: Batch::default(),
            open: Cell::new(0),
            stop_deadline: Cell::new(None),
            stop_notify: Notify::new(),
        }
    }

    /// The loop's counters of gRPC calls; only this thread writes them.
    pub(crate) fn grpc_counters(&self) -> &GrpcShard {
        self.counters.grpc_shard(self.id.index())
    }

    /// Repeats only after 2^32 calls.
    pub(crate) fn next_generation(&self) -> u32 {
        let next = self.generation.get().wrapping_add(1);
        self.generation.set(next);
        next
    }

    /// Whether the thread must end now. No connection may be assigned to the loop meanwhile.
    pub(crate) fn try_end(&self) -> bool {
        self.inbox.generation.store(self.generation.get(), Ordering::Relaxed);
        !self.inbox.has_connections() && self.inbox.parking.try_end(|| self.inbox.has_work())
    }

    /// Counts idle connections too.
    pub(crate) fn has_one_connection(&self) -> bool {
        self.open.get() == 1
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.stop_deadline.get().is_some()
    }

    /// Whether calls of `method` are rejected or ended now, because a shutdown does not wait for them.
    pub(crate) fn is_stopping_for(&self, method: Method) -> bool {
        self.is_stopping() && method.is_long_lived()
    }

    /// During a shutdown, the time at which the remaining calls are ended.
    pub(crate) fn stop_deadline(&self) -> Option<Instant> {
        self.stop_deadline.get()
    }

    /// Resolves when a shutdown starts.
    pub(crate) async fn stopping(&self) {
        let notified = self.stop_notify.notified();
        if !self.is_stopping() {
            notified.await;
        }
    }

    pub(crate) fn open_connections(&self) -> usize {
        self.open.get()
    }

    /// Counts a connection until the guard is dropped.
    pub(crate) fn track_connection(self: &Rc<EventLoop>) -> ConnectionGuard {
        self.open.set(self.open.get() + 1);
        self.counters.connection_opened();
        ConnectionGuard(self.clone())
    }

    pub(crate) fn take_new_connections(&self) -> Vec<IncomingConnection> {
        std::mem::take(&mut self.new_connections.borrow_mut())
    }

    /// Gives a connection a mailbox for completions and wakes.
    pub(crate) fn register(&self, origin: &Origin) -> Rc<Mailbox> {
        let mut mailboxes = self.mailboxes.borrow_mut();
        let index = self.vacant.borrow_mut().pop().unwrap_or_else(|| {
            mailboxes.push(None);
            (mailboxes.len() - 1) as u32
        });
        self.inbox.clients.record(index, origin.address, Instant::now());
        let mailbox = Rc::new(Mailbox {
            index,
            completions: RefCell::default(),
            wakes: RefCell::default(),
            waker: ConnectionWaker::default(),
            observer: OnceCell::new(),
        });
        mailboxes[index as usize] = Some(mailbox.clone());
        mailbox
    }

    pub(crate) fn unregister(&self, mailbox: &Mailbox) {
        self.mailboxes.borrow_mut()[mailbox.index as usize] = None;
        self.vacant.borrow_mut().push(mailbox.index);
    }

    /// Empties the inbox: first posts go to the services, then wakes and completions go to their connections.
    pub(crate) fn deliver(&self) {
        // A post may wake streams of this loop, which refills the inbox, so run twice. Later items are found in the
        // next iteration or before the loop parks.
        for _ in 0..2 {
            let contents = self.inbox.has_items().then(|| {
                let mut contents = self.spare.take();
                self.inbox.take(&mut contents);
                contents
            });
            // Checked after the inbox was taken, so that no completion or wake overtakes an earlier post.
            let has_posts = self.inbox.take_post_signal();
            if has_posts {
                self.end_batch();
                self.services.drain_posts_with_arena(self.id, &mut self.arena.borrow_mut());
            }
            let mut contents = match contents {
                Some(contents) => contents,
                None if has_posts => continue,
                None => return,
            };
            for item in contents.items.drain(..) {
                match item {
                    InboxItem::Post(item) => self.services.on_post(self.id, item),
                    InboxItem::Wake(id) => {
                        self.with_mailbox(id, |mailbox| mailbox.wakes.borrow_mut().push(id))
                    }
                    InboxItem::Connection(incoming) => {
                        self.new_connections.borrow_mut().push(incoming);
                        self.inbox.parking.wake_loop();
                    }
                    InboxItem::Stop(deadline) => {
                        self.stop_deadline.set(Some(deadline));
                        self.stop_notify.notify_waiters();
                        self.wake_all();
                        self.inbox.parking.wake_loop();
                    }
                }
            }
            for (id, result) in contents.completions.drain(..) {
                // A rejected write has not used the memory that was held for its response.
                self.counters.budget().release(id);
                self.with_mailbox(id, |mailbox| mailbox.completions.borrow_mut().push((id, result)));
            }
            *self.spare.borrow_mut() = contents;
        }
    }

    fn with_mailbox(&self, id: CallId, put: impl FnOnce(&Mailbox)) {
        let mailboxes = self.mailboxes.borrow();
        if let Some(Some(mailbox)) = mailboxes.get(id.connection as usize) {
            put(mailbox);
            mailbox.waker.wake_connection();
        }
    }

    fn wake_all(&self) {
        for mailbox in self.mailboxes.borrow().iter().flatten() {
            mailbox.waker.wake_connection();
        }
    }
}

impl Mailbox {
    pub(crate) fn is_empty(&self) -> bool {
        self.completions.borrow().is_empty() && self.wakes.borrow().is_empty()
    }
}

/// Counts one open connection. See `EventLoop::track_connection`.
pub(crate) struct ConnectionGuard(Rc<EventLoop>);

impl Drop for ConnectionGuard {
    fn drop(&mut self) {
        self.0.open.set(self.0.open.get() - 1);
        self.0.inbox.connection_ended();
        self.0.counters.connection_closed();
        if self.0.is_stopping() || self.0.open.get() == 0 {
            self.0.inbox.parking.wake_loop();
        }
    }
}
