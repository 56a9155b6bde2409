//! The body of an HTTP/1.1 request, in pieces as they come.

use bytes::{Buf, Bytes, BytesMut};

use super::connection::Refusal;

/// Longest line that tells a chunk's length, and all lines after the last chunk.
const MAX_LINES: usize = 8 << 10;

/// What is still to come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Body {
    /// So many bytes.
    Length(usize),
    /// A line with the length of a chunk.
    Chunk,
    /// So many bytes of a chunk.
    InChunk(usize),
    /// The end of a chunk's last line.
    AfterChunk,
    /// Lines until an empty one.
    Trailer,
    /// Nothing.
    Over,
}

impl Body {
    /// The next piece in `buffer`, which may hold what follows the body as well; `None` if there is none.
    pub(super) fn take(&mut self, buffer: &mut BytesMut) -> Result<Option<Bytes>, Refusal> {
        const BAD: Refusal = Refusal(400, "Bad Request");
        loop {
            match *self {
                Body::Over => return Ok(None),
                Body::Length(0) => *self = Body::Over,
                Body::InChunk(0) => *self = Body::AfterChunk,
                Body::Length(left) | Body::InChunk(left) => {
                    let piece = buffer.split_to(left.min(buffer.len())).freeze();
                    *self = match (&self, left - piece.len()) {
                        (Body::Length(_), 0) => Body::Over,
                        (Body::Length(_), left) => Body::Length(left),
                        (_, left) => Body::InChunk(left),
                    };
                    return Ok((!piece.is_empty()).then_some(piece));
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
                        *self = Body::Over;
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

    /// What comes out of a body that comes in pieces of `size`, and what is left after it.
    fn taken(mut body: Body, wire: &[u8], size: usize) -> Result<(Vec<u8>, Vec<u8>), Refusal> {
        let (mut buffer, mut out) = (BytesMut::new(), Vec::new());
        for piece in wire.chunks(size) {
            buffer.extend_from_slice(piece);
            while let Some(piece) = body.take(&mut buffer)? {
                out.extend_from_slice(&piece);
            }
        }
        assert_eq!(body, Body::Over);
        Ok((out, buffer.to_vec()))
    }

    #[test]
    fn bodies_however_they_are_cut() {
        let chunked = b"3\r\nabc\r\nA;x=y\r\n0123456789\r\n0\r\nTrailer: x\r\n\r\nnext";
        for size in 1..=chunked.len() {
            let expected = Ok((b"abc0123456789".to_vec(), b"next".to_vec()));
            assert_eq!(taken(Body::Chunk, chunked, size), expected, "{size}");
            assert_eq!(taken(Body::Length(3), b"abcnext", size), Ok((b"abc".to_vec(), b"next".to_vec())));
        }
        for bad in [&b"x\r\n"[..], b"1\r\nabc", b"ffffffffffffffffff\r\n"] {
            let mut buffer = BytesMut::from(bad);
            let mut body = Body::Chunk;
            let refused =
                std::iter::repeat_with(|| body.take(&mut buffer)).find(|taken| !matches!(taken, Ok(Some(_))));
            assert_eq!(refused, Some(Err(Refusal(400, "Bad Request"))), "{}", bad.escape_ascii());
        }
    }
}
