//! The sizes, counts and shares that choose a path through the log. The model in `tests/log/model` takes each path.
//!
//! None of them is part of the format: a log that was written with some values opens with any others. Limits of the
//! format, durations and numbers that only scale an amount stay beside their code. So do those of `probe.rs`, which only
//! picks one of the methods that the model runs.

base::thresholds! {
    // Appending.

    /// An append tries at most this many segments: the current one, the preallocated one, and one allocated for it.
    /// Callers count on all three.
    MAX_SEGMENT_ATTEMPTS: u32 = 3, shrunk = 3..=3;
    /// Encoding a frame of up to this length takes no longer than deferring it. It is never compressed.
    MAX_SHORT_FRAME_BYTES: u64 = 1 << 10, shrunk = 64..=1 << 10;
    /// Frames of at least this many lane bytes (four blocks) are padded to a block boundary. Writes are whole blocks, so
    /// the next frame rewrites a partial last block: half a block on average, in addition to the empty rest of its own
    /// last block. Padding long frames avoids that, and costs at most a tenth of the log. Short frames share blocks,
    /// unless they are padded for concurrent writes.
    PADDED_FRAME_BYTES: u64 = 4 * 4032, shrunk = 2 << 10..=8 << 10;
    /// On a full disk the rest of a segment may be the only space left, so padding spares the last one part in this many.
    UNPADDED_DIVISOR: u64 = 8, shrunk = 2..=8;

    // The buffers of writes.

    /// The initial size of the buffer. A larger batch grows it.
    BUFFER_BYTES: usize = 64 << 10, shrunk = 4 << 10..=16 << 10;
    /// The buffers are trimmed after this many frames.
    FRAMES_PER_TRIM: u32 = 1024, shrunk = 1..=16;
    /// A trim leaves no buffer that is more than this many times as long as those frames needed.
    MAX_BUFFER_FACTOR: usize = 4, shrunk = 1..=2;
    /// Of the buffers for concurrent writes, larger ones are freed after use.
    MAX_SPARE_BUFFER_BYTES: usize = 2 << 20, shrunk = 1 << 10..=16 << 10;

    // The number of writes in flight.

    /// Overlapping writes may take this percentage of the baseline. With two in flight, a device that serves one at a
    /// time takes 150 to 200.
    MAX_OVERLAPPED_PERCENT: u32 = 130, shrunk = 100..=200;
    /// Writes between a decrease of the depth and the next increase.
    INITIAL_BACKOFF_WRITES: u32 = 64, shrunk = 1..=64;
    /// Under steady load no write runs alone. After this many, the depth is 1 until the baseline is measured again.
    MAX_BASELINE_AGE_WRITES: u32 = 8192, shrunk = 16..=128;
    /// Frames are padded for this many writes after a batch last arrived during a write.
    PADDED_WRITES: u32 = 256, shrunk = 2..=32;

    // Compression.

    /// Less data is not compressed: a write takes 4 KiB of the device anyway.
    MIN_COMPRESSED_BYTES: usize = 1 << 10, shrunk = 1..=1 << 10;
    /// A new context begins after this much data.
    MAX_CONTEXT_BYTES: usize = 4 << 20, shrunk = 1 << 10..=32 << 10;
    /// A frame with one entry of this size is compressed only if a sample from its middle shrinks. The compressor's
    /// backoff would skip few such frames.
    MIN_SAMPLED_BYTES: usize = 4 << 20, shrunk = 512..=4 << 10;
    /// The compressor's output buffer does not shrink below this, and has a quarter of it free for each call of zstd.
    MIN_OUTPUT_BYTES: usize = 64 << 10, shrunk = 64..=1 << 10;
    /// A block counts as incompressible if it shrinks by less than one part in this many. Keys and framing alone save up
    /// to a sixth on short random or encrypted values, and base64 text shrinks by a quarter.
    MIN_SAVING_DIVISOR: usize = 5, shrunk = 2..=16;
    /// A context ends once it has less than one part in this many of its stream's bytes. Rare blocks would otherwise
    /// fill the window over hours, and the memory of the writer and the reader would rise all that time.
    MIN_SHARE_DIVISOR: usize = 16, shrunk = 1..=4;
    /// No context ends for that reason within this many bytes of the stream.
    MIN_STREAM_BYTES: usize = 512 << 10, shrunk = 256..=8 << 10;
    /// The compressed transfers that are measured before compression may be skipped.
    MEASURED_TRANSFERS: u32 = 32, shrunk = 1..=8;
    /// Compression also saves wear, so the log keeps it while it takes less than this percentage of a write's time.
    MIN_COMPRESSION_PERCENT: u32 = 10, shrunk = 1..=10;
    /// Compression is measured again after this many plain transfers.
    PLAIN_TRANSFERS: u32 = 1024, shrunk = 4..=32;
    /// A device is slow or distant once this many transfers in a row were slow. Load alone makes most of them slow.
    MAX_SLOW_TRANSFERS: u32 = 256, shrunk = 1..=16;

    // Maintenance.

    /// The blocks in the largest write of zeros. Without a write cache, an append waits for at most one write.
    FILL_BLOCKS: usize = 64, shrunk = 2..=16;
    /// Filling is ahead of the appends if it has written more than they have, by one part in this many.
    LEAD_DIVISOR: u64 = 4, shrunk = 1..=4;
    /// Once one part in this many of a segment is used, it shows how much of the next one needs no zeros.
    FILL_ESTIMATE_DIVISOR: u64 = 16, shrunk = 2..=64;
    /// A file is truncated in steps of this size before it is removed.
    REMOVE_STEP_BYTES: u64 = 1 << 20, shrunk = 64 << 10..=256 << 10;

    // Recovery.

    /// If the files are longer than this together, another thread reads them ahead.
    MAX_UNTHREADED_LOG_BYTES: u64 = 4 << 20, shrunk = 32 << 10..=1 << 20;
    /// A longer file is read by several threads. Their reads have no fixed order, so the short segments of tests that
    /// count operations stay below all values.
    MAX_UNTHREADED_FILE_BYTES: u64 = 4 << 20, shrunk = 64 << 10..=256 << 10;
    /// Sectors are kept or skipped in chunks of this many blocks.
    CHUNK_BLOCKS: usize = 8, shrunk = 1..=2;
    /// One read has this many chunks.
    PART_CHUNKS: usize = 32, shrunk = 2..=8;
    /// Copies of payloads up to this length share an allocation of four times this length. That is the most memory
    /// that one small entry can pin.
    MAX_PACKED_BYTES: usize = 16 << 10, shrunk = 64..=4 << 10;

    // Reading an open log. Appends must not wait long behind one read.

    /// The blocks in one read of an `EntryReader` or a `Follower`.
    READER_BLOCKS: usize = 64, shrunk = 1..=4;
    /// The blocks in one read of the scrub.
    SCRUB_BLOCKS: usize = 64, shrunk = 1..=4;
    /// The memory of the entries that `Summary::entries` reads at a time.
    SUMMARY_READ_BYTES: u64 = 4 << 20, shrunk = 2 << 10..=32 << 10;
}
