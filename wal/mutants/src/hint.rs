//! Faults of the engine's shortcuts for writes. They have their own switch, because the released [`Fault`](crate::Fault)
//! is exhaustive.

/// A validation that is left out.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HintFault {
    /// The index in a page is used without a comparison of keys.
    TrustsIndex,
    /// The copy of a leaf is used although the tree has another leaf there.
    IgnoresSource,
    /// The copy of a leaf is used although the slot of its source was reused.
    IgnoresReuse,
    /// A leaf is extended although a view uses the header that this overwrites.
    OverwritesUsedHeader,
    /// A leaf is extended although a running checkpoint contains it.
    ExtendsDuringCheckpoint,
}

#[cfg(feature = "planting")]
thread_local! {
    static PLANTED: std::cell::Cell<Option<HintFault>> = const { std::cell::Cell::new(None) };
}

impl HintFault {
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
