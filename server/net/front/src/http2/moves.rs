//! Takes an HTTP/2 connection and its calls to another loop. See `call/moves.rs`.

use std::rc::Rc;
use std::time::Duration;

use super::call_table::{CallEntry, CallTable, Pending, Reading, State};
use super::connection::Connection;
use super::heads::Request;
use crate::call::{ActiveCall, ConnectionGuard, LoopId, Mailbox, Move};

/// A move waits this long for a moment without a sampled call, whose response the statistics would miss.
const MAX_WAIT_FOR_SAMPLES: Duration = Duration::from_millis(20);

pub(super) type MovedCall = Box<dyn FnOnce(&Mailbox) -> State + Send>;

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
        let Connection { origin, protocol, socket, waiting, unsent, request_bytes, turn, timeouts, .. } =
            self;
        let heads = self.heads.depart();
        let calls: Vec<_> = self
            .call_table
            .into_calls()
            .map(|call| (call.stream, call.id, call.state.depart(begun.to)))
            .collect();
        self.event_loop.complete_move(begun, &self.mailbox, guard, move |event_loop, mailbox, guard| {
            let mut call_table = CallTable::default();
            for (stream, id, call) in calls {
                call_table.put(CallEntry { stream, id, state: call(&mailbox) });
            }
            let connection = Connection {
                event_loop,
                mailbox,
                origin,
                protocol,
                socket,
                heads: heads(),
                call_table,
                waiting,
                unsent,
                request_bytes,
                has_inline_work: false,
                turn,
                timeouts: timeouts.with_new_timer(),
                pinned_by: 0,
            };
            Box::new(connection).run(guard)
        });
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
