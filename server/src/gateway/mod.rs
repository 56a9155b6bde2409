//! The JSON gateway: every RPC but RangeStream as a POST below `/v3/`.
//!
//! ```text
//!   head of a request --rpc--> method (routes), metadata, form --> front end: the same services as for gRPC
//!   body              --form-> protobuf (json)                 --> ...
//!   answer            <-form-- protobuf                        <-- ...
//! ```
//!
//! There is no connection to the member itself in between, as etcd has one: the front end asks the services, and this part
//! only says what the messages look like.

mod form;
mod json;
mod routes;

use std::borrow::Cow;

use front::grpc::{Code, Metadata, Status};
use front::http::{HttpAnswer, HttpRequest, Rpc};

/// Where etcd's gateway was before it was stable.
const BETA_PREFIX: &str = "/v3beta/";

/// Whether a path belongs to the gateway.
pub(crate) fn is_gateway_path(path: &str) -> bool {
    path.starts_with("/v3/") || path.starts_with(BETA_PREFIX)
}

/// The RPC that a request asks for, or why it asks for none.
pub(crate) fn rpc(head: &HttpRequest) -> Result<Rpc, HttpAnswer> {
    let path = match head.path.strip_prefix(BETA_PREFIX) {
        Some(rest) => Cow::Owned(format!("/v3/{rest}")),
        None => Cow::Borrowed(head.path.as_str()),
    };
    let reject = |code, text| Err(form::rejection(&Status::fixed(code, text)));
    let Some(method) = routes::find(&path) else { return reject(Code::NotFound, "Not Found") };
    let from_websocket = head.is_for_websocket().then(|| from_websocket_upgrade(head));
    let head = from_websocket.as_ref().unwrap_or(head);
    if head.method != "POST" {
        return reject(Code::Unimplemented, "Method Not Allowed");
    }
    let metadata = Metadata::of_http(head).map_err(|status| form::rejection(&status))?;
    let form = form::Json::of(method).expect("every path's method has a schema");
    Ok(Rpc { method, metadata, form: Box::new(form), headers: Vec::new() })
}

/// What a websocket stands for. Browsers can't give it headers: a token comes as one of its protocols, or as a cookie.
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
