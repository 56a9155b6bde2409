//! Takes an HTTP/2 connection and its calls to another loop. See `call/moves.rs`.
//!
//! A connection is also detached from its thread while that runs its write, and attached again. See
//! `call/single_client.rs`.

use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

use super::call_table::{CallEntry, CallTable, Pending, Reading, State};
use super::connection::Connection;
use super::heads::{Heads, MovedHeads, Request};
use super::socket::Socket;
use super::timeouts::Timeouts;
use crate::front::call::{
    ActiveCall, CallId, ConnectionGuard, DetachedConnection, EventLoop, LoopId, Mailbox, Move,
    MovedConnection, MovedObserver, RequestBytes, TimeSlice, UnsentBytes,
};
use crate::front::net::Origin;
use crate::http2::server::{Connection as Protocol, StreamKey};

/// A move waits this long for a moment without a sampled call, whose response the statistics would miss.
const MAX_WAIT_FOR_SAMPLES: Duration = Duration::from_millis(20);

pub(super) type MovedCall = Box<dyn FnOnce(&Mailbox) -> State + Send>;

/// A call on its way to another thread.
pub(super) struct MovedEntry {
    stream: StreamKey,
    id: CallId,
    state: MovedCall,
}

/// The parts of a connection that another thread can use as they are.
pub(super) struct SendParts {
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
pub(super) struct LocalParts {
    pub(super) event_loop: Rc<EventLoop>,
    pub(super) mailbox: Rc<Mailbox>,
    pub(super) heads: Heads,
    pub(super) call_table: CallTable,
}

impl Connection {
    /// `None` unless the connection should move, and all of its calls can.
    #[inline]
    pub(super) fn begin_move(&mut self) -> Option<Move> {
        let waited = self.event_loop.move_wanted_for(&self.mailbox)?;
        let is_pinned =
            |index: &u32| self.call_table.at(*index).is_some_and(|call| !call.state.can_move(waited));
        if let Some(index) = std::iter::once(self.pinned_by).chain(self.call_table.indices()).find(is_pinned)
        {
            self.pinned_by = index;
            return None;
        }
        self.event_loop.begin_move(&self.mailbox, &mut self.socket.stream)
    }

    pub(super) fn depart(self, begun: Move, guard: ConnectionGuard) {
        let (parts, local) = self.split();
        let heads = local.heads.depart();
        let calls: Vec<_> = local.call_table.into_calls().map(|call| call.depart(begun.to)).collect();
        let registration = begun.registration;
        local.event_loop.complete_move(begun, &local.mailbox, guard, move |event_loop, mailbox, guard| {
            let mut call_table = CallTable::default();
            calls.into_iter().for_each(|call| call_table.put(call.arrive(&mailbox)));
            let local = LocalParts { event_loop, mailbox, heads: heads.arrive(), call_table };
            let mut connection = Connection::arrive(parts, local);
            registration.renew(&mut connection.socket.stream);
            connection.run(guard)
        });
    }

    /// On the new thread.
    pub(super) fn arrive(parts: SendParts, local: LocalParts) -> Box<Connection> {
        let parts = SendParts { timeouts: parts.timeouts.with_new_timer(), ..parts };
        Box::new(Connection::join(parts, local))
    }

    pub(super) fn split(self) -> (SendParts, LocalParts) {
        let Connection { origin, protocol, socket, waiting, unsent, request_bytes, turn, timeouts, .. } =
            self;
        let Connection { event_loop, mailbox, heads, call_table, .. } = self;
        let parts = SendParts { origin, protocol, socket, waiting, unsent, request_bytes, turn, timeouts };
        (parts, LocalParts { event_loop, mailbox, heads, call_table })
    }

    pub(super) fn join(parts: SendParts, local: LocalParts) -> Connection {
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
            pinned_by: 0,
        }
    }
}

impl CallEntry {
    pub(super) fn depart(self, to: LoopId) -> MovedEntry {
        MovedEntry { stream: self.stream, id: self.id, state: self.state.depart(to) }
    }
}

impl MovedEntry {
    pub(super) fn arrive(self, mailbox: &Mailbox) -> CallEntry {
        CallEntry { stream: self.stream, id: self.id, state: (self.state)(mailbox) }
    }
}

impl State {
    fn can_move(&self, waited: Duration) -> bool {
        let is_ready = |active: &ActiveCall| waited >= MAX_WAIT_FOR_SAMPLES || !active.is_sampled();
        match self {
            State::Reading(_) | State::Pieces(_) => true,
            State::Pending(pending) => is_ready(&pending.active),
            State::Stream(call) => call.handler.can_move() && is_ready(&call.active),
            State::Plain(_) => false,
        }
    }

    fn depart(self, to: LoopId) -> MovedCall {
        match self {
            State::Reading(Reading { request, body, has_ended, is_waiting }) => {
                let (head, deadline, span) =
                    (Rc::unwrap_or_clone(request.head), request.deadline, request.span);
                Box::new(move |_| {
                    let request = Request { head: Rc::new(head), deadline, span };
                    State::Reading(Reading { request, body, has_ended, is_waiting })
                })
            }
            State::Pending(Pending { active, head, expiry }) => {
                let (active, head) = (active.depart(), Rc::unwrap_or_clone(head));
                Box::new(move |mailbox| {
                    State::Pending(Pending { active: active(mailbox), head: Rc::new(head), expiry })
                })
            }
            State::Pieces(call) => call.depart(to),
            State::Stream(call) => call.depart(to),
            State::Plain(_) => unreachable!("its task keeps the connection on its loop"),
        }
    }
}

/// The parts that are not `Send` stay on the thread, and this has copies of them.
struct Detached {
    index: u32,
    parts: SendParts,
    heads: MovedHeads,
    observer: Option<MovedObserver>,
    call: MovedEntry,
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
        let call = self.call_table.take(stream).expect("it has that call");
        let on_response = call.active().take_on_response();
        let (parts, mut local) = self.split();
        let detached = Box::new(Detached {
            index: local.mailbox.index,
            parts,
            heads: local.heads.depart(),
            observer: local.mailbox.depart_observer(),
            call: call.depart(local.event_loop.id),
        });

        let Some(detached) = local.event_loop.write_inline(detached, now) else {
            // As after any move, the statistics miss the size of the response.
            on_response.into_iter().for_each(|on_response| on_response(0));
            return None;
        };

        let call = detached.call.arrive(&local.mailbox);
        call.active().set_on_response(on_response);
        local.call_table.put(call);
        *self = Connection::join(detached.parts, local);
        Some(self)
    }
}

impl CallEntry {
    fn active(&self) -> &ActiveCall {
        let State::Pending(pending) = &self.state else { unreachable!("only a pending call is detached") };
        &pending.active
    }
}

impl DetachedConnection for Detached {
    fn into_moved(self: Box<Self>) -> MovedConnection {
        let Detached { index, parts, heads, observer, call } = *self;
        MovedConnection::new(index, observer, move |event_loop, mailbox, guard| {
            let mut call_table = CallTable::default();
            call_table.put(call.arrive(&mailbox));
            let local = LocalParts { event_loop, mailbox, heads: heads.arrive(), call_table };
            let mut connection = Connection::arrive(parts, local);
            connection.socket.stream.register_here();
            connection.run(guard)
        })
    }
}
