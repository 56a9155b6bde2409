//! Extracts gRPC messages from DATA frames, whose boundaries are arbitrary.

use std::io::{ErrorKind, Read};

use bytes::{Buf, Bytes, BytesMut};
use flate2::read::MultiGzDecoder;

use crate::front::call::{Code, PREFIX_BYTES, Status};

const COMPRESSED: u8 = 1;

const MISSING_ENCODING: Status =
    Status::fixed(Code::Internal, "grpc: compressed flag set with identity or empty encoding");

/// Buffers the bytes of one stream and returns complete messages.
#[derive(Default)]
pub(crate) struct Deframer {
    encoding: Encoding,
    chunk: Bytes,
    /// Bytes that arrived while `chunk` was not yet consumed.
    waiting: BytesMut,
    /// An incomplete message, with its prefix.
    partial: BytesMut,
}

impl Deframer {
    pub(crate) fn new(encoding: Encoding) -> Deframer {
        Deframer { encoding, ..Deframer::default() }
    }

    /// The first message of `bytes`, if it is complete, uncompressed and no longer than `max`. Most requests are.
    #[inline]
    pub(super) fn first_plain_message(bytes: &[u8], max: usize) -> Option<&[u8]> {
        let ([0, length @ ..], rest) = bytes.split_first_chunk::<PREFIX_BYTES>()? else { return None };
        rest.get(..u32::from_be_bytes(*length) as usize).filter(|message| message.len() <= max)
    }

    /// The bytes that were not returned as a message yet.
    pub(super) fn len(&self) -> usize {
        self.partial.len() + self.chunk.len() + self.waiting.len()
    }

    /// Adds received bytes. Copies them only if earlier bytes are not yet consumed.
    pub(crate) fn push(&mut self, chunk: Bytes) {
        if self.chunk.is_empty() && self.waiting.is_empty() {
            self.chunk = chunk;
        } else {
            self.waiting.extend_from_slice(&chunk);
        }
    }

    /// Whether any bytes are left that were not returned as a message.
    pub(crate) fn is_partial(&self) -> bool {
        self.len() > 0
    }

    /// Returns the next complete message of at most `max` bytes, decompressed. Checks the size as soon as the prefix
    /// has arrived. A message that lies within one chunk is not copied.
    pub(crate) fn next(&mut self, max: usize) -> Result<Option<Bytes>, Status> {
        let Some(mut framed) = self.framed(max)? else { return Ok(None) };
        let compressed = framed[0] == COMPRESSED;
        framed.advance(PREFIX_BYTES);
        if compressed { decompress(&framed, max).map(Some) } else { Ok(Some(framed)) }
    }

    /// The next complete message, with its prefix.
    fn framed(&mut self, max: usize) -> Result<Option<Bytes>, Status> {
        loop {
            let framed = self.framed_in_chunk(max)?;
            if framed.is_some() || self.waiting.is_empty() {
                return Ok(framed);
            }
            self.chunk = std::mem::take(&mut self.waiting).freeze();
        }
    }

    fn framed_in_chunk(&mut self, max: usize) -> Result<Option<Bytes>, Status> {
        if self.partial.is_empty() {
            if self.chunk.len() >= PREFIX_BYTES {
                let length = self.check_prefix(&self.chunk, max)?;
                if self.chunk.len() >= PREFIX_BYTES + length {
                    return Ok(Some(self.chunk.split_to(PREFIX_BYTES + length)));
                }
            }
            self.keep(self.chunk.len());
            return Ok(None);
        }
        if self.partial.len() < PREFIX_BYTES {
            self.keep(PREFIX_BYTES - self.partial.len());
            if self.partial.len() < PREFIX_BYTES {
                return Ok(None);
            }
        }
        let length = self.check_prefix(&self.partial, max)?;
        self.keep(PREFIX_BYTES + length - self.partial.len());
        if self.partial.len() < PREFIX_BYTES + length {
            return Ok(None);
        }
        Ok(Some(std::mem::take(&mut self.partial).freeze()))
    }

    /// Moves up to `count` bytes from the chunk to the partial message.
    fn keep(&mut self, count: usize) {
        let count = count.min(self.chunk.len());
        self.partial.extend_from_slice(&self.chunk[..count]);
        self.chunk.advance(count);
        if self.chunk.is_empty() {
            // Even an empty slice keeps its buffer alive.
            self.chunk = Bytes::new();
        }
    }

    /// Returns the message length from a prefix, or grpc-go's error for an invalid one.
    fn check_prefix(&self, bytes: &[u8], max: usize) -> Result<usize, Status> {
        let [flag, a, b, c, d, ..] = *bytes else { return Ok(0) };
        let length = u32::from_be_bytes([a, b, c, d]) as usize;
        if length > max {
            return Err(Status::message_too_large(length, max));
        }
        match (flag, self.encoding) {
            (0, _) | (COMPRESSED, Encoding::Gzip) => Ok(length),
            (COMPRESSED, Encoding::Identity) => Err(MISSING_ENCODING),
            _ => Err(Status::new(Code::Internal, format!("grpc: received unexpected payload format {flag}"))),
        }
    }
}

/// The `grpc-encoding` of a call.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Encoding {
    #[default]
    Identity,
    /// Applies to messages with the compressed flag.
    Gzip,
}

impl Encoding {
    pub(crate) fn find(name: &[u8]) -> Option<Encoding> {
        match name {
            b"" | b"identity" => Some(Encoding::Identity),
            b"gzip" => Some(Encoding::Gzip),
            _ => None,
        }
    }
}

/// Decompresses a message of at most `max` bytes. Stops just past that limit, whatever the full size is.
fn decompress(compressed: &[u8], max: usize) -> Result<Bytes, Status> {
    let mut decoder = MultiGzDecoder::new(compressed);
    let mut message = Vec::new();
    let read = decoder.by_ref().take(max as u64 + 1).read_to_end(&mut message);
    if message.len() > max {
        let text = format!("grpc: received message after decompression larger than max {max}");
        return Err(Status::new(Code::ResourceExhausted, text));
    }
    // grpc-go's messages distinguish a bad gzip header from corrupt data after it.
    read.map(|_| message.into()).map_err(|error| {
        let step = match decoder.header() {
            None => "failed to decompress the message",
            Some(_) => "failed to read decompressed data",
        };
        let reason = match error.kind() {
            ErrorKind::UnexpectedEof if compressed.is_empty() => "EOF".to_owned(),
            ErrorKind::UnexpectedEof => "unexpected EOF".to_owned(),
            _ if decoder.header().is_none() => "gzip: invalid header".to_owned(),
            _ => error.to_string(),
        };
        Status::new(Code::Internal, format!("grpc: {step}: {reason}"))
    })
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use flate2::Compression;
    use flate2::write::GzEncoder;

    use super::*;

    fn frame(message: &[u8]) -> Vec<u8> {
        [&[0][..], &(message.len() as u32).to_be_bytes(), message].concat()
    }

    #[test]
    fn reassembles_messages_at_any_chunk_size() {
        let messages: [&[u8]; 5] = [b"a", b"", b"some more bytes", b"", b"the end"];
        let wire: Vec<u8> = messages.iter().flat_map(|message| frame(message)).collect();
        for size in 1..=wire.len() {
            let mut deframer = Deframer::default();
            let mut seen = Vec::new();
            for chunk in wire.chunks(size) {
                deframer.push(Bytes::copy_from_slice(chunk));
                while let Some(message) = deframer.next(100).expect("valid") {
                    seen.push(message);
                }
            }
            assert_eq!(seen, messages, "chunks of {size} bytes");
            assert!(!deframer.is_partial());
        }
    }

    #[test]
    fn buffers_messages_until_they_are_taken() {
        let wire: Vec<u8> = (0..100_u8).flat_map(|number| frame(&[number; 9])).collect();
        for size in [1, 2, 13, 14, 15, 500] {
            let mut deframer = Deframer::default();
            let mut seen = Vec::new();
            for (number, chunk) in wire.chunks(size).enumerate() {
                deframer.push(Bytes::copy_from_slice(chunk));
                if number % 7 == 0 {
                    seen.extend(deframer.next(100).expect("valid"));
                }
            }
            while let Some(message) = deframer.next(100).expect("valid") {
                seen.push(message);
            }
            assert_eq!(
                seen,
                (0..100_u8).map(|number| vec![number; 9]).collect::<Vec<_>>(),
                "chunks of {size} bytes"
            );
            assert!(!deframer.is_partial());
        }
    }

    #[test]
    fn rejects_an_oversized_message_from_its_prefix() {
        for split in [0, 1, 4, 5] {
            let wire = [0, 0, 0, 0, 11];
            let mut deframer = Deframer::default();
            deframer.push(Bytes::copy_from_slice(&wire[..split]));
            let first = deframer.next(10);
            let rejection = first.and_then(|_| {
                deframer.push(Bytes::copy_from_slice(&wire[split..]));
                deframer.next(10)
            });
            let status = rejection.expect_err("too large");
            assert_eq!(status.code, Code::ResourceExhausted);
            assert_eq!(status.message, "grpc: received message larger than max (11 vs. 10)");
        }
    }

    #[test]
    fn rejects_invalid_flags() {
        let cases = [
            (1, "grpc: compressed flag set with identity or empty encoding"),
            (2, "grpc: received unexpected payload format 2"),
            (255, "grpc: received unexpected payload format 255"),
        ];
        for (flag, text) in cases {
            let mut deframer = Deframer::default();
            deframer.push(Bytes::copy_from_slice(&[flag, 0, 0, 0, 0]));
            let status = deframer.next(10).expect_err("flag");
            assert_eq!((status.code, &*status.message), (Code::Internal, text));
        }
    }

    fn compress(message: &[u8]) -> Vec<u8> {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::best());
        encoder.write_all(message).unwrap();
        encoder.finish().unwrap()
    }

    #[test]
    fn the_limit_applies_to_the_decompressed_size() {
        let message = vec![7; 50_000];
        let compressed = compress(&message);
        assert!(compressed.len() < 500);
        assert_eq!(decompress(&compressed, 50_000), Ok(message.into()));
        let rejected = decompress(&compressed, 49_999).expect_err("too large");
        assert_eq!(rejected.code, Code::ResourceExhausted);
        assert_eq!(rejected.message, "grpc: received message after decompression larger than max 49999");
    }

    #[test]
    fn accepts_concatenated_members_and_rejects_malformed_input() {
        let both = [compress(b"one, "), compress(b"two")].concat();
        assert_eq!(decompress(&both, 100), Ok(Bytes::from_static(b"one, two")));
        assert_eq!(decompress(&compress(b""), 0), Ok(Bytes::new()));
        let cases: [(&[u8], &str); 5] = [
            (b"", "failed to decompress the message: EOF"),
            (&both[..9], "failed to decompress the message: unexpected EOF"),
            (b"this is no gzip", "failed to decompress the message: gzip: invalid header"),
            (&both[..12], "failed to read decompressed data: unexpected EOF"),
            (&both[..both.len() - 1], "failed to read decompressed data: unexpected EOF"),
        ];
        for (broken, text) in cases {
            let expected = Status::new(Code::Internal, format!("grpc: {text}"));
            assert_eq!(decompress(broken, 100), Err(expected), "{broken:?}");
        }
    }
}
