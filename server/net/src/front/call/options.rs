//! The configuration of the front end. The defaults match etcd where it has the setting.

use std::time::Duration;

/// Limits and timeouts of the front end.
#[derive(Clone, Debug)]
pub struct Options {
    /// Largest request message in bytes. etcd: `--max-request-bytes` plus 512 KiB.
    pub max_receive_bytes: usize,
    /// `--max-concurrent-streams`, per connection.
    pub max_concurrent_streams: u32,
    /// The HTTP/2 flow-control window of a stream.
    pub stream_window: u32,
    /// The flow-control window of a connection.
    pub connection_window: u32,
    /// The maximum decoded size of request headers. grpc-go allows 16 MiB, but etcd's clients send little more than a
    /// token.
    pub max_header_bytes: u32,
    /// `StreamOut::ready` returns false at this many unsent bytes of a stream.
    pub stream_buffer: usize,
    /// Above this many unsent bytes, a connection's new calls wait until the client has read. Bytes that wait only for
    /// their own stream's window do not count.
    pub connection_buffer: usize,
    /// At this many unsent bytes over all connections, large responses without a reservation are rejected.
    pub unsent_bytes: usize,
    /// The timeout for the HTTP/2 preface or a request head, and for a client that has stopped reading. It
    /// applies only while memory or descriptors are short.
    pub head_timeout: Duration,
    /// The idle timeout of an HTTP/1.1 connection. It applies only while descriptors are short.
    pub idle_timeout: Duration,
    /// Largest body of an HTTP/1.1 request.
    pub max_http_body: usize,
    /// `--grpc-keepalive-interval`: the idle time after which a client is pinged.
    pub keepalive_interval: Duration,
    /// `--grpc-keepalive-timeout`: how long to wait after that ping before closing the connection. As in
    /// etcd, this and the next option do not apply to TLS on a listener that also serves HTTP.
    pub keepalive_timeout: Duration,
    /// `--grpc-keepalive-min-time`: clients that ping more often are disconnected.
    pub keepalive_min_time: Duration,
    /// The maximum number of connections over all loops. Further ones are closed immediately.
    pub max_connections: usize,
    /// Set by `--enable-distributed-tracing`.
    pub tracer: Option<crate::spans::Tracer>,
}

impl Default for Options {
    fn default() -> Options {
        Options {
            max_receive_bytes: 1536 * 1024 + 512 * 1024,
            max_concurrent_streams: u32::MAX,
            stream_window: 4 << 20,
            connection_window: 16 << 20,
            max_header_bytes: 64 << 10,
            stream_buffer: 1 << 20,
            connection_buffer: 64 << 20,
            unsent_bytes: 256 << 20,
            head_timeout: Duration::from_secs(10),
            idle_timeout: Duration::from_secs(300),
            max_http_body: 4 << 20,
            keepalive_interval: Duration::from_secs(2 * 3600),
            keepalive_timeout: Duration::from_secs(20),
            keepalive_min_time: Duration::from_secs(5),
            max_connections: usize::MAX,
            tracer: None,
        }
    }
}
