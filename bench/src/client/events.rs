//! The events returned by one poll of the client, and the failures of calls.

use std::fmt;
use std::ops::Range;
use std::sync::Arc;
use std::time::Instant;

use server_base::grpc::Code;

/// A list of events and their message bytes. The caller reuses it for every poll.
#[derive(Debug, Default)]
pub(crate) struct Events {
    list: Vec<StoredEvent>,
    bytes: Vec<u8>,
}

#[derive(Debug)]
struct StoredEvent {
    connection: usize,
    tag: u64,
    at: Instant,
    outcome: StoredOutcome,
}

#[derive(Debug)]
enum StoredOutcome {
    Response(Range<usize>),
    Message(Range<usize>),
    Ended,
    Failed(Box<Failure>),
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Event<'e> {
    pub(crate) connection: usize,
    /// The caller's tag for the call.
    pub(crate) tag: u64,
    /// When the bytes were read.
    pub(crate) at: Instant,
    pub(crate) outcome: Outcome<'e>,
}

/// The payload of an [`Event`].
#[derive(Clone, Copy, Debug)]
pub(crate) enum Outcome<'e> {
    /// A unary call succeeded with this message.
    Response(&'e [u8]),
    Message(&'e [u8]),
    Ended,
    Failed(&'e Failure),
}

impl Events {
    pub(crate) fn new() -> Events {
        Events::default()
    }

    /// Events of one connection are in arrival order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = Event<'_>> {
        self.list.iter().map(|stored| Event {
            connection: stored.connection,
            tag: stored.tag,
            at: stored.at,
            outcome: match &stored.outcome {
                StoredOutcome::Response(range) => Outcome::Response(&self.bytes[range.clone()]),
                StoredOutcome::Message(range) => Outcome::Message(&self.bytes[range.clone()]),
                StoredOutcome::Ended => Outcome::Ended,
                StoredOutcome::Failed(failure) => Outcome::Failed(failure),
            },
        })
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.list.is_empty()
    }

    pub(crate) fn clear(&mut self) {
        self.list.clear();
        self.bytes.clear();
    }

    pub(crate) fn for_call(&mut self, connection: usize, tag: u64, at: Instant) -> EventRecorder<'_> {
        EventRecorder { events: self, connection, tag, at }
    }
}

pub(crate) struct EventRecorder<'e> {
    events: &'e mut Events,
    connection: usize,
    tag: u64,
    at: Instant,
}

impl EventRecorder<'_> {
    pub(crate) fn response(mut self, message: &[u8]) {
        let range = self.store(message);
        self.push(StoredOutcome::Response(range));
    }

    pub(super) fn message(mut self, message: &[u8]) {
        let range = self.store(message);
        self.push(StoredOutcome::Message(range));
    }

    pub(super) fn ended(self) {
        self.push(StoredOutcome::Ended);
    }

    pub(super) fn failed(self, failure: Failure) {
        self.push(StoredOutcome::Failed(Box::new(failure)));
    }

    fn store(&mut self, message: &[u8]) -> Range<usize> {
        let start = self.events.bytes.len();
        self.events.bytes.extend_from_slice(message);
        start..self.events.bytes.len()
    }

    fn push(self, outcome: StoredOutcome) {
        let EventRecorder { events, connection, tag, at } = self;
        events.list.push(StoredEvent { connection, tag, at, outcome });
    }
}

// Call failures.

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
