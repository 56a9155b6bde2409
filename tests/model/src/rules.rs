//! The rules that Graven adds to raft. The production code names each in a comment, and a test compares the names.

/// A rule that a model can run without.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rule {
    VoteOnlyIfLost,
    BestLogFirst,
    AllOrWait,
    BindToTerm,
    AppendInBoundTerm,
    ResendAfterLaterTerm,
    NoResendAfterSnapshot,
    CurrentRejection,
    AnnounceDurable,
    AnnounceToQuorum,
    CommitOwnDurable,
    CommitInLeaderTerm,
    ReadCoversAnnounced,
    ShortcutInSameTerm,
    ShortcutNeedsQuorum,
    ReadAfterOwnCommit,
    LeaderCountsDurable,
    CheckpointAfterLog,
    NoVoteWhileRecovering,
    FollowFromFence,
    RecoverUntilApplied,
    WitnessAcksNothing,
    AloneAfterWrite,
    AloneYieldsToLaterTerm,
    AloneAlwaysWrites,
    AloneAcksDurable,
    AloneEndsWithTerm,
    MarkInOwnTerm,
    WitnessVotesOnce,
    VoteNeedsMark,
    VoteNeedsAlone,
    VoteAfterDurableTerm,
    ReturnStopsAcksFirst,
    ReturnWaitsForPeer,
    UnknownIsFailure,
    LatestRequestOnly,
    DistrustOlderRecord,
    RetireOlderRecord,
    NoAloneWhenRemoved,
    RemoveSelfAfterReturn,
    OneWriterPerTerm,
    ElectionNeedsAcceptedLog,
}

impl Rule {
    /// The name in comments, such as `bind-to-term`.
    pub(crate) fn name(self) -> String {
        let mut name = String::new();
        for letter in format!("{self:?}").chars() {
            if letter.is_uppercase() && !name.is_empty() {
                name.push('-');
            }
            name.push(letter.to_ascii_lowercase());
        }
        name
    }
}
