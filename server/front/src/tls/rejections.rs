//! Connections that came to nothing, in the log as etcd has them there, but not more than a few a second.

use std::io;
use std::net::SocketAddr;
use std::time::Instant;

use rustls::{CertificateError, Error};

use super::Endpoint;
use crate::log_limit::LogRateLimiter;

#[derive(Debug)]
pub(super) struct Rejections {
    endpoint: Endpoint,
    limit: LogRateLimiter,
}

impl Rejections {
    pub(super) fn new(endpoint: Endpoint) -> Rejections {
        Rejections { endpoint, limit: LogRateLimiter::default() }
    }

    /// Logs why a caller was turned away. `server_name` is whom it wanted to reach.
    pub(super) fn tell(&self, caller: Option<SocketAddr>, server_name: &str, error: &io::Error) {
        let caller = caller.map(|address| address.to_string()).unwrap_or_default();
        let message = match self.endpoint {
            Endpoint::Client => "rejected connection on client endpoint",
            Endpoint::Peer => "rejected connection on peer endpoint",
        };
        let error = reason(error);
        // Checks of load balancers open a connection and close it again.
        if error == "EOF" {
            tracing::debug!(remote_addr = caller, server_name, error, "{message}");
        } else if let Some(untold) = self.limit.allow_line(Instant::now()) {
            match untold {
                0 => tracing::warn!(remote_addr = caller, server_name, error, "{message}"),
                untold => tracing::warn!(remote_addr = caller, server_name, error, untold, "{message}"),
            }
        }
    }
}

/// In Go's words, where people look for them.
pub(super) fn reason(error: &io::Error) -> String {
    match error.get_ref().and_then(|inner| inner.downcast_ref::<Error>()) {
        None if error.kind() == io::ErrorKind::UnexpectedEof => "EOF".to_owned(),
        None => error.to_string(),
        Some(Error::InvalidCertificate(CertificateError::Other(own))) => own.0.to_string(),
        Some(error) => ::tls::words(error),
    }
}
