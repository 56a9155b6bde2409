//! The numeric limits of the server, and the relations between them.

use std::time::Duration;

pub(crate) use state::limits::*;

/// gRPC messages may exceed `--max-request-bytes` by this much, as in etcd.
pub(crate) const GRPC_OVERHEAD_BYTES: usize = 512 * 1024;

/// The gateway accepts a JSON body this many times larger than the protobuf limit. Base64 adds a third, and the names
/// and numbers of small operations add much more.
pub(crate) const JSON_PER_BYTE: usize = 4;

/// Defragmentation and physical compaction move gigabytes at the rate of a checkpoint. The client's own deadline ends
/// the call, but not the work.
pub(crate) const MAINTENANCE_TIMEOUT: Duration = Duration::from_secs(24 * 3600);

/// The most hashes for clients that run at a time, and that wait.
pub(crate) const MAX_HASHES: usize = 16;
pub(crate) const MAX_WAITING_HASHES: usize = 4096;

/// The maximum number of concurrent client snapshots. Each has a thread.
pub(crate) const MAX_SNAPSHOTS: usize = 64;

/// While no further snapshot can begin, one is aborted if its client reads nothing for this long.
pub(crate) const SNAPSHOT_IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// A snapshot's view has priority while its client reads these bytes in this time, or all that there is to read.
pub(crate) const SNAPSHOT_PROGRESS_BYTES: usize = 1 << 20;
pub(crate) const SNAPSHOT_PROGRESS_TIMEOUT: Duration = Duration::from_secs(10);

/// The default of `--quota-backend-bytes`.
pub(crate) const DEFAULT_QUOTA_BYTES: i64 = 2 << 30;

/// A larger quota causes a warning, as in etcd.
pub(crate) const ADVISED_QUOTA_BYTES: i64 = 8 << 30;

/// The maximum number of streams on a connection, regardless of `--max-concurrent-streams`. An open stream costs about
/// 2 KiB.
pub(crate) const MAX_STREAMS: u32 = 1 << 17;

/// The bytes of responses at which large requests wait: a quarter of the budget, which by default is half of the memory.
pub(crate) fn response_memory_limit(configured: u64, memory: u64) -> usize {
    let budget = if configured == 0 { (memory / 2).clamp(128 << 20, 8 << 30) } else { configured };
    // Sums with this number must not overflow.
    let budget = usize::try_from(budget)
        .unwrap_or(usize::MAX)
        .clamp(MIN_RESPONSE_MEMORY_BYTES as usize, usize::MAX / 4);
    budget / net::front::grpc::OVERDRAFT_FACTOR
}

/// The minimum of `--response-memory-bytes`: a few pieces of long responses.
pub(crate) const MIN_RESPONSE_MEMORY_BYTES: u64 = 16 << 20;

/// While a request waits for memory, a response in pieces is ended if its client takes no piece for this long.
pub(crate) const UNREAD_RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// How often a read that waits for its client checks whether its view has expired.
pub(crate) const VIEW_CHECK_INTERVAL: Duration = Duration::from_millis(100);

pub(crate) const MAX_WATCHERS: i64 = if cfg!(test) { 2000 } else { 4 << 20 };

pub(crate) const MAX_LOOPS: usize = 256;
/// Without `--loops`. Each further loop has its own buffers, and makes the batches of proposals smaller.
pub(crate) const MAX_DEFAULT_LOOPS: usize = 8;

const _: () = assert!(MAX_REQUEST_BYTES + GRPC_OVERHEAD_BYTES < u32::MAX as usize);
// The engine can store any request.
const _: () = assert!(MAX_REQUEST_BYTES + GRPC_OVERHEAD_BYTES <= engine::MAX_PUT_BYTES);
