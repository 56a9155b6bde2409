//! gRPC as etcd's clients speak it, over the `h2` crate.
//!
//! What the rest of the server sees is a narrow boundary: a [`Call`] and request bytes in, a [`Frame`] or a
//! [`Status`] out. Nothing of HTTP/2 shows through it, so that the protocol engine below can be replaced without
//! touching a service.
//!
//! ```text
//!   connection (one task on one loop)
//!     HEADERS, DATA ──► Services::unary ──► Outcome::Ready(frame) ──► appended to the connection's output
//!                                      └──► Outcome::Pending ─ ─ ─ ─ Completions::flush (driver thread)
//!     HEADERS, DATA ──► Services::open_stream ──► Box<dyn Stream>    StreamWaker::wake (any thread)
//!                                                   └─ StreamOut: send, finish, ready, wake_at
//!   end of the turn: one flush
//! ```

mod answer;
mod begun;
mod connection;
mod deframe;
mod errors;
mod foreign;
mod frame;
mod gzip;
mod inner;
mod inspect;
mod laps;
mod late_ends;
mod lone_client;
mod metadata;
mod method;
mod pages;
mod payload;
mod pings;
mod request;
mod service;
mod slots;
mod socket;
mod status;
mod streaming;
mod timeout;
mod unary;
mod wakers;

pub(crate) use begun::{Begun, GONE, span};
pub(crate) use connection::serve;
pub(crate) use frame::PREFIX;
pub(crate) use lone_client::LoneClient;
pub(crate) use request::DEADLINE;
pub(crate) use wakers::ConnectionWaker;
#[cfg(feature = "testing")]
pub(crate) use {deframe::Deframer, gzip::Encoding, request::parse as parse_head};

pub use errors::*;
pub use frame::{Frame, FrameBuilder};
pub use inner::Inner;
pub use laps::Laps;
pub use metadata::Metadata;
pub use method::{Kind, Method};
pub(crate) use service::StreamState;
pub use service::{Call, CallId, Outcome, Patience, Services, Stream, StreamOut, StreamWaker};
pub use status::{Code, Status};
