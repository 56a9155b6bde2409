//! The JSON gateway: every RPC except RangeStream as a POST under `/v3/`.
//!
//! ```text
//!   request head  --rpc----> method (routes), metadata, codec --> front end: the same services as for gRPC
//!   request body  --codec--> protobuf (protojson)             --> ...
//!   response      <--codec-- protobuf                         <-- ...
//! ```
//!
//! Unlike etcd's gateway, it makes no gRPC connection to the member. The front end calls the services directly, and
//! this module only converts the messages.

mod routes;

use std::borrow::Cow;

use api::schema::{CALLS, Call};
use bytes::{Bytes, BytesMut};
use net::front::grpc::{Code, Frame, Kind, Metadata, Method, Status};
use net::front::http::{GatewayCodec, GatewayRpc, HttpRequest, HttpResponse};
use server_base::protojson::{self, PieceWriter, Values, append_text, escape_for_html};

/// The gateway's path prefix before it became stable.
const BETA_PREFIX: &str = "/v3beta/";

/// The path prefix of Graven's own methods.
const ADMIN_PREFIX: &str = "/v3/graven/";

pub(crate) fn is_gateway_path(path: &str) -> bool {
    path.starts_with("/v3/") || path.starts_with(BETA_PREFIX)
}

/// The path of each route.
#[cfg(test)]
pub(crate) fn paths() -> impl Iterator<Item = String> {
    let own = server_base::admin_api::calls()
        .iter()
        .map(|call| call.path.replace("/gravenpb.", ADMIN_PREFIX).to_lowercase());
    routes::ROUTES.iter().map(|(path, _)| (*path).to_owned()).chain(own)
}

/// Maps a request to its RPC, or to an error response.
pub(crate) fn rpc(head: &HttpRequest) -> Result<GatewayRpc, HttpResponse> {
    let path = match head.path.strip_prefix(BETA_PREFIX) {
        Some(rest) => Cow::Owned(format!("/v3/{rest}")),
        None => Cow::Borrowed(head.path.as_str()),
    };
    let reject = |code, text| Err(rejection_response(&Status::fixed(code, text)));
    let admin = routes::find_admin(&path);
    let Some(method) = routes::find(&path).or(admin.map(|_| Method::EXTENSION)) else {
        return reject(Code::NotFound, "Not Found");
    };
    let from_websocket = head.is_websocket_upgrade().then(|| from_websocket_upgrade(head));
    let head = from_websocket.as_ref().unwrap_or(head);
    if head.method != "POST" {
        return reject(Code::Unimplemented, "Method Not Allowed");
    }
    let metadata = Metadata::from_http(head).map_err(|status| rejection_response(&status))?;
    let (metadata, form) = match admin {
        Some(call) => (metadata.with_extension(call.path), Json::new(call, method.kind())),
        None => (metadata, Json::of(method).expect("every path's method has a schema")),
    };
    Ok(GatewayRpc { method, metadata, form: Box::new(form), headers: Vec::new() })
}

/// The request that a websocket upgrade stands for. Browsers cannot set its headers, so the token comes as a
/// subprotocol or a cookie.
fn from_websocket_upgrade(head: &HttpRequest) -> HttpRequest {
    let protocol =
        head.header("sec-websocket-protocol").and_then(|offered| std::str::from_utf8(offered).ok());
    let offered =
        protocol.and_then(|offered| offered.split_once("Bearer,")).map(|(_, token)| token.trim_matches(' '));
    let cookies = head.headers.iter().filter(|(name, _)| name == "cookie");
    let mut cookies =
        cookies.filter_map(|(_, value)| std::str::from_utf8(value).ok()).flat_map(|all| all.split(';'));
    let cookie = cookies.find_map(|cookie| cookie.trim().strip_prefix("token="));
    let token =
        cookie.or(offered).map(|token| ("authorization".to_owned(), format!("Bearer {token}").into()));
    HttpRequest { method: "POST".into(), headers: token.into_iter().collect(), ..HttpRequest::default() }
}

// Converts the messages and the final status of an RPC to JSON, by the rules of grpc-gateway.

const UNDECODABLE: Status = Status::fixed(Code::Internal, "etcdserver: an answer that is none");

struct Json {
    call: &'static Call,
    kind: Kind,
    values: Values,
    /// The request was invalid JSON, and never reached a service.
    rejected: bool,
    /// Set while a large response is converted, with the bytes that are still to come.
    pieces: Option<(PieceWriter, usize)>,
}

impl Json {
    fn of(method: Method) -> Option<Json> {
        let call = CALLS.iter().find(|call| call.path == method.path())?;
        Some(Json::new(call, method.kind()))
    }

    fn new(call: &'static Call, kind: Kind) -> Json {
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
fn rejection_response(status: &Status) -> HttpResponse {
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
