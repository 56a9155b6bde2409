//! HTTP/1.1 connections: endpoints such as `/health` and `/metrics`, and the JSON gateway, also over WebSocket.

mod connection;
mod gateway;
mod websocket;

use bytes::{Buf, Bytes, BytesMut};
use connection::Rejection;
#[cfg(feature = "testing")]
pub(crate) use connection::length_of_head;
pub(crate) use connection::serve;

/// The maximum length of an incomplete chunk-size line or trailer line.
const MAX_LINES: usize = 8 << 10;

/// What the incremental decoder of a request body expects next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Body {
    /// The remaining bytes of a body with `Content-Length`.
    Length(usize),
    /// A chunk-size line.
    Chunk,
    /// The remaining bytes of a chunk.
    InChunk(usize),
    /// The CRLF after a chunk.
    AfterChunk,
    /// Trailer lines, up to an empty line.
    Trailer,
    Done,
}

impl Body {
    /// Takes the next body bytes from `buffer`, and leaves any bytes after the body. `None` if there are none.
    fn take(&mut self, buffer: &mut BytesMut) -> Result<Option<Bytes>, Rejection> {
        const BAD: Rejection = Rejection(400, "Bad Request");
        loop {
            match *self {
                Body::Done => return Ok(None),
                Body::Length(0) => *self = Body::Done,
                Body::InChunk(0) => *self = Body::AfterChunk,
                Body::Length(left) | Body::InChunk(left) => {
                    let chunk = buffer.split_to(left.min(buffer.len())).freeze();
                    *self = match (&self, left - chunk.len()) {
                        (Body::Length(_), 0) => Body::Done,
                        (Body::Length(_), left) => Body::Length(left),
                        (_, left) => Body::InChunk(left),
                    };
                    return Ok((!chunk.is_empty()).then_some(chunk));
                }
                Body::AfterChunk => match buffer[..] {
                    [b'\r', b'\n', ..] => {
                        buffer.advance(2);
                        *self = Body::Chunk;
                    }
                    [] | [b'\r'] => return Ok(None),
                    _ => return Err(BAD),
                },
                Body::Chunk => match httparse::parse_chunk_size(buffer) {
                    Ok(httparse::Status::Complete((line, length))) => {
                        buffer.advance(line);
                        *self = match usize::try_from(length).map_err(|_| BAD)? {
                            0 => Body::Trailer,
                            length => Body::InChunk(length),
                        };
                    }
                    Ok(httparse::Status::Partial) if buffer.len() <= MAX_LINES => return Ok(None),
                    _ => return Err(BAD),
                },
                Body::Trailer => match buffer.windows(2).position(|end| end == b"\r\n") {
                    Some(0) => {
                        buffer.advance(2);
                        *self = Body::Done;
                    }
                    Some(line) => buffer.advance(line + 2),
                    None if buffer.len() <= MAX_LINES => return Ok(None),
                    None => return Err(BAD),
                },
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Decodes `wire` in chunks of `size`. Returns the body and the bytes after it.
    fn decode(mut body: Body, wire: &[u8], size: usize) -> Result<(Vec<u8>, Vec<u8>), Rejection> {
        let (mut buffer, mut out) = (BytesMut::new(), Vec::new());
        for chunk in wire.chunks(size) {
            buffer.extend_from_slice(chunk);
            while let Some(chunk) = body.take(&mut buffer)? {
                out.extend_from_slice(&chunk);
            }
        }
        assert_eq!(body, Body::Done);
        Ok((out, buffer.to_vec()))
    }

    #[test]
    fn decodes_bodies_at_any_chunk_size() {
        let chunked = b"3\r\nabc\r\nA;x=y\r\n0123456789\r\n0\r\nTrailer: x\r\n\r\nnext";
        for size in 1..=chunked.len() {
            let expected = Ok((b"abc0123456789".to_vec(), b"next".to_vec()));
            assert_eq!(decode(Body::Chunk, chunked, size), expected, "{size}");
            assert_eq!(decode(Body::Length(3), b"abcnext", size), Ok((b"abc".to_vec(), b"next".to_vec())));
        }
        for bad in [&b"x\r\n"[..], b"1\r\nabc", b"ffffffffffffffffff\r\n"] {
            let mut buffer = BytesMut::from(bad);
            let mut body = Body::Chunk;
            let rejected =
                std::iter::repeat_with(|| body.take(&mut buffer)).find(|chunk| !matches!(chunk, Ok(Some(_))));
            assert_eq!(rejected, Some(Err(Rejection(400, "Bad Request"))), "{}", bad.escape_ascii());
        }
    }
}
