//! `graven gateway start` and `graven grpc-proxy start`: stateless proxies between clients and members.
//!
//! ```text
//!   command    picks the proxy, starts and stops it
//!   gateway    forwards TCP connections
//!   grpc       serves etcd's API: cache, namespace, coalesced watches and keep-alives
//!   upstream   the gRPC proxy's connections to members
//!   config     flags, endpoints and listeners
//! ```
//!
//! Each module uses only those below it. The proxies know members only by etcd's API, so they work with etcd too.

mod command;
mod config;
mod error;
mod gateway;
mod grpc;
mod io_thread;
mod periodic;
mod upstream;

pub use command::{Command, Parsed, Proxy, parse};
pub use config::{DEFINITIONS, Definition};
pub use error::Error;
