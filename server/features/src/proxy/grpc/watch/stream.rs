//! A client's watch stream: passes requests to its session, and responses from its outbox.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::Waker;

use api::etcdserverpb::WatchRequest;
use bytes::Bytes;
use net::front::grpc::{self, Code, Status, Stream, StreamOut};
use prost::Message;

use super::outbox::{Next, Outbox};
use super::session::Command;
use crate::proxy::grpc::Context;
use crate::proxy::grpc::sessions::SessionHandle;

/// The most bytes of a stream's requests that wait for their turn.
const MAX_QUEUED_BYTES: usize = 16 << 20;
/// Every member accepts this size. A larger request could make a member end the stream that the clients share.
const MAX_REQUEST_BYTES: usize = 256 << 10;
/// What a queued request takes besides its bytes.
const REQUEST_OVERHEAD: usize = 256;

pub(in crate::proxy::grpc) struct WatchStream {
    context: Arc<Context>,
    session: SessionHandle<Command>,
    outbox: Arc<Outbox>,
}

impl WatchStream {
    pub(in crate::proxy::grpc) fn open(
        context: Arc<Context>,
        session: SessionHandle<Command>,
        waker: Waker,
    ) -> WatchStream {
        let outbox = Arc::new(Outbox::new(waker));
        session.send(Command::Open(session.client, Arc::clone(&outbox)));
        WatchStream { context, session, outbox }
    }

    fn request(&self, message: &[u8]) -> Result<(), Status> {
        self.context.upstream.check_size(message.len())?;
        if message.len() > MAX_REQUEST_BYTES {
            return Err(grpc::REQUEST_TOO_LARGE);
        }
        let bytes = message.len() + REQUEST_OVERHEAD;
        if self.outbox.queued_request_bytes.fetch_add(bytes, Relaxed) > MAX_QUEUED_BYTES {
            return Err(Status::fixed(Code::ResourceExhausted, "etcdserver: too many requests"));
        }
        let request = WatchRequest::decode(message).map_err(|error| Status::undecodable(&error))?;
        self.session.send(Command::Request(self.session.client, request, bytes));
        Ok(())
    }
}

impl Stream for WatchStream {
    fn message(&mut self, message: Bytes, out: &mut StreamOut<'_>) {
        if let Err(status) = self.request(&message) {
            out.finish(status);
        }
    }

    /// A member keeps sending after the client half-closes.
    fn half_closed(&mut self, _: &mut StreamOut<'_>) {}

    fn wake(&mut self, out: &mut StreamOut<'_>) {
        while out.ready() {
            match self.outbox.next() {
                Next::Frame(frame) => out.send(frame),
                Next::End(status) => return out.finish(status),
                Next::Drained => return self.session.send(Command::Drained(self.session.client)),
                Next::Empty => return,
            }
        }
    }
}

impl Drop for WatchStream {
    fn drop(&mut self) {
        self.session.send(Command::Close(self.session.client));
    }
}
