//! Bugs that the tests of the write-ahead log must find.

/// A bug in the write-ahead log.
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
    /// Streams the last frame, which may be torn.
    StreamsLastFrame,
}
