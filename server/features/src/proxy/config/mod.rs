//! The flags of both proxies, and what they have in common: endpoints and listeners.

mod flag_table;
mod tls;

use std::io;
use std::net::{IpAddr, SocketAddr, TcpListener, UdpSocket};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

pub(crate) use flag_table::GATEWAY;
pub use flag_table::{DEFINITIONS, Definition};
use net::dial::resolve;
use net::discovery::{Address, ClientRecord, Resolver, Target};
use net::listen::os_error::reason;
use rustls::ClientConfig;
use server_base::pflag::Flags;
pub(crate) use tls::{ClientTls, server_tls};
use tokio::runtime::Handle;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tracing::{info, warn};

use crate::proxy::Error;

/// Ten years. Longer durations would overflow when they are added to the clock.
const MAX_DURATION: Duration = Duration::from_secs(10 * 365 * 24 * 3600);

/// The value of a duration flag, or `None` for zero.
pub(crate) fn duration(flags: &Flags, name: &'static str) -> Result<Option<Duration>, Error> {
    let nanos = u64::try_from(flags.duration(name)).map_err(|_| Error::flag(name, "must not be negative"))?;
    Ok((nanos > 0).then(|| Duration::from_nanos(nanos).min(MAX_DURATION)))
}

/// The value of a file flag, or `None` if it is empty.
pub(crate) fn path(flags: &Flags, name: &str) -> Option<PathBuf> {
    Some(flags.text(name)).filter(|path| !path.is_empty()).map(PathBuf::from)
}

// Listening sockets.

/// Listens on `HOST:PORT`, which is the value of `flag`. An empty host means all addresses. Also returns the address
/// with the port that the system has chosen.
pub(crate) fn bind(flag: &'static str, authority: &str) -> Result<(TcpListener, SocketAddr), Error> {
    let failed = |error: io::Error| Error::flag(flag, format!("listen tcp {authority}: {}", reason(&error)));
    let host = if authority.starts_with(':') { "0.0.0.0" } else { "" };
    let addresses = resolve(&format!("{host}{authority}")).map_err(failed)?;
    // Go prefers IPv4.
    let address = addresses.into_iter().min_by_key(SocketAddr::is_ipv6);
    let address = address.ok_or_else(|| failed(io::ErrorKind::AddrNotAvailable.into()))?;
    let listener = net::listen::bind(address, &[], false).map_err(failed)?;
    let port = listener.local_addr().map_err(failed)?.port();
    Ok((listener, SocketAddr::new(address.ip(), port)))
}

/// Fails if an endpoint is the proxy itself, which would forward to itself without end.
pub(crate) fn reject_loop(listening: SocketAddr, endpoints: &[Endpoint]) -> Result<(), Error> {
    let is_own = |address: &SocketAddr| {
        // Only an address of this machine can be bound.
        let is_local = || UdpSocket::bind((address.ip(), 0)).is_ok();
        address.port() == listening.port()
            && (address.ip() == listening.ip() || listening.ip().is_unspecified() && is_local())
    };
    for endpoint in endpoints {
        if let Target::Host(authority) = &endpoint.address.place
            && authority.ends_with(&format!(":{}", listening.port()))
            && resolve(authority).is_ok_and(|addresses| addresses.iter().any(is_own))
        {
            let reason = format!("{} must not resolve to --listen-addr {listening}", endpoint.url);
            return Err(Error::flag("endpoints", reason));
        }
    }
    Ok(())
}

// The endpoints of the cluster, from `--endpoints` or from SRV records.

pub(crate) const DIAL_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone, Debug)]
pub(crate) struct Endpoint {
    /// As it was given.
    pub(crate) url: String,
    pub(crate) address: Address,
    pub(crate) priority: u16,
    pub(crate) weight: u16,
}

impl Endpoint {
    pub(crate) fn parse(url: &str) -> Result<Endpoint, String> {
        let address = Address::parse(url).map_err(|reason| format!("{url:?}: {reason}"))?;
        Ok(Endpoint { url: url.to_owned(), address, priority: 0, weight: 0 })
    }
}

/// Returns at least one endpoint. `tls` is called if discovered endpoints must be verified.
pub(crate) fn endpoints(
    flags: &Flags,
    runtime: &Handle,
    tls: impl FnOnce() -> Result<Arc<ClientConfig>, Error>,
) -> Result<Vec<Endpoint>, Error> {
    let listed = flags.list("endpoints").iter().map(|url| Endpoint::parse(url.trim()));
    let listed = listed.collect::<Result<Vec<_>, _>>().map_err(|reason| Error::flag("endpoints", reason))?;
    let domain = flags.text("discovery-srv");
    if !domain.is_empty() {
        let mut found = discover(flags, domain)?;
        if !flags.bool("insecure-discovery") {
            let tls = TlsConnector::from(tls()?);
            found.retain(|endpoint| runtime.block_on(is_verified(endpoint, domain, &tls)));
        }
        if !found.is_empty() {
            return Ok(found);
        }
        if !flags.is_changed("endpoints") {
            let reason =
                format!("no endpoint has a valid certificate for {domain}; see --insecure-discovery");
            return Err(Error::flag("discovery-srv", reason));
        }
    }
    if listed.is_empty() { Err(Error::flag("endpoints", "no endpoints found")) } else { Ok(listed) }
}

fn discover(flags: &Flags, domain: &str) -> Result<Vec<Endpoint>, Error> {
    let records = net::discovery::client_records(&resolver(flags)?, domain, flags.text("discovery-srv-name"))
        .map_err(|error| Error::flag("discovery-srv", error))?;
    let urls = serde_json::Value::from_iter(records.iter().map(|record| record.url.as_str())).to_string();
    info!(srv_server = domain, endpoints = urls.as_bytes(), "discovered cluster from SRV");
    let endpoint = |ClientRecord { url, priority, weight }| {
        // Without the root's dot the host is also found in the hosts file, and matches a certificate.
        let url = url.replace(".:", ":");
        let parsed = Endpoint::parse(&url).map_err(|reason| Error::flag("discovery-srv", reason))?;
        Ok(Endpoint { priority, weight, ..parsed })
    };
    records.into_iter().map(endpoint).collect()
}

fn resolver(flags: &Flags) -> Result<Resolver, Error> {
    let text = flags.text("discovery-srv-resolver");
    if text.is_empty() {
        return Ok(Resolver::from_system());
    }
    let server = text.parse().or_else(|_| text.parse::<IpAddr>().map(|ip| SocketAddr::new(ip, 53)));
    let server = server.map_err(|_| Error::flag("discovery-srv-resolver", "must be IP or IP:PORT"))?;
    Ok(Resolver::with_server(server, Vec::new()))
}

/// DNS records can be forged, so an endpoint needs a certificate for the domain that was queried.
async fn is_verified(endpoint: &Endpoint, domain: &str, tls: &TlsConnector) -> bool {
    let handshake = async {
        let stream = endpoint.address.place.connect().await?;
        tls.connect(net::tls::server_name(domain.trim_end_matches('.')), stream).await
    };
    let error = match endpoint.address.is_secure {
        Some(true) => match timeout(DIAL_TIMEOUT, handshake).await {
            Ok(Ok(_)) => return true,
            Ok(Err(error)) => ClientTls::error_text(&error),
            Err(_) => "i/o timeout".to_owned(),
        },
        _ => "it does not use TLS".to_owned(),
    };
    warn!(srv_server = domain, endpoint = endpoint.url, error, "failed to validate discovered endpoints");
    false
}
