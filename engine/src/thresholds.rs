//! The sizes, counts and shares that choose a path through the engine. See [`mod@base::thresholds`].
//!
//! Any combination of shrunk values is valid, also for a file that was written with others. The model in
//! `tests/store/model` takes every path, and finds the bug that is planted in it.
//!
//! Not listed are the limits of formats, the numbers that only set a pace or a capacity, and the sizes of direct reads,
//! which need a device (`tests/store/cold_file.rs`).

base::thresholds! {
    // The shape of the base.

    /// A step moves at most this much of the young layer, and a partition is split at twice this size.
    PARTITION_BYTES: usize = 4 << 20, shrunk = 6 << 10..=48 << 10;
    /// The same in entries. It also bounds the heads that the writer removes at once.
    PARTITION_ENTRIES: usize = 32 << 10, shrunk = 16..=96;
    /// Two neighbors are joined if together they have at most this fraction of a partition.
    JOIN_DIVISOR: usize = 2, shrunk = 1..=3;
    /// The most deltas of a partition. A further one absorbs some of them.
    MAX_DELTAS: usize = 6, shrunk = 1..=3;
    /// A smaller base run gets no deltas.
    MIN_DELTA_BASE_BYTES: u64 = 64 << 10, shrunk = 0..=4 << 10;
    /// A partition is folded when its deltas have brought this fraction of its base run.
    FOLD_DIVISOR: u64 = 2, shrunk = 1..=2;
    /// Deltas are large if they have this fraction of their base run. Their partitions are folded first.
    LARGE_DELTAS_DIVISOR: u64 = 16, shrunk = 2..=16;
    /// A lookup scans its row. In a cached run that takes a third of its time, and memory for a longer index is ample.
    CACHED_ROW_BYTES: usize = 768, shrunk = 32..=512;
    /// Ascending puts that take less than this fraction of a partition go to the young layer.
    MIN_LOAD_DIVISOR: usize = 4, shrunk = 4..=64;

    /// A small store has smaller partitions, down to this size.
    MIN_PARTITION_BYTES: u64 = 64 << 10, shrunk = 4 << 10..=32 << 10;
    /// A record of this length stays in its extent, and its entry only refers to it. So it is never copied. Stored
    /// counters depend on it, so it does not shrink.
    KEPT_RECORD_BYTES: usize = 32 << 10, shrunk = 32 << 10..=32 << 10;

    // The progress of the sweep.

    /// The largest window, unless the memory or the disk demands a smaller one.
    WINDOW_BYTES: u64 = u64::MAX, shrunk = 8 << 10..=128 << 10;
    /// The most extents that one call measures.
    MEASURED_EXTENTS: usize = 16 << 10, shrunk = 1..=4;
    /// The most swept extents that one step of maintenance deletes.
    REMOVED_EXTENTS: usize = 64, shrunk = 1..=4;
    /// The records whose size one call takes off the recent history.
    RECENT_RECORDS: usize = 4096, shrunk = 4..=32;
    /// Maintenance lends pages to the sweep only if it would lend this much. Otherwise runs pass through the memory.
    MIN_LENT_BYTES: u64 = 8 << 20, shrunk = 16 << 10..=64 << 10;
    /// The data of this many partitions does not count for the lag. The files of a small store have no room for one.
    UNLAGGED_PARTITIONS: u64 = 64, shrunk = 0..=2;
    /// The shortest rotation where the memory allows it. A small store would otherwise be rewritten many times a second.
    SHORT_ROTATION_BYTES: u64 = 24 << 20, shrunk = 16 << 10..=256 << 10;
    /// Writes may always be this far ahead of the sweep.
    MIN_LEAD_BYTES: u64 = 8 << 20, shrunk = 4 << 10..=64 << 10;
    /// Closing runs no step in a larger store, because a step may rewrite a whole partition.
    MAX_CLOSING_SWEEP_BYTES: u64 = 16 << 20, shrunk = 16 << 10..=256 << 10;

    // Reads.

    /// After this many deleted keys, a range searches for the next existing one by counts.
    MAX_DELETED_IN_A_ROW: usize = 16, shrunk = 1..=4;
    /// At an old revision that search reads the later history, if it has at most this size for each of those keys.
    HISTORY_BYTES_PER_DELETED: u64 = 256, shrunk = 256..=1 << 20;
    /// A range with batches of this size is likely to continue, so it prefetches the next batch and the next leaf.
    LONG_BATCH_KEYS: usize = 16, shrunk = 2..=8;
    /// Up to this many keys a range is short: its pages stay cached like those of gets.
    SHORT_RANGE_KEYS: usize = 64, shrunk = 1..=16;
    /// A read-ahead of this length in a run counts as a scan, whose pages are evicted early.
    SCAN_PAGES: usize = 64, shrunk = 1..=2;
    /// Verifying one row by its checksum takes as long as verifying this many with the whole index.
    ROW_COST: usize = 16, shrunk = 1..=4;
    /// A low estimate of the bytes that a key takes in its leaf. It chooses the method of a count at an old revision.
    LEAF_BYTES_PER_KEY: u64 = 32, shrunk = 0..=4 << 10;
    /// A count resolves undecided heads in groups of this size, in revision order, so that a group reads an extent once.
    SORTED_HEADS: usize = 16 << 10, shrunk = 1..=4;
    /// The heads of such a group whose records are read from the device together.
    PARALLEL_HEADS: usize = 128, shrunk = 1..=3;
    /// The gets that wait for the device together. Each round repeats those that still miss a page.
    PARALLEL_GETS: usize = 64, shrunk = 1..=8;
    /// A partition gets its hash tables after one lookup for this many entries. Building them then takes about as long as
    /// those lookups have.
    BUILT_ENTRIES_PER_LOOKUP: usize = 32, shrunk = 4..=1024;
    /// The same for the table of ranges, after one range for this many entries.
    LISTED_ENTRIES_PER_RANGE: usize = 128, shrunk = 16..=4096;
    /// A longer run has no tables.
    MAX_TABLE_RUN_BYTES: usize = 16 << 20, shrunk = 8 << 10..=1 << 20;
    /// A count looks up the blind puts of a partition if it has this many keys for each. Otherwise it reads all its keys.
    KEYS_PER_BLIND_LOOKUP: usize = 16, shrunk = 1..=4;
    /// The keys of a lease are copied in pieces of about this size.
    LEASE_PIECE_BYTES: usize = 64 << 10, shrunk = 32..=512;
    /// The long keys of a lease are sorted in memory up to this size.
    MAX_SORTED_LEASE_BYTES: usize = 8 << 20, shrunk = 1 << 10..=8 << 10;
    /// Events share allocations of about this size, because one event that is kept pins its whole allocation.
    SHARED_EVENT_BYTES: usize = 64 << 10, shrunk = 64..=4 << 10;

    // Exports and hashes.

    /// A step ends once it has exported this much.
    EXPORT_STEP_BYTES: usize = 128 << 10, shrunk = 4 << 10..=32 << 10;
    /// The keys that an export scans in one call: a few milliseconds.
    EXPORT_SLICE_KEYS: usize = 8192, shrunk = 4..=64;
    /// The most memory for sorting the old states of keys by revision.
    MAX_SORTER_BYTES: u64 = 512 << 20, shrunk = 4 << 10..=32 << 10;
    /// A block of the sorter's file ends with the item that reaches this size. The merge holds one block of each chunk.
    SORTER_BLOCK_BYTES: usize = 64 << 10, shrunk = 256..=4 << 10;
    /// A record that is this many extents ahead is searched from the root.
    EXTENTS_BEFORE_SEEK: usize = 4, shrunk = 1..=2;
    /// A hash collects small records up to this size, because the CRC of a long input is three times as fast.
    HASH_INPUT_BYTES: usize = 16 << 10, shrunk = 64..=2 << 10;
    /// A hash's lookups of heads for this many records, a few milliseconds, share their verifications.
    LOOKUPS_PER_VERIFICATION: usize = 4096, shrunk = 4..=64;

    // Compression.

    /// A longer dictionary takes no more samples, and is followed by a new one. One sample is left below the format's limit.
    FULL_DICTIONARY_BYTES: usize = 960 << 10, shrunk = 1 << 10..=16 << 10;
    /// zstd takes microseconds to decompress even a short frame. So it is for values that would otherwise stay plain, and
    /// for sequences of this length that are more than a quarter of their value.
    MIN_ZSTD_BYTES: usize = 2 << 10, shrunk = 64..=512;
    /// After this many searches for a dictionary, a view remembers where they are.
    UNCACHED_DICTIONARY_LOOKUPS: usize = 16, shrunk = 1..=4;
    /// The most plain bytes in a job, plus one extent. A longer backlog is left to a rewrite.
    MAX_JOB_BYTES: usize = 4 << 20, shrunk = 16 << 10..=256 << 10;
    /// A thread gets at least this many extents of a job, which take much longer than its start.
    MIN_PART_EXTENTS: usize = 16, shrunk = 1..=1;
    /// After this many plain values in a row that do not compress, only a sample of them is tried.
    MAX_UNCOMPRESSED_VALUES: u32 = 64, shrunk = 1..=4;
    /// A dictionary of this length seldom stays in the cache of a core, so its sources are prefetched.
    LARGE_DICTIONARY_BYTES: usize = 256 << 10, shrunk = 256..=4 << 10;

    // Background writes.

    /// The size of an early write of extents: about a hundred extents, in chunks that do not delay commits.
    EARLY_WRITE_BYTES: usize = 4 << 20, shrunk = 16 << 10..=256 << 10;
    /// The most values in an early write of a limited size. The writer's thread looks each one up afterward.
    MAX_EARLY_VALUES: usize = 2048, shrunk = 1..=4;
    /// A checkpoint that is due waits for at most this many jobs of compression, which shrink what it writes.
    MAX_POSTPONEMENTS: u32 = 32, shrunk = 0..=2;
    /// At full speed, a checkpoint starts to free at least this many bytes.
    MIN_REPLACED_BYTES: u64 = 64 << 20, shrunk = 8 << 10..=128 << 10;
    /// A checkpoint begins at this many records, which limits a replay to a few seconds.
    MAX_REPLAY_RECORDS: u64 = 1_000_000, shrunk = 32..=512;
    /// The reads of a read-back for one thread. Starting it takes about as long as one read of a fast device.
    READS_PER_THREAD: usize = 16, shrunk = 1..=4;
    /// The pages that one background write overwrites with zeros: 16 MiB.
    MAX_ZEROED_PAGES: u32 = 4096, shrunk = 4..=64;

    // The file.

    /// The shortest file that is written in long spans, and the space that its disk must have besides a tenth of the file.
    LARGE_FILE_BYTES: u64 = 1 << 30, shrunk = 128 << 10..=2 << 20;
    /// Files up to this size are never defragmented automatically.
    SMALL_FILE_BYTES: u64 = 16 << 20, shrunk = 128 << 10..=1 << 20;
    /// Before closing, pages are moved only in a tree with at most this many in use (32 MiB).
    MAX_CLOSING_PAGES: u64 = 8192, shrunk = 16..=128;

    // The tree.

    /// Readers add a leaf to the table of spans after this many searches. That costs as much as about 30 searches.
    MISSES_PER_LEAF: usize = 256, shrunk = 1..=8;
    /// A publish checks this many retired pages, and twice as many as were retired since the last one. So the queue shrinks.
    RECLAIM_PAGES: usize = 1024, shrunk = 1..=8;
    /// A publish checks at most this many older views.
    CHECKED_VIEWS: usize = 256, shrunk = 2..=4;
    /// The most bitmaps of the pages that spills have retired. Only views that are held at the same time need several.
    MAX_BIRTHS: usize = 8, shrunk = 1..=2;
    /// The most slots that count as recently freed.
    MAX_RECENT_SLOTS: usize = 1024, shrunk = 1..=8;
    /// The most reads that one round of parallel lookups collects.
    MAX_ROUND_READS: usize = 128, shrunk = 1..=4;
    /// This ends the rounds even if pages are evicted as fast as they arrive.
    MAX_LOOKUP_ROUNDS: usize = 32, shrunk = 1..=4;
    /// The most previous copies of pages that are kept: 16 MiB.
    MAX_PREVIOUS_COPIES: usize = 4096, shrunk = 1..=4;
    /// The pages that a defragmentation moves between two checkpoints (256 MiB). The checkpoint frees their old locations.
    /// They do not all stay in memory, because spans are written early.
    MAX_MOVED_PAGES: usize = 65536, shrunk = 8..=64;
}
