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
//! things: it stops reading while `Connection::wants_input` is false, and it limits [`Connection::unsent`].
//!
//! As in grpc-go, `:authority` may have any value, and frames on a stream that was never opened are ignored.

mod connection;
mod encoder;
mod event;
mod fields;
mod floods;
mod output;
mod receive;
mod repeated;
mod requests;
mod send;
mod streams;

pub use self::event::{ConnectionError, Event};
use std::time::Duration;

pub use connection::Connection;
pub use encoder::Headers;
pub use fields::Fields;
pub use output::Output;
pub use repeated::REMEMBERED_HEADS;
pub use streams::StreamKey;

/// Limits and timeouts of a connection.
#[derive(Clone, Copy, Debug)]
pub struct Config {
    /// Further streams are reset with REFUSED_STREAM.
    pub max_concurrent_streams: u32,
    /// The receive window of a stream. Counts as at least 65,535, which a client may send before it has the settings.
    pub stream_window: u32,
    /// The receive window of the connection. Counts as at least 65,535.
    pub connection_window: u32,
    /// Requests with more decoded header bytes get the status 431.
    pub max_header_bytes: u32,
    /// The idle time after which the client is pinged.
    pub keepalive_interval: Duration,
    /// The connection fails if nothing arrives for this long after that ping.
    pub keepalive_timeout: Duration,
    /// A client that pings more often is disconnected.
    pub keepalive_min_time: Duration,
}

impl Default for Config {
    fn default() -> Config {
        Config {
            max_concurrent_streams: 1 << 17,
            stream_window: 4 << 20,
            connection_window: 16 << 20,
            max_header_bytes: 64 << 10,
            keepalive_interval: Duration::from_secs(2 * 3600),
            keepalive_timeout: Duration::from_secs(20),
            keepalive_min_time: Duration::from_secs(5),
        }
    }
}
