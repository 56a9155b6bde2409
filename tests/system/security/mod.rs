//! A member resists broken, slow and greedy clients, and does not leak secrets.
//!
//! A test's name begins with the number of its topic: 06 paths, 10 and 12 TLS on every listener, 14 silent clients, 15
//! HTTP/2 floods, 16 limits, 22 secrets, 23 logging of calls, 24 file modes, 25 and 26 HTTP endpoints, 28
//! snapshots, 31 a member without privileges. Each test starts its own members on loopback.

mod audit;
mod audit_log;
mod certificate_files;
mod client;
mod files;
mod floods;
mod gateway;
mod http_endpoints;
mod limits;
mod listeners;
mod restrictions;
mod rotation;
mod secrets;
mod silent;
mod snapshots;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// For tests that open hundreds of connections beside the other tests of this process.
fn raise_open_file_limit() {
    let limit = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit }).unwrap();
}
