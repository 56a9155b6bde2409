//! The framing of an HTTP/1.1 response body, removed in place.

use std::ops::Range;

use http::HeaderMap;

use crate::headers;

/// Limits the line that starts a chunk, with its extensions.
const MAX_LINE_BYTES: usize = 8 << 10;

/// Decodes a body from reads of any size. The variants say what it expects next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BodyDecoder {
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
    pub(crate) fn new(head: &HeaderMap) -> Option<BodyDecoder> {
        let coding = headers::text(head, "Transfer-Encoding").and_then(|codings| codings.rsplit(',').next());
        if coding.is_some_and(|coding| coding.trim().eq_ignore_ascii_case("chunked")) {
            return Some(NEXT_CHUNK);
        }
        match head.get("Content-Length") {
            Some(length) => Some(BodyDecoder::Length(length.to_str().ok()?.parse().ok()?)),
            None => Some(BodyDecoder::UntilClose),
        }
    }

    pub(crate) fn is_done(self) -> bool {
        matches!(self, BodyDecoder::Done | BodyDecoder::Length(0))
    }

    pub(crate) fn ends_at_close(self) -> bool {
        self == BodyDecoder::UntilClose
    }

    /// Consumes `input` of `buffer`, moves its data together, and returns where that is. `None` if it is invalid.
    pub(crate) fn decode(&mut self, buffer: &mut [u8], mut input: Range<usize>) -> Option<Range<usize>> {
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
