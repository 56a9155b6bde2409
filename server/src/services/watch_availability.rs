//! Ends the watch streams of a member that cannot keep up, so that their clients resume on another member.

use std::sync::Arc;

use bytes::Bytes;
use front::grpc::{Frame, Status, Stream, StreamOut, StreamWaker};

use crate::member::Member;

pub(super) struct WhileAvailable {
    stream: Box<dyn Stream>,
    member: Arc<Member>,
    id: u64,
    requires_leader: bool,
}

impl WhileAvailable {
    /// Fails if the member already ends such streams.
    pub(super) fn open(
        member: &Arc<Member>,
        stream: Box<dyn Stream>,
        waker: StreamWaker,
        requires_leader: bool,
    ) -> Result<WhileAvailable, Status> {
        let opened =
            WhileAvailable { stream, member: Arc::clone(member), id: member.ids.next(), requires_leader };
        // Listen before the check, so that no change is missed.
        member.peering.availability.listen(opened.id, waker);
        member.watch_rejection(requires_leader).map_or(Ok(opened), Err)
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
        match self.member.watch_rejection(self.requires_leader) {
            Some(status) => out.finish(status),
            None => self.stream.wake(out),
        }
    }
}

impl Drop for WhileAvailable {
    fn drop(&mut self) {
        self.member.peering.availability.forget(self.id);
    }
}
