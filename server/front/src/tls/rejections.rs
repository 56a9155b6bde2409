//! Logs failed handshakes with etcd's messages, under a rate limit.

use std::io;
use std::net::SocketAddr;
use std::time::Instant;

use rustls::Error;

use super::Endpoint;
use text::LogRateLimiter;

#[derive(Debug)]
pub(super) struct Rejections {
    endpoint: Endpoint,
    limit: LogRateLimiter,
}

impl Rejections {
    pub(super) fn new(endpoint: Endpoint) -> Rejections {
        Rejections { endpoint, limit: LogRateLimiter::default() }
    }

    /// `server_name` is the name that the client sent with SNI.
    pub(super) fn log(&self, peer: Option<SocketAddr>, server_name: &str, error: &io::Error) {
        let peer = peer.map(|address| address.to_string()).unwrap_or_default();
        let message = match self.endpoint {
            Endpoint::Client => "rejected connection on client endpoint",
            Endpoint::Peer => "rejected connection on peer endpoint",
        };
        let error = reason(error);
        // Health checks of load balancers connect and close immediately.
        if error == "EOF" {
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

pub(super) fn reason(error: &io::Error) -> String {
    match error.get_ref().and_then(|inner| inner.downcast_ref::<Error>()) {
        None if error.kind() == io::ErrorKind::UnexpectedEof => "EOF".to_owned(),
        None => error.to_string(),
        Some(error) => ::tls::error_text(error),
    }
}
