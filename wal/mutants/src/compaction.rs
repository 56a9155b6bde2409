//! Faults in the use of compaction work that a background thread has prepared. They have their own switch, because the
//! released [`Fault`](crate::Fault) is exhaustive.

/// A check or a step that is left out.
#[doc(hidden)]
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

#[cfg(feature = "planting")]
thread_local! {
    static PLANTED: std::cell::Cell<Option<CompactionFault>> = const { std::cell::Cell::new(None) };
}

impl CompactionFault {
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
