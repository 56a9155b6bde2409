//! What clients may ask. `admission` decodes and checks each request; the handlers leave the rest to what lies below.

mod admission;
mod auth;
mod auth_retry;
mod cluster;
mod concurrency;
mod debug;
mod error_precedence;
mod health;
mod http;
mod keep_alive;
mod kv;
mod lease;
mod maintenance;
mod peer_http;
mod probes;
mod range_stream;
mod require_leader;
mod router;
mod snapshot_stream;
mod tracing_spans;
mod watch;

pub use crate::deprecated::services::*;
pub(crate) use http::METRICS;
pub use peer_http::PeerHttpHandler;
pub use router::Router;
