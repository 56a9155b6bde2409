//! Why a connection was closed.

use std::io;

use net::http2::hpack;

use super::super::failure::reset_name;

#[derive(Debug, thiserror::Error)]
pub(crate) enum CloseReason {
    #[error("the server closed the connection")]
    Closed,
    #[error("{0}")]
    Io(#[from] io::Error),
    #[error("HTTP/2 protocol error: {0}")]
    Protocol(&'static str),
    #[error("HTTP/2 protocol error: {0}")]
    Headers(#[from] hpack::DecodeError),
    #[error("the server responds with HTTP/1, but gRPC needs HTTP/2")]
    Http1,
    #[error("the server sent GOAWAY with {}{}", reset_name(*code), debug_suffix(text))]
    GoAway {
        code: u32,
        /// The debug data.
        text: String,
    },
    /// All 2^30 stream ids are used.
    #[error("the connection has run out of stream IDs")]
    StreamIdsExhausted,
}

fn debug_suffix(text: &str) -> String {
    if text.is_empty() { String::new() } else { format!(" ({text})") }
}
