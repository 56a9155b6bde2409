//! Why a peer is rejected. Every rejection is counted, and logged at most once a minute per peer.

use std::collections::HashMap;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use net::front::http::HttpResponse;

use crate::codec::DecodeError;
use crate::error::Error;
use crate::lock;

const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// Callers can invent IDs. After this many log entries in a period, all further unknown IDs count as one.
const MAX_UNKNOWN_IDS: usize = 32;

/// Only a Graven process gets this status, and only for [`Rejection::Duplicate`].
pub(crate) const DUPLICATE_STATUS: u16 = 409;

/// The texts are etcd's, because its members compare them.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Rejection {
    #[error("incompatible version")]
    Version,
    #[error("cluster ID mismatch")]
    Cluster,
    #[error("to field mismatch")]
    Receiver,
    #[error("invalid from")]
    Sender,
    #[error("error sender not found")]
    Unknown,
    #[error("invalid path")]
    Path,
    #[error("removed member")]
    Gone,
    #[error("cannot process message from removed member")]
    Removed,
    #[error("certificate is not valid for a peer URL of this member")]
    Certificate,
    #[error("another process with this member ID runs at the member's peer URL")]
    Duplicate,
    #[error(
        "the snapshot has the stored form {0}, and this member has other --compression or --uncompressed-prefixes; \
         the next one will have etcd's format"
    )]
    StoredForm(String),
    #[error("the cluster has a witness, which etcd does not support; remove the witness first")]
    Witness,
    #[error("too much data is in flight")]
    Busy,
    #[error("too many connections")]
    TooManyConnections,
    #[error("error unmarshalling raft message ({0})")]
    Malformed(#[from] DecodeError),
    #[error("error reading raft message ({0})")]
    ReadFailed(#[from] Error),
    #[error("failed to save KV snapshot ({0})")]
    Snapshot(#[from] std::io::Error),
}

impl Rejection {
    /// 403 and 410 stop an etcd member permanently, so only a removed member gets them.
    pub(crate) fn response(&self) -> HttpResponse {
        let status = match self {
            Rejection::Malformed(_) | Rejection::ReadFailed(_) => 400,
            Rejection::Removed => 403,
            Rejection::Sender | Rejection::Unknown | Rejection::Path => 404,
            Rejection::Duplicate => DUPLICATE_STATUS,
            Rejection::Gone => 410,
            Rejection::Version
            | Rejection::Cluster
            | Rejection::Receiver
            | Rejection::Certificate
            | Rejection::Witness
            | Rejection::StoredForm(_) => 412,
            Rejection::Snapshot(_) => 500,
            Rejection::Busy | Rejection::TooManyConnections => 503,
        };
        let mut response = HttpResponse::text(status, format!("{self}\n"));
        if matches!(self, Rejection::TooManyConnections) {
            response.headers.push(("Connection", "close".to_owned()));
        }
        response
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Topic {
    Rejected,
    RejectedUnknown,
    Unreachable,
    /// A TLS handshake with the peer failed, on either side.
    Tls,
    /// The peer responded with an error.
    ErrorResponse,
    /// The peer belongs to another cluster, or has an incompatible version.
    Ignored,
    Probe,
}

/// When each topic was last logged for each peer.
#[derive(Default)]
pub(crate) struct LogLimiter(Mutex<HashMap<(Topic, u64), Instant>>);

impl LogLimiter {
    pub(crate) fn is_due(&self, topic: Topic, id: u64) -> bool {
        self.is_due_at(topic, id, Instant::now())
    }

    fn is_due_at(&self, topic: Topic, id: u64, now: Instant) -> bool {
        let mut last_logged = lock(&self.0);
        last_logged.retain(|_, when| now.duration_since(*when) < LOG_INTERVAL);
        let is_over_limit = topic == Topic::RejectedUnknown && last_logged.len() >= MAX_UNKNOWN_IDS;
        let key = (topic, if is_over_limit { 0 } else { id });
        !last_logged.contains_key(&key) && last_logged.insert(key, now).is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_peer_is_logged_once_a_minute_and_invented_ids_are_bounded() {
        let (log_limiter, start) = (LogLimiter::default(), Instant::now());
        let invented = (1..10_000).filter(|id| log_limiter.is_due_at(Topic::RejectedUnknown, *id, start));
        assert_eq!(invented.count(), MAX_UNKNOWN_IDS + 1);
        let due = [(1, 0), (1, 0), (2, 1), (1, 59), (1, 60), (2, 60)].map(|(id, second)| {
            log_limiter.is_due_at(Topic::Rejected, id, start + Duration::from_secs(second))
        });
        assert_eq!(due, [true, false, true, false, true, false]);
    }
}
