//! Every numeric bound of the server, and what must hold between them.

use std::time::Duration;

/// Largest value of `--max-request-bytes`: a log segment must be able to carry the entry.
pub(crate) const MAX_REQUEST_BYTES: usize = 31 * 1024 * 1024;

/// Length of a log segment unless `--wal-segment-bytes` says otherwise.
pub(crate) const SEGMENT_BYTES: u64 = 64 * 1024 * 1024;

/// Longest segment that may be asked for.
pub(crate) const MAX_SEGMENT_BYTES: u64 = 1 << 30;

/// Shortest segment that may be asked for.
const MIN_SEGMENT_BYTES: u64 = 256 * 1024;

/// What log and replication add to an entry, at most.
const ENTRY_OVERHEAD_BYTES: u64 = 64 * 1024;

/// Shortest segment for requests of this size: half of it carries an entry.
pub(crate) const fn min_segment_bytes(max_request_bytes: usize) -> u64 {
    let bytes = (2 * (max_request_bytes as u64 + ENTRY_OVERHEAD_BYTES)).next_multiple_of(4096);
    if bytes < MIN_SEGMENT_BYTES { MIN_SEGMENT_BYTES } else { bytes }
}

/// Most bytes that share one entry: a half of the segment carries it, and requests are not made to wait for more.
pub(crate) fn batch_bytes(segment_bytes: u64) -> usize {
    (segment_bytes / 2 - ENTRY_OVERHEAD_BYTES).min(1 << 20) as usize
}

/// gRPC messages may exceed `--max-request-bytes` by this much, as in etcd.
pub(crate) const GRPC_OVERHEAD_BYTES: usize = 512 * 1024;

/// A request of so many times its size in protobuf is read by the gateway: base64 takes a third more, names and numbers of small
/// operations several times as much.
pub(crate) const JSON_PER_BYTE: usize = 4;

/// Defragmentation and the physical part of a compaction move gigabytes at the rate of a checkpoint. The client's own
/// deadline ends the call, not the work.
pub(crate) const MAINTENANCE_TIMEOUT: Duration = Duration::from_secs(24 * 3600);

/// Snapshots that are sent at the same time: each has a thread.
pub(crate) const MAX_SNAPSHOTS: usize = 64;

/// A client that takes nothing of its snapshot for so long is given up.
pub(crate) const SNAPSHOT_IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// `--quota-backend-bytes` unless it is given.
pub(crate) const DEFAULT_QUOTA_BYTES: i64 = 2 << 30;

/// Larger quotas are warned about, as in etcd.
pub(crate) const ADVISED_QUOTA_BYTES: i64 = 8 << 30;

/// Most calls of one connection at once, whatever `--max-concurrent-streams` says: one that is open costs about 2 KiB.
pub(crate) const MAX_STREAMS: u32 = 1 << 17;

/// Answers that clients have yet to read: an eighth of the memory, but no more than this, and enough for a large one.
pub(crate) fn unsent_bytes(memory: u64) -> usize {
    (memory / 8).clamp(32 << 20, 256 << 20) as usize
}

/// Most watchers of a member.
pub(crate) const MAX_WATCHERS: i64 = if cfg!(test) { 2000 } else { 4 << 20 };

/// Most network threads.
pub(crate) const MAX_LOOPS: usize = 256;

const _: () = assert!(min_segment_bytes(MAX_REQUEST_BYTES) <= SEGMENT_BYTES);
const _: () = assert!(MAX_REQUEST_BYTES + GRPC_OVERHEAD_BYTES < u32::MAX as usize);
// Whatever a request may hold can be stored.
const _: () = assert!(MAX_REQUEST_BYTES + GRPC_OVERHEAD_BYTES <= engine::MAX_PUT_BYTES);
