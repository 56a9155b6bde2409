//! Bugs that the tests of the storage engine must find.

/// A bug in the storage engine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EngineFault {
    /// Compaction drops a tombstone exactly at its revision.
    TombstoneAtCompact,
    /// Compaction forgets the tombstones that the one before has spared.
    SparedTombstones,
    /// A walk into the past goes one record too far when it meets the revision exactly.
    WalkTooFar,
    /// A deleted key stays attached to its lease.
    LeaseNotDetached,
    /// The open extent is left out of a checkpoint.
    TailNotInCheckpoint,
    /// What was dropped of an extent is not noted.
    BitmapLost,
    /// Packing extents anew loses a record that is still needed.
    RepackLosesRecord,
    /// Extents that were packed anew are taken for what was appended.
    PackedAsAppended,
    /// What continues an extent that was packed anew is taken for what was appended.
    ContinuedAsAppended,
    /// A search in an extent's directory ends one place too early.
    SearchOffByOne,
    /// A view sees records that were appended after its publication.
    TailGrowsInView,
    /// The meta page is not synced before the pages of the state before are taken for free.
    NoMetaSync,
    /// The file is not synced before its newest state is chosen.
    OpensUnsynced,
    /// The newest state is chosen by what the page cache shows.
    OpensFromCache,
    /// The free map leaves out what only views and the state before hold.
    MapForgets,
    /// After a failed write or sync the tree goes on.
    PoisonForgotten,
    /// What leaves the working state while it is being written gives its memory back at once.
    FlightForgets,
    /// After a failure, what was verified before counts as verified still.
    TrustsAfterFailure,
    /// A page's own checksum is not looked at.
    ChecksumUnchecked,
    /// What the parent says of a page's checksum is not looked at.
    StaleAccepted,
    /// Counts do not see deletions.
    CountDrifts,
    /// The label of a long key is chosen without a look at the key behind it.
    LabelTooHigh,
    /// A lease knows a long key by an older record.
    LongLeaseStays,
    /// A way is followed though its bucket was changed since it was taken.
    StaleWay,
    /// The meta page is written without syncing the pages first.
    MetaBeforeData,
    /// Pages of the last checkpoint are overwritten before the next one is complete.
    ReuseBeforeDurable,
    /// Pages are reused while a view can see them.
    ReuseUnderReader,
    /// A view sees bytes of the open value that are written after its publication.
    OpenBeyondPublished,
    /// A swap goes on behind the page it stopped in.
    SwapSkips,
    /// A checkpoint that found no space keeps the pages it had taken.
    LeakWithoutSpace,
    /// The file is cut while one meta page still knows of what is cut off.
    CutTooEarly,
}
