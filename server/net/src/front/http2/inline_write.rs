//! Detaches a connection from its thread while that runs its write, and attaches it again. See `call/single_client.rs`.
//!
//! The parts that are not `Send` stay on the thread, and the detached connection has copies of them.

use super::call_table::{CallEntry, CallTable, State};
use super::connection::Connection;
use super::heads::MovedHeads;
use super::moves::{LocalParts, MovedEntry, SendParts};
use crate::front::call::{ActiveCall, DetachedConnection, MovedConnection, MovedObserver};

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
