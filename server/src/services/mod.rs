//! What clients may ask. `gate` decodes and checks each request; the handlers leave the rest to what lies below.

mod auth;
mod cluster;
mod debug;
mod gate;
mod health;
mod keep_alive;
mod kv;
mod lease;
mod maintenance;
mod pages;
mod precedence;
mod probes;
mod range_stream;
mod recipes;
mod router;
mod snapshot;
mod spans;
mod watch;

pub(crate) use pages::{METRICS, PEER};
pub use router::Router;
