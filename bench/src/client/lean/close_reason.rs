//! Why a connection was closed.

use std::io;

use http2::hpack;

use super::super::failure::reset_name;

#[derive(Debug, thiserror::Error)]
pub(crate) enum CloseReason {
    #[error("the server closed the connection")]
    Closed,
    #[error("{0}")]
    Io(#[from] io::Error),
    #[error("the server broke a rule of HTTP/2: {0}")]
    Protocol(&'static str),
    #[error("the server broke a rule of HTTP/2: {0}")]
    Headers(#[from] hpack::DecodeError),
    #[error("the server answers with HTTP/1, not with gRPC's HTTP/2")]
    Http1,
    #[error("the server sent GOAWAY with {}{}", reset_name(*code), debug_suffix(text))]
    GoAway {
        code: u32,
        /// The debug data.
        text: String,
    },
    /// All 2^30 stream ids are used.
    #[error("the connection has no more stream numbers")]
    StreamIdsExhausted,
}

fn debug_suffix(text: &str) -> String {
    if text.is_empty() { String::new() } else { format!(" ({text})") }
}
