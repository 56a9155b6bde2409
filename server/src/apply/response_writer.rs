//! Builds the response to an applied request.

use api::etcdserverpb::ResponseHeader;
use bytes::BytesMut;
use front::grpc::{Frame, Status};

use crate::kv::Failure;
use crate::wire::build;

/// The result of applying a request. There is a response frame only if a local caller waits.
pub(super) enum ApplyResult {
    Done(Option<Frame>),
    /// Applied, but the caller waits for the physical compaction to finish.
    AfterCompaction,
    /// Applied, but the response exceeds the maximum message size.
    TooLarge(Status),
}

pub(super) struct ResponseWriter<'m> {
    /// The arena for frames; empty between responses.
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
        ApplyResult::Done(self.has_caller.then(|| Frame::encode(message, self.buffer)))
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
        let frame = build(self.buffer, |out| body(Some(out)))?;
        Ok(ApplyResult::Done(Some(frame)))
    }
}

/// The error that a caller gets for corrupt storage, if the member can still respond.
pub(crate) fn corruption_status(error: &engine::Error) -> Status {
    Status::new(front::grpc::Code::Internal, format!("etcdserver: storage is damaged: {error}"))
}
