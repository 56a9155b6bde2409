//! systemd notifications (`sd_notify`): ready, stopping, and watchdog pings if the unit requests them.
//!
//! The member starts no other program, so no child process inherits these variables.

use std::ffi::{OsStr, OsString};
use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::Arc;
use std::time::Duration;

use net::front::loops::LoopId;
use peers::Client;
use rustix::io::Errno;
use rustix::net::{SendFlags, send};
use tokio::task::JoinHandle;
use tracing::{info, warn};

use crate::member::Continuations;

/// A stuck systemd must not block the member.
const SEND_TIMEOUT: Duration = Duration::from_secs(5);

/// systemd advises two pings in each interval. A third allows for a slow one.
const PINGS_PER_INTERVAL: u32 = 3;

/// The connection to the service manager, if there is one.
#[derive(Debug)]
pub struct ServiceManager {
    socket: Option<Arc<UnixDatagram>>,
    /// systemd stops the service if it gets no ping for this long.
    watchdog: Option<Duration>,
}

impl ServiceManager {
    /// Reads `NOTIFY_SOCKET`, `WATCHDOG_USEC` and `WATCHDOG_PID`. An unreachable socket disables notifications.
    pub fn from_environment(variable: impl Fn(&str) -> Option<OsString>) -> ServiceManager {
        let name = variable("NOTIFY_SOCKET").filter(|name| !name.is_empty());
        let socket = name.and_then(|name| {
            connect(&name)
                .inspect_err(|error| warn!(%error, socket = %name.display(), "cannot reach the init daemon"))
                .ok()
        });
        let number = |name| variable(name)?.to_str()?.parse::<u64>().ok();
        let is_ours = number("WATCHDOG_PID").is_none_or(|pid| pid == u64::from(std::process::id()));
        let watchdog = number("WATCHDOG_USEC").filter(|micros| *micros > 0 && is_ours);
        ServiceManager { socket: socket.map(Arc::new), watchdog: watchdog.map(Duration::from_micros) }
    }

    /// Reports that the member serves clients.
    pub fn ready(&self) {
        let Some(socket) = &self.socket else { return };
        info!("notifying init daemon");
        if notify(socket, "READY=1") {
            info!("successfully notified init daemon");
        }
    }

    /// Reports that the member is shutting down.
    pub fn stopping(&self) {
        if let Some(socket) = &self.socket {
            notify(socket, "STOPPING=1");
        }
    }

    /// Pings the watchdog while the event loops are alive, if the unit has a watchdog.
    pub(crate) fn watch(&self, client: &Client, continuations: Continuations) {
        let mut loops = LoopProbe { continuations, probe: Arc::new(()) };
        self.ping(client, move || loops.check());
    }

    /// Pings the watchdog without a liveness check, for a member that has no event loops yet.
    pub(crate) fn ping_until_dropped(&self, client: &Client) -> Option<WatchdogPings> {
        self.ping(client, || true).map(WatchdogPings)
    }

    /// Uses the thread of the peer connections, which exists from the start and must not block.
    fn ping(
        &self,
        client: &Client,
        mut is_alive: impl FnMut() -> bool + Send + 'static,
    ) -> Option<JoinHandle<()>> {
        let (socket, limit) = self.socket.clone().zip(self.watchdog)?;
        Some(client.spawn(async move {
            loop {
                if is_alive()
                    && let Err(error) = send(&socket, b"WATCHDOG=1", SendFlags::DONTWAIT)
                    && error != Errno::AGAIN
                {
                    return warn!(%error, state = "WATCHDOG=1", "cannot notify the init daemon");
                }
                tokio::time::sleep(limit / PINGS_PER_INTERVAL).await;
            }
        }))
    }
}

/// Dropping this ends the pings.
pub(crate) struct WatchdogPings(JoinHandle<()>);

impl Drop for WatchdogPings {
    fn drop(&mut self) {
        self.0.abort();
    }
}

fn connect(name: &OsStr) -> io::Result<UnixDatagram> {
    let address = match name.as_bytes() {
        [b'@', name @ ..] => SocketAddr::from_abstract_name(name)?,
        [b'/', ..] => SocketAddr::from_pathname(name)?,
        _ => return Err(io::Error::other("the address is neither a path nor an abstract name")),
    };
    let socket = UnixDatagram::unbound()?;
    socket.connect_addr(&address)?;
    socket.set_write_timeout(Some(SEND_TIMEOUT))?;
    Ok(socket)
}

fn notify(socket: &UnixDatagram, state: &str) -> bool {
    let sent = socket.send(state.as_bytes());
    sent.inspect_err(|error| warn!(%error, state, "cannot notify the init daemon")).is_ok()
}

/// Checks that the event loops still process their inboxes.
struct LoopProbe {
    continuations: Continuations,
    /// Each loop drops its reference when it processes the post.
    probe: Arc<()>,
}

impl LoopProbe {
    /// Whether all loops have processed the last probe. If so, posts another.
    fn check(&mut self) -> bool {
        let is_alive = Arc::strong_count(&self.probe) == 1;
        if is_alive {
            let loops = (0..self.continuations.loops()).map(|at| LoopId(at as u16));
            for id in loops.filter(|id| !self.continuations.is_deferred(*id)) {
                let probe = Arc::clone(&self.probe);
                self.continuations.post(id, move |_| drop(probe));
            }
        }
        is_alive
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn receive(socket: &UnixDatagram) -> String {
        let mut buffer = [0; 64];
        let bytes = socket.recv(&mut buffer).unwrap();
        String::from_utf8(buffer[..bytes].to_vec()).unwrap()
    }

    fn manager(variables: &[(&str, &OsStr)]) -> ServiceManager {
        ServiceManager::from_environment(|name| {
            variables.iter().find(|(known, _)| *known == name).map(|(_, value)| (*value).to_owned())
        })
    }

    #[test]
    fn notifies_path_and_abstract_sockets() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("notify");
        let abstract_name = format!("@{}", path.display());
        let by_path = UnixDatagram::bind(&path).unwrap();
        let address = SocketAddr::from_abstract_name(&abstract_name.as_bytes()[1..]).unwrap();
        let by_name = UnixDatagram::bind_addr(&address).unwrap();
        for (socket, name) in [(by_path, path.as_os_str()), (by_name, OsStr::new(&abstract_name))] {
            let manager = manager(&[("NOTIFY_SOCKET", name)]);
            manager.ready();
            manager.stopping();
            assert_eq!([receive(&socket), receive(&socket)], ["READY=1", "STOPPING=1"], "{name:?}");
        }
    }

    #[test]
    fn ignores_a_missing_or_unusable_socket() {
        for name in ["", "/nowhere/notify", "vsock:2:1234"] {
            let manager = manager(&[("NOTIFY_SOCKET", OsStr::new(name))]);
            assert!(manager.socket.is_none(), "{name}");
            manager.ready();
        }
    }

    #[test]
    fn the_watchdog_applies_only_to_the_named_pid() {
        let own = std::process::id().to_string();
        for (micros, pid, expected) in [
            ("3000000", None, Some(Duration::from_secs(3))),
            ("3000000", Some(own.as_str()), Some(Duration::from_secs(3))),
            ("3000000", Some("1"), None),
            ("0", None, None),
            ("soon", None, None),
        ] {
            let mut variables = vec![("WATCHDOG_USEC", OsStr::new(micros))];
            variables.extend(pid.map(|pid| ("WATCHDOG_PID", OsStr::new(pid))));
            assert_eq!(manager(&variables).watchdog, expected, "{micros} {pid:?}");
        }
    }

    /// A hung event loop stops the watchdog pings.
    #[test]
    fn a_hung_loop_fails_the_liveness_check() {
        let loops = net::front::loops::Loops::prepare(1);
        let mut liveness_probe =
            LoopProbe { continuations: Continuations::new(&loops.inbox()), probe: Arc::new(()) };
        assert!(liveness_probe.check());
        assert!(!liveness_probe.check(), "no loop has processed the probe");
    }
}
