//! Pages over plain HTTP: which there are depends on the listener.

use front::http::{HttpAnswer, HttpOutcome, HttpRequest, Rpc};
use front::loops::Serves;

use super::debug;
use crate::config::HttpOptions;
use crate::gateway;
use crate::member::Member;
use crate::metrics::Metrics;
use std::sync::Arc;

/// Tag of the listeners for metrics.
pub(super) const METRICS_TAG: u16 = 2;

/// What a listener for metrics serves.
pub(crate) const METRICS: Serves = Serves::HTTP.tagged(METRICS_TAG);

/// A request to a listener for metrics: who may watch a member need not be able to use it.
pub(super) fn for_metrics_listener(member: &Arc<Member>, request: &HttpRequest) -> HttpOutcome {
    let top = request.path.split('/').nth(1).unwrap_or_default();
    match top {
        "metrics" | "health" | "livez" | "readyz" => serve_endpoint(member, request),
        _ => HttpAnswer::not_found().into(),
    }
}

/// The RPC of a request to a listener for clients, if it asks for one and may.
pub(super) fn rpc(member: &Member, browsers: &HttpOptions, head: &HttpRequest) -> Option<Rpc> {
    if !browsers.gateway
        || !gateway::is_gateway_path(&head.path)
        || rejection(member, browsers, head).is_some()
    {
        return None;
    }
    let rpc = gateway::rpc(head).ok()?;
    Some(Rpc { headers: cors(browsers, head), ..rpc })
}

/// Any other request to a listener for clients.
pub(super) fn for_clients(
    member: &Arc<Member>,
    browsers: &HttpOptions,
    request: &HttpRequest,
) -> HttpOutcome {
    if let Some(rejection) = rejection(member, browsers, request) {
        return rejection.into();
    }
    let outcome = match request.method.as_str() {
        "OPTIONS" => HttpAnswer { content_type: "".into(), ..HttpAnswer::text(200, "") }.into(),
        // As Go's server sends on who leaves out the last slash.
        _ if browsers.gateway && request.path == "/v3" => {
            let headers = vec![("Location", "/v3/".to_owned())];
            HttpAnswer { content_type: "".into(), headers, ..HttpAnswer::text(307, "") }.into()
        }
        _ if browsers.gateway && gateway::is_gateway_path(&request.path) => match gateway::rpc(request) {
            Err(rejection) => rejection.into(),
            Ok(_) => HttpAnswer::not_found().into(),
        },
        _ => serve_endpoint(member, request),
    };
    outcome.with_headers(cors(browsers, request))
}

/// Whom nothing is served here, whatever they ask for.
fn rejection(member: &Member, browsers: &HttpOptions, request: &HttpRequest) -> Option<HttpAnswer> {
    let text = if !request.secure {
        let host = host(request);
        if browsers.hosts.allows(&host) {
            return None;
        }
        tracing::warn!(host, "rejecting HTTP request to prevent DNS rebinding attacks");
        return Some(plain_error(421, &unknown_host(&host)));
    } else if request.common_name.is_some()
        && is_auth_enabled(member)
        && gateway::is_gateway_path(&request.path)
    {
        "CommonName of client sending a request against gateway will be ignored and not used as expected"
    } else {
        return None;
    };
    Some(plain_error(400, text))
}

/// Whether it matters who somebody is.
fn is_auth_enabled(member: &Member) -> bool {
    member.rights.policy().enabled
}

/// The name under which the member was asked.
fn host(request: &HttpRequest) -> String {
    let given = String::from_utf8_lossy(request.header("host").unwrap_or_default()).into_owned();
    // An address of IPv6 with a port stands in brackets.
    let split = match given.strip_prefix('[') {
        Some(rest) => rest.split_once("]:").map(|(host, _)| host.to_owned()),
        None => given.rsplit_once(':').map(|(host, _)| host.to_owned()).filter(|host| !host.contains(':')),
    };
    split.unwrap_or(given)
}

/// As etcd explains it to whoever uses a name that is not on the list.
fn unknown_host(host: &str) -> String {
    format!(
        "
etcd received your request, but the Host header was unrecognized.

To fix this, choose one of the following options:
- Enable TLS, then any HTTPS request will be allowed.
- Add the hostname you want to use to the whitelist in settings.
  - e.g. etcd --host-whitelist {}

This requirement has been added to help prevent \"DNS Rebinding\" attacks (CVE-2018-5702).
",
        text::quote(host.as_bytes())
    )
}

/// An error as Go's server writes it.
pub(super) fn plain_error(status: u16, text: &str) -> HttpAnswer {
    let mut response = HttpAnswer::text(status, format!("{text}\n"));
    response.headers.push(("X-Content-Type-Options", "nosniff".into()));
    response
}

/// What tells a browser whether the page of another site may read the answer.
fn cors(browsers: &HttpOptions, request: &HttpRequest) -> Vec<(&'static str, String)> {
    let origin = String::from_utf8_lossy(request.header("origin").unwrap_or_default());
    let allowed = match browsers.origins.allows_all() {
        true => "*".to_owned(),
        false if browsers.origins.allows(&origin) => origin.into_owned(),
        false => return Vec::new(),
    };
    vec![
        ("Access-Control-Allow-Methods", "POST, GET, OPTIONS, PUT, DELETE".into()),
        ("Access-Control-Allow-Origin", allowed),
        ("Access-Control-Allow-Headers", "accept, content-type, authorization".into()),
    ]
}

fn serve_endpoint(member: &Arc<Member>, request: &HttpRequest) -> HttpOutcome {
    match (request.path.as_str(), request.method.as_str()) {
        ("/metrics", "GET" | "HEAD") => {
            let mut response = HttpAnswer::text(200, member.metrics.render());
            response.content_type = Metrics::CONTENT_TYPE.into();
            response.into()
        }
        // It has the command line, and nobody says who asks.
        ("/debug/vars", _) if is_auth_enabled(member) => HttpAnswer::not_found().into(),
        ("/debug/vars", "GET") => HttpAnswer::json(debug::vars(member)).into(),
        ("/metrics" | "/debug/vars", _) => HttpAnswer::method_not_allowed().into(),
        _ => member.http(request),
    }
}
