//! Logs failed handshakes with etcd's messages, under a rate limit, and keeps the last ones for `gravenctl doctor`.

use std::collections::VecDeque;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr};
use std::sync::Mutex;
use std::time::Instant;

use base::text::LogRateLimiter;
use base::threads::lock;

use super::Endpoint;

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
