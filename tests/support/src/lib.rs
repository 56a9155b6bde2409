//! Support for the tests of any crate: the harness that starts a member, and a raw HTTP/1.1 client.
//!
//! - [`binary`] finds a binary of the workspace.
//! - [`Process`] runs a command, collects its log, and waits for log lines and for its exit.
//! - [`Server`] is a single-member cluster in a [`Process`], with its own data directory and [`Port`]s.
//! - [`Proxy`] is a gateway or a gRPC proxy in a [`Process`].
//! - [`child_command`] and [`assert_process_unchanged`] run a part of a test in a process of its own.
//! - [`http`] sends requests byte for byte over any blocking stream.
//!
//! Many threads and many test processes may use the harness at the same time.

mod binary;
pub mod http;
mod own_process;
mod port;
mod process;
mod proxy;
mod server;

use std::time::{Duration, Instant};

pub use binary::{binary, is_graven, server_binary};
pub use own_process::{assert_process_unchanged, child_argument, child_command};
pub use port::Port;
pub use process::{Process, Signal};
pub use proxy::Proxy;
pub use server::Server;

/// The upper bound of every wait. It is generous because the machine may be busy: only a failing test reaches it.
pub const TIMEOUT: Duration = Duration::from_secs(120);

/// Polls until `condition` is true.
///
/// # Panics
/// After [`TIMEOUT`], with a message that names `what`.
#[track_caller]
pub fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
    assert!(poll(|| condition().then_some(())).is_some(), "not within {TIMEOUT:?}: {what}");
}

/// Calls `check` until it returns a value. Returns `None` after [`TIMEOUT`].
pub fn poll<T>(mut check: impl FnMut() -> Option<T>) -> Option<T> {
    let start = Instant::now();
    loop {
        let elapsed = start.elapsed();
        let result = check();
        if result.is_some() || elapsed > TIMEOUT {
            return result;
        }
        std::thread::sleep((elapsed / 8).clamp(Duration::from_millis(1), Duration::from_millis(50)));
    }
}

/// A temporary directory in memory if there is space, for the many short-lived files whose durability is not under test.
///
/// # Panics
/// If no directory can be created.
pub fn memory_dir() -> tempfile::TempDir {
    let has_space = rustix::fs::statvfs("/dev/shm").is_ok_and(|shm| shm.f_bavail * shm.f_frsize >= 1 << 30);
    let in_memory = has_space.then(|| tempfile::tempdir_in("/dev/shm").ok()).flatten();
    in_memory.unwrap_or_else(|| tempfile::tempdir().expect("a temporary directory"))
}
