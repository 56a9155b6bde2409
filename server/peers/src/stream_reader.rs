//! Requests a stream from a peer, and reads the endless response.
//!
//! The caller's task reads the socket itself. hyper would pass each chunk from its connection task through a channel,
//! and so split the messages of one read. A read here is one system call, and resets no timer.

use std::future::poll_fn;
use std::io;
use std::ops::Range;
use std::pin::Pin;
use std::task::{Poll, ready};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http::{HeaderMap, HeaderName, HeaderValue};
use net::front::NetStream;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt, ReadBuf};
use tokio::time::{self, Instant, Sleep};

use crate::client::Request;
use crate::codec::{BodyDecoder, check_size};
use crate::dial::Url;
use crate::error::Error;

/// Limits the bytes per read, a response's headers, and the body of an error response.
const BUFFER_BYTES: usize = 256 << 10;

/// As in hyper.
const MAX_HEADERS: usize = 100;

pub(crate) struct StreamReader {
    pub(crate) status: u16,
    pub(crate) headers: HeaderMap,
    wire: NetStream,
    body: BodyDecoder,
    buffer: Box<[u8]>,
    /// The part of `buffer` that was read but not decoded.
    undecoded: Range<usize>,
    /// The last read filled the buffer, so the socket may have more.
    was_full: bool,
    timeout: Duration,
    /// For the next read; at least `timeout`.
    pub(crate) max_silence: Duration,
    /// Fires no later than the timeout, and is only then moved towards the real deadline.
    timer: Pin<Box<Sleep>>,
}

impl StreamReader {
    /// Sends a request without a body, and reads the response's headers. `timeout` applies to that, and to each read.
    pub(crate) async fn open(
        mut wire: NetStream,
        url: &Url,
        request: Request,
        timeout: Duration,
    ) -> Result<StreamReader, Error> {
        let (request, mut buffer) =
            (encode_head(&request.to(url)?), vec![0; BUFFER_BYTES].into_boxed_slice());
        let exchange = async {
            // If the write fails, so does the read, which may have the reason: a TLS alert.
            if wire.write_all(&request).await.is_ok() {
                let _ = wire.flush().await;
            }
            read_head(&mut wire, &mut buffer).await
        };
        let (status, headers, undecoded) = time::timeout(timeout, exchange).await??;
        let body = BodyDecoder::new(&headers).ok_or_else(|| invalid("invalid content length"))?;
        let timer = Box::pin(time::sleep(timeout));
        Ok(StreamReader {
            status,
            headers,
            wire,
            body,
            buffer,
            undecoded,
            was_full: false,
            timeout,
            max_silence: timeout,
            timer,
        })
    }

    /// All body bytes of the next read. `None` at the end of the body.
    pub(crate) async fn next(&mut self) -> Result<Option<&[u8]>, Error> {
        loop {
            let undecoded = std::mem::take(&mut self.undecoded);
            let data = self.body.decode(&mut self.buffer, undecoded);
            let data = data.ok_or_else(|| invalid("invalid chunked encoding"))?;
            if !data.is_empty() {
                return Ok(Some(&self.buffer[data]));
            }
            if self.body.is_done() {
                return Ok(None);
            }
            if self.was_full {
                // A stream of entries must not keep heartbeats waiting.
                tokio::task::yield_now().await;
            }
            let bytes = self.read().await?;
            if bytes == 0 {
                return if self.body.ends_at_close() { Ok(None) } else { Err(unexpected_eof()) };
            }
            (self.undecoded, self.was_full) = (0..bytes, bytes == self.buffer.len());
        }
    }

    /// The whole body of an error response.
    pub(crate) async fn read_to_end(&mut self) -> Result<Bytes, Error> {
        let timeout = self.timeout;
        let read = async {
            let mut all = BytesMut::new();
            while let Some(data) = self.next().await? {
                check_size((all.len() + data.len()) as u64, BUFFER_BYTES)?;
                all.extend_from_slice(data);
            }
            Ok(all.freeze())
        };
        time::timeout(timeout, read).await?
    }

    async fn read(&mut self) -> Result<usize, Error> {
        let started = Instant::now();
        poll_fn(|cx| {
            let mut into = ReadBuf::new(&mut self.buffer);
            if Pin::new(&mut self.wire).poll_read(cx, &mut into)?.is_ready() {
                return Poll::Ready(Ok(into.filled().len()));
            }
            loop {
                ready!(self.timer.as_mut().poll(cx));
                match self.max_silence.checked_sub(started.elapsed()) {
                    Some(left) => self.timer.set(time::sleep(left.min(self.timeout))),
                    None => return Poll::Ready(Err(Error::Timeout)),
                }
            }
        })
        .await
    }
}

/// Header names are capitalized, as in this member's other requests.
fn encode_head<B>(request: &http::Request<B>) -> Vec<u8> {
    let mut head = format!("{} {} HTTP/1.1\r\n", request.method(), request.uri()).into_bytes();
    for (name, value) in request.headers() {
        for word in name.as_str().as_bytes().split_inclusive(|byte| *byte == b'-') {
            head.push(word[0].to_ascii_uppercase());
            head.extend(&word[1..]);
        }
        head.extend([b": ", value.as_bytes(), b"\r\n"].concat());
    }
    head.extend(b"\r\n");
    head
}

/// Returns the status, the headers, and the part of `buffer` that was read beyond them.
async fn read_head(wire: &mut NetStream, buffer: &mut [u8]) -> Result<(u16, HeaderMap, Range<usize>), Error> {
    let mut unparsed = 0..0;
    loop {
        match parse_head(&buffer[unparsed.clone()])? {
            // A proxy may send informational responses first.
            Some((100 | 102..200, _, length)) => unparsed.start += length,
            Some((status, headers, length)) => {
                return Ok((status, headers, unparsed.start + length..unparsed.end));
            }
            None if unparsed.end == buffer.len() => return Err(invalid("the headers are too large")),
            None => match wire.read(&mut buffer[unparsed.end..]).await? {
                0 => return Err(unexpected_eof()),
                bytes => unparsed.end += bytes,
            },
        }
    }
}

/// Returns the status, the headers and their length, or `None` if they are incomplete.
fn parse_head(bytes: &[u8]) -> Result<Option<(u16, HeaderMap, usize)>, Error> {
    let mut fields = [httparse::EMPTY_HEADER; MAX_HEADERS];
    let mut response = httparse::Response::new(&mut fields);
    let httparse::Status::Complete(length) = response.parse(bytes).map_err(invalid)? else { return Ok(None) };
    let mut headers = HeaderMap::new();
    for field in response.headers.iter() {
        let name = HeaderName::from_bytes(field.name.as_bytes()).map_err(invalid)?;
        headers.append(name, HeaderValue::from_bytes(field.value).map_err(invalid)?);
    }
    Ok(Some((response.code.expect("a complete response has a status"), headers, length)))
}

fn invalid(why: impl std::fmt::Display) -> Error {
    Error::Broken(format!("malformed HTTP response: {why}"))
}

fn unexpected_eof() -> Error {
    io::Error::from(io::ErrorKind::UnexpectedEof).into()
}
