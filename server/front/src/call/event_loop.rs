//! What the connections of one loop share, and how the inbox's contents reach them.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Instant;

use bytes::BytesMut;
use tokio::sync::Notify;

use super::counters::{Counters, GrpcShard};
use super::inbox::{Completion, Contents, Inbox, LoopId, Parcel};
use super::method::Method;
use super::options::Options;
use super::service::{CallId, Services};
use super::single_client::LoneClient;
use super::wakers::ConnectionWaker;
use crate::listener::IncomingConnection;

/// Arena for answers. Small, because one frame that a slow client does not take keeps its whole chunk alive.
const ARENA_CHUNK: usize = 16 << 10;

/// One loop, as its connections see it.
pub(crate) struct EventLoop {
    pub(crate) id: LoopId,
    pub(crate) inbox: Arc<Inbox>,
    pub(crate) services: Arc<dyn Services>,
    pub(crate) options: Arc<Options>,
    pub(crate) counters: Arc<Counters>,
    pub(crate) arena: RefCell<BytesMut>,
    mailboxes: RefCell<Vec<Option<Rc<Mailbox>>>>,
    vacant: RefCell<Vec<u32>>,
    spare: RefCell<Contents>,
    arrivals: RefCell<Vec<IncomingConnection>>,
    generation: Cell<u32>,
    turn: Cell<usize>,
    pub(crate) lone_client: LoneClient,
    open: Cell<usize>,
    stop_by: Cell<Option<Instant>>,
    stop_bell: Notify,
    /// The empty item with which `Services::on_post` reports that a `PostQueue` has items.
    post_signal: Arc<()>,
}

/// Where one connection finds what came for it.
pub(crate) struct Mailbox {
    pub(crate) index: u32,
    pub(crate) completions: RefCell<Vec<Completion>>,
    pub(crate) wakes: RefCell<Vec<CallId>>,
    pub(crate) waker: Arc<ConnectionWaker>,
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
            inbox,
            services,
            options,
            counters,
            arena: RefCell::new(BytesMut::with_capacity(ARENA_CHUNK)),
            mailboxes: RefCell::default(),
            vacant: RefCell::default(),
            spare: RefCell::default(),
            arrivals: RefCell::default(),
            generation: Cell::new(0),
            turn: Cell::new(0),
            lone_client: LoneClient::default(),
            open: Cell::new(0),
            stop_by: Cell::new(None),
            stop_bell: Notify::new(),
            post_signal: Arc::new(()),
        }
    }

    /// The loop's counters of gRPC calls; only this thread writes them.
    pub(crate) fn grpc(&self) -> &GrpcShard {
        self.counters.grpc_shard(self.id.index())
    }

    /// A number that no call of this loop has had for four billion calls.
    pub(crate) fn next_generation(&self) -> u32 {
        let next = self.generation.get().wrapping_add(1);
        self.generation.set(next);
        next
    }

    pub(crate) fn next_turn(&self, of: usize) -> usize {
        let turn = self.turn.get();
        self.turn.set((turn + 1) % of);
        turn
    }

    /// Busy or idle.
    pub(crate) fn has_one_connection(&self) -> bool {
        self.open.get() == 1
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.stop_by.get().is_some()
    }

    /// Whether calls of `method` are rejected or ended now, because a shutdown does not wait for them.
    pub(crate) fn is_stopping_for(&self, method: Method) -> bool {
        self.is_stopping() && method.is_long_lived()
    }

    /// When whatever is still open is to be ended, once a stop was asked for.
    pub(crate) fn stop_by(&self) -> Option<Instant> {
        self.stop_by.get()
    }

    /// Resolves once a stop was asked for.
    pub(crate) async fn stopping(&self) {
        let bell = self.stop_bell.notified();
        if !self.is_stopping() {
            bell.await;
        }
    }

    /// Connections of any kind that have not ended.
    pub(crate) fn open_connections(&self) -> usize {
        self.open.get()
    }

    /// Counts a connection until the guard is dropped.
    pub(crate) fn enter(self: &Rc<EventLoop>) -> OpenGuard {
        self.open.set(self.open.get() + 1);
        self.counters.connection_opened();
        OpenGuard(self.clone())
    }

    pub(crate) fn take_arrivals(&self) -> Vec<IncomingConnection> {
        std::mem::take(&mut self.arrivals.borrow_mut())
    }

    /// Gives a gRPC connection an address for completions and wakes.
    pub(crate) fn register(&self, waker: Arc<ConnectionWaker>) -> Rc<Mailbox> {
        let mut mailboxes = self.mailboxes.borrow_mut();
        let index = self.vacant.borrow_mut().pop().unwrap_or_else(|| {
            mailboxes.push(None);
            (mailboxes.len() - 1) as u32
        });
        let mailbox =
            Rc::new(Mailbox { index, completions: RefCell::default(), wakes: RefCell::default(), waker });
        mailboxes[index as usize] = Some(mailbox.clone());
        mailbox
    }

    pub(crate) fn unregister(&self, mailbox: &Mailbox) {
        self.mailboxes.borrow_mut()[mailbox.index as usize] = None;
        self.vacant.borrow_mut().push(mailbox.index);
    }

    /// Empties the inbox: posts to the service first, then answers and wakes to their connections.
    pub(crate) fn deliver(&self) {
        // A post may wake streams of this loop, which fills the inbox again. Two rounds settle that; whatever keeps
        // coming is found at the next turn or before the loop sleeps.
        for _ in 0..2 {
            let contents = self.inbox.is_filled().then(|| {
                let mut contents = self.spare.take();
                self.inbox.take(&mut contents);
                contents
            });
            // Checked after the inbox was taken, so that no completion or wake overtakes an earlier post.
            let has_posts = self.inbox.take_post_signal();
            if has_posts {
                self.services.on_post(self.id, self.post_signal.clone());
            }
            let mut contents = match contents {
                Some(contents) => contents,
                None if has_posts => continue,
                None => return,
            };
            for parcel in contents.parcels.drain(..) {
                match parcel {
                    Parcel::Post(item) => self.services.on_post(self.id, item),
                    Parcel::Wake(id) => self.with_mailbox(id, |mailbox| mailbox.wakes.borrow_mut().push(id)),
                    Parcel::Connection(arrival) => {
                        self.arrivals.borrow_mut().push(arrival);
                        self.inbox.nudge();
                    }
                    Parcel::Stop(deadline) => {
                        self.stop_by.set(Some(deadline));
                        self.stop_bell.notify_waiters();
                        self.wake_all();
                        self.inbox.nudge();
                    }
                }
            }
            for (id, answer) in contents.completions.drain(..) {
                self.with_mailbox(id, |mailbox| mailbox.completions.borrow_mut().push((id, answer)));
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

/// One open connection; see `EventLoop::enter`.
pub(crate) struct OpenGuard(Rc<EventLoop>);

impl Drop for OpenGuard {
    fn drop(&mut self) {
        self.0.open.set(self.0.open.get() - 1);
        self.0.counters.connection_closed();
        if self.0.is_stopping() {
            self.0.inbox.nudge();
        }
    }
}
