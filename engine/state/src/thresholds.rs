//! Every size, count and share that chooses a path in this crate. The library's models and the simulator shrink them.
//!
//! Not listed are the limits of formats and of etcd's API, the numbers that only set a pace or bound a wait, and what
//! follows from an option.

use base::thresholds::Row;

base::thresholds! {
    // Apply.

    /// A batch may add this fraction of the limit for changes before it spills.
    BATCH_MEMORY_DIVISOR: usize = 2, shrunk = 1 << 12..=1 << 20;
    /// A batch may always add this much without a spill.
    MIN_BATCH_BYTES: usize = 4 << 20, shrunk = 4 << 10..=128 << 10;
    /// A range is deleted in pieces of at most this many keys.
    MAX_PIECE_KEYS: usize = 1024, shrunk = 1..=8;
    /// A piece also ends once its keys have this size.
    MAX_PIECE_BYTES: usize = 256 << 10, shrunk = 4..=2048;

    // Space and maintenance.

    /// The cost of a write counts the leaves of this many sorted keys together, unless the keys are far apart.
    CHUNK_KEYS: usize = 16, shrunk = 1..=4;
    /// The entries of a library's log may always take this much. A checkpoint's two syncs are cheap beside half of it.
    MIN_LOG_BYTES: u64 = 12 << 20, shrunk = 16 << 10..=512 << 10;

    // Snapshots.

    /// The deadlines in one record, which then has about 1 MiB.
    LEASES_PER_RECORD: usize = 1 << 16, shrunk = 1..=2;
    /// A restore writes its history in batches of this size. After each, index pages are copied again when they change.
    RESTORED_BATCH_BYTES: usize = 16 << 20, shrunk = 4 << 10..=32 << 10;
    /// A restore writes a checkpoint at this many dirty bytes, unless the memory demands an earlier one.
    MAX_RESTORED_DIRTY_BYTES: usize = usize::MAX, shrunk = 16 << 10..=128 << 10;

    // `HashKV`.

    /// A compaction hashes the whole store at once if that has at most this many bytes beyond a multiple of the changes.
    MAX_HASHED_STORE_BYTES: u64 = 4 << 20, shrunk = 0..=4096;
    /// But not with more keys than this, because each older record costs a lookup of its key.
    MAX_HASHED_KEYS: u64 = 1 << 18, shrunk = 1..=16;
    /// The records that are hashed with one view: a few milliseconds.
    HASHED_SLICE_RECORDS: usize = 4096, shrunk = 1..=16;
    /// After this many restarts, the hash holds one view until it is done.
    MAX_HASH_WALKS: usize = 3, shrunk = 0..=1;

    // The quota.

    /// A checkpoint for the sake of the quota must free at least this much.
    MIN_FREED_BYTES: u64 = 1 << 20, shrunk = 4 << 10..=64 << 10;
}

/// The rows whose path the library's calls do not reach. The server's tests of apply take them.
pub const ONLY_IN_SERVER: &[Row] = &[
    BATCH_MEMORY_DIVISOR.row(),
    MIN_BATCH_BYTES.row(),
    MAX_HASHED_STORE_BYTES.row(),
    MAX_HASHED_KEYS.row(),
    HASHED_SLICE_RECORDS.row(),
    MAX_HASH_WALKS.row(),
    MIN_FREED_BYTES.row(),
];
