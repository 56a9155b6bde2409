//! The limits and timeouts of client requests.

use std::time::Duration;

/// Limits on client requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestLimits {
    /// `--max-request-bytes`, which applies to the encoded proposal.
    pub max_request_bytes: usize,
    /// `--max-txn-ops`.
    pub max_txn_ops: usize,
    /// The timeout of a proposal or a read: 5 s plus two election timeouts.
    pub request_timeout: Duration,
    /// The minimum lease TTL in seconds: 1.5 election timeouts, rounded up.
    pub min_lease_ttl: i64,
}

impl RequestLimits {
    /// Derives the timeout and the minimum TTL from the election timeout, as etcd does.
    pub fn new(max_request_bytes: usize, max_txn_ops: usize, election_timeout: Duration) -> RequestLimits {
        RequestLimits {
            max_request_bytes,
            max_txn_ops,
            request_timeout: Duration::from_secs(5) + 2 * election_timeout,
            min_lease_ttl: state::lease::min_ttl_seconds(election_timeout),
        }
    }
}
