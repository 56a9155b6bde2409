//! Faults in the use of compaction work that a background thread has prepared.

/// A check or a step that is left out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CompactionFault {
    /// Prepared drops are used although their extent has changed.
    StaleDropAdopted,
    /// Repacked extents are used although the old ones have changed.
    StaleRepackAdopted,
    /// The scan skips an extent that has tombstones.
    SkipsTombstones,
    /// The summary of an extent is used for another one with the same key.
    StaleSummaryUsed,
}
