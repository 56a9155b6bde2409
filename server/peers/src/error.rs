//! Why a peer could not be asked, or not be understood.

use std::io;

use crate::codec::Malformed;

/// A request to a peer came to nothing. Unless the variant says otherwise, the peer may have carried it out.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The URL, the path or a header can't be used. Nothing was sent.
    #[error("invalid request to a peer: {0}")]
    Invalid(String),
    /// No connection came about. Nothing was sent.
    #[error("dial {address}: {why}")]
    Dial {
        /// Host and port, or a path.
        address: String,
        /// What the system or TLS said.
        why: String,
    },
    /// The connection broke, or what came was no HTTP.
    #[error("{0}")]
    Broken(String),
    /// The peer was silent, or took nothing, for too long.
    #[error("i/o timeout")]
    Timeout,
    /// The peer said no.
    #[error("peer answered {status}: {text:?}")]
    Refused {
        /// The status of HTTP.
        status: u16,
        /// The beginning of the body.
        text: String,
    },
    /// The peer sent what the protocol does not have.
    #[error(transparent)]
    Malformed(#[from] Malformed),
    /// This member is stopping, or the peer is none any more.
    #[error("stopped")]
    Stopped,
}

impl From<hyper::Error> for Error {
    fn from(error: hyper::Error) -> Error {
        Error::Broken(match std::error::Error::source(&error) {
            Some(cause) => format!("{error}: {cause}"),
            None => error.to_string(),
        })
    }
}

impl From<io::Error> for Error {
    fn from(error: io::Error) -> Error {
        Error::Broken(error.to_string())
    }
}

impl From<tokio::time::error::Elapsed> for Error {
    fn from(_: tokio::time::error::Elapsed) -> Error {
        Error::Timeout
    }
}
