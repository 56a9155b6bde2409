//! Converts the messages and the final status of an RPC to JSON, by the rules of grpc-gateway.

use api::schema::{CALLS, Call};
use bytes::{Bytes, BytesMut};
use net::front::grpc::{Code, Frame, Kind, Method, Status};
use net::front::http::{GatewayCodec, HttpResponse};
use server_base::protojson::{self, PieceWriter, Values, append_text, escape_for_html};

const UNDECODABLE: Status = Status::fixed(Code::Internal, "etcdserver: an answer that is none");

pub(super) struct Json {
    call: &'static Call,
    kind: Kind,
    values: Values,
    /// The request was invalid JSON, and never reached a service.
    rejected: bool,
    /// Set while a large response is converted, with the bytes that are still to come.
    pieces: Option<(PieceWriter, usize)>,
}

impl Json {
    pub(super) fn of(method: Method) -> Option<Json> {
        let call = CALLS.iter().find(|call| call.path == method.path())?;
        Some(Json::new(call, method.kind()))
    }

    pub(super) fn new(call: &'static Call, kind: Kind) -> Json {
        Json { call, kind, values: Values::default(), rejected: false, pieces: None }
    }

    /// Each message of a stream is a line, with an object around it.
    fn prefix(&self) -> String {
        if self.kind.is_stream() { "{\"result\":".to_owned() } else { String::new() }
    }

    fn suffix(&self) -> &'static str {
        if self.kind.is_stream() { "}\n" } else { "" }
    }

    fn escape(&self, text: String) -> String {
        if self.kind.is_stream() { escape_for_html(text) } else { text }
    }

    fn next(&mut self, input: &mut BytesMut, all: bool) -> Result<Option<Bytes>, String> {
        let is_single_request = self.kind != Kind::BidiStream;
        if is_single_request && !all {
            // Input after the first value is ignored, but the body must be complete before the call starts.
            return Ok(None);
        }
        match self.values.next(input, all)? {
            Some(value) => protojson::read(&value, self.call.request).map(|message| Some(message.into())),
            None => Ok(is_single_request.then(Bytes::new)),
        }
    }
}

impl GatewayCodec for Json {
    fn request(&mut self, input: &mut BytesMut, all: bool) -> Result<Option<Bytes>, Status> {
        self.next(input, all).map_err(|text| {
            self.rejected = true;
            Status::new(Code::InvalidArgument, text)
        })
    }

    fn response(&mut self, message: &Frame) -> HttpResponse {
        let mut text = self.prefix();
        if protojson::write(&message.message(), self.call.response, &mut text).is_none() {
            return rejection_response(&UNDECODABLE);
        }
        success(self.escape(text) + self.suffix())
    }

    fn response_head(&mut self, length: usize) -> Option<HttpResponse> {
        let mut text = self.prefix();
        self.pieces = Some((PieceWriter::new(self.call.response, length, &mut text), length));
        Some(success(text))
    }

    fn response_piece(&mut self, piece: &[u8]) -> Result<Bytes, Status> {
        let (mut writer, remaining) = self.pieces.take().ok_or(UNDECODABLE)?;
        let mut text = String::with_capacity(piece.len() / 2 * 3);
        writer.write(piece, &mut text).ok_or(UNDECODABLE)?;
        let mut text = self.escape(text);
        match remaining.saturating_sub(piece.len()) {
            0 => text += self.suffix(),
            remaining => self.pieces = Some((writer, remaining)),
        }
        Ok(text.into())
    }

    fn end(&mut self, status: &Status) -> HttpResponse {
        if status.code == Code::Ok {
            return HttpResponse { content_type: "".into(), ..HttpResponse::json("") };
        }
        if !self.kind.is_stream() || self.rejected {
            return rejection_response(status);
        }
        let text = format!("{{\"error\":{}}}\n", escape_for_html(status_text(status)));
        HttpResponse { status: http_status(status.code), ..HttpResponse::json(text) }
    }
}

fn success(text: String) -> HttpResponse {
    let mut response = HttpResponse::json(text);
    response.headers.push(("Grpc-Metadata-Content-Type", "application/grpc".into()));
    response
}

/// The HTTP response for a call that fails without a message.
pub(super) fn rejection_response(status: &Status) -> HttpResponse {
    let mut response =
        HttpResponse { status: http_status(status.code), ..HttpResponse::json(status_text(status)) };
    if status.code == Code::Unauthenticated {
        response.headers.push(("Www-Authenticate", status.message.to_string()));
    }
    response
}

fn status_text(status: &Status) -> String {
    let mut text = format!("{{\"code\":{},\"message\":", status.code as u8);
    append_text(&status.message, &mut text);
    text.push('}');
    text
}

fn http_status(code: Code) -> u16 {
    match code {
        Code::Ok => 200,
        Code::Canceled => 499,
        Code::InvalidArgument | Code::OutOfRange | Code::FailedPrecondition => 400,
        Code::DeadlineExceeded => 504,
        Code::NotFound => 404,
        Code::AlreadyExists | Code::Aborted => 409,
        Code::PermissionDenied => 403,
        Code::Unauthenticated => 401,
        Code::ResourceExhausted => 429,
        Code::Unimplemented => 501,
        Code::Unavailable => 503,
        Code::Unknown | Code::Internal | Code::DataLoss => 500,
    }
}
