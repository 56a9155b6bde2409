//! Every size, count and share that chooses a path in this crate. The models in `tests/library/model` shrink them.
//!
//! Not listed are the limits that the manual states, the lengths of arrays, the numbers that only set a pace or bound a
//! wait, and what follows from an option, such as the buffer of a transaction. The models draw the options themselves.

base::thresholds! {
    // The writes of a transaction in memory.

    /// The buffer stays about below this, whatever the memory is. An insertion into a larger index would be slow.
    MAX_BUFFER_BYTES: usize = 256 << 20, shrunk = 64..=2048;
    /// The tree gets ascending puts in parts of this size. Another thread writes the history of one part during the next.
    ASCENDING_PART_BYTES: usize = 8 << 20, shrunk = 32..=1024;
    /// The memory of an exclusive write is checked after writes that may have taken this much.
    CHECKED_WRITE_BYTES: usize = 64 << 10, shrunk = 4 << 10..=16 << 10;
    /// Its closed extents are written at this size at the latest. A large part keeps the device busy, but the end of the
    /// call waits for the last part.
    MAX_UNWRITTEN_EXTENT_BYTES: usize = 16 << 20, shrunk = 4 << 10..=32 << 10;
    /// The extents that its earlier calls have left are worth a write at this size.
    MIN_EARLIER_EXTENT_BYTES: usize = 2 << 20, shrunk = 4 << 10..=32 << 10;
    /// The buffer's remaining cells are copied once the removed ones take this fraction of all.
    REMOVED_CELLS_DIVISOR: usize = 3, shrunk = 3..=64;
    /// A leaf of the buffer's index is split when it reaches this length.
    MAX_LEAF_SLOTS: usize = 256, shrunk = 2..=8;
    /// A larger transaction keeps its turn until it is durable. Otherwise its values would stay in memory until the next.
    MAX_PENDING_BYTES: usize = 1 << 20, shrunk = 128..=4096;

    // The reads of a transaction.

    /// Writes keep this many counts up to date, so that repeating a count does not visit all earlier writes again.
    MAX_CACHED_COUNTS: usize = 8, shrunk = 1..=3;
    /// A transaction can follow this many ranges in turns from each side, without a new search for each step.
    MAX_CURSORS: usize = 4, shrunk = 1..=2;
    /// A cursor records the range that it has skipped after this many hidden keys.
    HIDDEN_KEYS_PER_RECORD: usize = 16, shrunk = 1..=4;
    /// The skipped ranges may take this much memory, however small the buffer is.
    MIN_SKIPPED_BYTES: usize = 64 << 10, shrunk = 0..=512;
    /// After this many keys from a cursor, an iterator tries a direct scan again. That costs a search, and so does its end.
    MERGED_KEYS_PER_ATTEMPT: u64 = 16, shrunk = 1..=4;
    /// A direct scan takes the lock after this many keys: the owner of an exclusive transaction must show that it still uses it.
    SCANNED_KEYS_PER_LOCK: u64 = 256, shrunk = 1..=4;
    /// Without a lower limit, the scans that have ended are merged into the read ranges once they take this much.
    MAX_SCAN_BYTES: usize = 64 << 20, shrunk = 0..=256;

    // Sorted files.

    /// This many files of one level are merged. Each level copies every write once more, and may leave one file fewer
    /// than this to each read.
    MERGE_WIDTH: usize = 16, shrunk = 2..=4;
    /// Copying a block in a merge takes about as long as this many searches in a file.
    SEARCHES_PER_MERGED_BLOCK: u64 = 4, shrunk = 0..=2;
    /// The filter's memory does not grow with the keys. This much serves about 30 million keys well.
    MAX_FILTER_BYTES: usize = 32 << 20, shrunk = 8..=64;
    /// A search reads and verifies one block for each level.
    FILE_BLOCK_BYTES: usize = 4096, shrunk = 16..=256;
    /// A longer value is stored outside of its leaf, so that a merge holds only one such value at a time.
    MAX_INLINE_BYTES: usize = 1024, shrunk = 0..=2;
    /// The pieces of a file are collected for writes of this size.
    FILE_WRITE_BYTES: usize = 64 << 10, shrunk = 16..=512;

    // Loaders, clearing and migrations.

    /// A loader's batch: large enough that the sync costs little, and small enough that other writes do not wait long.
    LOAD_BATCH_BYTES: usize = 2 << 20, shrunk = 32..=512;
    /// The puts that a loader sorts together. The offsets in its buffer have 32 bits.
    MAX_SORTED_BYTES: usize = 1 << 30, shrunk = 256..=4096;
    /// Puts of this size are not sorted, because a leaf for each is only a few times their own bytes.
    LARGE_PUT_BYTES: usize = state::space::write_cost::LEAF_BYTES as usize / 4, shrunk = 32..=512;
    /// Puts are sorted if their leaves take this fraction of the memory for a load, at which a checkpoint is due.
    SCATTERED_DIVISOR: u64 = 2, shrunk = 1 << 18..=1 << 28;
    /// Other writes wait for at most one piece of a clearing, which takes a few milliseconds. Its events fit into a
    /// watcher's queue.
    MAX_CLEARED_KEYS: u64 = 1000, shrunk = 1..=8;
    /// A piece of a clearing may take this fraction of the memory that one write may take.
    CLEARING_MEMORY_DIVISOR: usize = 4, shrunk = 1 << 8..=1 << 20;
    /// The buffer of a migration's transaction. Its commit keeps three times as much of changed pages.
    MIGRATION_BUFFER_BYTES: usize = 3 << 20, shrunk = 64..=4096;
    /// A migration copies the entries in groups of this size, each with new verifications of its pages.
    MIGRATION_GROUP_BYTES: usize = 256 << 10, shrunk = 64..=1024;

    // The route of a write.

    /// The changes of an exclusive write may take this fraction of the member's limit. The rest is left to the buffers of
    /// the caller. A write that needs more bypasses the log.
    EXCLUSIVE_MEMORY_DIVISOR: usize = 2, shrunk = 1 << 10..=1 << 20;
    /// A smaller write is not worth the checkpoints and syncs of an exclusive one, whatever the limit for memory is. The
    /// end of a lease without keys, which changes two leaves, must stay below it.
    MIN_LOGGED_BYTES: u64 = 1 << 20, shrunk = 9 << 10..=32 << 10;
    /// A write below this fraction of what the log may take needs no check of the memory beyond its caller's wait.
    UNCHECKED_MEMORY_DIVISOR: u64 = 16, shrunk = 16..=256;
    /// A smaller put needs no more consecutive pages than the reserve keeps.
    MAX_UNCHECKED_PUT_BYTES: u64 = 64 << 10, shrunk = 0..=4096;
    /// An exclusive write deletes keys in parts of at most this many. Each key may change a page of its own, so the
    /// changes of a part exceed the limit for memory by at most a few MiB.
    DELETED_PART_KEYS: usize = 256, shrunk = 2..=8;
    /// Such a part also ends once its keys have this size.
    DELETED_PART_BYTES: usize = 1 << 20, shrunk = 4..=2048;

    // Groups and the log.

    /// The keys of this many entries are looked up together. Their leaves stay in the CPU's cache until they are applied.
    LOOKUP_ENTRIES: usize = 128, shrunk = 1..=3;
    /// A larger group would only delay its first request.
    MAX_GROUP_BYTES: u64 = 4 << 20, shrunk = 64..=4096;
    /// A segment of the log has at most this fraction of the data, or else [`SHORT_SEGMENT_BYTES`].
    SEGMENT_DIVISOR: u64 = 16, shrunk = 1..=1;
    /// The length of the segments of a small store. It is rounded down to a power of two.
    SHORT_SEGMENT_BYTES: u64 = 4 << 20, shrunk = 256 << 10..=256 << 10;
    /// The space in the log for the writes of a short run.
    SHORT_RUN_BYTES: u64 = 8 << 10, shrunk = 1 << 10..=64 << 10;
    /// A process that takes turns writes no last checkpoint for up to this many entries.
    MAX_LEFT_ENTRIES: u64 = 32, shrunk = 8..=256;
    /// The same for the changed bytes.
    MAX_LEFT_BYTES: u64 = 256 << 10, shrunk = 32 << 10..=1 << 20;

    // Expiry.

    /// One entry deletes at most this many expired keys, as a piece of a clearing does.
    EXPIRED_KEYS_PER_ENTRY: usize = 1000, shrunk = 1..=2;
    /// A round examines this many leases of each kind, and more for those that it has granted. That takes a few milliseconds.
    LEASES_PER_ROUND: usize = 1000, shrunk = 1..=2;
    /// The expired leases are read from the index in parts of at most this many.
    LEASES_PER_PART: usize = 1000, shrunk = 1..=2;

    // Retention.

    /// The least history that a store without a named retention keeps.
    MIN_DEFAULT_BYTES: u64 = 4 << 20, shrunk = 2 << 10..=64 << 10;
    /// Beyond this size, a new store is compacted for its size alone.
    MAX_UNCOMPACTED_BYTES: u64 = 1 << 30, shrunk = 4 << 10..=128 << 10;
    /// The smallest step of a retention by size. Each compaction is an entry of the log.
    MIN_STEP_BYTES: u64 = 16 << 10, shrunk = 64..=2048;
    /// The same for a retention by revisions.
    MIN_STEP_REVISIONS: i64 = 64, shrunk = 1..=8;
    /// The step of a store without history.
    NO_HISTORY_STEP_BYTES: u64 = 1 << 20, shrunk = 64..=8192;
    /// A put counts as a removal if its record is this much shorter than the value that it replaces.
    MIN_REPLACED_BYTES: u64 = 1024, shrunk = 1..=64;
    /// Finding a replaced value is a random read. So a search ends after this many puts in a row that do not count.
    MAX_MISSES: u32 = 16, shrunk = 2..=8;
    /// Up to this size, closing waits for any compaction, and defragments sooner.
    SMALL_STORE_BYTES: u64 = 320 << 20, shrunk = 16 << 10..=1 << 20;
    /// Less free space in the database is not worth a defragmentation before the store is closed.
    MIN_FREE_BYTES: u64 = 1 << 20, shrunk = 0..=16 << 10;

    // Watchers.

    /// A watcher's queue has at most this many changes. Further ones are read from the history.
    MAX_QUEUED_CHANGES: usize = 1024, shrunk = 1..=16;
    /// The same for their bytes.
    MAX_QUEUED_BYTES: usize = 256 << 10, shrunk = 32..=4096;
    /// The records that a watcher reads from the history in one step: about a millisecond.
    SLICE_RECORDS: usize = 4096, shrunk = 1..=8;
    /// The keys of a large revision whose watchers are sought under one lock.
    WATCHED_KEYS_PER_LOCK: usize = 4096, shrunk = 1..=4;

    // Views.

    /// The entries that an iterator copies together.
    MAX_COPIED_ENTRIES: usize = 256, shrunk = 3..=8;
    /// The same for their bytes. Only a single entry may be longer.
    MAX_COPIED_BYTES: usize = 256 << 10, shrunk = 1..=256;
    /// A second copy of a longer value would cost an iterator more than it saves.
    MAX_SHORT_VALUE_BYTES: usize = 1024, shrunk = 0..=1;
}

const _: () = assert!(MAX_CLEARED_KEYS.real() <= MAX_QUEUED_CHANGES.real() as u64);
// An operation has more than four bytes.
const _: () = assert!(LOAD_BATCH_BYTES.real() / 4 <= crate::MAX_BATCH_OPERATIONS);
