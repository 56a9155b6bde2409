//! What clients may ask. `gate` decodes and checks each request; the handlers leave the rest to what lies below.

mod auth;
mod cluster;
mod debug;
mod gate;
mod health;
mod keep_alive;
mod kv;
mod lagging;
mod lease;
mod maintenance;
mod pages;
mod peer_pages;
mod precedence;
mod probes;
mod range_stream;
mod recipes;
mod require_leader;
mod router;
mod snapshot;
mod spans;
mod watch;

pub(crate) use pages::METRICS;
pub use peer_pages::PeerPages;
pub use router::Router;
