//! Faults of the erasure by a requested defragmentation.

/// A part of the erasure that is left out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErasureFault {
    /// Only sparse extents are repacked.
    KeepsDroppedRecords,
    /// The dictionaries are not replaced.
    KeepsDictionaries,
    /// The unused parts of live pages are not cleared.
    KeepsUnusedBytes,
    /// The separators that came from deleted keys are not replaced.
    KeepsSeparators,
    /// The free pages are not overwritten.
    KeepsFreePages,
}
