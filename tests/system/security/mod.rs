//! What a member holds against clients that are broken, slow or greedy, and what it never gives away.
//!
//! Tests have the number of what they are about in their names: 06 paths, 10 and 12 TLS on every listener, 14 clients that
//! say nothing, 15 floods of HTTP/2, 16 limits, 22 secrets, 23 what the log says of refusals, 24 modes of files, 25 and 26
//! pages, 28 snapshots, 31 a member without privileges. Each one starts the members that it talks to, on free ports of loopback.

mod audit;
mod client;
mod files;
mod floods;
mod limits;
mod listeners;
mod pages;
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
