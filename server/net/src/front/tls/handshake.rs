//! The server side of a TLS handshake.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;
use tokio_rustls::server::StartHandshake;

use super::client_hello::{self, ClientHello};
use super::{Tls, address, invalid_server_name, verifier};
use crate::front::net::{NetStream, Protocols};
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
        let stream = match client_hello::read(&mut socket).await? {
            ClientHello::Accepted(hello) => {
                server_name.push_str(hello.client_hello().server_name().unwrap_or_default());
                let handshake = StartHandshake::from_parts(*hello, socket).into_stream(self.config(serves));
                verifier::with_reason(Box::pin(handshake)).await?
            }
            ClientHello::InvalidServerName(received) => {
                let config = self.config_for_invalid_server_name(serves).map_err(io::Error::other)?;
                verifier::with_reason(Box::pin(invalid_server_name::accept(socket, received, config))).await?
            }
        };
        let presented = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
        let mut common_name = None;
        if let (Some(rules), Some(certificate)) = (&self.settings.callers, presented) {
            let parsed = ParsedCertificate::parse(certificate).map_err(io::Error::other)?;
            if let (true, Some(peer)) = (rules.check_address, peer) {
                address::check(&parsed, peer.ip(), self.reverse_lookup).await.map_err(io::Error::other)?;
            }
            common_name =
                (rules.tell_name && !parsed.common_name().is_empty()).then(|| parsed.common_name().into());
        }
        Ok(Established { stream: NetStream::Tls(Box::new(stream.into())), common_name })
    }
}
