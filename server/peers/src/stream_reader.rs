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
use crate::codec::check_size;
use crate::dial::Url;
use crate::error::Error;
use crate::headers;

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

/// Limits the line that starts a chunk, with its extensions.
const MAX_LINE_BYTES: usize = 8 << 10;

/// Removes the framing of an HTTP/1.1 response body in place, from reads of any size. The variants say what it
/// expects next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum BodyDecoder {
    /// Data, until the connection closes.
    UntilClose,
    /// The remaining data of a body with `Content-Length`.
    Length(u64),
    /// The line that starts a chunk, of which `seen` bytes have arrived.
    ChunkSize { size: u64, seen: usize, has_size: bool },
    /// The remaining data of a chunk.
    ChunkData(u64),
    /// The line break after a chunk, or the rest of it.
    ChunkEnd(&'static [u8]),
    /// Trailers are not read, because the connection is not used again.
    Done,
}

const NEXT_CHUNK: BodyDecoder = BodyDecoder::ChunkSize { size: 0, seen: 0, has_size: false };

impl BodyDecoder {
    /// `None` if the declared length is invalid.
    fn new(head: &HeaderMap) -> Option<BodyDecoder> {
        let coding = headers::text(head, "Transfer-Encoding").and_then(|codings| codings.rsplit(',').next());
        if coding.is_some_and(|coding| coding.trim().eq_ignore_ascii_case("chunked")) {
            return Some(NEXT_CHUNK);
        }
        match head.get("Content-Length") {
            Some(length) => Some(BodyDecoder::Length(length.to_str().ok()?.parse().ok()?)),
            None => Some(BodyDecoder::UntilClose),
        }
    }

    fn is_done(self) -> bool {
        matches!(self, BodyDecoder::Done | BodyDecoder::Length(0))
    }

    fn ends_at_close(self) -> bool {
        self == BodyDecoder::UntilClose
    }

    /// Consumes `input` of `buffer`, moves its data together, and returns where that is. `None` if it is invalid.
    fn decode(&mut self, buffer: &mut [u8], mut input: Range<usize>) -> Option<Range<usize>> {
        let mut data = 0..0;
        while !input.is_empty() && !self.is_done() {
            let bytes = self.take_data(input.len());
            if bytes == 0 {
                *self = self.after_framing(buffer[input.start])?;
                input.start += 1;
                continue;
            }
            let part = input.start..input.start + bytes;
            input.start = part.end;
            if data.is_empty() {
                data = part;
            } else {
                buffer.copy_within(part, data.end);
                data.end += bytes;
            }
        }
        Some(data)
    }

    /// Consumes the data among the next `available` bytes, and returns its length.
    fn take_data(&mut self, available: usize) -> usize {
        let bytes = match self {
            BodyDecoder::UntilClose => available,
            BodyDecoder::Length(left) | BodyDecoder::ChunkData(left) => {
                let bytes = (*left).min(available as u64);
                *left -= bytes;
                bytes as usize
            }
            _ => 0,
        };
        if *self == BodyDecoder::ChunkData(0) {
            *self = BodyDecoder::ChunkEnd(b"\r\n");
        }
        bytes
    }

    fn after_framing(self, byte: u8) -> Option<BodyDecoder> {
        use BodyDecoder::{ChunkData, ChunkEnd, ChunkSize, Done};
        match self {
            ChunkEnd(&[last]) if byte == last => Some(NEXT_CHUNK),
            ChunkEnd([first, rest @ ..]) if byte == *first => Some(ChunkEnd(rest)),
            ChunkSize { size, has_size: true, .. } if byte == b'\n' => {
                Some(if size == 0 { Done } else { ChunkData(size) })
            }
            ChunkSize { size, seen, has_size } if seen < MAX_LINE_BYTES => {
                if has_size || (seen > 0 && b"\r; \t".contains(&byte)) {
                    return Some(ChunkSize { size, seen: seen + 1, has_size: true });
                }
                let size = size.checked_mul(16)? + u64::from(char::from(byte).to_digit(16)?);
                Some(ChunkSize { size, seen: seen + 1, has_size })
            }
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn decoded(mut body: BodyDecoder, wire: &[u8], size: usize) -> Option<(Vec<u8>, bool)> {
        let (mut buffer, mut all) = (wire.to_vec(), Vec::new());
        for start in (0..wire.len()).step_by(size) {
            let data = body.decode(&mut buffer, start..wire.len().min(start + size))?;
            all.extend_from_slice(&buffer[data]);
        }
        Some((all, body.is_done()))
    }

    #[test]
    fn decodes_reads_of_any_size() {
        let chunked = b"3\r\nabc\r\n0000000A;x=1\r\n0123456789\r\n1 \r\n\n\r\n0\r\nTrailer: x\r\n\r\n";
        for size in 1..=chunked.len() {
            assert_eq!(decoded(NEXT_CHUNK, chunked, size), Some((b"abc0123456789\n".to_vec(), true)));
            assert_eq!(decoded(NEXT_CHUNK, &chunked[..5], size), Some((b"ab".to_vec(), false)));
            assert_eq!(decoded(BodyDecoder::Length(3), b"abcd", size), Some((b"abc".to_vec(), true)));
            assert_eq!(decoded(BodyDecoder::UntilClose, b"abcd", size), Some((b"abcd".to_vec(), false)));
        }
    }

    #[test]
    fn rejects_invalid_chunks() {
        let endless = format!("1;{}", "x".repeat(MAX_LINE_BYTES));
        for wire in
            ["x\r\n", "\r\n", "1\n", "-1\r\n", "1\r\nab", "1\r\na\r\r", "10000000000000000\r\n", &endless]
        {
            assert_eq!(decoded(NEXT_CHUNK, wire.as_bytes(), 1), None, "{wire:?}");
        }
    }
}
