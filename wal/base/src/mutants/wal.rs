//! Faults of the write-ahead log, its replay and its erasure.

/// A bug in the write-ahead log, which its tests must find.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WalFault {
    /// Accepts a frame with the wrong previous checksum.
    IgnoresChain,
    /// Accepts a frame with a bad checksum.
    IgnoresChecksum,
    /// Treats any invalid data at the end as a torn write.
    TruncatesCorruption,
    /// Recycles a file without clearing its old header.
    KeepsOldHeader,
    /// Uses a segment whose name is not durable.
    SkipsDirectorySync,
    /// Assumes that existing file names are durable.
    TrustsNames,
    /// Retires segments before a durable frame records their release.
    ReleasesEarly,
    /// Recovers data that is only in the page cache.
    ReadsCache,
    /// Accepts appends after a failed write.
    ContinuesAfterFailure,
    /// Overwrites a frame whose write failed for lack of space.
    OverwritesFailedFrame,
    /// Reports the oldest batch in flight as durable when any write completes.
    CompletesOutOfOrder,
    /// Starts a write in a block that another write in flight covers.
    SharesBlocks,
    /// Continues a compression context after a frame that was abandoned.
    ContinuesContext,
    /// Compresses the entries that the filter rejects.
    CompressesSecrets,
    /// Claims in a frame that all earlier frames are durable, although some are in flight.
    OverstatesWatermark,
    /// Does not accept a later frame's watermark as proof that a frame was durable.
    IgnoresWatermark,
    /// Appends to a segment after a torn write, in front of the frames that recovery discarded.
    ContinuesTornSegment,
    /// Retires segments when a frame from before their release becomes durable.
    ReleasesWithEarlierFrame,
}

/// Bugs that the tests of the log replay must find.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplayFault {
    /// Skips every seventh entry.
    SkipsEntry,
    /// Applies the entry after the commit index.
    AppliesPastCommit,
    /// Reads entries that a later append has replaced.
    KeepsTruncatedEntries,
    /// Continues although the log and the state have different terms at the applied index.
    IgnoresTermMismatch,
    /// Skips a membership change instead of leaving it to the driver.
    SkipsConfChange,
    /// Publishes no view until the end.
    NeverPublishes,
    /// Continues although memory is full.
    IgnoresFullMemory,
}

/// Faults of the erasure by a requested defragmentation.
///
/// A part of the erasure that is left out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErasureFault {
    /// The dictionaries are not replaced.
    KeepsDictionaries,
    /// Pages reach the file with their unused parts, as in earlier releases. An erasure must clear them.
    WritesUnusedBytes,
    /// The same, and they are not cleared.
    KeepsUnusedBytes,
    /// The separators that came from deleted keys are not replaced.
    KeepsSeparators,
    /// The free pages are not overwritten.
    KeepsFreePages,
}
