//! A large unary response on its way through the JSON gateway, which converts it one piece at a time.

use std::task::{Context, Poll};

use bytes::{Buf, Bytes};
use server_base::grpc::Status;

use super::PREFIX_BYTES;
use super::frame::Frame;
use super::pieces::Pieces;

/// The bytes that are converted in one turn of the loop, if the message was built as a whole.
pub(super) const PIECE_BYTES: usize = 256 << 10;

pub(super) struct LargeResponse {
    built: [Bytes; 2],
    pieces: Option<Box<Pieces>>,
    /// Keeps the reservation of `built`.
    _frame: Frame,
}

impl LargeResponse {
    pub(super) fn new(mut frame: Frame) -> LargeResponse {
        let pieces = frame.take_pieces();
        let (mut head, tail) = frame.clone().into_parts();
        head.advance(PREFIX_BYTES);
        LargeResponse { built: [head, tail], pieces, _frame: frame }
    }

    /// The next piece, or `None` once the message is complete.
    pub(super) fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<Bytes>, Status>> {
        if let Some(part) = self.built.iter_mut().find(|part| !part.is_empty()) {
            return Poll::Ready(Ok(Some(part.split_to(part.len().min(PIECE_BYTES)))));
        }
        self.pieces.as_mut().map_or(Poll::Ready(Ok(None)), |pieces| pieces.poll_next(cx))
    }
}
