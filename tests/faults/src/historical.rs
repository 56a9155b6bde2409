//! Bugs that etcd has had. The cluster simulation (`server/src/simulation`) must find each of them in Graven.

macro_rules! mutants {
    ($($(#[$doc:meta])* $name:ident = $number:literal,)*) => {
        /// A fault. Its number names it on the simulation's command line.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Mutant {
            $($(#[$doc])* $name = $number,)*
        }

        /// All of them.
        pub const MUTANTS: &[Mutant] = &[$(Mutant::$name,)*];
    };
}

mutants! {
    /// etcd#13766: a checkpoint has the index of an entry without its effects.
    IndexStoredEarly = 1,
    /// etcd#13937: a refused request does not move the applied index.
    RefusalKeepsIndex = 2,
    /// etcd#13933: the applied index from before a snapshot outlives it.
    OldIndexAfterSnapshot = 4,
    /// etcd#14370: a sole voter answers before its log is durable.
    AnsweredBeforeDurable = 5,
    /// etcd#14685: a checkpoint has the effects of entries without their index.
    IndexStoredLate = 6,
    /// etcd#11651: a restart changes the revision of the rights.
    AuthRevisionDrifts = 7,
    /// etcd#14571: the rights in memory outlive a snapshot.
    AuthStaleAfterSnapshot = 8,
    /// etcd#14409: the rights are not loaded at the start.
    AuthNotLoaded = 9,
    /// etcd#15220: a progress notification overtakes events.
    ProgressOvertakes = 11,
    /// etcd#15271: after a snapshot, watchers get their history again.
    HistoryRepeated = 12,
    /// etcd#17529: a slow watcher is moved past compacted history and not told.
    CompactionNotTold = 13,
    /// etcd#18089: compaction drops a deletion at its own revision.
    TombstoneCompacted = 14,
    /// etcd#19179: a deletion that is the first record of its key is lost when history is read in.
    FirstTombstoneLost = 15,
    /// etcd#17780: a start forgets the newest revision if that has only deletions and is compacted.
    RevisionGoesBack = 16,
    /// etcd#20221: a watch from a future revision gets earlier events.
    FutureWatchedEarly = 17,
    /// etcd#17247: events of a transaction come twice.
    EventsDoubled = 18,
    /// etcd#18667: a read of compacted history fails a transaction only on the member that was asked.
    TxnFailsOnOneMember = 19,
    /// etcd#20271: upkeep that began before a snapshot ends in the state after it.
    UpkeepOutlivesSnapshot = 21,
    /// etcd#20418: the answer to an earlier read round passes for that to the current one.
    ReadContextReused = 22,
    /// etcd#15247: a former leader revokes the leases that it finds expired.
    FormerLeaderRevokes = 23,
    /// etcd#20615: a lease that is being revoked is called renewed.
    RevokedLeaseRenewed = 24,
    /// etcd#13508: each new leader gives a lease its whole time again.
    TimeToLiveReset = 25,
    /// etcd#14087: a leader goes on keeping leases after it has stepped down.
    FormerLeaderKeepsLeases = 26,
    /// etcd#19557: the stored members miss a promotion.
    PromotionNotStored = 28,
    /// etcd#20339: `--force-new-cluster` keeps the learners.
    ForcedKeepsLearners = 29,
    /// etcd#21736: new URLs make a learner a voter.
    UpdatePromotes = 30,
    /// etcd#17813: a new member at an old address takes its predecessor's messages.
    OtherMembersMessages = 34,
    /// etcd#10219: the log is released before the state is stored.
    LogReleasedEarly = 35,
    /// etcd#14098: a half-written last record is taken for damage.
    TornTailRefused = 36,
    /// etcd#14102: a member goes on with what damage has left it.
    DamageIgnored = 37,
    /// etcd#14143: what was not synced is relied on.
    LogNotSynced = 38,
}
