//! Parses comma-separated lists of `scheme://host:port`, with etcd's error texts.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use net::discovery::Location;
pub(super) use net::discovery::{Url, redact_passwords};

use super::command_line::{Flags, default_of};
use super::{ConfigError, reject};

/// An address to listen on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listener {
    /// The URL as given; the first one if several name the same address.
    pub url: String,
    /// Where it binds.
    pub address: Address,
    /// Whether it uses TLS. An `http` and an `https` URL with the same address share one listener.
    pub security: Security,
}

/// Where a socket binds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Address {
    /// A TCP address.
    Tcp(SocketAddr),
    /// The path of a Unix socket.
    Unix(PathBuf),
}

impl Address {
    pub(crate) fn tcp(&self) -> Option<SocketAddr> {
        match self {
            Address::Tcp(address) => Some(*address),
            Address::Unix(_) => None,
        }
    }

    pub(super) fn is_any_port(&self) -> bool {
        matches!(self, Address::Tcp(address) if address.port() == 0)
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Address::Tcp(address) => address.fmt(f),
            Address::Unix(path) => path.display().fmt(f),
        }
    }
}

/// Whether a listener uses TLS.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Security {
    /// Never.
    Plain,
    /// Always.
    Tls,
    /// If the client starts a TLS handshake.
    Either,
}

/// The bind address of a URL. As in etcd, no host name but `localhost` is resolved.
fn address(url: &Url) -> Result<Address, ConfigError> {
    let (name, port) = match &url.location {
        Location::Host { name, port } => (name, port),
        Location::Socket(path) => return Ok(Address::Unix(path.clone())),
    };
    let ip = match name.as_str() {
        "localhost" => Ipv4Addr::LOCALHOST.into(),
        host => match host.parse::<IpAddr>() {
            Ok(ip) => ip,
            Err(_) => return reject(format!("expected IP in URL for binding ({})", url.text)),
        },
    };
    match port.parse() {
        Ok(port) => Ok(Address::Tcp(SocketAddr::new(ip, port))),
        Err(_) => reject(format!("listen tcp: address {port}: invalid port")),
    }
}

pub(super) fn parse(list: &str) -> Result<Vec<Url>, String> {
    list.split(',').filter(|_| !list.is_empty()).map(|given| Url::parse(given.trim())).collect()
}

pub(super) fn of_flag(flags: &Flags, name: &str) -> Result<Vec<Url>, ConfigError> {
    // An empty list means the default, which may be empty too.
    let list = flags.nonempty_text(name).unwrap_or_else(|| default_of(name));
    let mut urls = parse(list).or_else(|reason| reject(format!("--{name}: {reason}")))?;
    urls.sort_by(|a, b| a.text.cmp(&b.text));
    Ok(urls)
}

/// The listeners for the URLs of a flag, one for each address.
pub(super) fn listeners(flags: &Flags, name: &str) -> Result<Vec<Listener>, ConfigError> {
    let mut list: Vec<Listener> = Vec::new();
    for url in of_flag(flags, name)? {
        let address = address(&url)?;
        let security = if url.is_secure { Security::Tls } else { Security::Plain };
        // Each URL with port 0 gets its own listener.
        match list.iter_mut().find(|other| other.address == address) {
            Some(other) if other.security != security => other.security = Security::Either,
            Some(_) if !address.is_any_port() => {}
            _ => list.push(Listener { url: url.text, address, security }),
        }
    }
    Ok(list)
}
