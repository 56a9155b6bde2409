//! Connections, gRPC and HTTP as etcd's clients speak them.
//!
//! This crate knows etcd's RPCs by name only. What they do is behind [`grpc::Services`], which it is given.

mod counters;
pub mod grpc;
pub mod http;
mod log_limit;
pub mod loops;
#[cfg(feature = "testing")]
pub mod parsers;
#[cfg(feature = "testing")]
pub mod testing;
pub mod tls;
mod unsent;
mod wire;

pub use counters::Counters;
pub use log_limit::LogLimit;
pub use wire::{Arrival, Wire};
