//! One HTTP/1.1 connection: requests one after the other, pipelined or not.

use std::io;
use std::rc::Rc;

use bytes::{Buf, Bytes, BytesMut};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{Instant, timeout, timeout_at};

use super::body::Body;
use super::gateway::Duplex;
use super::websocket;
use super::websocket::Chat;
use crate::call::{Asking, EventLoop, Exchange, GatewayRpc, HttpRequest, HttpResponse, Unsent, http_date};
use crate::net::{NetStream, Origin};

/// Largest request head.
const MAX_HEAD: usize = 64 << 10;
const MAX_HEADERS: usize = 100;

/// Serves a connection of which `buffer` was read already; the first head must be there by `deadline`.
pub(crate) async fn serve(
    event_loop: Rc<EventLoop>,
    stream: NetStream,
    buffer: BytesMut,
    deadline: Instant,
    origin: Origin,
) {
    let asking = Asking::new(event_loop.clone(), origin);
    let unsent = Unsent::of(&event_loop);
    let mut connection = Connection { event_loop, asking, stream, buffer, unsent };
    if let Err(error) = connection.run(deadline).await {
        tracing::debug!(%error, "HTTP connection ended");
    }
}

struct Connection {
    event_loop: Rc<EventLoop>,
    asking: Asking,
    stream: NetStream,
    buffer: BytesMut,
    /// Bytes of answers that the client has yet to take.
    unsent: Unsent,
}

/// A request's head and what it says about the connection.
struct Head {
    request: HttpRequest,
    body: Body,
    keep_alive: bool,
    wants_continue: bool,
    /// The client knows HTTP/1.1.
    chunks: bool,
}

/// Why a head or body is refused; the connection is closed after the answer.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Refusal(pub(super) u16, pub(super) &'static str);

const TOO_LARGE: Refusal = Refusal(413, "Request Entity Too Large");

/// How a client knows where an answer ends.
pub(super) enum Ending {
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
                Some(Err(refusal)) => return self.refuse(refusal).await,
            };
            let Head { mut request, body, keep_alive, wants_continue, chunks } = head;
            request.listener = self.asking.origin.serves.tag;
            request.secure = self.asking.origin.secure;
            request.common_name.clone_from(&self.asking.origin.common_name);
            if let Some(rpc) = self.event_loop.services.rpc(&request) {
                if request.is_websocket_upgrade() && chunks {
                    return self.chat(&request, rpc).await;
                }
                let head = Head { request, body, keep_alive, wants_continue, chunks };
                if !self.exchange(head, rpc).await? {
                    return self.stream.shutdown().await;
                }
                deadline = Instant::now() + self.event_loop.options.idle_timeout;
                continue;
            }
            if matches!(body, Body::Length(length) if length > self.event_loop.options.max_http_body) {
                return self.refuse(TOO_LARGE).await;
            }
            if wants_continue && self.buffer.is_empty() {
                self.write(CONTINUE).await?;
            }
            request.body = match self.body(body).await? {
                None => return Ok(()),
                Some(Ok(body)) => body,
                Some(Err(refusal)) => return self.refuse(refusal).await,
            };
            let head_only = request.method == "HEAD";
            let answer = self.asking.ask(request).await;
            let keep_alive = keep_alive && !self.event_loop.is_stopping();
            self.send(answer, head_only, keep_alive).await?;
            if !keep_alive {
                return self.stream.shutdown().await;
            }
            deadline = Instant::now() + self.event_loop.options.idle_timeout;
        }
    }

    /// The next head; `None` when the client (or the server) is done.
    async fn head(&mut self, deadline: Instant) -> io::Result<Option<Result<Head, Refusal>>> {
        let event_loop = self.event_loop.clone();
        let mut deadline = deadline;
        let mut looked_at = 0;
        loop {
            // Empty lines before a request are to be skipped.
            while self.buffer.starts_with(b"\r\n") {
                self.buffer.advance(2);
                looked_at = 0;
            }
            // Looking at all of it for every byte that comes would cost more than sending it.
            let has_news = looked_at == 0 || self.buffer[looked_at..].contains(&b'\n');
            looked_at = self.buffer.len();
            match if has_news { parse(&self.buffer) } else { Ok(None) } {
                Ok(Some((length, _))) if length > MAX_HEAD => {
                    return Ok(Some(Err(Refusal(431, "Request Header Fields Too Large"))));
                }
                Ok(Some((length, head))) => {
                    self.buffer.advance(length);
                    return Ok(Some(Ok(head)));
                }
                Ok(None) if self.buffer.len() > MAX_HEAD => {
                    return Ok(Some(Err(Refusal(431, "Request Header Fields Too Large"))));
                }
                Ok(None) => {}
                Err(refusal) => return Ok(Some(Err(refusal))),
            }
            let begun = !self.buffer.is_empty();
            let read = tokio::select! {
                read = timeout_at(deadline, self.stream.read_buf(&mut self.buffer)) => read,
                () = event_loop.stopping(), if !begun => return Ok(None),
            };
            match read {
                Err(_) => return Ok(None),
                Ok(Err(error)) => return Err(error),
                Ok(Ok(0)) => return Ok(None),
                Ok(Ok(_)) if !begun => {
                    deadline = deadline.min(Instant::now() + event_loop.options.head_timeout)
                }
                Ok(Ok(_)) => {}
            }
        }
    }

    async fn body(&mut self, mut body: Body) -> io::Result<Option<Result<Bytes, Refusal>>> {
        let deadline = Instant::now() + self.event_loop.options.head_timeout;
        let mut whole = BytesMut::new();
        loop {
            match body.take(&mut self.buffer) {
                Ok(Some(piece)) => whole.extend_from_slice(&piece),
                Ok(None) if body == Body::Over => return Ok(Some(Ok(whole.freeze()))),
                Ok(None) => match timeout_at(deadline, self.stream.read_buf(&mut self.buffer)).await {
                    Err(_) | Ok(Ok(0)) => return Ok(None),
                    Ok(read) => drop(read?),
                },
                Err(refusal) => return Ok(Some(Err(refusal))),
            }
            if whole.len() > self.event_loop.options.max_http_body {
                return Ok(Some(Err(TOO_LARGE)));
            }
        }
    }

    /// Answers an RPC. Whether another request may follow.
    async fn exchange(&mut self, head: Head, rpc: GatewayRpc) -> io::Result<bool> {
        let Connection { event_loop, asking, stream, buffer, .. } = self;
        let exchange = Exchange::open(asking, rpc, &head.request);
        let mut out = BytesMut::new();
        if head.wants_continue && buffer.is_empty() {
            out.extend_from_slice(CONTINUE);
        }
        let Head { body, keep_alive, chunks, .. } = head;
        let duplex = Duplex { exchange, stream, buffer, body, out, chunks, keep_alive };
        let (rest, keep_alive) = duplex.run().await?;
        let keep_alive = keep_alive && !event_loop.is_stopping();
        self.write(&rest).await?;
        Ok(keep_alive)
    }

    /// Goes on as a websocket, to the end.
    async fn chat(&mut self, head: &HttpRequest, rpc: GatewayRpc) -> io::Result<()> {
        let accepted = match websocket::upgrade(head) {
            Ok(accepted) => accepted,
            Err(refusal) => return self.refuse(refusal).await,
        };
        self.write(accepted.as_bytes()).await?;
        let Connection { event_loop, asking, stream, buffer, .. } = self;
        let exchange = Exchange::open(asking, rpc, head);
        let max = event_loop.options.max_http_body;
        Chat::open(exchange, stream, std::mem::take(buffer), max).await.run().await?;
        self.stream.shutdown().await
    }

    /// As Go's server does it: a short text, and the connection is closed.
    async fn refuse(&mut self, Refusal(status, reason): Refusal) -> io::Result<()> {
        let answer = HttpResponse::text(status, format!("{status} {reason}"));
        self.send(answer, false, false).await?;
        self.stream.shutdown().await
    }

    async fn send(&mut self, answer: HttpResponse, head_only: bool, keep_alive: bool) -> io::Result<()> {
        let mut out = BytesMut::with_capacity(256 + answer.body.len());
        append_head(&mut out, &answer, Ending::Length(answer.body.len()), keep_alive);
        if !head_only {
            out.extend_from_slice(&answer.body);
        }
        let deadline = Instant::now() + self.event_loop.options.idle_timeout;
        match timeout_at(deadline, self.write(&out)).await {
            Ok(written) => written,
            Err(_) => Err(io::ErrorKind::TimedOut.into()),
        }
    }

    /// Whoever takes nothing for as long as it may take to ask is not waited for.
    async fn write(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        let patience = self.event_loop.options.head_timeout;
        while !bytes.is_empty() {
            self.unsent.set(bytes.len());
            let taken = timeout(patience, self.stream.write(bytes)).await??;
            if taken == 0 {
                return Err(io::ErrorKind::WriteZero.into());
            }
            bytes = &bytes[taken..];
        }
        self.unsent.set(0);
        timeout(patience, self.stream.flush()).await?
    }
}

/// Says that the body may come.
const CONTINUE: &[u8] = b"HTTP/1.1 100 Continue\r\n\r\n";

pub(super) fn append_head(out: &mut BytesMut, answer: &HttpResponse, ending: Ending, keep_alive: bool) {
    let line = format!("HTTP/1.1 {} {}\r\n", answer.status, reason(answer.status));
    out.extend_from_slice(line.as_bytes());
    let mut header = |name: &str, value: &str| {
        for part in [name.as_bytes(), b": ", value.as_bytes(), b"\r\n"] {
            out.extend_from_slice(part);
        }
    };
    for (name, value) in &answer.headers {
        header(name, value);
    }
    if !answer.content_type.is_empty() {
        header("Content-Type", &answer.content_type);
    }
    header("Date", &http_date(std::time::SystemTime::now()));
    match ending {
        Ending::Length(length) => header("Content-Length", &length.to_string()),
        Ending::Chunks => header("Transfer-Encoding", "chunked"),
        Ending::Close => {}
    }
    if !keep_alive {
        header("Connection", "close");
    }
    out.extend_from_slice(b"\r\n");
}

/// Parses a head at the beginning of `bytes`: its length and what it says, or `None` when it is not whole.
fn parse(bytes: &[u8]) -> Result<Option<(usize, Head)>, Refusal> {
    const BAD: Refusal = Refusal(400, "Bad Request");
    let mut headers = [httparse::EMPTY_HEADER; MAX_HEADERS];
    let mut raw = httparse::Request::new(&mut headers);
    let length = match raw.parse(bytes) {
        Ok(httparse::Status::Complete(length)) => length,
        Ok(httparse::Status::Partial) => return Ok(None),
        Err(httparse::Error::TooManyHeaders) => return Err(Refusal(431, "Request Header Fields Too Large")),
        Err(httparse::Error::Version) => return Err(Refusal(505, "HTTP Version Not Supported")),
        Err(_) => return Err(BAD),
    };
    let (Some(method), Some(target), Some(minor)) = (raw.method, raw.path, raw.version) else {
        return Err(BAD);
    };
    // Absolute form is for proxies; what counts is the path.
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
        request.headers.push((header.name.to_ascii_lowercase(), Bytes::copy_from_slice(header.value)));
    }
    if minor == 1 && request.headers.iter().filter(|(name, _)| name == "host").count() != 1 {
        return Err(Refusal(400, "Bad Request: missing required Host header"));
    }
    let encodings = || request.headers.iter().filter(|(name, _)| name == "transfer-encoding");
    let is_chunked = encodings().count() > 0;
    if !encodings().all(|(_, value)| value.eq_ignore_ascii_case(b"chunked")) || encodings().count() > 1 {
        return Err(Refusal(501, "Not Implemented: unsupported transfer encoding"));
    }
    // Two that disagree on where a body ends would take different things for the next request.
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
        !request.says("connection", "close")
    } else {
        request.says("connection", "keep-alive")
    };
    let wants_continue = request.says("expect", "100-continue");
    let body = if is_chunked { Body::Chunk } else { Body::Length(body) };
    Ok(Some((length, Head { keep_alive, wants_continue, body, request, chunks: minor == 1 })))
}

/// How long a whole head is, or with which status it is refused.
#[cfg(feature = "testing")]
pub(crate) fn length_of_head(bytes: &[u8]) -> Result<Option<usize>, u16> {
    parse(bytes).map(|head| head.map(|(length, _)| length)).map_err(|Refusal(status, _)| status)
}

fn reason(status: u16) -> &'static str {
    http::StatusCode::from_u16(status).ok().and_then(|status| status.canonical_reason()).unwrap_or("")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn heads() {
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
            let refusal = parsed(text).err().expect(text);
            assert_eq!(refusal.0, status, "{text}");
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
