//! Sends a unary response whose message comes in pieces. The next piece is requested when the previous one has left the
//! stream's queue.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, Waker};

use super::call_table::State;
use super::calls::CallKey;
use super::connection::Connection;
use super::moves::MovedCall;
use super::response;
use crate::front::call::{ActiveCall, LoopId, Pieces, Status, WakeTarget};

pub(super) struct PiecesCall {
    active: ActiveCall,
    pieces: Pieces,
    target: Arc<WakeTarget>,
}

impl PiecesCall {
    pub(super) fn depart(self, to: LoopId) -> MovedCall {
        let PiecesCall { active, pieces, target } = self;
        let active = active.depart();
        Box::new(move |mailbox| {
            target.move_to(to);
            State::Pieces(Box::new(PiecesCall { active: active(mailbox), pieces, target }))
        })
    }

    /// Lets the source wake the call again.
    pub(super) fn clear_wake(&self) {
        self.target.woken.swap(false, Ordering::AcqRel);
    }
}

impl Connection {
    pub(super) fn start_pieces(&mut self, key: CallKey, active: ActiveCall, pieces: Pieces) {
        let target = WakeTarget::new(self.event_loop.inboxes.clone(), self.event_loop.id, key.id);
        self.send_next_piece(key, Box::new(PiecesCall { active, pieces, target }));
    }

    pub(super) fn send_next_piece(&mut self, key: CallKey, mut call: Box<PiecesCall>) {
        if self.protocol.queued(key.stream) == 0 {
            let waker = Waker::from(call.target.clone());
            let polled = call.pieces.poll_next(&mut Context::from_waker(&waker));
            self.turn.read_clock();
            match polled {
                Poll::Pending => return self.put(key, State::Pieces(call)),
                Poll::Ready(Ok(Some(piece))) => self.protocol.send_data(key.stream, piece),
                Poll::Ready(Ok(None)) => return self.end_pieces(key, &call, &Status::OK),
                Poll::Ready(Err(status)) => return self.end_pieces(key, &call, &status),
            }
            self.count_unsent();
        }
        self.protocol.notify_when_drained(key.stream, 0);
        self.put(key, State::Pieces(call));
    }

    pub(super) fn end_pieces(&mut self, key: CallKey, call: &PiecesCall, status: &Status) {
        call.active.end(&self.event_loop, status, self.turn.latest());
        response::end(&mut self.protocol, key.stream, status);
    }
}
