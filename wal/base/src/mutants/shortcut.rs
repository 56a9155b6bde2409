//! Faults of the engine's shortcuts for writes.

/// A validation that is left out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ShortcutFault {
    /// The index in a page is used without a comparison of keys.
    TrustsIndex,
    /// A leaf is changed although a view uses the header that this overwrites.
    OverwritesUsedHeader,
    /// A leaf is patched or extended although a running checkpoint contains it.
    ChangesDuringCheckpoint,
    /// A reader uses a patch that is newer than its view.
    IgnoresPatchEpoch,
    /// Readers can reach a patch before it is written.
    LinksUnwrittenPatch,
    /// The descent is skipped although the leaf was replaced by a copy.
    UsesRetiredLeaf,
    /// The descent is skipped although a swap has replaced the leaf.
    UsesSwappedLeaf,
    /// A key is appended to the last leaf although it belongs to a later one.
    IgnoresSeparator,
    /// A patch is linked without release ordering, which is a data race. Only `tests/races` finds it.
    LinksWithoutRelease,
}
