//! Closes streams opened with `require-leader` when the member has had no leader for a while, so that their clients
//! switch to another member.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use front::grpc::{self, Frame, Status, Stream, StreamOut, StreamWaker};

use crate::member::Member;

pub(super) struct RequireLeader {
    stream: Box<dyn Stream>,
    member: Arc<Member>,
    id: u64,
    lost: Arc<AtomicBool>,
}

impl RequireLeader {
    pub(super) fn new(member: &Arc<Member>, stream: Box<dyn Stream>, waker: StreamWaker) -> RequireLeader {
        let (id, lost) = (member.ids.next(), Arc::new(AtomicBool::new(false)));
        let reported = Arc::clone(&lost);
        member.peering.leader_loss.listen(id, move || {
            reported.store(true, Ordering::Release);
            waker.wake();
        });
        RequireLeader { stream, member: Arc::clone(member), id, lost }
    }
}

impl Stream for RequireLeader {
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
        match self.lost.load(Ordering::Acquire) {
            true => out.finish(grpc::NO_LEADER),
            false => self.stream.wake(out),
        }
    }
}

impl Drop for RequireLeader {
    fn drop(&mut self) {
        self.member.peering.leader_loss.forget(self.id);
    }
}
