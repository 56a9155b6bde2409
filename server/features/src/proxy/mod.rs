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
mod gateway;
mod grpc;
mod upstream;

use std::fmt::Display;
use std::io;

pub use command::{Command, Parsed, Proxy, parse};
pub use config::{DEFINITIONS, Definition};

/// Why a proxy does not start.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A flag has a value that cannot be used.
    #[error("--{flag}: {reason}")]
    Flag {
        /// Without the dashes.
        flag: &'static str,
        /// What is wrong with the value.
        reason: String,
    },
    /// The system has no resources for a thread or an event loop.
    #[error("cannot start a thread")]
    Thread(#[source] io::Error),
}

impl Error {
    pub(crate) fn flag(flag: &'static str, reason: impl Display) -> Error {
        Error::Flag { flag, reason: reason.to_string() }
    }
}
