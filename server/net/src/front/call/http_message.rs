//! Requests and responses of plain HTTP endpoints, such as `/health`, `/version` and `/metrics`.

use std::borrow::Cow;
use std::fmt::{self, Write as _};
use std::future::poll_fn;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;
use std::time::{SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use chrono::{DateTime, Utc};
use server_base::grpc::Status;
use tokio::time::{Instant, timeout_at};

use super::event_loop::{EventLoop, Mailbox};
use super::frame::Frame;
use super::gateway_codec::GatewayRpc;
use super::service::{CallId, Timeout};
use crate::front::net::Origin;

/// A plain HTTP request.
#[derive(Clone, Debug, Default)]
pub struct HttpRequest {
    /// Identifies the request for a later completion.
    pub id: CallId,
    /// For example `GET`. The service checks whether it is allowed (`HttpResponse::method_not_allowed`).
    pub method: String,
    /// As sent, without the query, for example `/health`.
    pub path: String,
    /// The text after `?`, not decoded. Empty if there is none.
    pub query: String,
    /// In the order received, with lowercase names.
    pub headers: Vec<(String, Bytes)>,
    /// Whether an HTTP/1.1 client has written the name `Host` in lowercase.
    pub has_lowercase_host: bool,
    /// The decoded body.
    pub body: Bytes,
    /// The tag of the listener that accepted the connection (`loops::Protocols::tag`).
    pub listener: u16,
    /// Whether the connection uses TLS.
    pub secure: bool,
    /// The common name of the client certificate, as in [`Call::common_name`](crate::front::grpc::Call::common_name).
    pub common_name: Option<Arc<str>>,
}

impl HttpRequest {
    /// The first header of that name (lower case).
    pub fn header(&self, name: &str) -> Option<&[u8]> {
        self.headers.iter().find(|(n, _)| n == name).map(|(_, value)| &value[..])
    }

    /// Whether a comma-separated header contains `token`, ignoring case.
    pub(crate) fn has_header_token(&self, name: &str, token: &str) -> bool {
        let values = self.headers.iter().filter(|(known, _)| known == name);
        let mut tokens = values.flat_map(|(_, value)| value.split(|byte| *byte == b','));
        tokens.any(|given| given.trim_ascii().eq_ignore_ascii_case(token.as_bytes()))
    }

    /// Whether the client requests an upgrade to WebSocket.
    pub fn is_websocket_upgrade(&self) -> bool {
        self.has_header_token("connection", "upgrade") && self.has_header_token("upgrade", "websocket")
    }

    /// The values of a query parameter, percent-decoded, in order.
    pub fn query_values(&self, name: &str) -> Vec<String> {
        let pairs = self.query.split('&').map(|pair| pair.split_once('=').unwrap_or((pair, "")));
        pairs.filter(|(key, _)| unescape(key) == name).map(|(_, value)| unescape(value)).collect()
    }
}

/// The response to a plain HTTP request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HttpResponse {
    /// For example 200.
    pub status: u16,
    /// The header `Content-Type`.
    pub content_type: Cow<'static, str>,
    /// Additional headers. The front end writes `Content-Length`, `Date` and `Connection`.
    pub headers: Vec<(&'static str, String)>,
    /// Omitted in the response to HEAD.
    pub body: Bytes,
}

impl HttpResponse {
    /// Text with a status.
    pub fn text(status: u16, body: impl Into<Bytes>) -> HttpResponse {
        HttpResponse {
            status,
            content_type: "text/plain; charset=utf-8".into(),
            headers: Vec::new(),
            body: body.into(),
        }
    }

    /// JSON with status 200.
    pub fn json(body: impl Into<Bytes>) -> HttpResponse {
        HttpResponse { content_type: "application/json".into(), ..HttpResponse::text(200, body) }
    }

    /// Go's response for an unknown path.
    pub fn not_found() -> HttpResponse {
        let mut response = HttpResponse::text(404, "404 page not found\n");
        response.headers.push(("X-Content-Type-Options", "nosniff".into()));
        response
    }

    /// etcd's response for a method other than GET.
    pub fn method_not_allowed() -> HttpResponse {
        let mut response = HttpResponse::text(405, "Method Not Allowed\n");
        response.headers.push(("Allow", "GET".into()));
        response.headers.push(("X-Content-Type-Options", "nosniff".into()));
        response
    }
}

/// Converts the result of a completion to an HTTP response.
pub type ResponseFn = Box<dyn FnOnce(Result<Frame, Status>) -> HttpResponse>;

/// The result of `Services::http`.
pub enum HttpOutcome {
    /// The response.
    Ready(HttpResponse),
    /// A result follows through `Completions` under the request's id. The function converts it on the loop's thread.
    Pending(Timeout, ResponseFn),
}

impl HttpOutcome {
    /// Adds headers to the response, whether it is ready or pending.
    pub fn with_headers(self, headers: Vec<(&'static str, String)>) -> HttpOutcome {
        let add = move |mut response: HttpResponse| {
            response.headers.extend(headers);
            response
        };
        match self {
            HttpOutcome::Ready(response) => HttpOutcome::Ready(add(response)),
            HttpOutcome::Pending(timeout, into_response) => {
                HttpOutcome::Pending(timeout, Box::new(move |result| add(into_response(result))))
            }
        }
    }
}

impl From<HttpResponse> for HttpOutcome {
    fn from(response: HttpResponse) -> HttpOutcome {
        HttpOutcome::Ready(response)
    }
}

impl fmt::Debug for HttpOutcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            HttpOutcome::Ready(response) => response.fmt(f),
            HttpOutcome::Pending(timeout, _) => timeout.fmt(f),
        }
    }
}

/// Percent-decodes a query component. Invalid escapes stay unchanged.
fn unescape(text: &str) -> String {
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text.as_bytes();
    while let Some((&first, after)) = rest.split_first() {
        let hex = |at: usize| after.get(at).and_then(|&digit| char::from(digit).to_digit(16));
        rest = after;
        match (first, hex(0), hex(1)) {
            (b'%', Some(high), Some(low)) => {
                bytes.push((high * 16 + low) as u8);
                rest = &after[2..];
            }
            (b'+', _, _) => bytes.push(b' '),
            _ => bytes.push(first),
        }
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

/// The format of the `Date` header, for example `Sun, 06 Nov 1994 08:49:37 GMT`.
pub(crate) fn http_date(time: SystemTime) -> String {
    DateTime::<Utc>::from(time.max(UNIX_EPOCH)).format("%a, %d %b %Y %H:%M:%S GMT").to_string()
}

/// Redirects a path with empty, `.` or `..` segments to its clean form, as Go's HTTP server does. Clients send such
/// paths when their base URL ends with a slash.
impl HttpRequest {
    /// The redirect to the clean form of the path. `None` if the path is clean.
    pub fn redirect_to_clean_path(&self) -> Option<HttpResponse> {
        let clean = clean(self.path.strip_prefix('/')?);
        (clean != self.path).then(|| self.redirect(&clean))
    }

    /// A redirect to another path on this server, which keeps the method, the body and the query.
    pub fn redirect(&self, path: &str) -> HttpResponse {
        let mut location = escape(path);
        if !self.query.is_empty() {
            location = format!("{location}?{}", escape(&self.query));
        }
        let is_read = matches!(self.method.as_str(), "GET" | "HEAD");
        let link = location.replace('&', "&amp;").replace('\'', "&#39;");
        let body =
            if is_read { format!("<a href=\"{link}\">Temporary Redirect</a>.\n\n") } else { String::new() };
        HttpResponse {
            content_type: if is_read { "text/html; charset=utf-8" } else { "" }.into(),
            headers: vec![("Location", location)],
            ..HttpResponse::text(307, body)
        }
    }
}

/// `relative` is the path without its first slash. A trailing slash is kept.
fn clean(relative: &str) -> String {
    let mut segments = Vec::new();
    for segment in relative.split('/') {
        match segment {
            "" | "." => {}
            ".." => _ = segments.pop(),
            _ => segments.push(segment),
        }
    }
    if relative.ends_with('/') {
        segments.push("");
    }
    format!("/{}", segments.join("/"))
}

/// Percent-encodes bytes that are not allowed in a URL. A browser would read `/\host` as the address of another server.
fn escape(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for byte in text.bytes() {
        if byte.is_ascii_graphic() && !b"\\\"<>".contains(&byte) {
            escaped.push(char::from(byte));
        } else {
            let _ = write!(escaped, "%{byte:02X}");
        }
    }
    escaped
}

/// Passes plain HTTP requests to the services and waits for their completions, for HTTP/1.1 and HTTP/2.
///
/// A mailbox and the client's origin, for one plain HTTP request at a time.
pub(crate) struct HttpContext {
    pub(crate) event_loop: Rc<EventLoop>,
    pub(crate) mailbox: Rc<Mailbox>,
    pub(crate) origin: Origin,
}

impl HttpContext {
    pub(crate) fn new(event_loop: Rc<EventLoop>, origin: Origin) -> HttpContext {
        HttpContext { mailbox: event_loop.register(&origin), event_loop, origin }
    }

    pub(super) fn next_id(&self) -> CallId {
        let generation = self.event_loop.next_generation();
        CallId { loop_id: self.event_loop.id, connection: self.mailbox.index, stream_index: 0, generation }
    }

    /// With `None` the request goes to `handle`.
    pub(crate) fn rpc(&self, head: &HttpRequest) -> Option<GatewayRpc> {
        let services = &self.event_loop.services;
        services.reject_page(head).is_none().then(|| services.rpc(head))?
    }

    pub(crate) async fn handle(&self, mut request: HttpRequest) -> HttpResponse {
        if let Some(rejection) = self.event_loop.services.reject_page(&request) {
            return rejection;
        }
        let id = self.next_id();
        request.id = id;
        match self.event_loop.services.http(request) {
            HttpOutcome::Ready(response) => response,
            HttpOutcome::Pending(timeout, into_response) => {
                let result = timeout_at(Instant::now() + timeout.limit, self.completion(id)).await;
                into_response(result.unwrap_or(Err(timeout.late)))
            }
        }
    }

    /// Waits for the completion of `id`. Drops late completions of earlier requests.
    async fn completion(&self, id: CallId) -> Result<Frame, Status> {
        poll_fn(|cx| {
            self.mailbox.waker.wait(cx.waker());
            let mut arrived = self.mailbox.completions.borrow_mut();
            match arrived.drain(..).find(|(completed_id, _)| *completed_id == id) {
                Some((_, result)) => Poll::Ready(result),
                None => Poll::Pending,
            }
        })
        .await
    }
}

impl Drop for HttpContext {
    fn drop(&mut self) {
        self.event_loop.unregister(&self.mailbox);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn query_values_are_decoded_and_keep_their_order() {
        let query = "exclude=NOSPACE&serializable=true&exclude=a%20b%2&x&exclude".to_string();
        let request = HttpRequest { query, ..HttpRequest::default() };
        assert_eq!(request.query_values("exclude"), ["NOSPACE", "a b%2", ""]);
        assert_eq!(request.query_values("serializable"), ["true"]);
        assert!(request.query_values("none").is_empty());
    }

    #[test]
    fn formats_dates() {
        let cases = [
            (0, "Thu, 01 Jan 1970 00:00:00 GMT"),
            (784_111_777, "Sun, 06 Nov 1994 08:49:37 GMT"),
            (951_782_400, "Tue, 29 Feb 2000 00:00:00 GMT"),
            (4_107_542_399, "Sun, 28 Feb 2100 23:59:59 GMT"),
        ];
        for (seconds, expected) in cases {
            assert_eq!(http_date(UNIX_EPOCH + Duration::from_secs(seconds)), expected);
        }
    }

    #[test]
    fn only_an_unclean_path_is_redirected() {
        for (path, query, expected) in [
            ("/", "", None),
            ("*", "", None),
            ("/v3/kv/range/", "", None),
            ("/a..b/.c", "", None),
            ("//", "", Some("/")),
            ("//v3//kv/range", "", Some("/v3/kv/range")),
            ("/v3/kv//", "", Some("/v3/kv/")),
            ("/../a/./b/../health", "exclude=NOSPACE", Some("/a/health?exclude=NOSPACE")),
            ("/health/.", "", Some("/health")),
            ("//\\example.org/\u{e9}", "<", Some("/%5Cexample.org/%C3%A9?%3C")),
        ] {
            let request = HttpRequest { path: path.into(), query: query.into(), ..HttpRequest::default() };
            let response = request.redirect_to_clean_path();
            let location = response.as_ref().map(|response| response.headers[0].1.as_str());
            assert_eq!(location, expected, "{path}");
        }
    }
}
