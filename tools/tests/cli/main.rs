//! Tests that run `gravenctl`, `gravenutl` and `graven-disk` as processes, without a cluster.

#![expect(clippy::unwrap_used, reason = "test helpers may panic")]

#[cfg(feature = "ctl")]
mod ctl;
#[cfg(feature = "disk")]
mod disk;
#[cfg(feature = "ctl")]
mod utl;

use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::time::{Duration, Instant};

use rustix::net::{self, AddressFamily, SocketFlags, SocketType};

/// Generous, because the machine may be busy.
const TIMEOUT: Duration = Duration::from_secs(120);

#[track_caller]
fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
    let started = Instant::now();
    while !condition() {
        assert!(started.elapsed() < TIMEOUT, "timed out waiting until {what}");
        std::thread::sleep(Duration::from_millis(2));
    }
}

/// Binds a port without listening, so that no other test gets it while the socket is open. Connections are refused, unless a
/// process listens on the returned address.
fn reserve_port() -> (OwnedFd, String) {
    let socket =
        net::socket_with(AddressFamily::INET, SocketType::STREAM, SocketFlags::CLOEXEC, None).unwrap();
    net::sockopt::set_socket_reuseaddr(&socket, true).unwrap();
    net::bind(&socket, &SocketAddr::from(([127, 0, 0, 1], 0))).unwrap();
    let address = SocketAddr::try_from(net::getsockname(&socket).unwrap()).unwrap();
    (socket, address.to_string())
}
