//! Bugs that the tests of the write-ahead log must find.

/// A bug in the write-ahead log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WalFault {
    /// Takes a frame that follows another history.
    IgnoresChain,
    /// Takes a frame whose checksum does not hold.
    IgnoresChecksum,
    /// Takes whatever does not hold at the end for a write cut short.
    TruncatesCorruption,
    /// Uses a released file again with its old header.
    KeepsOldHeader,
    /// Uses a segment whose name is not durable.
    SkipsDirectorySync,
    /// Takes the names it finds for durable.
    TrustsNames,
    /// Puts segments aside that no durable frame has given up yet.
    ReleasesEarly,
    /// Recovers what is only in the page cache.
    ReadsCache,
    /// Goes on after a failed write.
    ContinuesAfterFailure,
    /// Writes the next frame over one that found no room.
    OverwritesFailedFrame,
    /// Shows a frame that may have been cut short.
    StreamsLastFrame,
}
