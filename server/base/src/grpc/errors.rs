//! The errors of etcd's `rpctypes` package, with identical codes and messages.
//!
//! The names are etcd's without the prefix `ErrGRPC`. This is the one table from a [`Rejection`] to its status.

use api::Rejection;

use super::{Code, Status};

/// Graven only: the log is corrupt. Writes are rejected until the state is checkpointed and a new log is started.
pub const LOG_CORRUPT: Status =
    Status::fixed(Code::Unavailable, "etcdserver: the log is damaged, it is being replaced");
/// Graven only: unread responses exceed the memory limit, which etcd does not have. The request was executed.
pub const TOO_MANY_UNSENT_BYTES: Status = Status::fixed(
    Code::ResourceExhausted,
    "etcdserver: no memory for the answer, clients have yet to read others",
);

/// Defines one constant per row: etcd's name, Graven's name, the [`Rejection`] that it stands for, the code and the
/// message. The rejections that `rpctypes` lacks follow.
macro_rules! etcd_errors {
    (
        $($etcd:ident: $name:ident $(($rejection:ident))? = $code:ident, $message:literal;)+
        { $($other:pat => $status:expr,)+ }
    ) => {
        $(
            #[doc = concat!("`", stringify!($etcd), "`: ", $message)]
            pub const $name: Status = Status::fixed(Code::$code, $message);
        )+

        impl From<Rejection> for Status {
            #[cold]
            fn from(rejection: Rejection) -> Status {
                match rejection {
                    $($(Rejection::$rejection => $name,)?)+
                    $($other => $status,)+
                }
            }
        }
    };
}

etcd_errors! {
    ErrGRPCEmptyKey: EMPTY_KEY (EmptyKey) = InvalidArgument, "etcdserver: key is not provided";
    ErrGRPCKeyNotFound: KEY_NOT_FOUND (KeyNotFound) = InvalidArgument, "etcdserver: key not found";
    ErrGRPCValueProvided: VALUE_PROVIDED (ValueProvided) = InvalidArgument, "etcdserver: value is provided";
    ErrGRPCLeaseProvided: LEASE_PROVIDED (LeaseProvided) = InvalidArgument, "etcdserver: lease is provided";
    ErrGRPCTooManyOps: TOO_MANY_OPS (TooManyOps) = InvalidArgument, "etcdserver: too many operations in txn request";
    ErrGRPCDuplicateKey: DUPLICATE_KEY (DuplicateKey) = InvalidArgument, "etcdserver: duplicate key given in txn request";
    ErrGRPCInvalidClientAPIVersion: INVALID_CLIENT_API_VERSION = InvalidArgument, "etcdserver: invalid client api version";
    ErrGRPCInvalidSortOption: INVALID_SORT_OPTION (InvalidSortOption) = InvalidArgument, "etcdserver: invalid sort option";
    ErrGRPCCompacted: COMPACTED (Compacted) = OutOfRange, "etcdserver: mvcc: required revision has been compacted";
    ErrGRPCFutureRev: FUTURE_REV (FutureRevision) = OutOfRange, "etcdserver: mvcc: required revision is a future revision";
    ErrGRPCNoSpace: NO_SPACE (NoSpace) = ResourceExhausted, "etcdserver: mvcc: database space exceeded";
    ErrGRPCLeaseNotFound: LEASE_NOT_FOUND (LeaseNotFound) = NotFound, "etcdserver: requested lease not found";
    ErrGRPCLeaseExist: LEASE_EXIST (LeaseExists) = FailedPrecondition, "etcdserver: lease already exists";
    ErrGRPCLeaseTTLTooLarge: LEASE_TTL_TOO_LARGE (LeaseTtlTooLarge) = OutOfRange, "etcdserver: too large lease TTL";
    ErrGRPCMemberExist: MEMBER_EXIST (MemberExists) = FailedPrecondition, "etcdserver: member ID already exist";
    ErrGRPCPeerURLExist: PEER_URL_EXIST (PeerUrlExists) = FailedPrecondition, "etcdserver: Peer URLs already exists";
    ErrGRPCMemberNotEnoughStarted: MEMBER_NOT_ENOUGH_STARTED (TooFewStarted) = Unknown, "etcdserver: re-configuration failed due to not enough started members";
    ErrGRPCMemberBadURLs: MEMBER_BAD_URLS (InvalidMemberUrls) = InvalidArgument, "etcdserver: given member URLs are invalid";
    ErrGRPCMemberNotFound: MEMBER_NOT_FOUND (MemberNotFound) = NotFound, "etcdserver: member not found";
    ErrGRPCMemberNotLearner: MEMBER_NOT_LEARNER (MemberNotLearner) = FailedPrecondition, "etcdserver: can only promote a learner member";
    ErrGRPCLearnerNotReady: LEARNER_NOT_READY = FailedPrecondition, "etcdserver: can only promote a learner member which is in sync with leader";
    ErrGRPCTooManyLearners: TOO_MANY_LEARNERS (TooManyLearners) = FailedPrecondition, "etcdserver: too many learner members in cluster";
    ErrGRPCRequestTooLarge: REQUEST_TOO_LARGE (RequestTooLarge) = InvalidArgument, "etcdserver: request is too large";
    ErrGRPCRequestTooManyRequests: REQUEST_TOO_MANY_REQUESTS = Unknown, "etcdserver: too many requests";
    ErrGRPCRootUserNotExist: ROOT_USER_NOT_EXIST (NoRootUser) = FailedPrecondition, "etcdserver: root user does not exist";
    ErrGRPCRootRoleNotExist: ROOT_ROLE_NOT_EXIST (NoRootRole) = FailedPrecondition, "etcdserver: root user does not have root role";
    ErrGRPCUserAlreadyExist: USER_ALREADY_EXIST (UserExists) = FailedPrecondition, "etcdserver: user name already exists";
    ErrGRPCUserEmpty: USER_EMPTY (UserEmpty) = InvalidArgument, "etcdserver: user name is empty";
    ErrGRPCUserNotFound: USER_NOT_FOUND (UserNotFound) = FailedPrecondition, "etcdserver: user name not found";
    ErrGRPCRoleAlreadyExist: ROLE_ALREADY_EXIST (RoleExists) = FailedPrecondition, "etcdserver: role name already exists";
    ErrGRPCRoleNotFound: ROLE_NOT_FOUND (RoleNotFound) = FailedPrecondition, "etcdserver: role name not found";
    ErrGRPCRoleEmpty: ROLE_EMPTY (RoleEmpty) = InvalidArgument, "etcdserver: role name is empty";
    ErrGRPCAuthFailed: AUTH_FAILED (AuthFailed) = InvalidArgument, "etcdserver: authentication failed, invalid user ID or password";
    ErrGRPCPermissionNotGiven: PERMISSION_NOT_GIVEN (PermissionNotGiven) = InvalidArgument, "etcdserver: permission not given";
    ErrGRPCPermissionDenied: PERMISSION_DENIED (PermissionDenied) = PermissionDenied, "etcdserver: permission denied";
    ErrGRPCRoleNotGranted: ROLE_NOT_GRANTED (RoleNotGranted) = FailedPrecondition, "etcdserver: role is not granted to the user";
    ErrGRPCPermissionNotGranted: PERMISSION_NOT_GRANTED (PermissionNotGranted) = FailedPrecondition, "etcdserver: permission is not granted to the role";
    ErrGRPCAuthNotEnabled: AUTH_NOT_ENABLED (AuthNotEnabled) = FailedPrecondition, "etcdserver: authentication is not enabled";
    ErrGRPCInvalidAuthToken: INVALID_AUTH_TOKEN = Unauthenticated, "etcdserver: invalid auth token";
    ErrGRPCInvalidAuthMgmt: INVALID_AUTH_MGMT (InvalidAuthChange) = InvalidArgument, "etcdserver: invalid auth management";
    ErrGRPCAuthOldRevision: AUTH_OLD_REVISION (AuthOldRevision) = InvalidArgument, "etcdserver: revision of auth store is old";
    ErrGRPCNoLeader: NO_LEADER = Unavailable, "etcdserver: no leader";
    ErrGRPCNotLeader: NOT_LEADER = FailedPrecondition, "etcdserver: not leader";
    ErrGRPCLeaderChanged: LEADER_CHANGED = Unavailable, "etcdserver: leader changed";
    ErrGRPCStopped: STOPPED = Unavailable, "etcdserver: server stopped";
    ErrGRPCTimeout: TIMEOUT = Unavailable, "etcdserver: request timed out";
    ErrGRPCTimeoutDueToLeaderFail: TIMEOUT_DUE_TO_LEADER_FAIL = Unavailable, "etcdserver: request timed out, possibly due to previous leader failure";
    ErrGRPCUnhealthy: UNHEALTHY (Unhealthy) = Unavailable, "etcdserver: unhealthy cluster";
    ErrGRPCCorrupt: CORRUPT (Corrupt) = DataLoss, "etcdserver: corrupt cluster";
    ErrGRPCNotSupportedForLearner: NOT_SUPPORTED_FOR_LEARNER = FailedPrecondition, "etcdserver: rpc not supported for learner";
    ErrGRPCBadLeaderTransferee: BAD_LEADER_TRANSFEREE = FailedPrecondition, "etcdserver: bad leader transferee";
    ErrGRPCWrongDowngradeVersionFormat: WRONG_DOWNGRADE_VERSION_FORMAT = InvalidArgument, "etcdserver: wrong downgrade target version format";
    ErrGRPCInvalidDowngradeTargetVersion: INVALID_DOWNGRADE_TARGET_VERSION (InvalidDowngradeTarget) = InvalidArgument, "etcdserver: invalid downgrade target version";
    ErrGRPCClusterVersionUnavailable: CLUSTER_VERSION_UNAVAILABLE (NoClusterVersion) = FailedPrecondition, "etcdserver: cluster version not found during downgrade";
    ErrGRPCDowngradeInProcess: DOWNGRADE_IN_PROCESS (DowngradeInProgress) = FailedPrecondition, "etcdserver: cluster has a downgrade job in progress";
    ErrGRPCCanceled: CANCELED = Canceled, "etcdserver: request canceled";
    ErrGRPCDeadlineExceeded: DEADLINE_EXCEEDED = DeadlineExceeded, "etcdserver: context deadline exceeded";
    {
        Rejection::Malformed =>
            Status::fixed(Code::Internal, "grpc: error unmarshalling request: proto: cannot parse invalid wire-format data"),
        Rejection::TooDeep =>
            Status::fixed(Code::Internal, "grpc: error unmarshalling request: proto: exceeded maximum recursion depth"),
        Rejection::UndecodableEntry =>
            Status::fixed(Code::Internal, "etcdserver: the entry holds no proposal"),
        Rejection::StreamSortOrder =>
            Status::fixed(Code::Unimplemented, "RangeStream does not support custom sort orders"),
        Rejection::StreamFilters =>
            Status::fixed(Code::Unimplemented, "RangeStream does not support revision filters"),
        Rejection::NoPasswordUser =>
            Status::fixed(Code::Unknown, "auth: authentication failed, password was given for no password user"),
        Rejection::WitnessExists =>
            Status::fixed(Code::FailedPrecondition, "etcdserver: the cluster has a witness already; remove it first"),
        Rejection::WitnessNeedsTwoVoters =>
            Status::fixed(Code::FailedPrecondition, "etcdserver: a witness needs two voting members; add and promote the second one first"),
        Rejection::TooManyMembersForWitness =>
            Status::fixed(Code::FailedPrecondition, "etcdserver: a witness is for exactly two members, and this cluster has more than two"),
        Rejection::ThirdMemberBesideWitness =>
            Status::fixed(Code::FailedPrecondition, "etcdserver: a cluster with a witness has at most two members; remove the witness first \
                (gravenctl witness remove), or the member that you replace"),
        Rejection::UnknownAlarmType(number) =>
            Status::new(Code::InvalidArgument, format!("etcdserver: cluster version 3.5 has no alarm type {number}")),
        Rejection::TooManyDeletions { keys, fitting } =>
            Status::new(Code::ResourceExhausted, format!("etcdserver: the disk is too full to delete {keys} keys at once; \
                delete at most the first {fitting} of them, compact, and repeat")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_invalid_request_gets_etcds_code_and_text() {
        use Code::{Internal, InvalidArgument, Unimplemented};
        let too_deep = "grpc: error unmarshalling request: proto: exceeded maximum recursion depth";
        for (rejection, code, text) in [
            (Rejection::EmptyKey, InvalidArgument, "etcdserver: key is not provided"),
            (Rejection::InvalidSortOption, InvalidArgument, "etcdserver: invalid sort option"),
            (Rejection::StreamSortOrder, Unimplemented, "RangeStream does not support custom sort orders"),
            (Rejection::StreamFilters, Unimplemented, "RangeStream does not support revision filters"),
            (Rejection::ValueProvided, InvalidArgument, "etcdserver: value is provided"),
            (Rejection::LeaseProvided, InvalidArgument, "etcdserver: lease is provided"),
            (Rejection::KeyNotFound, InvalidArgument, "etcdserver: key not found"),
            (Rejection::TooManyOps, InvalidArgument, "etcdserver: too many operations in txn request"),
            (Rejection::DuplicateKey, InvalidArgument, "etcdserver: duplicate key given in txn request"),
            (Rejection::TooDeep, Internal, too_deep),
        ] {
            assert_eq!(Status::from(rejection), Status::fixed(code, text));
        }
    }
}
