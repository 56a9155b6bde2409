//! What the listeners of members and proxies share: TCP sockets that are bound as Go binds them, the certificates of
//! `--auto-tls`, and Go's text for the errors of the system.

pub mod os_error;
mod self_signed;

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener};

pub use self_signed::{SelfSigned, make as make_self_signed};
use socket2::{Domain, Socket, Type};
use tracing::warn;

use crate::listen::os_error::reason;

/// The length of the kernel's accept queue.
const BACKLOG: i32 = 4096;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Families {
    One,
    Both,
}

/// Binds TCP listeners as Go does: `0.0.0.0` and `[::]` each serve both IPv4 and IPv6.
///
/// `configured` has all TCP addresses of this member. If one of the other family has the same port, a wildcard address
/// leaves that family to it.
pub fn bind(address: SocketAddr, configured: &[SocketAddr], reuse_port: bool) -> io::Result<TcpListener> {
    let (address, port) = (unmapped(address), address.port());
    let shares_port =
        |other: &SocketAddr| other.port() == port && unmapped(*other).is_ipv4() != address.is_ipv4();
    if !address.ip().is_unspecified() || port != 0 && configured.iter().any(shares_port) {
        return listen(address, Families::One, reuse_port);
    }
    listen((Ipv6Addr::UNSPECIFIED, port).into(), Families::Both, reuse_port).or_else(|error| {
        let has_ipv6 = Socket::new(Domain::IPV6, Type::STREAM, None).is_ok();
        if has_ipv6 && address.is_ipv6() {
            return Err(error);
        }
        let listener = listen((Ipv4Addr::UNSPECIFIED, port).into(), Families::One, reuse_port)?;
        if has_ipv6 {
            warn!(%address, error = reason(&error), "cannot listen on IPv6; serving only IPv4");
        }
        Ok(listener)
    })
}

/// Turns `[::ffff:a.b.c.d]` into `a.b.c.d`.
fn unmapped(mut address: SocketAddr) -> SocketAddr {
    address.set_ip(address.ip().to_canonical());
    address
}

fn listen(address: SocketAddr, families: Families, reuse_port: bool) -> io::Result<TcpListener> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, None)?;
    if address.is_ipv6() {
        // The default depends on net.ipv6.bindv6only.
        socket.set_only_v6(families == Families::One)?;
    }
    // Go always sets this, regardless of the flag, so that a member can restart immediately.
    socket.set_reuse_address(true)?;
    socket.set_reuse_port(reuse_port)?;
    socket.bind(&address.into())?;
    socket.listen(BACKLOG)?;
    Ok(socket.into())
}

#[cfg(test)]
mod tests {
    use std::net::{IpAddr, TcpStream};

    use socket2::SockRef;

    use super::*;

    /// The loopback addresses of this machine.
    fn loopbacks() -> Vec<IpAddr> {
        let mut addresses = vec![Ipv4Addr::LOCALHOST.into()];
        match TcpListener::bind((Ipv6Addr::LOCALHOST, 0)) {
            Ok(_) => addresses.push(Ipv6Addr::LOCALHOST.into()),
            Err(error) => harness::test_size::skip(&format!("no IPv6 loopback address: {error}")),
        }
        addresses
    }

    #[test]
    fn a_wildcard_address_serves_both_families() {
        for wildcard in ["0.0.0.0:0", "[::]:0", "[::ffff:0.0.0.0]:0"] {
            let listener = bind(wildcard.parse().unwrap(), &[], false).unwrap();
            for ip in loopbacks() {
                TcpStream::connect((ip, listener.local_addr().unwrap().port())).unwrap();
                assert_eq!(listener.accept().unwrap().1.ip().to_canonical(), ip, "{wildcard}");
            }
        }
    }

    #[test]
    fn a_wildcard_address_leaves_a_family_to_its_own_listener() {
        // This listener reserves the port in both families, and shares it with others that have SO_REUSEPORT.
        let reserved = bind("0.0.0.0:0".parse().unwrap(), &[], true).unwrap();
        let port = reserved.local_addr().unwrap().port();
        let configured = [(Ipv4Addr::UNSPECIFIED, port).into(), (Ipv6Addr::UNSPECIFIED, port).into()];
        for (address, _) in configured.into_iter().zip(loopbacks()) {
            let listener = bind(address, &configured, true).unwrap();
            assert_eq!(listener.local_addr().unwrap(), address);
            assert!(address.is_ipv4() || SockRef::from(&listener).only_v6().unwrap());
        }
    }
}
