//! Messages that the client has compressed.

use std::io::{ErrorKind, Read};

use bytes::Bytes;
use flate2::read::MultiGzDecoder;

use crate::call::{Code, Status};

/// How a call's messages may be compressed: `grpc-encoding`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Encoding {
    /// Not at all.
    #[default]
    Identity,
    /// Those that are marked, with gzip.
    Gzip,
}

impl Encoding {
    /// The encoding of that name, if it is known.
    pub(crate) fn find(name: &[u8]) -> Option<Encoding> {
        match name {
            b"" | b"identity" => Some(Encoding::Identity),
            b"gzip" => Some(Encoding::Gzip),
            _ => None,
        }
    }
}

/// Unpacks a message of at most `max` bytes. Little more than that is ever taken, however much it would come to.
pub(super) fn unpack(packed: &[u8], max: usize) -> Result<Bytes, Status> {
    let mut decoder = MultiGzDecoder::new(packed);
    let mut message = Vec::new();
    let read = decoder.by_ref().take(max as u64 + 1).read_to_end(&mut message);
    if message.len() > max {
        let text = format!("grpc: received message after decompression larger than max {max}");
        return Err(Status::new(Code::ResourceExhausted, text));
    }
    // As grpc-go says it, which tells what has no head of gzip from what is damaged behind it.
    read.map(|_| message.into()).map_err(|error| {
        let step = match decoder.header() {
            None => "failed to decompress the message",
            Some(_) => "failed to read decompressed data",
        };
        let reason = match error.kind() {
            ErrorKind::UnexpectedEof if packed.is_empty() => "EOF".to_owned(),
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

    fn pack(message: &[u8]) -> Vec<u8> {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::best());
        encoder.write_all(message).unwrap();
        encoder.finish().unwrap()
    }

    #[test]
    fn the_limit_counts_what_comes_out() {
        let message = vec![7; 50_000];
        let packed = pack(&message);
        assert!(packed.len() < 500);
        assert_eq!(unpack(&packed, 50_000), Ok(message.into()));
        let refused = unpack(&packed, 49_999).expect_err("too large");
        assert_eq!(refused.code, Code::ResourceExhausted);
        assert_eq!(refused.message, "grpc: received message after decompression larger than max 49999");
    }

    #[test]
    fn whole_members_one_after_the_other_are_one_message_and_anything_else_is_none() {
        let both = [pack(b"one, "), pack(b"two")].concat();
        assert_eq!(unpack(&both, 100), Ok(Bytes::from_static(b"one, two")));
        assert_eq!(unpack(&pack(b""), 0), Ok(Bytes::new()));
        let cases: [(&[u8], &str); 5] = [
            (b"", "failed to decompress the message: EOF"),
            (&both[..9], "failed to decompress the message: unexpected EOF"),
            (b"this is no gzip", "failed to decompress the message: gzip: invalid header"),
            (&both[..12], "failed to read decompressed data: unexpected EOF"),
            (&both[..both.len() - 1], "failed to read decompressed data: unexpected EOF"),
        ];
        for (broken, text) in cases {
            let expected = Status::new(Code::Internal, format!("grpc: {text}"));
            assert_eq!(unpack(broken, 100), Err(expected), "{broken:?}");
        }
    }
}
