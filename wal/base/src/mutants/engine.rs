//! Faults of the storage engine, and of the library above it.

/// A bug in the storage engine, which its tests must find.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EngineFault {
    /// Compaction drops a tombstone exactly at the compact revision.
    DropsNewestTombstone,
    /// A read at an old revision skips a record of exactly that revision.
    WalkTooFar,
    /// A deleted key stays attached to its lease.
    LeaseNotDetached,
    /// The open extent is not closed before a checkpoint.
    TailNotInCheckpoint,
    /// An extent that the sweep has passed in part loses a record that is still needed.
    PruningLosesRecord,
    /// A dictionary is deleted with the first record that names it, not with the last.
    DictionaryFreedEarly,
    /// What a dictionary has learned is not stored with the records that need it.
    DictionaryNotStored,
    /// A checkpoint lacks the end of the newest dictionary, which the running store has.
    DictionaryNotDurable,
    /// Values under the uncompressed prefixes are sampled and compressed.
    SecretSampled,
    /// Compressed extents replace ones that have changed since they were read.
    StaleCompressionAdopted,
    /// A repacked extent is not marked as repacked.
    RepackedAsAppended,
    /// The continuation of a repacked extent is not marked as repacked.
    ContinuedAsAppended,
    /// A search in an extent's directory ends one entry too early.
    SearchOffByOne,
    /// A view sees bytes of the open extent that are appended after it was published.
    TailGrowsInView,
    /// The meta page is not synced before the previous state's pages are reused.
    NoMetaSync,
    /// The file is not synced before its newest state is selected.
    OpensUnsynced,
    /// The meta pages are read from the page cache instead of the device.
    OpensFromCache,
    /// The free map omits the pages that only views and the previous state refer to.
    FreeMapOmitsPages,
    /// The tree continues after a failed write or sync.
    NotPoisoned,
    /// A value that is removed during its early write is freed immediately.
    FreesInFlightValue,
    /// Pages that were verified before a failure are not verified again.
    TrustsAfterFailure,
    /// Reads rely on a page's first verification for ever.
    VerificationNeverExpires,
    /// The writer and hashes rely on an earlier verification, as reads do.
    UsesOldVerification,
    /// The copy of a page or span is not verified if the original was.
    CopyUnverified,
    /// The directory is not synced after a received snapshot has replaced the database.
    InstallUnsynced,
    /// A page's own checksum is not checked.
    ChecksumUnchecked,
    /// A page's checksum is not compared with the one in its parent.
    IgnoresParentChecksum,
    /// Deletions do not update the counts.
    CountDrifts,
    /// The label of a long key is chosen without regard to the next key.
    LabelTooHigh,
    /// The lease entry of a long key keeps naming an older record.
    StaleLongKeyLease,
    /// A head that the sweep leaves does not learn that the base has its key.
    StayingHeadUnchanged,
    /// A put reuses the path of its lookup although the bucket has changed.
    StaleDescent,
    /// The meta page is written before the other pages are synced.
    MetaBeforeData,
    /// Pages of the last checkpoint are overwritten before the next one is complete.
    ReuseBeforeDurable,
    /// Pages are reused while a view can see them.
    ReuseUnderReader,
    /// A swap resumes after the page in which it stopped.
    SwapSkips,
    /// A checkpoint that runs out of space leaks the pages that it has allocated.
    LeakWithoutSpace,
    /// The file is truncated while one meta page still describes the longer file.
    TruncatesTooEarly,
    /// Not a bug: labels of long keys are only four apart, so that small tests have to relabel keys.
    DenseLabels,
}

/// Faults of exclusive writes, which spill to the database instead of going through the log.
///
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

/// Faults of the engine's shortcuts for writes.
///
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

/// A bug in the library's transactions, which their tests must find.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransactionFault {
    /// Reads keys in a range that the transaction has deleted.
    ReadsOwnDeletedRange,
    /// A key that was read as absent may be created without a conflict.
    IgnoresCreatedKey,
    /// A key in a range that was read may be overwritten without a conflict.
    IgnoresPutInRange,
    /// Only newer keys in a range that was read cause a conflict.
    IgnoresDeletionInRange,
    /// A range counts as read only up to its last key.
    ForgetsEndOfRange,
    /// A range that is read backward does not count as read.
    ForgetsBackwardRange,
    /// Commits although a pending write that it has read is rejected.
    TrustsPendingWrite,
    /// Returns what it has read from a pending write without waiting for that write.
    ReturnsPendingRead,
    /// Commits although the end of a lease has deleted a key that it has read during its turn.
    IgnoresEndOfLease,
}

/// Faults of the library's commits, which `disk_faults.rs`, `power_cuts.rs` and `model/large_writes` among its tests
/// must find.
///
/// A mistake in the use of the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CommitFault {
    /// A write is acknowledged although its append has failed.
    IgnoresFailedAppend,
    /// The log releases entries that are applied, but are in no checkpoint yet.
    ReleasesApplied,
    /// The replay applies its entries twice.
    RepeatsEntries,
    /// The cost of a write with puts does not include its deleted ranges.
    IgnoresRangesBesidePuts,
    /// The end of a lease goes through the log, whatever memory it takes.
    LogsLargeLease,
    /// The log takes a write that adds data although the database has no room for it.
    AddsWithoutRoom,
}

/// Faults of a store that readers in other processes share.
///
/// A precaution of the writer that is left out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SharingFault {
    /// The writer reuses the pages of pinned checkpoints.
    IgnoresPins,
    /// The writer ignores the pins of older checkpoints that exist when it opens the store.
    ForgetsPinsAtRestart,
}
