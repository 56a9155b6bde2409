//! A raw, blocking HTTP/1.1 client. It shares no code with the servers under test and can send malformed requests.
//!
//! [`get`], [`call`] and [`raw`] use one TCP connection for each request. A [`Connection`] covers the rest: TLS and unix
//! sockets, keep-alive, streamed responses. An async test whose server shares its runtime uses `spawn_blocking`.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};

use crate::test_support::TIMEOUT;

/// An HTTP response.
#[derive(Debug)]
pub struct Response {
    /// The status code.
    pub status: u16,
    /// The status line and the headers as received, including the empty line.
    pub head: String,
    /// The body without chunk framing, as lossy UTF-8. Empty after [`Connection::read_head`].
    pub body: String,
}

impl Response {
    /// The value of the first header with this name, which is case-insensitive.
    pub fn header(&self, name: &str) -> Option<&str> {
        let mut headers = self.head.lines().filter_map(|line| line.split_once(':'));
        headers.find(|(found, _)| found.eq_ignore_ascii_case(name)).map(|(_, value)| value.trim())
    }
}

/// Encodes a request. Adds `Host`, `Connection: close` and `Content-Length` unless `headers` has that name.
pub fn request(method: &str, path: &str, headers: &[(&str, &str)], body: impl AsRef<[u8]>) -> Vec<u8> {
    let length = body.as_ref().len().to_string();
    let defaults = [("Host", "localhost"), ("Connection", "close"), ("Content-Length", length.as_str())];
    let is_given = |name: &str| headers.iter().any(|(given, _)| given.eq_ignore_ascii_case(name));
    let headers = defaults.iter().filter(|(name, _)| !is_given(name)).chain(headers);
    let headers: String = headers.map(|(name, value)| format!("{name}: {value}\r\n")).collect();
    [format!("{method} {path} HTTP/1.1\r\n{headers}\r\n").as_bytes(), body.as_ref()].concat()
}

/// Sends a `GET` and reads the response.
pub fn get(address: impl ToSocketAddrs, path: &str) -> io::Result<Response> {
    call(address, "GET", path, &[], "")
}

/// Sends a [`request`] and reads the response.
pub fn call(
    address: impl ToSocketAddrs,
    method: &str,
    path: &str,
    headers: &[(&str, &str)],
    body: impl AsRef<[u8]>,
) -> io::Result<Response> {
    Connection::open(address)?.exchange(request(method, path, headers, body))
}

/// Sends any bytes and returns all that arrives, unparsed, until the server closes or resets the connection.
pub fn raw(address: impl ToSocketAddrs, bytes: impl AsRef<[u8]>) -> io::Result<String> {
    let mut connection = Connection::open(address)?;
    // The server may reject the request and close before it has read all of it.
    _ = connection.send(bytes);
    connection.read_until_closed()
}

/// A connection over any blocking stream.
#[derive(Debug)]
pub struct Connection<S = TcpStream>(BufReader<S>);

impl Connection {
    /// Connects over TCP. Reads fail after [`TIMEOUT`].
    pub fn open(address: impl ToSocketAddrs) -> io::Result<Self> {
        let stream = TcpStream::connect(address)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        stream.set_nodelay(true)?;
        Ok(Self::new(stream))
    }
}

impl<S: Read + Write> Connection<S> {
    /// Uses a stream that is already connected.
    pub fn new(stream: S) -> Self {
        Self(BufReader::new(stream))
    }

    /// Sends the bytes in one write. etcd rejects some requests by their head, and resets the connection if the body
    /// arrives after that.
    pub fn send(&mut self, bytes: impl AsRef<[u8]>) -> io::Result<()> {
        self.0.get_mut().write_all(bytes.as_ref())?;
        self.0.get_mut().flush()
    }

    /// Sends an encoded request and reads its response. A complete response counts even if the write failed.
    pub fn exchange(&mut self, request: impl AsRef<[u8]>) -> io::Result<Response> {
        let sent = self.send(&request);
        let is_head = request.as_ref().starts_with(b"HEAD ");
        let response = if is_head { self.read_head() } else { self.read_response() };
        response.map_err(|error| sent.err().unwrap_or(error))
    }

    /// Reads a whole response.
    pub fn read_response(&mut self) -> io::Result<Response> {
        let mut response = self.read_head()?;
        response.body = String::from_utf8_lossy(&self.read_body(&response)?).into_owned();
        Ok(response)
    }

    /// Reads the status line and the headers, and leaves the body unread.
    pub fn read_head(&mut self) -> io::Result<Response> {
        let mut head = self.read_line()?;
        let status = head.strip_prefix("HTTP/1.").and_then(|rest| rest.get(2..5)?.parse().ok());
        let status = status.ok_or_else(|| malformed("status line", &head))?;
        while !head.ends_with("\r\n\r\n") {
            head += &self.read_line()?;
        }
        Ok(Response { status, head, body: String::new() })
    }

    /// Reads the body that follows `head`: chunked, of a given length, or up to the end of the stream.
    pub fn read_body(&mut self, head: &Response) -> io::Result<Vec<u8>> {
        let mut body = Vec::new();
        if head.header("transfer-encoding") == Some("chunked") {
            while let Some(chunk) = self.read_chunk()? {
                body.extend(chunk);
            }
        } else if let Some(length) = head.header("content-length") {
            body.resize(length.parse().map_err(|_| malformed("content length", length))?, 0);
            self.0.read_exact(&mut body)?;
        } else if !matches!(head.status, 100..200 | 204 | 304) {
            self.0.read_to_end(&mut body)?;
        }
        Ok(body)
    }

    /// Reads the next chunk of a chunked body. At the end it skips the trailers and returns `None`.
    pub fn read_chunk(&mut self) -> io::Result<Option<Vec<u8>>> {
        let line = self.read_line()?;
        let length =
            usize::from_str_radix(line.trim_end(), 16).map_err(|_| malformed("chunk size", &line))?;
        let mut chunk = vec![0; length];
        self.0.read_exact(&mut chunk)?;
        while self.read_line()? != "\r\n" {}
        Ok((length > 0).then_some(chunk))
    }

    /// Reads all that arrives, as lossy UTF-8, until the server closes or resets the connection.
    pub fn read_until_closed(&mut self) -> io::Result<String> {
        let mut bytes = Vec::new();
        match self.0.read_to_end(&mut bytes) {
            Err(error) if error.kind() != io::ErrorKind::ConnectionReset => Err(error),
            _ => Ok(String::from_utf8_lossy(&bytes).into_owned()),
        }
    }

    /// The buffered stream, for bytes that are not HTTP, such as websocket frames.
    pub fn stream(&mut self) -> &mut BufReader<S> {
        &mut self.0
    }

    fn read_line(&mut self) -> io::Result<String> {
        let mut line = String::new();
        if self.0.read_line(&mut line)? == 0 { Err(io::ErrorKind::UnexpectedEof.into()) } else { Ok(line) }
    }
}

fn malformed(what: &str, text: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("malformed {what}: {text:?}"))
}
