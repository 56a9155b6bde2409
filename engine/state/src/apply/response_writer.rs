//! Builds the response to an applied request.

use api::etcdserverpb::ResponseHeader;
use bytes::{Bytes, BytesMut};
use grpc::{Status, framing};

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

pub(super) struct ResponseWriter<'m> {
    /// The arena for responses.
    pub(super) buffer: &'m mut BytesMut,
    /// The ids and the term for every header.
    pub(super) header: ResponseHeader,
    pub(super) has_caller: bool,
}

impl ResponseWriter<'_> {
    pub(super) fn header(&self, revision: i64) -> ResponseHeader {
        ResponseHeader { revision, ..self.header }
    }

    pub(super) fn message(&mut self, message: &impl prost::Message) -> ApplyResult {
        ApplyResult::Done(self.has_caller.then(|| framing::encode(message, self.buffer)))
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
        framing::begin(self.buffer);
        body(Some(self.buffer))?;
        Ok(ApplyResult::Done(Some(framing::finish(self.buffer, 0))))
    }
}

/// The error that a caller gets for corrupt storage, if the member can still respond.
pub fn corruption_status(error: &engine::Error) -> Status {
    Status::new(grpc::Code::Internal, format!("etcdserver: storage is damaged: {error}"))
}
