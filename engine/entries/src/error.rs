//! Fatal errors. For the failure of one request, see `RejectReason`.

/// What to do about a log and a state that do not fit together.
const MISMATCH_REMEDY: &str = "Put back a database and a whole log from the same moment. Without those, a member is \
                               repaired from its peers if they have a quorum; otherwise restore a backup";

/// An error in the log or its contents. The member cannot continue after any of them.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The write-ahead log failed or cannot be opened.
    #[error(transparent)]
    Wal(#[from] wal::Error),
    /// A limit or an interval in the configuration is invalid.
    #[error("bad replication configuration: {0}")]
    Config(String),
    /// The log belongs to another member or cluster.
    #[error(
        "the log belongs to member {found_member:x} of cluster {found_cluster:x}, not to member {member:x} of \
         cluster {cluster:x}"
    )]
    ForeignLog {
        /// Member in the log.
        found_member: u64,
        /// Cluster in the log.
        found_cluster: u64,
        /// Member expected.
        member: u64,
        /// Cluster expected.
        cluster: u64,
    },
    /// The log's metadata cannot be decoded.
    #[error("invalid log metadata: {0}")]
    Metadata(String),
    /// The state is ahead of the log: acknowledged entries are missing.
    #[error(
        "the state has index {applied} applied, but the log ends at {last}: log entries have been lost. \
         {MISMATCH_REMEDY}"
    )]
    LogBehindState {
        /// Applied index of the state.
        applied: u64,
        /// Last index of the log.
        last: u64,
    },
    /// The log starts after the state ends: the entries between them are missing.
    #[error(
        "the state has index {applied} applied, but the log starts at {first}: entries between are missing. \
         {MISMATCH_REMEDY}"
    )]
    StateBehindLog {
        /// Applied index of the state.
        applied: u64,
        /// First index of the log.
        first: u64,
    },
    /// The log ends before its own commit index.
    #[error(
        "the log has index {commit} committed, but ends at {last}: log entries have been lost. {MISMATCH_REMEDY}"
    )]
    LogBehindCommit {
        /// Commit index in the log.
        commit: u64,
        /// Last index of the log.
        last: u64,
    },
    /// The state and the log have different terms for the same entry.
    #[error(
        "applied entry {index} has term {state_term} in the state, but term {log_term} in the log. \
         {MISMATCH_REMEDY}"
    )]
    TermMismatch {
        /// Index of the entry.
        index: u64,
        /// Term according to the state.
        state_term: u64,
        /// Term according to the log.
        log_term: u64,
    },
    /// An entry, a stored membership or a message cannot be decoded.
    #[error("malformed {what}: {why}")]
    Malformed {
        /// The kind of data.
        what: &'static str,
        /// The problem.
        why: String,
    },
    /// The leader has seen acknowledgments that the log lacks, and the log is new or belongs to a replica.
    #[error(
        "member {member:x} has already been bootstrapped and has lost its data since: remove it from the cluster, \
         empty its data directory, and add it as a new member"
    )]
    Wiped {
        /// This member.
        member: u64,
    },
    /// This member and a leader have different histories, which raft cannot reconcile.
    #[error(
        "this member's data is from another history than that of the leader {leader:x}, which does not have the \
         same entries up to index {index}: were the members restored from different moments? Keep this data \
         directory, which may have the only copy of some writes, and replace the member"
    )]
    Diverged {
        /// The leader.
        leader: u64,
        /// The histories differ at this index or before.
        index: u64,
    },
    /// An earlier run has ended with [`Error::Diverged`].
    #[error(
        "this member's data is from another history than that of its cluster, as {marker} records. Keep this data \
         directory, which may have the only copy of some writes, and replace the member"
    )]
    MarkedDiverged {
        /// The marker file.
        marker: std::path::PathBuf,
    },
    /// `--force-new-cluster` was used on a member that was removed or never received a state.
    #[error(
        "member {member:x} is not a member according to its own data (removed, never caught up, or under repair): \
         force a new cluster on another member"
    )]
    NotMember {
        /// This member.
        member: u64,
    },
    /// The state machine failed to install the leader's snapshot.
    #[error("the leader's snapshot at index {index} could not be installed")]
    NotInstalled {
        /// Index of the snapshot.
        index: u64,
    },
    /// A bug has broken a rule on which the consistency of the data depends.
    #[error("a bug has broken the rule that {rule}: please report it")]
    SafetyViolation {
        /// The rule.
        rule: &'static str,
    },
    /// The driver thread exited without a result.
    #[error("the replication driver ended unexpectedly")]
    DriverEnded,
}
