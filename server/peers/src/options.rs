//! The transport's configuration.

use std::time::Duration;

use prometheus::IntCounter;

/// A message's allowance beyond one maximum-size request. Peers may be configured with a larger limit.
const MESSAGE_ALLOWANCE_BYTES: usize = 64 << 20;

/// How this member compresses the streams that it writes.
#[derive(Clone)]
pub struct StreamCompression {
    /// Only entries whose data it accepts are compressed.
    pub filter: wal::CompressionFilter,
    /// Whether no core is free for compression.
    pub cpu_shortage: wal::CpuShortage,
    /// The bytes sent on compressed streams, before compression.
    pub uncompressed_bytes: IntCounter,
    /// The same bytes after compression.
    pub sent_bytes: IntCounter,
}

/// This member's identity and limits.
#[derive(Clone)]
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
    /// How many bytes of entries may wait for each peer's socket, clamped to between 64 KiB and 64 MiB. One message
    /// may exceed that.
    pub max_unsent_entry_bytes: usize,
    /// For the streams from and to the peers that agree. With `None`, neither streams nor snapshots are compressed.
    pub compression: Option<StreamCompression>,
    /// The name of the form, besides etcd's, in which this member sends and accepts snapshots.
    pub stored_form: Option<String>,
}

impl Options {
    pub(crate) fn max_message_bytes(&self) -> usize {
        self.max_request_bytes.saturating_add(MESSAGE_ALLOWANCE_BYTES)
    }
}
