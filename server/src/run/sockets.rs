//! Binds the listening sockets, and records what each one serves.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::unix::fs::FileTypeExt;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, anyhow};
use net::front::loops::{self, BoundSocket, Protocols};
use tracing::{info, warn};

use super::listener_tls::ListenerTls;
use crate::config::{Address, Config, Listener, Security};
use crate::descriptors;
use crate::limits::{GRPC_OVERHEAD_BYTES, JSON_PER_BYTE, MAX_STREAMS};
use crate::os_error::reason;
use crate::services::METRICS;

/// Longer than any member runs, but does not overflow an `Instant`.
const NEVER: Duration = Duration::from_secs(100 * 365 * 24 * 3600);

/// Sockets that are bound but not served yet.
pub(super) struct Sockets(Vec<BoundListener>);

struct BoundListener {
    socket: BoundSocket,
    /// As given.
    url: String,
    /// With the port actually bound.
    address: Address,
    security: Security,
    audience: Audience,
    serves: Protocols,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Audience {
    Clients,
    Metrics,
    Peers,
}

impl Sockets {
    pub(super) fn bind(config: &Config) -> Result<Sockets> {
        let clients = &config.clients;
        let for_clients =
            if clients.http_listeners.is_empty() { Protocols::EVERYTHING } else { Protocols::GRPC };
        let configured = tcp_addresses(config);
        let mut sockets = Vec::new();
        for (listeners, audience, serves) in [
            (&clients.listeners, Audience::Clients, for_clients),
            (&clients.http_listeners, Audience::Clients, Protocols::HTTP),
            (&clients.metrics_listeners, Audience::Metrics, METRICS),
            (&config.cluster.listeners, Audience::Peers, Protocols::HTTP),
        ] {
            for Listener { url, address, security } in listeners {
                let socket = bind(address, &configured, config.reuse_port)?;
                let address = match &socket {
                    BoundSocket::Tcp(socket) => Address::Tcp(socket.local_addr()?),
                    BoundSocket::Unix(_) => address.clone(),
                };
                sockets.push(BoundListener {
                    socket,
                    url: url.clone(),
                    address,
                    security: *security,
                    audience,
                    serves,
                });
            }
        }
        Ok(Sockets(sockets))
    }

    /// The TCP addresses for clients.
    pub(super) fn of_clients(&self) -> Vec<SocketAddr> {
        let of_clients = self.0.iter().filter(|bound| bound.audience == Audience::Clients);
        of_clients.filter_map(|bound| bound.address.tcp()).collect()
    }

    /// The URLs at which this machine reaches the sockets of one audience. Those for clients serve gRPC.
    pub(super) fn urls(&self, audience: Audience) -> Vec<String> {
        let is_wanted = |bound: &&BoundListener| {
            bound.audience == audience && (audience != Audience::Clients || bound.serves.grpc)
        };
        self.0.iter().filter(is_wanted).map(BoundListener::local_url).collect()
    }

    /// Second handles of the sockets that serve probes, for HTTP/1.1 only. A gRPC client's connection is closed, so it
    /// uses another member. Sockets that wait for a self-signed certificate are left out.
    pub(super) fn share_for_probes(&self, listener_tls: &ListenerTls) -> io::Result<Vec<loops::Listener>> {
        let serves_probes = |bound: &&BoundListener| {
            let can_open = bound.security == Security::Plain || listener_tls.clients.is_some();
            bound.audience != Audience::Peers && bound.serves.http && can_open
        };
        let share = |bound: &BoundListener| bound.duplicate(Protocols::HTTP, listener_tls);
        self.0.iter().filter(serves_probes).map(share).collect()
    }

    /// Duplicates the sockets of one audience, for a server that runs before the member does.
    pub(super) fn share(&self, audience: Audience, tls: &ListenerTls) -> io::Result<Vec<loops::Listener>> {
        let shared = self.0.iter().filter(|bound| bound.audience == audience);
        shared.map(|bound| bound.duplicate(bound.serves, tls)).collect()
    }

    /// Removes the sockets of one audience, and logs that they are served.
    pub(super) fn take(&mut self, audience: Audience, listener_tls: &ListenerTls) -> Vec<loops::Listener> {
        let taken = self.0.extract_if(.., |bound| bound.audience == audience);
        taken.inspect(BoundListener::log).map(|bound| bound.open(listener_tls)).collect()
    }
}

impl BoundListener {
    fn local_url(&self) -> String {
        let Some(mut address) = self.address.tcp() else { return self.url.clone() };
        if address.ip().is_unspecified() {
            address.set_ip(if address.is_ipv4() {
                Ipv4Addr::LOCALHOST.into()
            } else {
                Ipv6Addr::LOCALHOST.into()
            });
        }
        format!("{}://{address}", if self.security == Security::Plain { "http" } else { "https" })
    }

    fn duplicate(&self, serves: Protocols, tls: &ListenerTls) -> io::Result<loops::Listener> {
        let socket = match &self.socket {
            BoundSocket::Tcp(socket) => BoundSocket::Tcp(socket.try_clone()?),
            BoundSocket::Unix(socket) => BoundSocket::Unix(socket.try_clone()?),
        };
        Ok(BoundListener { socket, url: self.url.clone(), address: self.address.clone(), serves, ..*self }
            .open(tls))
    }

    fn open(self, listener_tls: &ListenerTls) -> loops::Listener {
        let BoundListener { socket, security, audience, serves, .. } = self;
        let tls = || {
            let tls = if audience == Audience::Peers { &listener_tls.peers } else { &listener_tls.clients };
            Arc::clone(tls.as_ref().expect("opened if a listener needs it"))
        };
        loops::Listener {
            socket,
            serves,
            security: match security {
                Security::Plain => loops::Security::Plain,
                Security::Tls => loops::Security::Tls(tls()),
                Security::Either => loops::Security::Either(tls()),
            },
        }
    }

    fn log(&self) {
        let BoundListener { audience, address, security, serves, .. } = self;
        match audience {
            Audience::Clients => {
                let traffic = match (serves.grpc, serves.http) {
                    (true, true) => "grpc+http",
                    (true, false) => "grpc",
                    (false, _) => "http",
                };
                if *security != Security::Tls {
                    warn!(
                        name: "routine",
                        traffic,
                        %address,
                        "serving client traffic insecurely; this is strongly discouraged!"
                    );
                }
                if *security != Security::Plain {
                    info!(traffic, %address, "serving client traffic securely");
                }
            }
            Audience::Metrics => {
                let scheme = if *security == Security::Plain { "http" } else { "https" };
                info!(address = format!("{scheme}://{address}"), "serving metrics");
            }
            Audience::Peers => info!(%address, "serving peer traffic"),
        }
    }
}

fn all_listeners(config: &Config) -> Vec<Listener> {
    [config.clients.all_listeners(), config.cluster.listeners.clone()].concat()
}

pub(super) fn tcp_addresses(config: &Config) -> Vec<SocketAddr> {
    all_listeners(config).iter().filter_map(|listener| listener.address.tcp()).collect()
}

fn bind(address: &Address, configured: &[SocketAddr], reuse_port: bool) -> Result<BoundSocket> {
    match address {
        Address::Tcp(tcp) => net::listen::bind(*tcp, configured, reuse_port)
            .map(BoundSocket::Tcp)
            .map_err(|error| anyhow!("listen tcp {tcp}: bind: {}", reason(&error))),
        Address::Unix(path) => bind_unix(path)
            .map_err(|error| anyhow!("listen unix {}: bind: {}", path.display(), reason(&error))),
    }
}

/// Replaces a stale socket, but not one that has a listener, or any other file.
fn bind_unix(path: &Path) -> io::Result<BoundSocket> {
    let left = std::fs::symlink_metadata(path).is_ok_and(|found| found.file_type().is_socket());
    let is_refused = |error: io::Error| error.kind() == io::ErrorKind::ConnectionRefused;
    if left && UnixStream::connect(path).is_err_and(is_refused) {
        std::fs::remove_file(path)?;
    }
    Ok(BoundSocket::Unix(UnixListener::bind(path)?))
}

pub(super) fn options(config: &Config) -> loops::Options {
    let clients = &config.clients;
    loops::Options {
        max_receive_bytes: clients.max_request_bytes + GRPC_OVERHEAD_BYTES,
        max_http_body: JSON_PER_BYTE * (clients.max_request_bytes + GRPC_OVERHEAD_BYTES),
        max_concurrent_streams: clients.max_concurrent_streams.min(MAX_STREAMS),
        keepalive_interval: clients.keepalive_interval.unwrap_or(NEVER),
        keepalive_timeout: clients.keepalive_timeout.unwrap_or(NEVER),
        keepalive_min_time: clients.keepalive_min_time,
        max_connections: descriptors::for_connections(clients.loops, all_listeners(config).len()),
        ..loops::Options::default()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::*;
    use crate::config::{Flags, Parsed};

    #[test]
    fn disabled_keepalive_uses_a_very_long_interval() {
        let line = ["--grpc-keepalive-interval=0", "--grpc-keepalive-timeout=0"];
        let Parsed::Run(flags) = Flags::parse(line.map(str::to_owned), []).expect("known flags") else {
            panic!("unexpected --help");
        };
        let options = options(&Config::from_flags(&flags).expect("a configuration"));
        let year = Duration::from_secs(365 * 24 * 3600);
        for time in [options.keepalive_interval, options.keepalive_timeout] {
            assert!(time > 10 * year);
            assert!(Instant::now().checked_add(time + time).is_some());
        }
    }
}
