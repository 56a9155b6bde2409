//! One HTTP/1.1 connection. Requests are served in order, and may be pipelined.

use std::io;
use std::rc::Rc;
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::Instant;

use super::gateway::Http1Gateway;
use super::websocket::WebSocketGateway;
use super::{Body, websocket};
use crate::front::call::{
    ConnectionGuard, EventLoop, GatewayCall, GatewayRpc, HttpContext, HttpRequest, HttpResponse,
    RequestBytes, UnsentBytes, Wait, http_date,
};
use crate::front::net::NetStream;

const MAX_HEAD: usize = 64 << 10;
const MAX_HEADERS: usize = 100;
/// A larger buffer is freed between two requests.
const MAX_IDLE_BUFFER_BYTES: usize = 16 << 10;

/// Serves a connection. `buffer` holds the bytes already read. The first request head is late after `deadline`.
pub(crate) async fn serve(
    context: HttpContext,
    _guard: ConnectionGuard,
    stream: NetStream,
    buffer: BytesMut,
    deadline: Instant,
) {
    let event_loop = context.event_loop.clone();
    let unsent = UnsentBytes::for_loop(&event_loop);
    let mut connection = Connection { event_loop: event_loop.clone(), context, stream, buffer, unsent };
    if let Err(error) = event_loop.outside_of_batches(Box::pin(connection.run(deadline))).await {
        tracing::debug!(%error, "HTTP connection ended");
    }
}

struct Connection {
    event_loop: Rc<EventLoop>,
    context: HttpContext,
    stream: NetStream,
    buffer: BytesMut,
    unsent: UnsentBytes,
}

struct Head {
    request: HttpRequest,
    body: Body,
    keep_alive: bool,
    wants_continue: bool,
    /// False for HTTP/1.0.
    supports_chunked: bool,
}

/// The status and reason for a rejected request. The connection closes after the response.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Rejection(pub(super) u16, pub(super) &'static str);

const TOO_LARGE: Rejection = Rejection(413, "Request Entity Too Large");
const HEAD_TOO_LARGE: Rejection = Rejection(431, "Request Header Fields Too Large");

/// How the end of a response body is marked.
pub(super) enum BodyFraming {
    Length(usize),
    Chunks,
    Close,
}

impl Connection {
    async fn run(&mut self, first: Instant) -> io::Result<()> {
        let mut deadline = first;
        loop {
            let head = match self.head(deadline).await? {
                None => return Ok(()),
                Some(Ok(head)) => head,
                Some(Err(rejection)) => return self.reject(rejection).await,
            };
            // Pipelined requests can keep the loop from parking.
            self.event_loop.deliver();
            let Head { mut request, body, keep_alive, wants_continue, supports_chunked } = head;
            request.listener = self.context.origin.serves.tag;
            request.secure = self.context.origin.secure;
            request.common_name.clone_from(&self.context.origin.common_name);
            if let Some(rpc) = self.context.rpc(&request) {
                if request.is_websocket_upgrade() && supports_chunked {
                    return self.serve_websocket(&request, rpc).await;
                }
                let head = Head { request, body, keep_alive, wants_continue, supports_chunked };
                if !self.serve_rpc(head, rpc).await? {
                    return self.stream.shutdown().await;
                }
                deadline = Instant::now() + self.event_loop.options.idle_timeout;
                continue;
            }
            if matches!(body, Body::Length(length) if length > self.event_loop.options.max_http_body) {
                return self.reject(TOO_LARGE).await;
            }
            if wants_continue && self.buffer.is_empty() {
                self.write(CONTINUE).await?;
            }
            request.body = match self.body(body).await? {
                None => return Ok(()),
                Some(Ok(body)) => body,
                Some(Err(rejection)) => return self.reject(rejection).await,
            };
            let head_only = request.method == "HEAD";
            let response = self.context.handle(request).await;
            let keep_alive = keep_alive && !self.event_loop.is_stopping();
            self.send(response, head_only, keep_alive).await?;
            if !keep_alive {
                return self.stream.shutdown().await;
            }
            deadline = Instant::now() + self.event_loop.options.idle_timeout;
        }
    }

    /// Reads the next request head. Returns `None` on disconnect, timeout or shutdown.
    async fn head(&mut self, deadline: Instant) -> io::Result<Option<Result<Head, Rejection>>> {
        let event_loop = self.event_loop.clone();
        let mut deadline = deadline;
        let mut scanned = 0;
        if self.buffer.is_empty() && self.buffer.try_reclaim(MAX_IDLE_BUFFER_BYTES) {
            self.buffer = BytesMut::with_capacity(MAX_IDLE_BUFFER_BYTES / 2);
        }
        loop {
            // HTTP allows empty lines before a request.
            while self.buffer.starts_with(b"\r\n") {
                self.buffer.advance(2);
                scanned = 0;
            }
            // Parse only after a new line, so that a client cannot cause a full parse per byte.
            let has_new_line = scanned == 0 || self.buffer[scanned..].contains(&b'\n');
            scanned = self.buffer.len();
            match if has_new_line { parse(&self.buffer) } else { Ok(None) } {
                Ok(Some((length, _))) if length > MAX_HEAD => return Ok(Some(Err(HEAD_TOO_LARGE))),
                Ok(Some((length, head))) => {
                    self.buffer.advance(length);
                    return Ok(Some(Ok(head)));
                }
                Ok(None) if self.buffer.len() > MAX_HEAD => return Ok(Some(Err(HEAD_TOO_LARGE))),
                Ok(None) => {}
                Err(rejection) => return Ok(Some(Err(rejection))),
            }
            let has_input = !self.buffer.is_empty();
            let read = tokio::select! {
                biased;
                read = event_loop.timeout_if_short(deadline, Wait::Head, self.stream.read_buf(&mut self.buffer)) => read,
                () = event_loop.stopping(), if !has_input => return Ok(None),
            };
            match read {
                None | Some(Ok(0)) => return Ok(None),
                Some(Err(error)) => return Err(error),
                Some(Ok(_)) if !has_input => {
                    deadline = deadline.min(Instant::now() + event_loop.options.head_timeout)
                }
                Some(Ok(_)) => {}
            }
        }
    }

    async fn body(&mut self, mut body: Body) -> io::Result<Option<Result<Bytes, Rejection>>> {
        let deadline = Instant::now() + self.event_loop.options.head_timeout;
        let (mut whole, mut held) = (BytesMut::new(), RequestBytes::for_loop(&self.event_loop));
        loop {
            match body.take(&mut self.buffer) {
                Ok(Some(chunk)) => whole.extend_from_slice(&chunk),
                Ok(None) if body == Body::Done => return Ok(Some(Ok(whole.freeze()))),
                Ok(None) => {
                    let read = self.stream.read_buf(&mut self.buffer);
                    match self.event_loop.timeout_if_short(deadline, Wait::Body, read).await {
                        None | Some(Ok(0)) => return Ok(None),
                        Some(read) => drop(read?),
                    }
                }
                Err(rejection) => return Ok(Some(Err(rejection))),
            }
            if whole.len() > self.event_loop.options.max_http_body {
                return Ok(Some(Err(TOO_LARGE)));
            }
            if !held.set(whole.len()) {
                return Ok(Some(Err(Rejection(429, "Too Many Requests"))));
            }
        }
    }

    /// Serves a gateway call. Returns whether the connection can be reused.
    async fn serve_rpc(&mut self, head: Head, rpc: GatewayRpc) -> io::Result<bool> {
        let Connection { event_loop, context, stream, buffer, .. } = self;
        let call = GatewayCall::open(context, rpc, &head.request);
        let mut out = BytesMut::new();
        if head.wants_continue && buffer.is_empty() {
            out.extend_from_slice(CONTINUE);
        }
        let Head { body, keep_alive, supports_chunked, .. } = head;
        let held = RequestBytes::for_loop(event_loop);
        let gateway = Http1Gateway { call, held, stream, buffer, body, out, supports_chunked, keep_alive };
        let (rest, keep_alive) = gateway.run().await?;
        let keep_alive = keep_alive && !event_loop.is_stopping();
        self.write(&rest).await?;
        Ok(keep_alive)
    }

    /// Upgrades the connection to WebSocket and serves the call on it.
    async fn serve_websocket(&mut self, head: &HttpRequest, rpc: GatewayRpc) -> io::Result<()> {
        let accepted = match websocket::upgrade(head) {
            Ok(accepted) => accepted,
            Err(rejection) => return self.reject(rejection).await,
        };
        self.write(accepted.as_bytes()).await?;
        let Connection { event_loop, context, stream, buffer, .. } = self;
        let call = GatewayCall::open(context, rpc, head);
        let max = event_loop.options.max_http_body;
        WebSocketGateway::open(call, stream, std::mem::take(buffer), max).await.run().await?;
        self.stream.shutdown().await
    }

    /// Sends a short error text and closes the connection, as Go's server does.
    async fn reject(&mut self, Rejection(status, reason): Rejection) -> io::Result<()> {
        let response = HttpResponse::text(status, format!("{status} {reason}"));
        self.send(response, false, false).await?;
        self.stream.shutdown().await
    }

    async fn send(&mut self, response: HttpResponse, head_only: bool, keep_alive: bool) -> io::Result<()> {
        let mut out = BytesMut::with_capacity(256 + response.body.len());
        append_head(&mut out, &response, BodyFraming::Length(response.body.len()), keep_alive);
        if !head_only {
            out.extend_from_slice(&response.body);
        }
        let event_loop = self.event_loop.clone();
        wait_for_reader(&event_loop, event_loop.options.idle_timeout, self.write(&out)).await
    }

    /// Fails if the client reads nothing for `head_timeout` while memory or descriptors are short.
    async fn write(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        let limit = self.event_loop.options.head_timeout;
        while !bytes.is_empty() {
            self.unsent.set(bytes.len());
            let taken = wait_for_reader(&self.event_loop, limit, self.stream.write(bytes)).await?;
            if taken == 0 {
                return Err(io::ErrorKind::WriteZero.into());
            }
            bytes = &bytes[taken..];
        }
        self.unsent.set(0);
        wait_for_reader(&self.event_loop, limit, self.stream.flush()).await
    }
}

async fn wait_for_reader<T>(
    event_loop: &EventLoop,
    limit: Duration,
    write: impl Future<Output = io::Result<T>>,
) -> io::Result<T> {
    let written = event_loop.timeout_if_short(Instant::now() + limit, Wait::Reader, write).await;
    written.unwrap_or_else(|| Err(io::ErrorKind::TimedOut.into()))
}

const CONTINUE: &[u8] = b"HTTP/1.1 100 Continue\r\n\r\n";

pub(super) fn append_head(
    out: &mut BytesMut,
    response: &HttpResponse,
    framing: BodyFraming,
    keep_alive: bool,
) {
    let line = format!("HTTP/1.1 {} {}\r\n", response.status, reason(response.status));
    out.extend_from_slice(line.as_bytes());
    let mut header = |name: &str, value: &str| {
        for part in [name.as_bytes(), b": ", value.as_bytes(), b"\r\n"] {
            out.extend_from_slice(part);
        }
    };
    for (name, value) in &response.headers {
        header(name, value);
    }
    if !response.content_type.is_empty() {
        header("Content-Type", &response.content_type);
    }
    header("Date", &http_date(std::time::SystemTime::now()));
    match framing {
        BodyFraming::Length(length) => header("Content-Length", &length.to_string()),
        BodyFraming::Chunks => header("Transfer-Encoding", "chunked"),
        BodyFraming::Close => {}
    }
    if !keep_alive {
        header("Connection", "close");
    }
    out.extend_from_slice(b"\r\n");
}

/// Parses the head at the start of `bytes` and returns it with its length. `None` if it is incomplete.
fn parse(bytes: &[u8]) -> Result<Option<(usize, Head)>, Rejection> {
    const BAD: Rejection = Rejection(400, "Bad Request");
    let mut headers = [httparse::EMPTY_HEADER; MAX_HEADERS];
    let mut raw = httparse::Request::new(&mut headers);
    let length = match raw.parse(bytes) {
        Ok(httparse::Status::Complete(length)) => length,
        Ok(httparse::Status::Partial) => return Ok(None),
        Err(httparse::Error::TooManyHeaders) => return Err(HEAD_TOO_LARGE),
        Err(httparse::Error::Version) => return Err(Rejection(505, "HTTP Version Not Supported")),
        Err(_) => return Err(BAD),
    };
    let (Some(method), Some(target), Some(minor)) = (raw.method, raw.path, raw.version) else {
        return Err(BAD);
    };
    // Reduce the absolute form, which is meant for proxies, to its path.
    let target = match target.split_once("://") {
        Some((_, rest)) if !target.starts_with('/') => rest.find('/').map_or("/", |at| &rest[at..]),
        _ => target,
    };
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let mut request = HttpRequest {
        method: method.into(),
        path: path.into(),
        query: query.into(),
        ..HttpRequest::default()
    };
    for header in raw.headers.iter() {
        request.has_lowercase_host |= header.name == "host";
        request.headers.push((header.name.to_ascii_lowercase(), Bytes::copy_from_slice(header.value)));
    }
    if minor == 1 && request.headers.iter().filter(|(name, _)| name == "host").count() != 1 {
        return Err(Rejection(400, "Bad Request: missing required Host header"));
    }
    let encodings = || request.headers.iter().filter(|(name, _)| name == "transfer-encoding");
    let is_chunked = encodings().count() > 0;
    if !encodings().all(|(_, value)| value.eq_ignore_ascii_case(b"chunked")) || encodings().count() > 1 {
        return Err(Rejection(501, "Not Implemented: unsupported transfer encoding"));
    }
    // Ambiguous framing would allow request smuggling.
    if is_chunked && (minor == 0 || request.header("content-length").is_some()) {
        return Err(BAD);
    }
    let mut body = 0;
    for (_, value) in request.headers.iter().filter(|(name, _)| name == "content-length") {
        let digits = std::str::from_utf8(value).ok().filter(|text| text.bytes().all(|b| b.is_ascii_digit()));
        let length = digits.and_then(|text| text.parse().ok()).ok_or(BAD)?;
        if body != 0 && body != length {
            return Err(BAD);
        }
        body = length;
    }
    let keep_alive = if minor == 1 {
        !request.has_header_token("connection", "close")
    } else {
        request.has_header_token("connection", "keep-alive")
    };
    let wants_continue = request.has_header_token("expect", "100-continue");
    let body = if is_chunked { Body::Chunk } else { Body::Length(body) };
    Ok(Some((length, Head { keep_alive, wants_continue, body, request, supports_chunked: minor == 1 })))
}

/// The length of a complete head, or the status with which it is rejected.
#[cfg(feature = "testing")]
pub(crate) fn length_of_head(bytes: &[u8]) -> Result<Option<usize>, u16> {
    parse(bytes).map(|head| head.map(|(length, _)| length)).map_err(|Rejection(status, _)| status)
}

fn reason(status: u16) -> &'static str {
    http::StatusCode::from_u16(status).ok().and_then(|status| status.canonical_reason()).unwrap_or("")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_and_rejects_request_heads() {
        let parsed = |text: &str| parse(text.as_bytes());
        let (length, head) =
            parsed("GET /health?a=b HTTP/1.1\r\nHost: x\r\n\r\nrest").expect("valid").expect("whole");
        assert_eq!(length, "GET /health?a=b HTTP/1.1\r\nHost: x\r\n\r\n".len());
        assert_eq!(
            (&*head.request.method, &*head.request.path, &*head.request.query),
            ("GET", "/health", "a=b")
        );
        assert!(head.keep_alive && head.body == Body::Length(0));
        let (_, head) =
            parsed("GET http://h:1/x HTTP/1.1\r\nHost: x\r\n\r\n").expect("valid").expect("whole");
        assert_eq!(head.request.path, "/x");
        assert!(parsed("GET / HTTP/1.1\r\nHost: x\r\n").expect("valid").is_none());

        let bad = [
            ("GET / HTTP/1.1\r\n\r\n", 400),
            ("GET / HTTP/1.1\r\nHost: a\r\nHost: b\r\n\r\n", 400),
            ("nonsense\r\n\r\n", 400),
            ("GET / HTTP/7.1\r\nHost: a\r\n\r\n", 505),
            ("POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: gzip\r\n\r\n", 501),
            ("POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\nContent-Length: 1\r\n\r\n", 400),
            ("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: -1\r\n\r\n", 400),
            ("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 1\r\nContent-Length: 2\r\n\r\n", 400),
            ("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 99999999999999999999\r\n\r\n", 400),
        ];
        for (text, status) in bad {
            let rejection = parsed(text).err().expect(text);
            assert_eq!(rejection.0, status, "{text}");
        }
    }

    #[test]
    fn keep_alive_by_version_and_header() {
        let cases = [
            ("HTTP/1.1", "", true),
            ("HTTP/1.1", "Connection: close\r\n", false),
            ("HTTP/1.1", "Connection: upgrade, Close\r\n", false),
            ("HTTP/1.0", "", false),
            ("HTTP/1.0", "Connection: keep-alive\r\n", true),
        ];
        for (version, header, expected) in cases {
            let text = format!("GET / {version}\r\nHost: x\r\n{header}\r\n");
            let (_, head) = parse(text.as_bytes()).expect("valid").expect("whole");
            assert_eq!(head.keep_alive, expected, "{text}");
        }
    }
}
