//! Decompression of request messages.

use std::io::{ErrorKind, Read};

use bytes::Bytes;
use flate2::read::MultiGzDecoder;

use crate::front::call::{Code, Status};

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
pub(super) fn decompress(compressed: &[u8], max: usize) -> Result<Bytes, Status> {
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
