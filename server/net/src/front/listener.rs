//! Listeners: accepting connections, and their TLS handshake.

use std::io;
use std::net::TcpListener;
use std::os::fd::AsFd;
use std::os::unix::net::UnixListener;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use crate::front::net::{Accepted, NetStream, Protocols};
use crate::front::tls::{Established, Tls};

/// The first byte of a TLS connection.
const TLS_HANDSHAKE_RECORD: u8 = 0x16;

/// Whether a listener uses TLS.
#[derive(Clone, Debug, Default)]
pub enum Security {
    /// Plaintext only.
    #[default]
    Plain,
    /// TLS only.
    Tls(Arc<Tls>),
    /// Both, detected from the first byte.
    Either(Arc<Tls>),
}

/// A listening socket.
#[derive(Debug)]
pub enum BoundSocket {
    /// A TCP socket.
    Tcp(TcpListener),
    /// A Unix socket.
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

/// A listening socket and its configuration.
#[derive(Debug)]
pub struct Listener {
    /// The socket.
    pub socket: BoundSocket,
    /// The protocols that it serves.
    pub serves: Protocols,
    /// Whether it uses TLS.
    pub security: Security,
}

/// Accepts connections from a listener, for the loops or for another server such as the peer transport.
pub struct Acceptor {
    socket: AsyncListener,
    serves: Protocols,
    security: Security,
}

impl Acceptor {
    /// Registers the listener with the current runtime. Logs the error and returns `None` if that fails.
    pub fn open(Listener { socket, serves, security }: Listener) -> Option<Acceptor> {
        let socket = AsyncListener::open(socket)
            .inspect_err(|error| tracing::error!(%error, "failed to register listener"));
        Some(Acceptor { socket: socket.ok()?, serves, security })
    }

    /// The same listener with a descriptor of its own, for another runtime.
    pub(crate) fn duplicate(&self) -> io::Result<Listener> {
        let socket = match &self.socket {
            AsyncListener::Tcp(socket) => BoundSocket::Tcp(socket.as_fd().try_clone_to_owned()?.into()),
            AsyncListener::Unix(socket) => BoundSocket::Unix(socket.as_fd().try_clone_to_owned()?.into()),
        };
        Ok(Listener { socket, serves: self.serves, security: self.security.clone() })
    }

    /// Waits for the next connection. Accept errors are logged and retried.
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
                Ok(Err(error)) => tracing::warn!(%error, "failed to set up an accepted connection"),
                Err(error) => {
                    tracing::warn!(%error, "accept failed");
                    if !concerns_one_connection(&error) {
                        // Out of file descriptors or memory: back off until some connections have closed.
                        tokio::time::sleep(Duration::from_millis(50)).await;
                    }
                }
            }
        }
    }
}

/// An accepted connection that is not yet registered with a runtime.
pub struct IncomingConnection {
    pub(crate) socket: Accepted,
    pub(crate) serves: Protocols,
    pub(crate) security: Security,
}

impl IncomingConnection {
    /// Opens the connection for a server other than the loops, with the listener's TLS handshake and client checks.
    /// `limit` bounds the wait for the first byte if TLS is optional. Returns `None` if the client is rejected.
    pub async fn handshake(self, limit: Duration) -> Option<NetStream> {
        Some(self.open(sleep(limit)).await?.stream)
    }

    /// Opens the connection, with a handshake if it uses TLS. If TLS is optional, `timeout` ends the wait for a byte.
    pub(crate) async fn open(self, timeout: impl Future<Output = ()>) -> Option<Established> {
        let stream = match NetStream::open(self.socket) {
            Ok(stream) => stream,
            Err(error) => {
                tracing::debug!(%error, "connection closed before its first request");
                return None;
            }
        };
        match self.security {
            Security::Plain => Some(Established { stream, common_name: None }),
            // Boxed because the handshake's future is large, and would otherwise enlarge the task of every idle
            // connection.
            Security::Tls(tls) => Box::pin(tls.accept(stream, self.serves)).await,
            Security::Either(tls) => {
                let first = tokio::select! {
                    biased;
                    first = stream.first_byte() => first.ok()??,
                    () = timeout => return None,
                };
                match first {
                    TLS_HANDSHAKE_RECORD => Box::pin(tls.accept(stream, self.serves)).await,
                    _ => Some(Established { stream, common_name: None }),
                }
            }
        }
    }
}

enum AsyncListener {
    Tcp(tokio::net::TcpListener),
    Unix(tokio::net::UnixListener),
}

impl AsyncListener {
    fn open(socket: BoundSocket) -> io::Result<AsyncListener> {
        Ok(match socket {
            BoundSocket::Tcp(socket) => {
                socket.set_nonblocking(true)?;
                AsyncListener::Tcp(tokio::net::TcpListener::from_std(socket)?)
            }
            BoundSocket::Unix(socket) => {
                socket.set_nonblocking(true)?;
                AsyncListener::Unix(tokio::net::UnixListener::from_std(socket)?)
            }
        })
    }

    /// Accepts a connection and detaches it from this runtime, so that any loop can take it. The inner error affects
    /// only that connection.
    async fn accept(&self) -> io::Result<io::Result<Accepted>> {
        Ok(match self {
            AsyncListener::Tcp(socket) => socket.accept().await?.0.into_std().map(Accepted::Tcp),
            AsyncListener::Unix(socket) => socket.accept().await?.0.into_std().map(Accepted::Unix),
        })
    }
}

fn concerns_one_connection(error: &io::Error) -> bool {
    use io::ErrorKind::{ConnectionAborted, ConnectionRefused, ConnectionReset};
    matches!(error.kind(), ConnectionAborted | ConnectionRefused | ConnectionReset)
}
