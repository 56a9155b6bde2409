//! Accepting connections and dealing them out.

use std::io;
use std::net::{IpAddr, TcpListener};
use std::os::unix::net::UnixListener;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use super::event_loop::EventLoop;
use super::inbox::{Inbox, Parcel};
use crate::tls::Tls;
use crate::wire::{Accepted, Arrival};

/// What a listener's connections may speak. `tag` is passed on with every call and request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Serves {
    /// gRPC over HTTP/2.
    pub grpc: bool,
    /// HTTP/1.1.
    pub http: bool,
    /// The listener's number, for services that answer differently by listener.
    pub tag: u16,
}

impl Serves {
    /// gRPC and HTTP, told apart by the first bytes.
    pub const EVERYTHING: Serves = Serves { grpc: true, http: true, tag: 0 };
    /// HTTP only (`--listen-metrics-urls`, `--listen-client-http-urls`).
    pub const HTTP: Serves = Serves { grpc: false, http: true, tag: 0 };
    /// gRPC only (client URLs when there are separate ones for HTTP).
    pub const GRPC: Serves = Serves { grpc: true, http: false, tag: 0 };

    /// The same with a tag.
    pub const fn tagged(self, tag: u16) -> Serves {
        Serves { tag, ..self }
    }
}

/// What is known of a connection before it says anything.
#[derive(Clone)]
pub(crate) struct Origin {
    pub(crate) serves: Serves,
    /// Under TLS.
    pub(crate) secure: bool,
    /// Of the caller's certificate, where that decides who it is.
    pub(crate) common_name: Option<Arc<str>>,
    /// Where the caller is, as [`Call::address`](crate::grpc::Call::address).
    pub(crate) address: Option<IpAddr>,
}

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
pub enum Bound {
    /// To an address.
    Tcp(TcpListener),
    /// To a path.
    Unix(UnixListener),
}

impl From<TcpListener> for Bound {
    fn from(socket: TcpListener) -> Bound {
        Bound::Tcp(socket)
    }
}

impl From<UnixListener> for Bound {
    fn from(socket: UnixListener) -> Bound {
        Bound::Unix(socket)
    }
}

/// A bound socket and what it serves.
#[derive(Debug)]
pub struct Listener {
    /// Where connections come in.
    pub socket: Bound,
    /// What its connections may speak.
    pub serves: Serves,
    /// And under what.
    pub security: Security,
}

/// Accepts until the loop stops.
pub(crate) async fn accept(event_loop: Rc<EventLoop>, inboxes: Arc<[Arc<Inbox>]>, listener: Listener) {
    let Some(door) = Door::open(listener) else { return };
    while !event_loop.is_stopping() {
        let arrival = door.next().await;
        inboxes[event_loop.next_turn(inboxes.len())].send(Parcel::Connection(arrival));
    }
}

/// A listener that takes connections, for the loops or for a server of another protocol.
pub struct Door {
    socket: Accepting,
    serves: Serves,
    security: Security,
}

impl Door {
    /// On the current runtime. `None` if the socket is unusable; the log knows why.
    pub fn open(Listener { socket, serves, security }: Listener) -> Option<Door> {
        let socket =
            Accepting::open(socket).inspect_err(|error| tracing::error!(%error, "listener is unusable"));
        Some(Door { socket: socket.ok()?, serves, security })
    }

    /// The next connection. An error of one accept never ends the server.
    pub async fn next(&self) -> Arrival {
        loop {
            match self.socket.accept().await {
                Ok(Ok(socket)) => {
                    return Arrival { socket, serves: self.serves, security: self.security.clone() };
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

/// A listener on its loop's runtime.
enum Accepting {
    Tcp(tokio::net::TcpListener),
    Unix(tokio::net::UnixListener),
}

impl Accepting {
    fn open(socket: Bound) -> io::Result<Accepting> {
        Ok(match socket {
            Bound::Tcp(socket) => {
                socket.set_nonblocking(true)?;
                Accepting::Tcp(tokio::net::TcpListener::from_std(socket)?)
            }
            Bound::Unix(socket) => {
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
