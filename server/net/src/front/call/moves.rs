//! Moves an open connection to another loop, between two of its turns. The client notices nothing.
//!
//! The connection takes its socket, its TLS and HTTP state and its calls along. Parts that are not `Send` have a method
//! `depart`, which returns a closure that builds them again on the new thread.
//!
//! A call in flight keeps its id. So the services still finish it on the loop where it started, and that loop forwards
//! the completion (`inbox/directory.rs`). If its thread has ended, loop 0 does both for it.

use std::rc::Rc;
use std::time::{Duration, Instant};

use tokio::runtime::{self, Handle};

use super::event_loop::{ConnectionGuard, EventLoop, Mailbox};
use super::inbox::{Completion, InboxItem, LoopId};
use super::observer::MovedObserver;
use super::service::CallId;
use crate::front::net::NetStream;

/// A move whose socket is already registered with the new loop, so it must be completed.
#[must_use]
pub(crate) struct Move {
    pub(crate) to: LoopId,
    pub(crate) registration: Registration,
}

/// The runtime with which a moving socket is registered.
#[derive(Clone, Copy)]
pub(crate) struct Registration(runtime::Id);

impl Registration {
    /// On the new loop, whose thread may have been replaced since the move began (`single_client.rs`).
    pub(crate) fn renew(self, stream: &mut NetStream) {
        if self.0 != Handle::current().id() {
            stream.register_here();
        }
    }
}

type Spawn = Box<dyn FnOnce(Rc<EventLoop>, Rc<Mailbox>, ConnectionGuard) + Send>;

pub(crate) struct MovedConnection {
    index: u32,
    completions: Vec<Completion>,
    wakes: Vec<CallId>,
    observer: Option<MovedObserver>,
    spawn: Spawn,
}

impl MovedConnection {
    /// `serve` runs on the new thread.
    pub(crate) fn new<F: Future<Output = ()> + 'static>(
        index: u32,
        observer: Option<MovedObserver>,
        serve: impl FnOnce(Rc<EventLoop>, Rc<Mailbox>, ConnectionGuard) -> F + Send + 'static,
    ) -> MovedConnection {
        let spawn: Spawn = Box::new(move |event_loop, mailbox, guard| {
            tokio::task::spawn_local(serve(event_loop, mailbox, guard));
        });
        MovedConnection { index, completions: Vec::new(), wakes: Vec::new(), observer, spawn }
    }
}

impl EventLoop {
    /// If the connection should move, for how long it has been so.
    #[inline]
    pub(crate) fn move_wanted_for(&self, mailbox: &Mailbox) -> Option<Duration> {
        let in_use = self.inboxes.in_use();
        if self.id.index() >= in_use && mailbox.destination.get().is_none() {
            mailbox.request_move(LoopId((mailbox.index as usize % in_use) as u16));
        }
        mailbox.destination.get().map(|(_, since)| since.elapsed())
    }

    /// With `None` the connection stays as it is.
    pub(crate) fn begin_move(&self, mailbox: &Mailbox, stream: &mut NetStream) -> Option<Move> {
        // The destination may have gone out of use.
        let to = LoopId((mailbox.destination.take()?.0.index() % self.inboxes.in_use()) as u16);
        if to == self.id || self.is_stopping() {
            return None;
        }
        let inbox = &self.inboxes[to.index()];
        let runtime = inbox.try_assign()?;
        if let Err(error) = stream.register_with(&runtime) {
            tracing::debug!(%error, "a connection cannot move to another event loop");
            inbox.connection_ended();
            return None;
        }
        // Its writes must be queued before those that the new loop receives.
        self.end_batch();
        Some(Move { to, registration: Registration(runtime.id()) })
    }

    /// `serve` runs on the new loop.
    pub(crate) fn complete_move<F: Future<Output = ()> + 'static>(
        &self,
        Move { to, .. }: Move,
        mailbox: &Mailbox,
        guard: ConnectionGuard,
        serve: impl FnOnce(Rc<EventLoop>, Rc<Mailbox>, ConnectionGuard) -> F + Send + 'static,
    ) {
        guard.end_as_moved();
        self.mailboxes.borrow_mut()[mailbox.index as usize] = None;
        let connection = Box::new(MovedConnection {
            completions: mailbox.completions.take(),
            wakes: mailbox.wakes.take(),
            ..MovedConnection::new(mailbox.index, mailbox.depart_observer(), serve)
        });
        let send = || self.inboxes[to.index()].send(InboxItem::Moved(connection));
        self.inboxes.directory.record_move(mailbox.index, to, send);
    }

    #[cold]
    pub(super) fn resume(self: &Rc<Self>, connection: MovedConnection) {
        let MovedConnection { index, completions, wakes, observer, spawn } = connection;
        let mailbox =
            Mailbox { index, completions: completions.into(), wakes: wakes.into(), ..Mailbox::default() };
        if let Some(observer) = observer {
            mailbox.observer.get_or_init(|| Some(observer()));
        }
        spawn(self.clone(), self.insert(mailbox), self.track_moved_connection());
    }
}

impl Mailbox {
    pub(crate) fn depart_observer(&self) -> Option<MovedObserver> {
        self.observer.get()?.as_ref()?.depart()
    }

    /// The connection moves as soon as all of its calls can.
    pub(super) fn request_move(&self, to: LoopId) {
        self.destination.set(Some((to, Instant::now())));
        self.waker.wake_connection();
    }
}
