//! Ends the streams of a member that cannot serve them, so that their clients switch to another member:
//!
//! - streams opened with `require-leader`, when the member has had no leader for a while;
//! - watch streams, when the member cannot keep up.

use std::sync::Arc;

use bytes::Bytes;
use net::front::grpc::{self, Frame, Method, Status, Stream, StreamOut, StreamWaker};

use crate::Member;

pub(super) struct WhileAvailable {
    stream: Box<dyn Stream>,
    condition: Condition,
}

struct Condition {
    member: Arc<Member>,
    id: u64,
    is_watch: bool,
    requires_leader: bool,
    /// The member's count of leader losses when the stream was opened.
    leader_losses: u64,
}

impl WhileAvailable {
    /// Wraps the stream if a rule applies to it. Fails if the member already ends such streams.
    pub(super) fn wrap(
        member: &Arc<Member>,
        stream: Box<dyn Stream>,
        waker: StreamWaker,
        method: Method,
        requires_leader: bool,
    ) -> Result<Box<dyn Stream>, Status> {
        let is_watch = method == Method::Watch;
        if !is_watch && !requires_leader {
            return Ok(stream);
        }
        let availability = &member.health.availability;
        let id = member.writes.ids.next();
        // Listen before the check, so that no change is missed.
        availability.listen(id, waker);
        let (member, leader_losses) = (Arc::clone(member), availability.leader_losses());
        let condition = Condition { member, id, is_watch, requires_leader, leader_losses };
        condition.rejection().map_or(Ok(Box::new(WhileAvailable { stream, condition })), Err)
    }
}

impl Condition {
    /// The error with which the stream must end now, if any.
    fn rejection(&self) -> Option<Status> {
        if self.requires_leader && self.member.health.availability.leader_losses() != self.leader_losses {
            return Some(grpc::NO_LEADER);
        }
        self.is_watch.then(|| self.member.watch_rejection(self.requires_leader))?
    }
}

impl Stream for WhileAvailable {
    fn message(&mut self, message: Bytes, out: &mut StreamOut<'_>) {
        self.stream.message(message, out);
    }

    fn half_closed(&mut self, out: &mut StreamOut<'_>) {
        self.stream.half_closed(out);
    }

    fn answered(&mut self, response: Result<Frame, Status>, out: &mut StreamOut<'_>) {
        self.stream.answered(response, out);
    }

    fn wake(&mut self, out: &mut StreamOut<'_>) {
        match self.condition.rejection() {
            Some(status) => out.finish(status),
            None => self.stream.wake(out),
        }
    }
}

impl Drop for Condition {
    fn drop(&mut self) {
        self.member.health.availability.forget(self.id);
    }
}
