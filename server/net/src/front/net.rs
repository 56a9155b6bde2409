//! The byte stream under HTTP/1.1 and HTTP/2 (TCP, a Unix socket, or TLS over either), and a connection's properties.

mod revocable;

use std::io;
use std::net::{Shutdown, SocketAddr};
use std::os::fd::{AsFd, BorrowedFd};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use base::mutants::fault;
use rustix::net::RecvFlags;
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncWrite, Interest, ReadBuf};
use tokio::net::{TcpStream, UnixStream};

use self::revocable::Direction;
pub(crate) use self::revocable::{Revocable, Revocation};

/// The largest `TCP_USER_TIMEOUT` that the kernel accepts.
const MAX_USER_TIMEOUT: Duration = Duration::from_millis(i32::MAX as u64);

/// The idle time before TCP keepalive probes, and their interval. They also keep load balancers from closing a quiet
/// watch.
const TCP_KEEPALIVE_INTERVAL: Duration = Duration::from_secs(30);

/// The protocols that a listener serves, and its tag.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Protocols {
    /// gRPC over HTTP/2.
    pub grpc: bool,
    /// HTTP/1.1.
    pub http: bool,
    /// Passed to the services with each request, so that they can respond differently per listener.
    pub tag: u16,
}

impl Protocols {
    /// gRPC and HTTP, detected from the first bytes.
    pub const EVERYTHING: Protocols = Protocols { grpc: true, http: true, tag: 0 };
    /// HTTP only (`--listen-metrics-urls`, `--listen-client-http-urls`).
    pub const HTTP: Protocols = Protocols { grpc: false, http: true, tag: 0 };
    /// gRPC only (client URLs when there are separate ones for HTTP).
    pub const GRPC: Protocols = Protocols { grpc: true, http: false, tag: 0 };

    /// Sets the tag.
    pub const fn tagged(self, tag: u16) -> Protocols {
        Protocols { tag, ..self }
    }
}

/// The properties of a connection that its calls inherit.
#[derive(Clone)]
pub(crate) struct Origin {
    pub(crate) serves: Protocols,
    pub(crate) secure: bool,
    /// The common name of the client certificate, if it authenticates the user.
    pub(crate) common_name: Option<Arc<str>>,
    /// The client's address. `None` on a Unix socket.
    pub(crate) address: Option<SocketAddr>,
    /// The address that the client connected to. Set only when tracing is enabled.
    pub(crate) local_address: Option<LocalAddress>,
}

pub(crate) enum Accepted {
    Tcp(std::net::TcpStream),
    Unix(std::os::unix::net::UnixStream),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LocalAddress {
    /// An IP address or the path of a Unix socket.
    pub(crate) host: String,
    pub(crate) port: Option<u16>,
}

/// An open connection, registered with a runtime.
pub enum NetStream {
    /// TCP.
    Tcp(TcpStream),
    /// A Unix socket.
    Unix(UnixStream),
    /// TLS over one of the other variants.
    Tls(Box<tokio_rustls::TlsStream<NetStream>>),
    /// The socket below TLS, if the other side's certificate is verified.
    Revocable(Box<Revocable>),
}

impl NetStream {
    /// Wraps an outgoing connection, and sets the same socket options as on an accepted one.
    pub fn dialed(socket: TcpStream) -> io::Result<NetStream> {
        NetStream::open(Accepted::Tcp(socket.into_std()?))
    }

    pub(crate) fn open(socket: Accepted) -> io::Result<NetStream> {
        match socket {
            Accepted::Tcp(socket) => {
                socket.set_nodelay(true)?;
                let keepalive = TcpKeepalive::new()
                    .with_time(TCP_KEEPALIVE_INTERVAL)
                    .with_interval(TCP_KEEPALIVE_INTERVAL);
                SockRef::from(&socket).set_tcp_keepalive(&keepalive)?;
                Ok(NetStream::Tcp(TcpStream::from_std(socket)?))
            }
            Accepted::Unix(socket) => Ok(NetStream::Unix(UnixStream::from_std(socket)?)),
        }
    }

    /// Replaces the socket with a duplicate that the current runtime polls.
    fn register_duplicate(&mut self) -> io::Result<()> {
        match self {
            NetStream::Tcp(socket) => {
                *socket = TcpStream::from_std(socket.as_fd().try_clone_to_owned()?.into())?
            }
            NetStream::Unix(socket) => {
                *socket = UnixStream::from_std(socket.as_fd().try_clone_to_owned()?.into())?
            }
            NetStream::Tls(stream) => stream.get_mut().0.register_duplicate()?,
            NetStream::Revocable(inner) => inner.socket.register_duplicate()?,
        }
        Ok(())
    }

    /// Lets this thread poll the socket, because the thread that did is blocked. After an error it closes the connection.
    pub(crate) fn register_here(&mut self) {
        fault!(FreezeFault::KeepsOldRegistration, return);
        if let Err(error) = self.register_duplicate() {
            tracing::warn!(%error, "closing a connection that cannot leave a blocked thread");
            // This fails if the client has closed it already.
            let _ = SockRef::from(&*self).shutdown(Shutdown::Both);
        }
    }

    /// Sets `TCP_USER_TIMEOUT`. Without it the kernel retransmits to a dead peer for about 15 minutes. It also ends a
    /// connection whose other side only pauses its reading, so it is not for clients.
    pub fn set_user_timeout(&self, limit: Duration) -> io::Result<()> {
        match self {
            NetStream::Tcp(socket) => {
                SockRef::from(socket).set_tcp_user_timeout(Some(limit.min(MAX_USER_TIMEOUT)))
            }
            // The kernel always notices when a local peer exits.
            NetStream::Unix(_) => Ok(()),
            NetStream::Tls(stream) => stream.get_ref().0.set_user_timeout(limit),
            NetStream::Revocable(inner) => inner.socket.set_user_timeout(limit),
        }
    }

    /// The remote address, in IPv4 form for an IPv4 client of an IPv6 socket. `None` on a Unix socket.
    pub fn peer_addr(&self) -> Option<SocketAddr> {
        let mut address = SockRef::from(self).peer_addr().ok()?.as_socket()?;
        address.set_ip(address.ip().to_canonical());
        Some(address)
    }

    /// Resolves when there may be something to read.
    pub async fn readable(&self) -> io::Result<()> {
        match self {
            NetStream::Tcp(socket) => socket.readable().await,
            NetStream::Unix(socket) => socket.readable().await,
            // TLS may have buffered input.
            NetStream::Tls(_) | NetStream::Revocable(_) => Ok(()),
        }
    }

    pub(crate) fn local_address(&self) -> Option<LocalAddress> {
        let address = SockRef::from(self).local_addr().ok()?;
        if let Some(address) = address.as_socket() {
            return Some(LocalAddress {
                host: address.ip().to_canonical().to_string(),
                port: Some(address.port()),
            });
        }
        let path = address.as_pathname()?.display().to_string();
        Some(LocalAddress { host: path, port: None })
    }

    /// Peeks at the first byte. Returns `None` at the end of the stream.
    pub(crate) async fn first_byte(&self) -> io::Result<Option<u8>> {
        let mut first = [0];
        let peek = || Ok(rustix::net::recv(self, &mut first, RecvFlags::PEEK)?.0);
        let count = match self {
            NetStream::Tcp(socket) => socket.async_io(Interest::READABLE, peek).await?,
            NetStream::Unix(socket) => socket.async_io(Interest::READABLE, peek).await?,
            NetStream::Tls(_) | NetStream::Revocable(_) => return Err(io::ErrorKind::Unsupported.into()),
        };
        Ok((count == 1).then_some(first[0]))
    }
}

impl AsFd for NetStream {
    fn as_fd(&self) -> BorrowedFd<'_> {
        match self {
            NetStream::Tcp(socket) => socket.as_fd(),
            NetStream::Unix(socket) => socket.as_fd(),
            NetStream::Tls(stream) => stream.get_ref().0.as_fd(),
            NetStream::Revocable(inner) => inner.socket.as_fd(),
        }
    }
}

impl AsyncRead for NetStream {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            NetStream::Tcp(socket) => Pin::new(socket).poll_read(cx, into),
            NetStream::Unix(socket) => Pin::new(socket).poll_read(cx, into),
            NetStream::Tls(stream) => Pin::new(stream).poll_read(cx, into),
            NetStream::Revocable(inner) => {
                inner.poll(Direction::Read, cx, |socket, cx| socket.poll_read(cx, into))
            }
        }
    }
}

impl AsyncWrite for NetStream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            NetStream::Tcp(socket) => Pin::new(socket).poll_write(cx, bytes),
            NetStream::Unix(socket) => Pin::new(socket).poll_write(cx, bytes),
            NetStream::Tls(stream) => Pin::new(stream).poll_write(cx, bytes),
            NetStream::Revocable(inner) => {
                inner.poll(Direction::Write, cx, |socket, cx| socket.poll_write(cx, bytes))
            }
        }
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            NetStream::Tcp(socket) => Pin::new(socket).poll_write_vectored(cx, slices),
            NetStream::Unix(socket) => Pin::new(socket).poll_write_vectored(cx, slices),
            NetStream::Tls(stream) => Pin::new(stream).poll_write_vectored(cx, slices),
            NetStream::Revocable(inner) => {
                inner.poll(Direction::Write, cx, |socket, cx| socket.poll_write_vectored(cx, slices))
            }
        }
    }

    /// TLS buffers its output, so written bytes may leave only after a flush.
    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            NetStream::Tcp(_) | NetStream::Unix(_) | NetStream::Revocable(_) => Poll::Ready(Ok(())),
            NetStream::Tls(stream) => Pin::new(stream).poll_flush(cx),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            NetStream::Tcp(socket) => Pin::new(socket).poll_shutdown(cx),
            NetStream::Unix(socket) => Pin::new(socket).poll_shutdown(cx),
            NetStream::Tls(stream) => match Pin::new(&mut *stream).poll_shutdown(cx) {
                // Do not wait for a client that does not read the `close_notify`.
                Poll::Pending => Pin::new(stream.get_mut().0).poll_shutdown(cx),
                ended => ended,
            },
            NetStream::Revocable(inner) => Pin::new(&mut inner.socket).poll_shutdown(cx),
        }
    }
}
