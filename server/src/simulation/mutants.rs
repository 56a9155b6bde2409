//! Faults that etcd has had, to show that the simulation would find them. They are planted where the simulation meets
//! the production code (the calls to the state machine, disk, network, the watch stream, the errands), not inside it.

macro_rules! mutants {
    ($($(#[$doc:meta])* $name:ident = $number:literal,)*) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(super) enum Mutant {
            $($(#[$doc])* $name = $number,)*
        }

        pub(super) const MUTANTS: &[Mutant] = &[$(Mutant::$name,)*];
    };
}

mutants! {
    /// etcd#13766: a checkpoint has the index of an entry without its effects.
    IndexStoredEarly = 1,
    /// etcd#13937: a denied request does not move the applied index.
    DenialKeepsIndex = 2,
    /// etcd#14429: nor does listing the alarms.
    AlarmListKeepsIndex = 3,
    /// etcd#13933: the applied index from before a snapshot overwrites the one after it.
    OldIndexAfterSnapshot = 4,
    /// etcd#14370: answers leave before the log is durable.
    AnsweredBeforeDurable = 5,
    /// etcd#14685: a checkpoint has the effects of an entry without its index.
    IndexStoredLate = 6,
    /// etcd#11651: a restart changes the revision of the rights.
    AuthRevisionDrifts = 7,
    /// etcd#14571: the rights in memory outlive a snapshot.
    AuthStaleAfterSnapshot = 8,
    /// etcd#14409: they are not loaded at the start.
    AuthNotLoaded = 9,
    /// etcd#15220: a progress notification overtakes events.
    ProgressOvertakes = 11,
    /// etcd#15271: after a snapshot, watchers get their history again.
    HistoryRepeated = 12,
    /// etcd#17529: a slow watcher is moved past compacted history and not told.
    CompactionNotTold = 13,
    /// etcd#18089: a deletion at the compact revision is not shown.
    TombstoneCompacted = 14,
    /// etcd#17780: a start takes the revision from what compaction has left.
    RevisionFromRecords = 16,
    /// etcd#20221: a watch from a future revision gets earlier events.
    FutureWatchedEarly = 17,
    /// etcd#17247: the events of a transaction come twice.
    EventsDoubled = 18,
    /// etcd#18667: whether a transaction fails depends on how far this member's compaction is.
    TxnSeesCompaction = 19,
    /// etcd#20418: the answer to an earlier read round passes for that to the current one.
    ReadContextReused = 22,
    /// etcd#15247: a former leader revokes the leases that it finds expired.
    FormerLeaderRevokes = 23,
    /// etcd#20615: a lease that is being revoked is called renewed.
    RevokedLeaseRenewed = 24,
    /// etcd#13508: each new leader gives a lease its whole time again.
    TimeToLiveReset = 25,
    /// etcd#19557: the stored membership misses a promotion.
    PromotionNotStored = 28,
    /// etcd#17813: a new member at an old address takes its predecessor's messages.
    OtherMembersMessages = 34,
    /// etcd#10219: the log is released before the state is stored.
    LogReleasedEarly = 35,
    /// etcd#14098: a half-written last record is taken for damage.
    TornTailRefused = 36,
    /// etcd#14102: a member goes on with what damage has left it.
    DamageIgnored = 37,
    /// etcd#14143: what was not synced is relied on.
    StateNotSynced = 38,
}
