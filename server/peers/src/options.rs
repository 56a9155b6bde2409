//! The transport's configuration.

use std::time::Duration;

/// A message's allowance beyond one maximum-size request. Peers may be configured with a larger limit.
const MESSAGE_ALLOWANCE_BYTES: usize = 64 << 20;

/// This member's identity and limits.
#[derive(Clone, Debug)]
pub struct Options {
    /// Member ID.
    pub member_id: u64,
    /// Cluster ID.
    pub cluster_id: u64,
    /// The advertised peer URLs.
    pub peer_urls: Vec<String>,
    /// The etcd version to report, such as `3.7.1`.
    pub version: String,
    /// How long a peer may be silent. Must be at least 5 s in a cluster with etcd.
    pub read_timeout: Duration,
    /// How long a peer may accept no bytes.
    pub write_timeout: Duration,
    /// `--max-request-bytes`.
    pub max_request_bytes: usize,
    /// Maximum connections on the peer listeners. Further ones are closed.
    pub max_connections: usize,
    /// A caller's certificate must be valid for a peer URL host of the member that it claims to be.
    pub bind_ids: bool,
}

impl Options {
    pub(crate) fn max_message_bytes(&self) -> usize {
        self.max_request_bytes.saturating_add(MESSAGE_ALLOWANCE_BYTES)
    }
}
