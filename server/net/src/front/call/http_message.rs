//! Requests and responses of plain HTTP endpoints, such as `/health`, `/version` and `/metrics`.

use std::borrow::Cow;
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use server_base::grpc::Status;

use super::frame::Frame;
use super::service::{CallId, Timeout};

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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn query_values_are_decoded_and_keep_their_order() {
        let query = "exclude=NOSPACE&serializable=true&exclude=a%20b%2&x&exclude".to_string();
        let request = HttpRequest { query, ..HttpRequest::default() };
        assert_eq!(request.query_values("exclude"), ["NOSPACE", "a b%2", ""]);
        assert_eq!(request.query_values("serializable"), ["true"]);
        assert!(request.query_values("none").is_empty());
    }
}
