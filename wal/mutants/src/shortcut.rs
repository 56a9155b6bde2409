//! Faults of the engine's shortcuts for writes.

/// A validation that is left out.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ShortcutFault {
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
