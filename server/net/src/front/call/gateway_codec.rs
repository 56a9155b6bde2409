//! The interface through which the services define the JSON gateway.

use bytes::{Bytes, BytesMut};
use server_base::grpc::{Code, Status};

use super::frame::Frame;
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

    /// Starts to encode a large unary response of `length` bytes, which follow through `response_piece`. Returns the
    /// head, or `None` if the codec needs whole messages.
    fn response_head(&mut self, length: usize) -> Option<HttpResponse> {
        let _ = length;
        None
    }

    /// Encodes the next bytes of that response, which can end anywhere.
    fn response_piece(&mut self, piece: &[u8]) -> Result<Bytes, Status> {
        let _ = piece;
        Err(NEEDS_WHOLE_MESSAGES)
    }

    /// Encodes the final status, which can be OK if the call sent no response. If the head was already sent, only the
    /// body is used.
    fn end(&mut self, status: &Status) -> HttpResponse;
}
