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

mod codec;
mod routes;

use std::borrow::Cow;

use net::front::grpc::{Code, Metadata, Method, Status};
use net::front::http::{GatewayRpc, HttpRequest, HttpResponse};

use codec::{Json, rejection_response};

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
