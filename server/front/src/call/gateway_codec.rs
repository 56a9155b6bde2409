//! RPCs that clients make over plain HTTP, with messages of another form than gRPC's.

use bytes::{Bytes, BytesMut};

use super::frame::Frame;
use super::http_message::HttpResponse;
use super::metadata::Metadata;
use super::method::Method;
use super::status::Status;

/// One RPC, as asked for by the head of a request.
pub struct GatewayRpc {
    /// Which.
    pub method: Method,
    /// What the client sent along.
    pub metadata: Metadata,
    /// What its messages look like.
    pub form: Box<dyn GatewayCodec>,
    /// Further headers of the answer.
    pub headers: Vec<(&'static str, String)>,
}

/// Turns what a client sends into messages, and messages into what it gets.
pub trait GatewayCodec {
    /// Takes the next request off `input`, of which `all` is there or more may follow. `None`: there is none yet, or, once
    /// all is there, no more. Whoever may ask only once has asked, whatever `input` holds.
    fn request(&mut self, input: &mut BytesMut, all: bool) -> Result<Option<Bytes>, Status>;

    /// What a response looks like. In a stream, the first one's head is that of all, and the bodies follow each other.
    fn response(&mut self, message: &Frame) -> HttpResponse;

    /// What a call looks like that ended with this status. It may be OK where there was no response; after one, only the body
    /// is sent.
    fn end(&mut self, status: &Status) -> HttpResponse;
}
