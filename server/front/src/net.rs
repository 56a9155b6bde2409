//! What carries the bytes of a connection, the same under HTTP/1.1 and HTTP/2.
//!
//! It is made before the first bytes are looked at: TLS, which lies between a socket and HTTP, belongs here, and so
//! does every kind of socket.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::{AsFd, BorrowedFd};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use rustix::net::RecvFlags;
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncWrite, Interest, ReadBuf};
use tokio::net::{TcpStream, UnixStream};

/// As long as the kernel can count.
pub(crate) const LONGEST_USER_TIMEOUT: Duration = Duration::from_millis(i32::MAX as u64);

/// A client that says nothing for so long is asked by the kernel whether it is still there, again and again. It also
/// tells load balancers that a quiet watch is alive.
const KEEPALIVE: Duration = Duration::from_secs(30);

/// What a listener's connections may speak. `tag` is passed on with every call and request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Protocols {
    /// gRPC over HTTP/2.
    pub grpc: bool,
    /// HTTP/1.1.
    pub http: bool,
    /// The listener's number, for services that answer differently by listener.
    pub tag: u16,
}

impl Protocols {
    /// gRPC and HTTP, told apart by the first bytes.
    pub const EVERYTHING: Protocols = Protocols { grpc: true, http: true, tag: 0 };
    /// HTTP only (`--listen-metrics-urls`, `--listen-client-http-urls`).
    pub const HTTP: Protocols = Protocols { grpc: false, http: true, tag: 0 };
    /// gRPC only (client URLs when there are separate ones for HTTP).
    pub const GRPC: Protocols = Protocols { grpc: true, http: false, tag: 0 };

    /// The same with a tag.
    pub const fn tagged(self, tag: u16) -> Protocols {
        Protocols { tag, ..self }
    }
}

/// What is known of a connection before it says anything.
#[derive(Clone)]
pub(crate) struct Origin {
    pub(crate) serves: Protocols,
    /// Under TLS.
    pub(crate) secure: bool,
    /// Of the caller's certificate, where that decides who it is.
    pub(crate) common_name: Option<Arc<str>>,
    /// Where the caller is, as [`Call::address`](crate::grpc::Call::address).
    pub(crate) address: Option<IpAddr>,
    /// The address that the client connected to. Set only when tracing is enabled.
    pub(crate) place: Option<Place>,
}

/// A socket that belongs to no runtime.
pub(crate) enum Accepted {
    Tcp(std::net::TcpStream),
    Unix(std::os::unix::net::UnixStream),
}

/// An address of this server, as traces name it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Place {
    /// Or the path of a unix socket.
    pub(crate) host: String,
    pub(crate) port: Option<u16>,
}

/// An open connection on its loop.
pub enum NetStream {
    /// Over the network.
    Tcp(TcpStream),
    /// On this machine.
    Unix(UnixStream),
    /// Around one of the others.
    Tls(Box<tokio_rustls::TlsStream<NetStream>>),
}

impl NetStream {
    /// A connection that this side has made, with the options of an accepted one.
    pub fn dialed(socket: TcpStream) -> io::Result<NetStream> {
        NetStream::open(Accepted::Tcp(socket.into_std()?))
    }

    pub(crate) fn open(socket: Accepted) -> io::Result<NetStream> {
        match socket {
            Accepted::Tcp(socket) => {
                socket.set_nodelay(true)?;
                let keepalive = TcpKeepalive::new().with_time(KEEPALIVE).with_interval(KEEPALIVE);
                SockRef::from(&socket).set_tcp_keepalive(&keepalive)?;
                Ok(NetStream::Tcp(TcpStream::from_std(socket)?))
            }
            Accepted::Unix(socket) => Ok(NetStream::Unix(UnixStream::from_std(socket)?)),
        }
    }

    /// For how long the kernel tries to send to a client that has vanished: as grpc-go says it, for without it that is a
    /// quarter of an hour.
    pub fn set_user_timeout(&self, limit: Duration) -> io::Result<()> {
        match self {
            NetStream::Tcp(socket) => {
                SockRef::from(socket).set_tcp_user_timeout(Some(limit.min(LONGEST_USER_TIMEOUT)))
            }
            // Nobody on the same machine vanishes unnoticed.
            NetStream::Unix(_) => Ok(()),
            NetStream::Tls(stream) => stream.get_ref().0.set_user_timeout(limit),
        }
    }

    /// Where it comes from.
    pub fn peer_addr(&self) -> Option<SocketAddr> {
        SockRef::from(self).peer_addr().ok()?.as_socket()
    }

    /// Resolves when there may be something to read.
    pub async fn readable(&self) -> io::Result<()> {
        match self {
            NetStream::Tcp(socket) => socket.readable().await,
            NetStream::Unix(socket) => socket.readable().await,
            // It may have read ahead.
            NetStream::Tls(_) => Ok(()),
        }
    }

    /// Where it has arrived.
    pub(crate) fn place(&self) -> Option<Place> {
        let address = SockRef::from(self).local_addr().ok()?;
        if let Some(address) = address.as_socket() {
            return Some(Place { host: address.ip().to_canonical().to_string(), port: Some(address.port()) });
        }
        let path = address.as_pathname()?.display().to_string();
        Some(Place { host: path, port: None })
    }

    /// The first byte, which stays there to be read; `None` at the end.
    pub(crate) async fn first_byte(&self) -> io::Result<Option<u8>> {
        let mut first = [0];
        let peek = || Ok(rustix::net::recv(self, &mut first, RecvFlags::PEEK)?.0);
        let count = match self {
            NetStream::Tcp(socket) => socket.async_io(Interest::READABLE, peek).await?,
            NetStream::Unix(socket) => socket.async_io(Interest::READABLE, peek).await?,
            NetStream::Tls(_) => return Err(io::ErrorKind::Unsupported.into()),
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
        }
    }
}

impl AsyncRead for NetStream {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            NetStream::Tcp(socket) => Pin::new(socket).poll_read(cx, into),
            NetStream::Unix(socket) => Pin::new(socket).poll_read(cx, into),
            NetStream::Tls(stream) => Pin::new(stream).poll_read(cx, into),
        }
    }
}

impl AsyncWrite for NetStream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            NetStream::Tcp(socket) => Pin::new(socket).poll_write(cx, bytes),
            NetStream::Unix(socket) => Pin::new(socket).poll_write(cx, bytes),
            NetStream::Tls(stream) => Pin::new(stream).poll_write(cx, bytes),
        }
    }

    /// TLS takes more than the socket does: what was written has left only after this.
    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            NetStream::Tcp(_) | NetStream::Unix(_) => Poll::Ready(Ok(())),
            NetStream::Tls(stream) => Pin::new(stream).poll_flush(cx),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            NetStream::Tcp(socket) => Pin::new(socket).poll_shutdown(cx),
            NetStream::Unix(socket) => Pin::new(socket).poll_shutdown(cx),
            NetStream::Tls(stream) => match Pin::new(&mut *stream).poll_shutdown(cx) {
                // Nobody waits for a client that does not read to hear the end.
                Poll::Pending => Pin::new(stream.get_mut().0).poll_shutdown(cx),
                ended => ended,
            },
        }
    }
}
