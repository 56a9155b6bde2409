//! Entry points to the parsers of untrusted input, for fuzz tests.

use bytes::Bytes;
use http::request::Parts;

use crate::front::call::{Code, Services};
use crate::front::http2::{Deframer, Encoding, parse_head};

/// The length of an HTTP/1 request head if it is complete, or the status with which it is rejected.
pub fn http_head(bytes: &[u8]) -> Result<Option<usize>, u16> {
    crate::front::http1::length_of_head(bytes)
}

/// Deframes a stream that arrives in `chunks`. Returns its messages, and the error code if it is rejected.
pub fn grpc_messages<'a>(
    chunks: impl IntoIterator<Item = &'a [u8]>,
    is_compressed: bool,
    max_bytes: usize,
) -> (Vec<Bytes>, Option<Code>) {
    let encoding = if is_compressed { Encoding::Gzip } else { Encoding::Identity };
    let (mut deframer, mut messages) = (Deframer::new(encoding), Vec::new());
    for chunk in chunks {
        deframer.push(Bytes::copy_from_slice(chunk));
        loop {
            match deframer.next(max_bytes) {
                Ok(Some(message)) => messages.push(message),
                Ok(None) => break,
                Err(rejected) => return (messages, Some(rejected.code)),
            }
        }
    }
    (messages, None)
}

/// The error code for the headers of a gRPC call, if they are rejected.
pub fn grpc_head(parts: &Parts, services: &dyn Services) -> Option<Code> {
    let path = parts.uri.path_and_query().map_or("", |path| path.as_str());
    let pseudo_headers = [(":method", parts.method.as_str().as_bytes()), (":path", path.as_bytes())];
    let headers = parts.headers.iter().map(|(name, value)| (name.as_str(), value.as_bytes()));
    let fields = pseudo_headers.into_iter().chain(headers).map(|(name, value)| (name.as_bytes(), value));
    parse_head(fields, services, 0).err().map(|rejection| rejection.status.code)
}
