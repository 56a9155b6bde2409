//! Why a call has failed.

use std::fmt;
use std::sync::Arc;

use server_base::grpc::Code;

/// Why a call did not complete with gRPC status 0.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Failure {
    Status {
        code: u32,
        message: String,
    },
    /// The HTTP status was not 200.
    Http(u16),
    /// The server reset the stream with this HTTP/2 error code.
    Reset(u32),
    /// The response is not valid gRPC, for this reason.
    Invalid(&'static str),
    Lost(Arc<str>),
    /// The server has rejected the token of a stream, and the client has a new one. Open the stream again.
    TokenReplaced,
}

const HTTP2_ERRORS: [&str; 14] = [
    "NO_ERROR",
    "PROTOCOL_ERROR",
    "INTERNAL_ERROR",
    "FLOW_CONTROL_ERROR",
    "SETTINGS_TIMEOUT",
    "STREAM_CLOSED",
    "FRAME_SIZE_ERROR",
    "REFUSED_STREAM",
    "CANCEL",
    "COMPRESSION_ERROR",
    "CONNECT_ERROR",
    "ENHANCE_YOUR_CALM",
    "INADEQUATE_SECURITY",
    "HTTP_1_1_REQUIRED",
];

pub(super) fn reset_name(code: u32) -> &'static str {
    HTTP2_ERRORS.get(code as usize).copied().unwrap_or("an unknown error")
}

/// Whether a status message, or the reason why a watch was canceled, says that the token is no longer valid.
pub(crate) fn is_token_rejection(text: &[u8]) -> bool {
    let errors = ["invalid auth token", "revision of auth store is old", "user name is empty"];
    errors.iter().any(|error| text.ends_with(error.as_bytes()))
}

impl Failure {
    /// The server does not implement the method: it is not an etcd, or an old one.
    pub(crate) fn is_unimplemented(&self) -> bool {
        matches!(self, Failure::Status { code: 12, .. } | Failure::Http(404))
    }

    /// The server has not executed the call, and a new login may fix that.
    pub(super) fn is_token_rejection(&self) -> bool {
        matches!(self, Failure::Status { message, .. } if is_token_rejection(message.as_bytes()))
    }

    /// The connection was lost, so the outcome of the call is unknown.
    pub(crate) fn is_lost(&self) -> bool {
        matches!(self, Failure::Lost(_))
    }
}

/// One line. Equal failures have equal text, so they can be counted by it.
impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Failure::Status { code, message } => {
                match Code::ALL.get(*code as usize) {
                    Some(known) => f.write_str(known.name())?,
                    None => write!(f, "status {code}")?,
                }
                if message.is_empty() { Ok(()) } else { write!(f, ": {message}") }
            }
            Failure::Http(status) => write!(f, "HTTP status {status}"),
            Failure::Reset(code) => write!(f, "stream reset with {}", reset_name(*code)),
            Failure::Invalid(reason) => write!(f, "invalid response: {reason}"),
            Failure::Lost(reason) => write!(f, "connection lost: {reason}"),
            Failure::TokenReplaced => write!(f, "the token of a stream is no longer valid"),
        }
    }
}
