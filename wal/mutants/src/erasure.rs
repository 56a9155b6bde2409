//! Faults of the erasure by a requested defragmentation. They have their own switch, because the released
//! [`Fault`](crate::Fault) is exhaustive.

/// A part of the erasure that is left out.
#[doc(hidden)]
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

#[cfg(feature = "planting")]
thread_local! {
    static PLANTED: std::cell::Cell<Option<ErasureFault>> = const { std::cell::Cell::new(None) };
}

impl ErasureFault {
    /// Plants it in this thread, replacing the previous one.
    #[cfg(feature = "planting")]
    pub fn plant(self) {
        PLANTED.set(Some(self));
    }

    /// Whether it is planted in this thread. Production code uses [`fault!`](crate::fault) instead.
    #[inline(always)]
    pub fn is_planted(self) -> bool {
        #[cfg(feature = "planting")]
        let planted = PLANTED.get();
        #[cfg(not(feature = "planting"))]
        let planted = None;
        planted == Some(self)
    }
}
