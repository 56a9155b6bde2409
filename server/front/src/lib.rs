//! The client-facing network layer: listeners, TLS, gRPC and HTTP, compatible with etcd's clients.
//!
//! This crate knows etcd's RPCs by name only. The caller implements them behind [`grpc::Services`].
//!
//! Each module uses only the modules to its left:
//!
//! ```text
//!   net < tls < listener < call < http1, http2 < loops
//! ```
//!
//! [`grpc`] and [`http`] export the public part of `call`.

mod call;
#[rustfmt::skip]
mod deprecated;
pub mod grpc;
pub mod http;
mod http1;
mod http2;
mod listener;
pub mod loops;
mod net;
#[cfg(feature = "testing")]
pub mod parsers;
#[cfg(feature = "testing")]
pub mod testing;
pub mod tls;

pub use call::{Counters, Pacer};
pub use deprecated::root::*;
pub use listener::IncomingConnection;
pub use net::NetStream;
pub use text::LogRateLimiter;
