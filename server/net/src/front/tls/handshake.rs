//! The server side of a TLS handshake.

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::time::timeout;
use tokio_rustls::server::StartHandshake;

use super::client_hello::{ClientHello, read_client_hello};
use super::{Tls, invalid_server_name, peer_address, verifier};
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
                peer_address::check_address(&parsed, peer.ip(), self.reverse_lookup)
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
