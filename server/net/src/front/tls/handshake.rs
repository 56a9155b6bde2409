//! The server side of a TLS handshake.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::io;
use std::io::{ErrorKind, Read};
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::{Arc, Mutex, Weak};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use base::text::LogRateLimiter;
use base::threads::lock;
use rustls::server::{Accepted, Acceptor};
use rustls::{Error, PeerMisbehaved};
use tokio::io::{AsyncRead, AsyncWriteExt, ReadBuf};
use tokio::time::timeout;
use tokio_rustls::server::StartHandshake;

use super::{Endpoint, Tls, invalid_server_name, verifier};
use crate::front::net::{NetStream, Protocols, Revocable};
use crate::tls::ParsedCertificate;

/// As in etcd.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// On a port that serves only gRPC, etcd leaves the handshake to grpc-go.
const GRPC_HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(120);

/// A connection that has passed its listener's checks.
pub(crate) struct Established {
    pub(crate) stream: NetStream,
    /// The client's common name, if it is passed to the services.
    pub(crate) common_name: Option<Arc<str>>,
}

impl Tls {
    /// Performs the handshake. Logs the reason and returns `None` if it fails.
    pub(crate) async fn accept(&self, socket: NetStream, serves: Protocols) -> Option<Established> {
        let peer = socket.peer_addr();
        let mut server_name = String::new();
        let limit = if serves.http { HANDSHAKE_TIMEOUT } else { GRPC_HANDSHAKE_TIMEOUT };
        let result = match timeout(limit, self.handshake(socket, serves, peer, &mut server_name)).await {
            Ok(result) => result,
            Err(_) => Err(io::Error::new(io::ErrorKind::TimedOut, "i/o timeout")),
        };
        result.inspect_err(|error| self.rejections.log(peer, &server_name, error)).ok()
    }

    async fn handshake(
        &self,
        mut socket: NetStream,
        serves: Protocols,
        peer: Option<SocketAddr>,
        server_name: &mut String,
    ) -> io::Result<Established> {
        let mut revocation = Weak::new();
        if self.trust.is_some() {
            (socket, revocation) = Revocable::wrap(socket);
        }
        let stream = match read_client_hello(&mut socket).await? {
            ClientHello::Accepted(hello) => {
                server_name.push_str(hello.client_hello().server_name().unwrap_or_default());
                let groups = hello.client_hello().named_groups().unwrap_or_default();
                let config = self.config_for_groups(serves, groups).map_err(io::Error::other)?;
                let handshake = StartHandshake::from_parts(*hello, socket).into_stream(config);
                verifier::with_reason(Box::pin(handshake)).await?
            }
            ClientHello::InvalidServerName(received) => {
                let groups = invalid_server_name::offered_groups(&received).unwrap_or_default();
                let config =
                    self.config_for_invalid_server_name(serves, &groups).map_err(io::Error::other)?;
                verifier::with_reason(Box::pin(invalid_server_name::accept(socket, received, config))).await?
            }
        };
        let presented = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
        let mut common_name = None;
        if let (Some(rules), Some(certificate)) = (&self.settings.callers, presented) {
            let parsed = ParsedCertificate::parse(certificate).map_err(io::Error::other)?;
            if let (true, Some(peer)) = (rules.check_address, peer) {
                verifier::check_address(&parsed, peer.ip(), self.reverse_lookup)
                    .await
                    .map_err(io::Error::other)?;
            }
            common_name =
                (rules.tell_name && !parsed.common_name().is_empty()).then(|| parsed.common_name().into());
        }
        if let (Some(trust), Some(chain)) = (&self.trust, stream.get_ref().1.peer_certificates()) {
            trust.admit(chain, revocation);
        }
        Ok(Established { stream: NetStream::Tls(Box::new(stream.into())), common_name })
    }
}

// Reads the first message of a handshake.

pub(super) enum ClientHello {
    Accepted(Box<Accepted>),
    /// rustls rejects the server name. These are all bytes that were read; nothing has been sent.
    InvalidServerName(Vec<u8>),
}

/// Sends an alert if the message is rejected for any other reason than its server name.
async fn read_client_hello(socket: &mut NetStream) -> io::Result<ClientHello> {
    let (mut acceptor, mut received) = (Acceptor::default(), Vec::new());
    loop {
        let read =
            poll_fn(|cx| match acceptor.read_tls(&mut Recorder { socket, cx, received: &mut received }) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => Poll::Pending,
                result => Poll::Ready(result),
            });
        if read.await? == 0 {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        match acceptor.accept() {
            Ok(None) => {}
            Ok(Some(accepted)) => return Ok(ClientHello::Accepted(Box::new(accepted))),
            Err((Error::PeerMisbehaved(PeerMisbehaved::ServerNameMustContainOneHostName), _)) => {
                return Ok(ClientHello::InvalidServerName(received));
            }
            Err((error, mut alert)) => {
                let mut bytes = Vec::new();
                alert.write_all(&mut bytes)?;
                // The client may have left already.
                let _ = socket.write_all(&bytes).await;
                return Err(io::Error::new(ErrorKind::InvalidData, error));
            }
        }
    }
}

/// Reads from the socket without blocking, and keeps a copy.
struct Recorder<'a, 'c> {
    socket: &'a mut NetStream,
    cx: &'a mut Context<'c>,
    received: &'a mut Vec<u8>,
}

impl Read for Recorder<'_, '_> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let mut into = ReadBuf::new(into);
        if Pin::new(&mut *self.socket).poll_read(self.cx, &mut into)?.is_pending() {
            return Err(ErrorKind::WouldBlock.into());
        }
        self.received.extend_from_slice(into.filled());
        Ok(into.filled().len())
    }
}

// Logs failed handshakes with etcd's messages, under a rate limit, and keeps the last ones for `gravenctl doctor`.

const MAX_KEPT: usize = 64;
/// An error may quote names from the client's certificate.
const MAX_ERROR_CHARS: usize = 300;

/// The failed handshakes of a listener, without connections that were only closed or idle.
#[derive(Clone, Debug, Default)]
pub struct FailedHandshakes {
    /// Since the start.
    pub total: u64,
    /// The time, the client's address and the error. Oldest first.
    pub last: VecDeque<(Instant, Option<IpAddr>, String)>,
}

#[derive(Debug)]
pub(super) struct Rejections {
    endpoint: Endpoint,
    limit: LogRateLimiter,
    failed: Mutex<FailedHandshakes>,
}

impl Rejections {
    pub(super) fn new(endpoint: Endpoint) -> Rejections {
        Rejections { endpoint, limit: LogRateLimiter::default(), failed: Mutex::default() }
    }

    pub(super) fn failed(&self) -> FailedHandshakes {
        lock(&self.failed).clone()
    }

    fn record(&self, peer: Option<SocketAddr>, error: &io::Error) {
        use ErrorKind::{BrokenPipe, ConnectionReset, TimedOut, UnexpectedEof};
        if matches!(error.kind(), UnexpectedEof | ConnectionReset | BrokenPipe | TimedOut) {
            return;
        }
        let error = crate::tls::io_error_text(error).chars().take(MAX_ERROR_CHARS).collect();
        let mut failed = lock(&self.failed);
        failed.total += 1;
        if failed.last.len() == MAX_KEPT {
            failed.last.pop_front();
        }
        failed.last.push_back((Instant::now(), peer.map(|peer| peer.ip().to_canonical()), error));
    }

    /// `server_name` is the name that the client sent with SNI.
    pub(super) fn log(&self, peer: Option<SocketAddr>, server_name: &str, error: &io::Error) {
        self.record(peer, error);
        let peer = peer.map(|address| address.to_string()).unwrap_or_default();
        let message = match self.endpoint {
            Endpoint::Client => "rejected connection on client endpoint",
            Endpoint::Peer => "rejected connection on peer endpoint",
        };
        let (kind, error) = (error.kind(), crate::tls::io_error_text(error));
        // Health checks of load balancers connect and close immediately.
        if kind == ErrorKind::UnexpectedEof {
            tracing::debug!(remote_addr = peer, server_name, error, "{message}");
        } else if let Some(suppressed) = self.limit.allow_line(Instant::now()) {
            match suppressed {
                0 => tracing::warn!(remote_addr = peer, server_name, error, "{message}"),
                suppressed => {
                    tracing::warn!(remote_addr = peer, server_name, error, untold = suppressed, "{message}")
                }
            }
        }
    }
}
