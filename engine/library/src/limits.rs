//! The numeric limits of the library.

/// The size limit of one write: 61 MiB, so a value may have 60 MiB. It counts keys, values and conditions, and up to 32
/// bytes for each operation. Keys and values have no limits of their own.
///
/// If a batch puts a key into a range that it has deleted, the range is split there, and that key counts three times.
/// A write takes several times its size in memory, beyond [`Options::memory_bytes`](crate::Options::memory_bytes).
///
/// A server with default flags can replay such a write from the log, and send it to its peers.
pub const MAX_WRITE_BYTES: usize = 61 << 20;

/// The maximum number of operations in a [`Batch`](crate::Batch), and of conditions for it.
pub const MAX_BATCH_OPERATIONS: usize = 1_000_000;

/// The history that a [`Watcher`](crate::Watcher) or a [`Feed`](crate::Feed) holds beyond the retention: 1 GiB. It counts
/// the writes to all keys after the first event that is still needed. Beyond that, the watcher or the feed fails with
/// [`Error::Compacted`](crate::Error::Compacted).
pub const MAX_HELD_BYTES: u64 = 1 << 30;

// With its header, the log entry must be one that a server could have written.
const _: () = assert!(MAX_WRITE_BYTES + (1 << 20) <= state::limits::MAX_REQUEST_BYTES);
