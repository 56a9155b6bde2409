//! Whatever reads bytes from outside, for tests that make them up.

use std::time::Instant;

use bytes::Bytes;
use http::request::Parts;
pub use spans::is_trace_parent;

use crate::call::{Code, Services};
use crate::http2::{Deframer, Encoding, parse_head};

/// How long the head of an HTTP/1 request is, if all of it is there, or with which status it is refused.
pub fn http_head(bytes: &[u8]) -> Result<Option<usize>, u16> {
    crate::http1::length_of_head(bytes)
}

/// The messages of a stream that comes in such pieces, and how it is refused if it is.
pub fn grpc_messages<'a>(
    pieces: impl IntoIterator<Item = &'a [u8]>,
    is_packed: bool,
    most_bytes: usize,
) -> (Vec<Bytes>, Option<Code>) {
    let encoding = if is_packed { Encoding::Gzip } else { Encoding::Identity };
    let (mut deframer, mut messages) = (Deframer::new(encoding), Vec::new());
    for piece in pieces {
        deframer.push(Bytes::copy_from_slice(piece));
        loop {
            match deframer.next(most_bytes) {
                Ok(Some(message)) => messages.push(message),
                Ok(None) => break,
                Err(refused) => return (messages, Some(refused.code)),
            }
        }
    }
    (messages, None)
}

/// How the head of a call is refused, if it is.
pub fn grpc_head(parts: &Parts, services: &dyn Services) -> Option<Code> {
    parse_head(parts, services, 0, Instant::now()).err().map(|refusal| refusal.status.code)
}
