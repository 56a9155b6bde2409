//! Plain HTTP on the client port: `/health`, `/version`, `/metrics` and what else is not gRPC.

use std::borrow::Cow;
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;

use super::frame::Frame;
use super::service::{CallId, Timeout};
use super::status::Status;

/// One request, head and body read.
#[derive(Clone, Debug, Default)]
pub struct HttpRequest {
    /// Names the request when it is answered later.
    pub id: CallId,
    /// For example `GET`. Whether it is allowed on the path is the service's business (`HttpResponse::method_not_allowed`).
    pub method: String,
    /// As sent, without the query, for example `/health`.
    pub path: String,
    /// What follows `?`, as sent; empty when there is none.
    pub query: String,
    /// Names in lower case, in the order they came.
    pub headers: Vec<(String, Bytes)>,
    /// Empty for most.
    pub body: Bytes,
    /// The tag of the listener it came through (`loops::Protocols::tag`).
    pub listener: u16,
    /// It came through TLS.
    pub secure: bool,
    /// The common name of the caller's certificate, as [`Call::common_name`](crate::grpc::Call::common_name).
    pub common_name: Option<Arc<str>>,
}

impl HttpRequest {
    /// The first header of that name (lower case).
    pub fn header(&self, name: &str) -> Option<&[u8]> {
        self.headers.iter().find(|(n, _)| n == name).map(|(_, value)| &value[..])
    }

    /// Whether a header names one of its values, whatever the case.
    pub(crate) fn says(&self, name: &str, word: &str) -> bool {
        let values = self.headers.iter().filter(|(known, _)| known == name);
        let mut words = values.flat_map(|(_, value)| value.split(|byte| *byte == b','));
        words.any(|given| given.trim_ascii().eq_ignore_ascii_case(word.as_bytes()))
    }

    /// Whether the client wants to go on with a websocket.
    pub fn is_websocket_upgrade(&self) -> bool {
        self.says("connection", "upgrade") && self.says("upgrade", "websocket")
    }

    /// The values of a query parameter, percent-decoded, in order.
    pub fn query_values(&self, name: &str) -> Vec<String> {
        let pairs = self.query.split('&').map(|pair| pair.split_once('=').unwrap_or((pair, "")));
        pairs.filter(|(key, _)| unescape(key) == name).map(|(_, value)| unescape(value)).collect()
    }
}

/// The answer to a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HttpResponse {
    /// For example 200.
    pub status: u16,
    /// The header `Content-Type`.
    pub content_type: Cow<'static, str>,
    /// Further headers; `Content-Length`, `Date` and `Connection` are written by the front end.
    pub headers: Vec<(&'static str, String)>,
    /// Left out of the answer to HEAD.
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

    /// Go's answer for a path that nobody serves.
    pub fn not_found() -> HttpResponse {
        let mut answer = HttpResponse::text(404, "404 page not found\n");
        answer.headers.push(("X-Content-Type-Options", "nosniff".into()));
        answer
    }

    /// etcd's answer for a method other than GET.
    pub fn method_not_allowed() -> HttpResponse {
        let mut answer = HttpResponse::text(405, "Method Not Allowed\n");
        answer.headers.push(("Allow", "GET".into()));
        answer.headers.push(("X-Content-Type-Options", "nosniff".into()));
        answer
    }
}

/// Makes a page of an answer.
pub type ResponseFn = Box<dyn FnOnce(Result<Frame, Status>) -> HttpResponse>;

/// What became of a request.
pub enum HttpOutcome {
    /// The answer.
    Ready(HttpResponse),
    /// The answer comes through `Completions` under the request's id, as that of a call; the function makes a page of it,
    /// on the loop.
    Pending(Timeout, ResponseFn),
}

impl HttpOutcome {
    /// The same with further headers, whenever it comes.
    pub fn with_headers(self, headers: Vec<(&'static str, String)>) -> HttpOutcome {
        let add = move |mut answer: HttpResponse| {
            answer.headers.extend(headers);
            answer
        };
        match self {
            HttpOutcome::Ready(answer) => HttpOutcome::Ready(add(answer)),
            HttpOutcome::Pending(patience, page) => {
                HttpOutcome::Pending(patience, Box::new(move |answer| add(page(answer))))
            }
        }
    }
}

impl From<HttpResponse> for HttpOutcome {
    fn from(answer: HttpResponse) -> HttpOutcome {
        HttpOutcome::Ready(answer)
    }
}

impl fmt::Debug for HttpOutcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            HttpOutcome::Ready(answer) => answer.fmt(f),
            HttpOutcome::Pending(patience, _) => patience.fmt(f),
        }
    }
}

/// Percent-decoding as of a query; what does not decode stays as it is.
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
