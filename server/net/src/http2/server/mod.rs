//! The server side of an HTTP/2 connection (RFC 9113), without I/O and without a clock.
//!
//! ```text
//!   socket -> Connection::receive -> Event -> caller -> send_headers, send_data, finish -> Output -> socket
//!                                                            |                               ^
//!                                                            +-> queue of the stream -> schedule
//! ```
//!
//! Input is parsed in place, one frame per call. A small response that flow control allows is copied straight into the
//! output. Everything else waits in its stream's queue, and the streams take turns of about 16 KiB. The output is short,
//! so a small response never waits for much of a large one.
//!
//! The memory that a client can hold here is bounded by the stream limit and the header limit, if the caller does two
//! things: it stops reading while [`Connection::wants_input`] is false, and it limits [`Connection::unsent`].
//!
//! As in grpc-go, `:authority` may have any value, and frames on a stream that was never opened are ignored.

mod blocked;
mod config;
mod connection;
mod encoder;
mod event;
mod fields;
mod floods;
mod keepalive;
mod output;
mod queue;
mod receive;
mod repeated;
mod requests;
mod send;
mod streams;
mod window;

pub use config::Config;
pub use connection::Connection;
pub use encoder::Headers;
pub use event::{ConnectionError, Event};
pub use fields::Fields;
pub use output::Output;
pub use repeated::REMEMBERED_HEADS;
pub use streams::StreamKey;
