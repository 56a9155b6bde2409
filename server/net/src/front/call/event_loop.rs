//! The state that the connections of one loop share, and the delivery of inbox items to them.

use std::cell::{Cell, OnceCell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Waker;
use std::time::Instant;

use bytes::BytesMut;
use server_base::grpc;
use tokio::sync::Notify;

use super::batch::Batch;
use super::counters::{Counters, GrpcShard};
use super::idle_buffers::WorkMeter;
use super::inbox::{Completion, Inbox, InboxContents, InboxItem, Inboxes, LoopId};
use super::method::Method;
use super::observer::ConnectionObserver;
use super::options::Options;
use super::service::{CallId, Services};
use super::single_client::SingleClientDetector;
use super::standby::Standby;
use super::turn::Rounds;
use crate::front::listener::IncomingConnection;
use crate::front::net::Origin;
use crate::http2::server::{Connection as Protocol, Fields};

pub(crate) struct EventLoop {
    pub(crate) id: LoopId,
    pub(crate) inbox: Arc<Inbox>,
    pub(crate) inboxes: Arc<Inboxes>,
    pub(crate) services: Arc<dyn Services>,
    pub(super) call_log: Option<super::CallLog>,
    pub(crate) options: Arc<Options>,
    pub(crate) counters: Arc<Counters>,
    pub(crate) arena: RefCell<BytesMut>,
    pub(crate) buffers: RefCell<Buffers>,
    /// By the number of their connection.
    mailboxes: RefCell<Vec<Option<Rc<Mailbox>>>>,
    pub(super) work: WorkMeter,
    spare: RefCell<InboxContents>,
    new_connections: RefCell<Vec<IncomingConnection>>,
    pub(super) generation: Cell<u32>,
    pub(crate) single_client: SingleClientDetector,
    /// `None` if the thread is never replaced.
    pub(crate) standby: Option<Standby>,
    pub(super) batch: Batch,
    pub(super) gateway_rounds: Rounds,
    open: Cell<usize>,
    stop_deadline: Cell<Option<Instant>>,
    stop_notify: Notify,
}

/// The completions and stream wakes that wait for one connection.
#[derive(Default)]
pub(crate) struct Mailbox {
    pub(crate) index: u32,
    pub(crate) completions: RefCell<Vec<Completion>>,
    pub(crate) wakes: RefCell<Vec<CallId>>,
    pub(crate) waker: ConnectionWaker,
    /// Set by the first call.
    pub(crate) observer: OnceCell<Option<Rc<dyn ConnectionObserver>>>,
}

impl EventLoop {
    pub(crate) fn new(
        id: LoopId,
        inboxes: Arc<Inboxes>,
        services: Arc<dyn Services>,
        options: Arc<Options>,
        counters: Arc<Counters>,
    ) -> EventLoop {
        let inbox = inboxes[id.index()].clone();
        let generation = inbox.generation.load(Ordering::Relaxed);
        EventLoop {
            id,
            generation: Cell::new(generation),
            inbox,
            inboxes,
            call_log: services.call_log(),
            services,
            options,
            counters,
            arena: RefCell::new(BytesMut::with_capacity(grpc::framing::ARENA_BYTES)),
            mailboxes: RefCell::default(),
            buffers: RefCell::default(),
            work: WorkMeter::default(),
            spare: RefCell::default(),
            new_connections: RefCell::default(),
            single_client: SingleClientDetector::default(),
            standby: None,
            batch: Batch::default(),
            gateway_rounds: Rounds::default(),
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

    /// Whether the thread must end now. No connection is assigned to the loop while `is_needed` runs.
    pub(crate) fn try_end(&self, is_needed: impl Fn() -> bool) -> bool {
        self.inbox.generation.store(self.generation.get(), Ordering::Relaxed);
        let mut has_thread = self.inbox.has_thread();
        *has_thread = is_needed() || !self.inbox.parking.try_end(|| self.inbox.has_work());
        !*has_thread
    }

    /// They grow again with their next use.
    pub(crate) fn free_buffers(&self) {
        self.arena.replace(BytesMut::with_capacity(grpc::framing::ARENA_BYTES));
        self.buffers.take();
        self.spare.take();
        self.inbox.shrink();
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
        self.counters.connection_opened();
        self.track_moved_connection()
    }

    /// For the connection of the thread that this one has replaced.
    pub(crate) fn track_moved_connection(self: &Rc<EventLoop>) -> ConnectionGuard {
        self.open.set(self.open.get() + 1);
        ConnectionGuard { event_loop: self.clone(), has_moved: false }
    }

    pub(crate) fn has_new_connections(&self) -> bool {
        !self.new_connections.borrow().is_empty()
    }

    pub(crate) fn take_new_connections(&self) -> Vec<IncomingConnection> {
        std::mem::take(&mut self.new_connections.borrow_mut())
    }

    /// Gives a connection a mailbox for completions and wakes.
    pub(crate) fn register(&self, origin: &Origin) -> Rc<Mailbox> {
        let index = self.inboxes.numbers.take();
        self.inboxes.clients.record(index, origin.address, Instant::now());
        self.insert(Mailbox { index, ..Mailbox::default() })
    }

    pub(crate) fn insert(&self, mailbox: Mailbox) -> Rc<Mailbox> {
        let (mut mailboxes, index) = (self.mailboxes.borrow_mut(), mailbox.index as usize);
        if mailboxes.len() <= index {
            mailboxes.resize(index + 1, None);
        }
        mailboxes[index].insert(Rc::new(mailbox)).clone()
    }

    pub(crate) fn unregister(&self, mailbox: &Mailbox) {
        self.mailboxes.borrow_mut()[mailbox.index as usize] = None;
        self.inboxes.numbers.release(mailbox.index);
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
                self.services.drain_posts(self.id, &mut self.arena.borrow_mut());
            }
            let mut contents = match contents {
                Some(contents) => contents,
                None if has_posts => continue,
                None => return,
            };
            for item in contents.items.drain(..) {
                match item {
                    InboxItem::Wake(id) => self.pass_on(id, id, |mailbox| &mailbox.wakes),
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
                self.pass_on(id, (id, result), |mailbox| &mailbox.completions);
            }
            *self.spare.borrow_mut() = contents;
        }
    }

    /// Adds `item` to a list of the call's mailbox, unless the connection has closed.
    #[inline]
    fn pass_on<T>(&self, id: CallId, item: T, list: impl FnOnce(&Mailbox) -> &RefCell<Vec<T>>) {
        if let Some(Some(mailbox)) = self.mailboxes.borrow().get(id.connection as usize) {
            list(mailbox).borrow_mut().push(item);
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
pub(crate) struct ConnectionGuard {
    event_loop: Rc<EventLoop>,
    has_moved: bool,
}

impl ConnectionGuard {
    /// The connection stays open on the thread that has replaced this one.
    pub(crate) fn end_as_moved(mut self) {
        self.has_moved = true;
    }
}

impl Drop for ConnectionGuard {
    fn drop(&mut self) {
        let event_loop = &self.event_loop;
        event_loop.open.set(event_loop.open.get() - 1);
        event_loop.inbox.connection_ended();
        if !self.has_moved {
            event_loop.counters.connection_closed();
        }
    }
}

/// The buffers of a loop, which an HTTP/2 connection borrows for one turn.
#[derive(Default)]
pub(crate) struct Buffers {
    pub(crate) input: BytesMut,
    pub(crate) encrypted_input: Vec<u8>,
    output: Vec<u8>,
    pub(crate) fields: Fields,
}

impl Buffers {
    pub(crate) fn lend_output(&mut self, protocol: &mut Protocol) {
        protocol.swap_buffer(&mut self.output);
    }

    /// A connection whose socket is full keeps the buffer until a later turn.
    pub(crate) fn take_output_back(&mut self, protocol: &mut Protocol) {
        let mut returned = Vec::new();
        protocol.swap_buffer(&mut returned);
        if returned.capacity() > self.output.capacity() {
            self.output = returned;
        }
    }
}

/// Wakes a connection's task from its own loop, once for any number of events.
#[derive(Default)]
pub(crate) struct ConnectionWaker {
    task: RefCell<Option<Waker>>,
    /// The task sleeps, and has not been woken yet.
    is_waiting: Cell<bool>,
}

impl ConnectionWaker {
    /// The next `wake_connection` wakes `task`.
    pub(crate) fn wait(&self, task: &Waker) {
        let mut known = self.task.borrow_mut();
        if !known.as_ref().is_some_and(|known| known.will_wake(task)) {
            *known = Some(task.clone());
        }
        self.is_waiting.set(true);
    }

    /// The task is running, and checks its mailbox before it waits again.
    pub(crate) fn set_awake(&self) {
        self.is_waiting.set(false);
    }

    pub(crate) fn wake_connection(&self) {
        if self.is_waiting.replace(false)
            && let Some(task) = &*self.task.borrow()
        {
            task.wake_by_ref();
        }
    }
}
