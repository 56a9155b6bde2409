//! The settings of a connection.

use std::time::Duration;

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
