//! Ports that stay ours while nobody listens on them.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};

use tokio::net::TcpSocket;

/// A port of loopback, held by a socket that is bound and never listens. The kernel gives it to nobody who asks for
/// any port, while a server that names it (with `SO_REUSEADDR`, as all do) can listen there, again and again.
#[derive(Debug)]
pub struct Port {
    address: SocketAddr,
    _holder: TcpSocket,
}

impl Port {
    /// Takes a free one.
    pub fn reserve() -> io::Result<Self> {
        let holder = TcpSocket::new_v4()?;
        holder.bind((Ipv4Addr::LOCALHOST, 0).into())?;
        // Only now, so that the port is not one that another holder shares.
        holder.set_reuseaddr(true)?;
        Ok(Self { address: holder.local_addr()?, _holder: holder })
    }

    /// 127.0.0.1 and the port.
    pub fn address(&self) -> SocketAddr {
        self.address
    }
}
