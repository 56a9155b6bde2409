//! The plain HTTP endpoints of the client and metrics listeners.

use std::borrow::Cow;
use std::sync::Arc;

use features::console::{UNKNOWN_HOST_ADVICE, security_headers};
use net::front::http::{ForeignPage, GatewayRpc, HttpOutcome, HttpRequest, HttpResponse};
use net::front::loops::Protocols;
use serde_json::json;

use super::access_table::{Page, Visitors};
use super::{Router, probes};
use crate::config::{HttpOptions, redacted_command_line};
use crate::metrics::Metrics;
use crate::{Member, descriptors, gateway};

pub(super) const METRICS_TAG: u16 = 2;

pub(crate) const METRICS: Protocols = Protocols::HTTP.tagged(METRICS_TAG);

/// Handles a request on a metrics listener, which serves only metrics and health.
pub(super) fn for_metrics_listener(member: &Arc<Member>, page: Page, request: &HttpRequest) -> HttpOutcome {
    if let Some(redirect) = request.redirect_to_clean_path() {
        return redirect.into();
    }
    if page.visitors() != Visitors::OfBothPorts {
        return HttpResponse::not_found().into();
    }
    match page.check_state(member) {
        Ok(()) => serve_endpoint(member, page, request),
        Err(status) => plain_text(503, &status.message).into(),
    }
}

/// The RPC that a gateway request maps to, if it is allowed.
pub(super) fn rpc(options: &HttpOptions, head: &HttpRequest) -> Option<GatewayRpc> {
    if !options.gateway || !gateway::is_gateway_path(&head.path) || rejection(options, head).is_some() {
        return None;
    }
    let mut rpc = gateway::rpc(head).ok()?;
    // A browser presents its user's certificate for any page, so `--cors '*'` does not lend it to them all.
    if options.own_names.check_if_browser(head).is_ok() || options.origins.lists(&origin(head)) {
        rpc.metadata.trust_certificate();
    }
    Some(GatewayRpc { headers: cors(options, head), ..rpc })
}

fn origin(request: &HttpRequest) -> Cow<'_, str> {
    String::from_utf8_lossy(request.header("origin").unwrap_or_default())
}

/// Handles any other request on a client listener.
pub(super) fn for_clients(
    member: &Arc<Member>,
    options: &HttpOptions,
    page: Page,
    request: &HttpRequest,
) -> HttpOutcome {
    if let Some(rejection) = rejection(options, request) {
        return rejection.into();
    }
    let outcome = match request.method.as_str() {
        "OPTIONS" => HttpResponse { content_type: "".into(), ..HttpResponse::text(200, "") }.into(),
        _ if let Some(redirect) = request.redirect_to_clean_path() => redirect.into(),
        // Go's HTTP server redirects a path without its trailing slash.
        _ if options.gateway && request.path == "/v3" => request.redirect("/v3/").into(),
        _ if options.gateway && gateway::is_gateway_path(&request.path) => match gateway::rpc(request) {
            Err(rejection) => rejection.into(),
            Ok(_) => HttpResponse::not_found().into(),
        },
        _ => serve_endpoint(member, page, request),
    };
    outcome.with_headers(cors(options, request))
}

/// Rejects a request without TLS whose host is not on the whitelist.
pub(super) fn rejection(options: &HttpOptions, request: &HttpRequest) -> Option<HttpResponse> {
    let host = (!request.secure).then(|| host(request)).filter(|host| !options.allows_host(host))?;
    tracing::warn!(host, "rejecting HTTP request to prevent DNS rebinding attacks");
    Some(plain_text(421, &unknown_host(&host)))
}

fn host(request: &HttpRequest) -> String {
    let given = String::from_utf8_lossy(request.header("host").unwrap_or_default()).into_owned();
    // An IPv6 address with a port is in brackets.
    let split = match given.strip_prefix('[') {
        Some(rest) => rest.split_once("]:").map(|(host, _)| host.to_owned()),
        None => given.rsplit_once(':').map(|(host, _)| host.to_owned()).filter(|host| !host.contains(':')),
    };
    split.unwrap_or(given)
}

/// etcd's message for a host that is not on the whitelist.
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
        base::text::quote(host.as_bytes())
    )
}

/// A line of text, as Go's HTTP server writes an error.
pub(super) fn plain_text(status: u16, text: &str) -> HttpResponse {
    let mut response = HttpResponse::text(status, format!("{text}\n"));
    response.headers.push(("X-Content-Type-Options", "nosniff".into()));
    response
}

fn cors(options: &HttpOptions, request: &HttpRequest) -> Vec<(&'static str, String)> {
    let allowed = match options.origins.has_all() {
        true => "*".to_owned(),
        false if options.origins.lists(&origin(request)) => origin(request).into_owned(),
        false => return Vec::new(),
    };
    vec![
        ("Access-Control-Allow-Methods", "POST, GET, OPTIONS, PUT, DELETE".into()),
        ("Access-Control-Allow-Origin", allowed),
        ("Access-Control-Allow-Headers", "accept, content-type, authorization".into()),
    ]
}

fn serve_endpoint(member: &Arc<Member>, page: Page, request: &HttpRequest) -> HttpOutcome {
    if page.visitors() == Visitors::WithoutAuth && member.authorizer().policy().enabled {
        return HttpResponse::not_found().into();
    }
    match (page, request.path.as_str(), request.method.as_str()) {
        (Page::Metrics, "/metrics", "GET" | "HEAD") => {
            let mut response = HttpResponse::text(200, member.metrics().render());
            response.content_type = Metrics::CONTENT_TYPE.into();
            response.into()
        }
        (Page::DebugVars, "/debug/vars", "GET") => HttpResponse::json(debug_vars(member)).into(),
        (Page::Metrics, "/metrics", _) | (Page::DebugVars, "/debug/vars", _) => {
            HttpResponse::method_not_allowed().into()
        }
        (Page::Probe | Page::Version, ..) => probes::respond(member, request),
        (Page::Metrics | Page::DebugVars | Page::Console | Page::Gateway | Page::Unknown, path, _) => {
            member.metrics().statistics.record_unknown_path(path);
            HttpResponse::not_found().into()
        }
    }
}

/// The `/debug/vars` endpoint.
///
/// etcd's variables, except Go's memory statistics.
fn debug_vars(member: &Member) -> String {
    let status = &member.status;
    let hex = |id: u64| format!("{id:x}");
    let (id, commit) = (hex(member.member_id()), status.commit());
    let state = if status.is_leader() { "StateLeader" } else { "StateFollower" };
    // Only a leader reports progress. It has voted for itself, and only its own progress is shown, at the commit index.
    let (vote, progress) = match status.is_leader() {
        true => (&*id, json!({ &id: { "match": commit, "next": commit + 1, "state": "StateReplicate" } })),
        false => ("0", json!({})),
    };
    let raft = json!({
        "id": id,
        "term": status.term(),
        "vote": vote,
        "commit": commit,
        "lead": hex(status.leader()),
        "raftState": state,
        "applied": status.applied(),
        "progress": progress,
        "leadtransferee": "0",
    });
    let words = std::env::args_os().map(|word| word.to_string_lossy().into_owned());
    format!(
        "{{\n\"cmdline\": {},\n\"file_descriptor_limit\": {},\n\"raft.status\": {raft}\n}}\n",
        json!(redacted_command_line(words)),
        descriptors::limit().unwrap_or(u64::MAX)
    )
}

impl Router {
    /// Rejects a browser's request for a page to which `--cors` gives no access, on the client and metrics listeners.
    pub(super) fn page_rejection(&self, head: &HttpRequest) -> Option<HttpResponse> {
        let HttpOptions { origins, own_names, .. } = &*self.http_options;
        let page = own_names.check_if_browser(head).err()?;
        // The console makes the same checks, and adds its headers to the rejection.
        let is_for_console =
            head.listener != METRICS_TAG && self.console.as_ref().is_some_and(|site| site.owns(&head.path));
        if is_for_console || origins.has_all() || origins.lists(&origin(head)) {
            return None;
        }
        Some(page.response_with(match page {
            ForeignPage::UnknownHost => UNKNOWN_HOST_ADVICE,
            ForeignPage::OtherSite => "To give a page access, add its origin to --cors.",
        }))
    }
}

/// The console on the client port. Its calls are those of the JSON gateway, so they are admitted like all others.
impl Router {
    /// The RPC that a call of the console's page maps to, if it is allowed.
    pub(super) fn console_rpc(&self, head: &HttpRequest) -> Option<GatewayRpc> {
        let path = self.console.as_ref()?.gateway_path(head)?;
        if rejection(&self.http_options, head).is_some() {
            return None;
        }
        let mut rpc = gateway::rpc(&HttpRequest { path: path.to_owned(), ..head.clone() }).ok()?;
        // `gateway_path` has made sure that no page of another site sent the request.
        rpc.metadata.trust_certificate();
        rpc.metadata.from_console = true;
        Some(GatewayRpc { headers: security_headers(), ..rpc })
    }

    /// The response to any other request for a path of the console. `--cors` does not apply to it.
    pub(super) fn console_response(&self, request: &HttpRequest) -> Option<HttpResponse> {
        let site = self.console.as_ref().filter(|site| site.owns(&request.path))?;
        Some(rejection(&self.http_options, request).unwrap_or_else(|| site.respond(request)))
    }
}
