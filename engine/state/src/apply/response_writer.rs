//! Builds the response to an applied request.

use api::etcdserverpb::ResponseHeader;
use bytes::{Bytes, BytesMut};
use grpc::{Status, framing};

use super::Caller;
use crate::kv::Failure;

/// The result of applying a request.
pub enum ApplyResult {
    /// Applied. If a local caller waits, this is the response with gRPC's prefix (`grpc::framing`).
    Done(Option<Bytes>),
    /// Applied, but the caller waits for the physical compaction to finish.
    AfterCompaction,
    /// Applied, but the response exceeds the maximum message size.
    TooLarge(Status),
}

/// Encodes the response to one request, but only if a local caller waits for it.
pub(super) struct ResponseWriter<'m> {
    arena: &'m mut BytesMut,
    /// The ids and the term for every header.
    header: ResponseHeader,
    has_caller: bool,
}

impl<'m> ResponseWriter<'m> {
    pub(super) fn new(arena: &'m mut BytesMut, header: ResponseHeader, caller: Caller) -> ResponseWriter<'m> {
        ResponseWriter { arena, header, has_caller: caller.is_waiting() }
    }

    pub(super) fn has_caller(&self) -> bool {
        self.has_caller
    }

    pub(super) fn header(&self, revision: i64) -> ResponseHeader {
        ResponseHeader { revision, ..self.header }
    }

    pub(super) fn message(&mut self, message: &impl prost::Message) -> ApplyResult {
        let response = self.has_caller.then(|| framing::encode(message, self.arena));
        ApplyResult::Done(response)
    }

    /// Runs `body` and frames the message that it appends. `body` gets no buffer if no caller waits.
    pub(super) fn build(
        &mut self,
        body: impl FnOnce(Option<&mut BytesMut>) -> Result<(), Failure>,
    ) -> Result<ApplyResult, Failure> {
        if !self.has_caller {
            body(None)?;
            return Ok(ApplyResult::Done(None));
        }
        framing::begin(self.arena);
        body(Some(self.arena))?;
        let response = framing::finish(self.arena, 0);
        Ok(ApplyResult::Done(Some(response)))
    }
}

/// The error that a caller gets for corrupt storage, if the member can still respond.
pub fn corruption_status(error: &engine::Error) -> Status {
    Status::new(grpc::Code::Internal, format!("etcdserver: storage is damaged: {error}"))
}
