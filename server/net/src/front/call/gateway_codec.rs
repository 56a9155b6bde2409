//! The interface through which the services define the JSON gateway.

use std::task::{Context, Poll};

use bytes::{Buf, Bytes, BytesMut};
use server_base::grpc::{Code, Status};

use super::PREFIX_BYTES;
use super::frame::{Frame, Pieces};
use super::http_message::HttpResponse;
use super::metadata::Metadata;
use super::method::Method;

pub(super) const NEEDS_WHOLE_MESSAGES: Status =
    Status::fixed(Code::ResourceExhausted, "etcdserver: response is too large for the gateway");

/// The RPC that a plain HTTP request maps to.
pub struct GatewayRpc {
    /// The called method.
    pub method: Method,
    /// The request headers.
    pub metadata: Metadata,
    /// The codec for the call's messages.
    pub form: Box<dyn GatewayCodec>,
    /// Additional response headers.
    pub headers: Vec<(&'static str, String)>,
}

/// Converts HTTP request bodies to protobuf messages, and protobuf messages to HTTP responses.
pub trait GatewayCodec {
    /// Decodes the next request from `input`. `all` is whether the body is complete. Returns `None` if more input is
    /// needed or, for a complete body, if no request is left. For a method with a single request, a complete body must
    /// yield a request or an error.
    fn request(&mut self, input: &mut BytesMut, all: bool) -> Result<Option<Bytes>, Status>;

    /// Encodes a response. In a stream, the first response supplies the head, and the bodies are concatenated.
    fn response(&mut self, message: &Frame) -> HttpResponse;

    /// Starts to encode a large response of `length` bytes, which follow through `response_piece`. Returns the
    /// head as `response` does, or `None` if the codec needs whole messages.
    fn response_head(&mut self, _length: usize) -> Option<HttpResponse> {
        None
    }

    /// Encodes the next bytes of that response, which can end anywhere.
    fn response_piece(&mut self, _piece: &[u8]) -> Result<Bytes, Status> {
        Err(NEEDS_WHOLE_MESSAGES)
    }

    /// Encodes the final status, which can be OK if the call sent no response. If the head was already sent, only the
    /// body is used.
    fn end(&mut self, status: &Status) -> HttpResponse;
}

/// The bytes that are converted at once, if the message was built as a whole.
pub(super) const PIECE_BYTES: usize = 256 << 10;

/// A large response on its way through the JSON gateway, which converts it one piece at a time.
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
        // A piece of a stream's message has no prefix.
        head.advance(PREFIX_BYTES.min(head.len()));
        LargeResponse { built: [head, tail], pieces, _frame: frame }
    }

    pub(super) fn is_complete(&self) -> bool {
        self.built.iter().all(Bytes::is_empty)
            && self.pieces.as_ref().is_none_or(|rest| rest.remaining() == 0)
    }

    /// The next piece, which is empty if the message is complete.
    pub(super) fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Result<Bytes, Status>> {
        if let Some(part) = self.built.iter_mut().find(|part| !part.is_empty()) {
            return Poll::Ready(Ok(part.split_to(part.len().min(PIECE_BYTES))));
        }
        let piece = self.pieces.as_mut().map_or(Poll::Ready(Ok(None)), |pieces| pieces.poll_next(cx));
        piece.map_ok(Option::unwrap_or_default)
    }
}
