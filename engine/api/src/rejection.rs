//! The reasons for which the rules of etcd's API reject a request.

/// Why a request was rejected. It has changed nothing.
///
/// A server turns it into etcd's status (`server/base/src/grpc/errors.rs`), and the library into its own error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "most names say all")]
pub enum Rejection {
    // The encoding.
    /// The request is not valid protobuf.
    Malformed,
    /// The request has more levels of messages than Go's decoder accepts.
    TooDeep,
    /// The operation of a committed entry is known, but its request or header cannot be decoded.
    UndecodableEntry,
    RequestTooLarge,

    // Keys.
    EmptyKey,
    KeyNotFound,
    /// A put has a value, and also keeps the previous one.
    ValueProvided,
    /// A put has a lease, and also keeps the previous one.
    LeaseProvided,
    TooManyOps,
    DuplicateKey,
    InvalidSortOption,
    /// A range stream asks for another order than that of the keys.
    StreamSortOrder,
    /// A range stream has a bound on the create or mod revision.
    StreamFilters,
    Compacted,
    FutureRevision,
    /// The disk has room to delete only the first `fitting` keys.
    TooManyDeletions {
        keys: u64,
        fitting: u64,
    },

    // Leases.
    LeaseNotFound,
    LeaseExists,
    LeaseTtlTooLarge,

    // Alarms.
    /// The NOSPACE alarm is active.
    NoSpace,
    /// The CORRUPT alarm is active.
    Corrupt,
    /// The cluster has version 3.5, which lacks the alarm type of this number.
    UnknownAlarmType(i32),

    // Users and roles.
    AuthNotEnabled,
    AuthFailed,
    /// The request was authorized under a policy that has changed since.
    AuthOldRevision,
    /// The change would remove root or its role while authentication is enabled, or has an invalid range.
    InvalidAuthChange,
    NoRootUser,
    NoRootRole,
    UserEmpty,
    UserExists,
    UserNotFound,
    /// A login as a user without a password, or a hash that is not base64.
    NoPasswordUser,
    RoleEmpty,
    RoleExists,
    RoleNotFound,
    RoleNotGranted,
    PermissionDenied,
    PermissionNotGiven,
    PermissionNotGranted,

    // Members and versions.
    MemberExists,
    MemberNotFound,
    MemberNotLearner,
    PeerUrlExists,
    InvalidMemberUrls,
    TooManyLearners,
    /// The members that have started would be no quorum after the change.
    TooFewStarted,
    /// The members that this one reaches would be no quorum after the change.
    Unhealthy,
    WitnessExists,
    WitnessNeedsTwoVoters,
    TooManyMembersForWitness,
    ThirdMemberBesideWitness,
    NoClusterVersion,
    InvalidDowngradeTarget,
    DowngradeInProgress,
}

impl From<prost::DecodeError> for Rejection {
    fn from(_: prost::DecodeError) -> Rejection {
        Rejection::Malformed
    }
}
