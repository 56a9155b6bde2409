//! Errors of requests to peers.

use std::io;

use net::front::tls::{ConnectError, TlsError};

use crate::codec::DecodeError;

pub(crate) type Result<T> = std::result::Result<T, Error>;

/// A request to a peer failed. Unless the variant says otherwise, the peer may have executed it.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The URL, the path or a header is invalid. Nothing was sent.
    #[error("invalid request to a peer: {0}")]
    Invalid(String),
    /// The connection could not be established. Nothing was sent.
    #[error("dial {address}: {why}")]
    Dial {
        /// Host and port, or a socket path.
        address: String,
        /// The OS or TLS error.
        why: ConnectError,
    },
    /// TLS has failed on an open connection. With TLS 1.3, a peer's rejection of this member's certificate arrives
    /// after the handshake.
    #[error("{0}")]
    Tls(TlsError),
    /// The connection broke, or the response was not HTTP.
    #[error("{0}")]
    Broken(String),
    /// A read or write timed out.
    #[error("i/o timeout")]
    Timeout,
    /// The peer rejected the request.
    #[error("peer responded with {status}: {text:?}")]
    Refused {
        /// The HTTP status code.
        status: u16,
        /// The start of the response body.
        text: String,
    },
    /// The peer violated the protocol.
    #[error(transparent)]
    Malformed(#[from] DecodeError),
    /// This member is stopping, or the peer is no longer a member.
    #[error("stopped")]
    Stopped,
}

impl From<hyper::Error> for Error {
    fn from(error: hyper::Error) -> Error {
        let cause = std::error::Error::source(&error);
        // If an alert arrives before the request is sent, hyper wraps it in a second error.
        let mut causes = std::iter::successors(cause, |cause| cause.source());
        match causes.find_map(|cause| TlsError::within(cause.downcast_ref()?)) {
            Some(tls) => Error::Tls(tls),
            None => {
                Error::Broken(cause.map_or_else(|| error.to_string(), |cause| format!("{error}: {cause}")))
            }
        }
    }
}

impl From<io::Error> for Error {
    fn from(error: io::Error) -> Error {
        TlsError::within(&error).map_or_else(|| Error::Broken(error.to_string()), Error::Tls)
    }
}

impl From<tokio::time::error::Elapsed> for Error {
    fn from(_: tokio::time::error::Elapsed) -> Error {
        Error::Timeout
    }
}
