//! The limits of requests and of the log's segments.

/// The largest effective `--max-request-bytes`: the engine must be able to store the value.
pub const MAX_REQUEST_BYTES: usize = 63 * 1024 * 1024;

/// The default of `--wal-segment-bytes`, unless `--max-request-bytes` needs more.
pub const SEGMENT_BYTES: u64 = 64 * 1024 * 1024;

/// The maximum of `--wal-segment-bytes`.
pub const MAX_SEGMENT_BYTES: u64 = 1 << 30;

/// The minimum of `--wal-segment-bytes`.
const MIN_SEGMENT_BYTES: u64 = 256 * 1024;

/// The minimum segment size is rounded up to a multiple of this.
const SEGMENT_ALIGNMENT_BYTES: u64 = 4096;

/// The most bytes that the headers of an entry and of its record in the log add to a request.
const ENTRY_OVERHEAD_BYTES: u64 = 64 * 1024;

/// A larger batch would only delay requests.
const MAX_BATCH_BYTES: u64 = 1 << 20;

/// The minimum segment size for requests of this size: an entry must fit into half a segment.
pub const fn min_segment_bytes(max_request_bytes: usize) -> u64 {
    let max_entry_bytes = max_request_bytes as u64 + ENTRY_OVERHEAD_BYTES;
    let bytes = (2 * max_entry_bytes).next_multiple_of(SEGMENT_ALIGNMENT_BYTES);
    if bytes < MIN_SEGMENT_BYTES { MIN_SEGMENT_BYTES } else { bytes }
}

/// The maximum size of a batch: it must fit into half a segment, and a larger one would only delay requests.
pub fn batch_bytes(segment_bytes: u64) -> usize {
    let fitting_bytes = segment_bytes / 2 - ENTRY_OVERHEAD_BYTES;
    fitting_bytes.min(MAX_BATCH_BYTES) as usize
}

const _: () = assert!(min_segment_bytes(MAX_REQUEST_BYTES) <= MAX_SEGMENT_BYTES);
