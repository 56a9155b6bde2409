//! Faults of exclusive writes, which spill to the database instead of going through the log.

/// A step of an exclusive write that is wrong or left out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExclusiveFault {
    /// An abort does not free the spilled pages.
    LeaksSpilledPages,
    /// A replaced page of the last checkpoint is reused before the commit, as if it were spilled.
    ReusesCheckpointedPages,
    /// The log keeps the entries from before the write.
    KeepsEarlierEntries,
    /// The log keeps the empty entry that stands for the write.
    KeepsEmptyEntry,
    /// A transaction becomes exclusive although what it has read has changed.
    BecomesExclusiveUnchecked,
    /// Of two writes of a key in sorted files, the older one wins.
    PrefersOlderFile,
    /// A deleted range that leaves the buffer keeps the keys of earlier sorted files.
    KeepsFileKeyInRange,
}
