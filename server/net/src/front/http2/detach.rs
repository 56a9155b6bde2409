//! Detaches a connection from its thread while that runs its write, so that another thread can take it over. See
//! `call/standby.rs`.

use std::cell::OnceCell;
use std::collections::VecDeque;
use std::rc::Rc;

use super::call_table::{CallEntry, CallTable, Pending, State};
use super::connection::Connection;
use super::heads::{Heads, MovedHeads};
use super::socket::Socket;
use super::timeouts::Timeouts;
use crate::front::call::{
    DetachedConnection, EventLoop, Mailbox, MovedObserver, OnResponse, RequestBytes, TimeSlice, UnsentBytes,
};
use crate::front::net::Origin;
use crate::http2::server::{Connection as Protocol, StreamKey};

/// The parts of a connection that another thread can use as they are.
struct SendParts {
    origin: Origin,
    protocol: Protocol,
    socket: Socket,
    waiting: VecDeque<StreamKey>,
    unsent: UnsentBytes,
    request_bytes: RequestBytes,
    turn: TimeSlice,
    timeouts: Timeouts,
}

/// The parts that another thread must build again.
struct LocalParts {
    event_loop: Rc<EventLoop>,
    mailbox: Rc<Mailbox>,
    heads: Heads,
    call_table: CallTable,
}

/// Builds the pending call again, on either thread.
type MovedCall = Box<dyn FnOnce(&Mailbox, Option<OnResponse>) -> CallEntry + Send>;

/// The parts that are not `Send` stay on the thread, and this has copies of them.
struct Detached {
    index: u32,
    parts: SendParts,
    heads: MovedHeads,
    observer: Option<MovedObserver>,
    call: MovedCall,
}

impl Connection {
    /// Whether the loop's thread holds nothing but this connection and its one pending call.
    pub(super) fn can_detach(&self) -> bool {
        let is_pending = |call: &CallEntry| matches!(call.state, State::Pending(_));
        self.call_table.only().is_some_and(is_pending)
            && self.mailbox.is_empty()
            && self.event_loop.has_one_connection()
            && !self.event_loop.has_new_connections()
            && !self.event_loop.is_stopping()
    }

    /// Call it only if `can_detach`. Returns `None` if another thread has taken over the loop and the connection.
    pub(super) fn write_inline(mut self: Box<Self>) -> Option<Box<Self>> {
        let now = self.turn.now;
        let stream = self.call_table.only().expect("it has one call").stream;
        let (call, on_response) = detach_call(self.call_table.take(stream).expect("it has that call"));
        let (parts, mut local) = self.split();
        let observer = local.mailbox.observer.get().and_then(|observer| observer.as_ref()?.depart());
        let detached =
            Detached { index: local.mailbox.index, parts, heads: local.heads.depart(), observer, call };

        let Some(detached) = local.event_loop.write_inline(Box::new(detached), now) else {
            // The statistics miss the size of the response.
            on_response.into_iter().for_each(|on_response| on_response(0));
            return None;
        };

        local.call_table.put((detached.call)(&local.mailbox, on_response));
        *self = Connection::join(detached.parts, local);
        Some(self)
    }

    fn split(self) -> (SendParts, LocalParts) {
        let Connection { origin, protocol, socket, waiting, unsent, request_bytes, turn, timeouts, .. } =
            self;
        let Connection { event_loop, mailbox, heads, call_table, .. } = self;
        let parts = SendParts { origin, protocol, socket, waiting, unsent, request_bytes, turn, timeouts };
        (parts, LocalParts { event_loop, mailbox, heads, call_table })
    }

    fn join(parts: SendParts, local: LocalParts) -> Connection {
        let SendParts { origin, protocol, socket, waiting, unsent, request_bytes, turn, timeouts } = parts;
        let LocalParts { event_loop, mailbox, heads, call_table } = local;
        Connection {
            event_loop,
            mailbox,
            origin,
            protocol,
            socket,
            heads,
            call_table,
            waiting,
            unsent,
            request_bytes,
            has_inline_work: false,
            turn,
            timeouts,
        }
    }
}

/// Also returns the part of the call that must stay on this thread.
fn detach_call(CallEntry { stream, id, state }: CallEntry) -> (MovedCall, Option<OnResponse>) {
    let State::Pending(Pending { active, head, expiry }) = state else {
        unreachable!("only a pending call is detached")
    };
    let ((active, on_response), head) = (active.depart(), Rc::unwrap_or_clone(head));
    let call: MovedCall = Box::new(move |mailbox, on_response| {
        let pending = Pending { active: active(mailbox, on_response), head: Rc::new(head), expiry };
        CallEntry { stream, id, state: State::Pending(pending) }
    });
    (call, on_response)
}

impl DetachedConnection for Detached {
    fn resume(self: Box<Self>, event_loop: Rc<EventLoop>) {
        let Detached { index, parts, heads, observer, call } = *self;
        let observer = observer.map_or_else(OnceCell::new, |observer| Some(observer()).into());
        let mailbox = event_loop.insert(Mailbox { index, observer, ..Mailbox::default() });
        let guard = event_loop.track_moved_connection();
        let mut call_table = CallTable::default();
        call_table.put(call(&mailbox, None));

        let parts = SendParts { timeouts: parts.timeouts.with_new_timer(), ..parts };
        let local = LocalParts { event_loop, mailbox, heads: heads.arrive(), call_table };
        let mut connection = Box::new(Connection::join(parts, local));
        connection.socket.stream.register_here();
        tokio::task::spawn_local(connection.run(guard));
    }
}
