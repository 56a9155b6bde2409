//! A unary response whose length is known before its bytes are. The transport asks for the bytes when it can send them.

use std::fmt;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use server_base::grpc::{Code, Status};

const WRONG_LENGTH: Status = Status::fixed(Code::Internal, "etcdserver: response has the wrong length");

/// Supplies the message of [`Frame::in_pieces`](super::Frame::in_pieces). It is dropped when the call ends.
pub trait PieceSource: Send + Sync {
    /// The next bytes of the message, never empty. Runs on an event loop and must not block. It is not called after the
    /// last byte or an error. An error ends the call.
    fn poll_next(&self, cx: &mut Context<'_>) -> Poll<Result<Bytes, Status>>;
}

/// The part of a message that its source has not supplied yet.
#[derive(Clone)]
pub(crate) struct Pieces {
    source: Arc<dyn PieceSource>,
    remaining: usize,
    pub(super) outline: Bytes,
}

impl Pieces {
    pub(super) fn new(length: usize, source: Arc<dyn PieceSource>) -> Pieces {
        Pieces { source, remaining: length, outline: Bytes::new() }
    }

    pub(crate) fn remaining(&self) -> usize {
        self.remaining
    }

    /// The next piece, or `None` once the message is complete.
    pub(crate) fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<Bytes>, Status>> {
        if self.remaining == 0 {
            return Poll::Ready(Ok(None));
        }
        let piece = ready!(self.source.poll_next(cx))?;
        if piece.is_empty() || piece.len() > self.remaining {
            return Poll::Ready(Err(WRONG_LENGTH));
        }
        self.remaining -= piece.len();
        Poll::Ready(Ok(Some(piece)))
    }
}

impl fmt::Debug for Pieces {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pieces").field("remaining", &self.remaining).finish_non_exhaustive()
    }
}
