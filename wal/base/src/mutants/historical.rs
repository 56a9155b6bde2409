//! Bugs that etcd has had, and those that an asynchronous log invites. The cluster simulation (`server/src/simulation`)
//! must find each of them in Graven.

macro_rules! mutants {
    ($($(#[$doc:meta])* $name:ident = $number:literal,)*) => {
        /// A planted fault. Its number identifies it on the simulation's command line.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Mutant {
            $($(#[$doc])* $name = $number,)*
        }

        /// All mutants.
        pub const MUTANTS: &[Mutant] = &[$(Mutant::$name,)*];
    };
}

mutants! {
    /// etcd#13766: a checkpoint has the index of an entry without its effects.
    IndexStoredEarly = 1,
    /// etcd#13937: a rejected request does not advance the applied index.
    RefusalKeepsIndex = 2,
    /// etcd#13933: the old applied index survives the installation of a snapshot.
    OldIndexAfterSnapshot = 4,
    /// etcd#14370: the only voter responds before its log is durable.
    AnsweredBeforeDurable = 5,
    /// etcd#14685: a checkpoint has the effects of entries without their index.
    IndexStoredLate = 6,
    /// etcd#11651: a restart changes the auth revision.
    AuthRevisionDrifts = 7,
    /// etcd#14571: the auth policy in memory is stale after a snapshot.
    AuthStaleAfterSnapshot = 8,
    /// etcd#14409: the auth policy is not loaded at startup.
    AuthNotLoaded = 9,
    /// etcd#15220: a progress notification overtakes events.
    ProgressOvertakes = 11,
    /// etcd#15271: after a snapshot, watchers get their history again.
    HistoryRepeated = 12,
    /// etcd#17529: a slow watcher skips compacted history without being canceled.
    CompactionNotTold = 13,
    /// etcd#18089: a compaction drops a tombstone at its own revision.
    TombstoneCompacted = 14,
    /// etcd#19179: a tombstone that is the first record of its key is lost when history is loaded.
    FirstTombstoneLost = 15,
    /// etcd#17780: a restart loses the newest revision if it has only tombstones and is compacted.
    RevisionGoesBack = 16,
    /// etcd#20221: a watch from a future revision gets earlier events.
    FutureWatchedEarly = 17,
    /// etcd#17247: the events of a transaction are delivered twice.
    EventsDoubled = 18,
    /// etcd#18667: a read of compacted history fails a transaction only on the member that received it.
    TxnFailsOnOneMember = 19,
    /// etcd#20271: maintenance that started before a snapshot finishes on the state after it.
    UpkeepOutlivesSnapshot = 21,
    /// etcd#20418: the response to an earlier ReadIndex request is accepted for the current one.
    ReadContextReused = 22,
    /// etcd#15247: a former leader revokes the leases that it finds expired.
    FormerLeaderRevokes = 23,
    /// etcd#20615: a lease that is being revoked is reported as renewed.
    RevokedLeaseRenewed = 24,
    /// etcd#13508: each new leader resets a lease to its full TTL.
    TimeToLiveReset = 25,
    /// etcd#14087: a leader remains the primary lessor after it steps down.
    FormerLeaderKeepsLeases = 26,
    /// etcd#19557: a promotion is not stored.
    PromotionNotStored = 28,
    /// etcd#20339: `--force-new-cluster` keeps the learners.
    ForcedKeepsLearners = 29,
    /// etcd#21736: updating a learner's URLs makes it a voter.
    UpdatePromotes = 30,
    /// etcd#17813: a new member at an old address accepts its predecessor's messages.
    OtherMembersMessages = 34,
    /// etcd#10219: the log is released before the state is stored.
    LogReleasedEarly = 35,
    /// etcd#14098: a torn last record is treated as corruption.
    TornTailRefused = 36,
    /// etcd#14102: a member continues with corrupt data.
    DamageIgnored = 37,
    /// etcd#14143: the member relies on data that was not synced.
    LogNotSynced = 38,
    /// A follower acknowledges entries before they are durable.
    AckedBeforeDurable = 40,
    /// A member grants its vote before the vote is durable.
    VotedBeforeDurable = 41,
    /// A linearizable read runs when its index is committed, before it is applied.
    ReadBeforeApplied = 42,
    /// The completion of a truncated write counts for the entries that replaced it.
    TruncatedWriteBelieved = 43,
    /// A checkpoint has entries that are not durable in the log.
    CheckpointAheadOfLog = 44,
}
