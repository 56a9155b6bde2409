//! Accepting connections and dealing them out.

use std::io;
use std::net::TcpListener;
use std::os::unix::net::UnixListener;

use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;

use crate::net::{Accepted, NetStream, Protocols};
use crate::tls::{Admitted, Tls};

/// How a TLS connection begins: with a record of the handshake.
const HANDSHAKE: u8 = 0x16;

/// Whether a listener's connections are under TLS.
#[derive(Clone, Debug, Default)]
pub enum Security {
    /// None is.
    #[default]
    Plain,
    /// All are.
    Tls(Arc<Tls>),
    /// The first byte tells.
    Either(Arc<Tls>),
}

/// Bound and listening.
#[derive(Debug)]
pub enum BoundSocket {
    /// To an address.
    Tcp(TcpListener),
    /// To a path.
    Unix(UnixListener),
}

impl From<TcpListener> for BoundSocket {
    fn from(socket: TcpListener) -> BoundSocket {
        BoundSocket::Tcp(socket)
    }
}

impl From<UnixListener> for BoundSocket {
    fn from(socket: UnixListener) -> BoundSocket {
        BoundSocket::Unix(socket)
    }
}

/// A bound socket and what it serves.
#[derive(Debug)]
pub struct Listener {
    /// Where connections come in.
    pub socket: BoundSocket,
    /// What its connections may speak.
    pub serves: Protocols,
    /// And under what.
    pub security: Security,
}

/// A listener that takes connections, for the loops or for a server of another protocol.
pub struct Acceptor {
    socket: Accepting,
    serves: Protocols,
    security: Security,
}

impl Acceptor {
    /// On the current runtime. `None` if the socket is unusable; the log knows why.
    pub fn open(Listener { socket, serves, security }: Listener) -> Option<Acceptor> {
        let socket =
            Accepting::open(socket).inspect_err(|error| tracing::error!(%error, "listener is unusable"));
        Some(Acceptor { socket: socket.ok()?, serves, security })
    }

    /// The next connection. An error of one accept never ends the server.
    pub async fn next(&self) -> IncomingConnection {
        loop {
            match self.socket.accept().await {
                Ok(Ok(socket)) => {
                    return IncomingConnection {
                        socket,
                        serves: self.serves,
                        security: self.security.clone(),
                    };
                }
                Ok(Err(error)) => tracing::warn!(%error, "connection lost before it began"),
                Err(error) => {
                    tracing::warn!(%error, "accept failed");
                    if !concerns_one_connection(&error) {
                        // Out of descriptors or memory: give connections time to end.
                        tokio::time::sleep(Duration::from_millis(50)).await;
                    }
                }
            }
        }
    }
}

/// An accepted connection on its way to its loop.
pub struct IncomingConnection {
    pub(crate) socket: Accepted,
    pub(crate) serves: Protocols,
    pub(crate) security: Security,
}

impl IncomingConnection {
    /// Opens it with the checks of its listener, for a server of another protocol. `None` if the caller was turned away.
    pub async fn handshake(self, patience: Duration) -> Option<NetStream> {
        Some(self.open(patience).await?.wire)
    }

    /// Opens the connection, with a handshake if it is under TLS.
    pub(crate) async fn open(self, patience: Duration) -> Option<Admitted> {
        let wire = match NetStream::open(self.socket) {
            Ok(wire) => wire,
            Err(error) => {
                tracing::debug!(%error, "connection ended before it began");
                return None;
            }
        };
        match self.security {
            Security::Plain => Some(Admitted { wire, common_name: None }),
            // Boxed, as what follows: its state is large, and the task of a connection that says nothing would have room for it.
            Security::Tls(tls) => Box::pin(tls.admit(wire, self.serves)).await,
            Security::Either(tls) => match timeout(patience, wire.first_byte()).await {
                Ok(Ok(Some(HANDSHAKE))) => Box::pin(tls.admit(wire, self.serves)).await,
                Ok(Ok(Some(_))) => Some(Admitted { wire, common_name: None }),
                _ => None,
            },
        }
    }
}

/// A listener on its loop's runtime.
enum Accepting {
    Tcp(tokio::net::TcpListener),
    Unix(tokio::net::UnixListener),
}

impl Accepting {
    fn open(socket: BoundSocket) -> io::Result<Accepting> {
        Ok(match socket {
            BoundSocket::Tcp(socket) => {
                socket.set_nonblocking(true)?;
                Accepting::Tcp(tokio::net::TcpListener::from_std(socket)?)
            }
            BoundSocket::Unix(socket) => {
                socket.set_nonblocking(true)?;
                Accepting::Unix(tokio::net::UnixListener::from_std(socket)?)
            }
        })
    }

    /// The next connection, taken from this runtime for another loop's. The inner error is that connection's.
    async fn accept(&self) -> io::Result<io::Result<Accepted>> {
        Ok(match self {
            Accepting::Tcp(socket) => socket.accept().await?.0.into_std().map(Accepted::Tcp),
            Accepting::Unix(socket) => socket.accept().await?.0.into_std().map(Accepted::Unix),
        })
    }
}

fn concerns_one_connection(error: &io::Error) -> bool {
    use io::ErrorKind::{ConnectionAborted, ConnectionRefused, ConnectionReset};
    matches!(error.kind(), ConnectionAborted | ConnectionRefused | ConnectionReset)
}
