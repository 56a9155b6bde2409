//! Listening sockets.

use std::io;
use std::net::{SocketAddr, TcpListener, UdpSocket};

use net::dial::resolve;
use net::discovery::Target;
use net::listen::os_error::reason;

use super::endpoints::Endpoint;
use crate::proxy::Error;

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
