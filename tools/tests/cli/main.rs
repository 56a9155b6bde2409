//! Tests that run `gravenctl`, `gravenutl` and `graven-disk` as processes, without a cluster.

#![expect(clippy::unwrap_used, reason = "test helpers may panic")]

#[cfg(feature = "ctl")]
mod ctl;
#[cfg(feature = "disk")]
mod disk;
#[cfg(feature = "ctl")]
mod utl;

use harness::test_support::Port;

/// Reserves a port and returns its address, which refuses connections unless a process listens on it.
fn reserve_port() -> (Port, String) {
    let port = Port::reserve().unwrap();
    let address = port.address().to_string();
    (port, address)
}
