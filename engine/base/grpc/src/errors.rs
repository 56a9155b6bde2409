//! The errors of etcd's `rpctypes` package, with identical codes and messages.
//!
//! The names are etcd's without the prefix `ErrGRPC`. The code that raises an internal error maps it to one of these.

use super::status::{Code, Status};

/// Graven only: the log is corrupt. Writes are rejected until the state is checkpointed and a new log is started.
pub const LOG_CORRUPT: Status =
    Status::fixed(Code::Unavailable, "etcdserver: the log is damaged, it is being replaced");
/// Graven only: unread responses exceed the memory limit, which etcd does not have. The request was executed.
pub const TOO_MANY_UNSENT_BYTES: Status = Status::fixed(
    Code::ResourceExhausted,
    "etcdserver: no memory for the answer, clients have yet to read others",
);

/// Defines one constant per row: etcd's name, Graven's name, the code and the message.
macro_rules! etcd_errors {
    ($($etcd:ident: $name:ident = $code:ident, $message:literal;)+) => {$(
        #[doc = concat!("`", stringify!($etcd), "`: ", $message)]
        pub const $name: Status = Status::fixed(Code::$code, $message);
    )+};
}

etcd_errors! {
    ErrGRPCEmptyKey: EMPTY_KEY = InvalidArgument, "etcdserver: key is not provided";
    ErrGRPCKeyNotFound: KEY_NOT_FOUND = InvalidArgument, "etcdserver: key not found";
    ErrGRPCValueProvided: VALUE_PROVIDED = InvalidArgument, "etcdserver: value is provided";
    ErrGRPCLeaseProvided: LEASE_PROVIDED = InvalidArgument, "etcdserver: lease is provided";
    ErrGRPCTooManyOps: TOO_MANY_OPS = InvalidArgument, "etcdserver: too many operations in txn request";
    ErrGRPCDuplicateKey: DUPLICATE_KEY = InvalidArgument, "etcdserver: duplicate key given in txn request";
    ErrGRPCInvalidClientAPIVersion: INVALID_CLIENT_API_VERSION = InvalidArgument, "etcdserver: invalid client api version";
    ErrGRPCInvalidSortOption: INVALID_SORT_OPTION = InvalidArgument, "etcdserver: invalid sort option";
    ErrGRPCCompacted: COMPACTED = OutOfRange, "etcdserver: mvcc: required revision has been compacted";
    ErrGRPCFutureRev: FUTURE_REV = OutOfRange, "etcdserver: mvcc: required revision is a future revision";
    ErrGRPCNoSpace: NO_SPACE = ResourceExhausted, "etcdserver: mvcc: database space exceeded";
    ErrGRPCLeaseNotFound: LEASE_NOT_FOUND = NotFound, "etcdserver: requested lease not found";
    ErrGRPCLeaseExist: LEASE_EXIST = FailedPrecondition, "etcdserver: lease already exists";
    ErrGRPCLeaseTTLTooLarge: LEASE_TTL_TOO_LARGE = OutOfRange, "etcdserver: too large lease TTL";
    ErrGRPCMemberExist: MEMBER_EXIST = FailedPrecondition, "etcdserver: member ID already exist";
    ErrGRPCPeerURLExist: PEER_URL_EXIST = FailedPrecondition, "etcdserver: Peer URLs already exists";
    ErrGRPCMemberNotEnoughStarted: MEMBER_NOT_ENOUGH_STARTED = Unknown, "etcdserver: re-configuration failed due to not enough started members";
    ErrGRPCMemberBadURLs: MEMBER_BAD_URLS = InvalidArgument, "etcdserver: given member URLs are invalid";
    ErrGRPCMemberNotFound: MEMBER_NOT_FOUND = NotFound, "etcdserver: member not found";
    ErrGRPCMemberNotLearner: MEMBER_NOT_LEARNER = FailedPrecondition, "etcdserver: can only promote a learner member";
    ErrGRPCLearnerNotReady: LEARNER_NOT_READY = FailedPrecondition, "etcdserver: can only promote a learner member which is in sync with leader";
    ErrGRPCTooManyLearners: TOO_MANY_LEARNERS = FailedPrecondition, "etcdserver: too many learner members in cluster";
    ErrGRPCRequestTooLarge: REQUEST_TOO_LARGE = InvalidArgument, "etcdserver: request is too large";
    ErrGRPCRequestTooManyRequests: REQUEST_TOO_MANY_REQUESTS = Unknown, "etcdserver: too many requests";
    ErrGRPCRootUserNotExist: ROOT_USER_NOT_EXIST = FailedPrecondition, "etcdserver: root user does not exist";
    ErrGRPCRootRoleNotExist: ROOT_ROLE_NOT_EXIST = FailedPrecondition, "etcdserver: root user does not have root role";
    ErrGRPCUserAlreadyExist: USER_ALREADY_EXIST = FailedPrecondition, "etcdserver: user name already exists";
    ErrGRPCUserEmpty: USER_EMPTY = InvalidArgument, "etcdserver: user name is empty";
    ErrGRPCUserNotFound: USER_NOT_FOUND = FailedPrecondition, "etcdserver: user name not found";
    ErrGRPCRoleAlreadyExist: ROLE_ALREADY_EXIST = FailedPrecondition, "etcdserver: role name already exists";
    ErrGRPCRoleNotFound: ROLE_NOT_FOUND = FailedPrecondition, "etcdserver: role name not found";
    ErrGRPCRoleEmpty: ROLE_EMPTY = InvalidArgument, "etcdserver: role name is empty";
    ErrGRPCAuthFailed: AUTH_FAILED = InvalidArgument, "etcdserver: authentication failed, invalid user ID or password";
    ErrGRPCPermissionNotGiven: PERMISSION_NOT_GIVEN = InvalidArgument, "etcdserver: permission not given";
    ErrGRPCPermissionDenied: PERMISSION_DENIED = PermissionDenied, "etcdserver: permission denied";
    ErrGRPCRoleNotGranted: ROLE_NOT_GRANTED = FailedPrecondition, "etcdserver: role is not granted to the user";
    ErrGRPCPermissionNotGranted: PERMISSION_NOT_GRANTED = FailedPrecondition, "etcdserver: permission is not granted to the role";
    ErrGRPCAuthNotEnabled: AUTH_NOT_ENABLED = FailedPrecondition, "etcdserver: authentication is not enabled";
    ErrGRPCInvalidAuthToken: INVALID_AUTH_TOKEN = Unauthenticated, "etcdserver: invalid auth token";
    ErrGRPCInvalidAuthMgmt: INVALID_AUTH_MGMT = InvalidArgument, "etcdserver: invalid auth management";
    ErrGRPCAuthOldRevision: AUTH_OLD_REVISION = InvalidArgument, "etcdserver: revision of auth store is old";
    ErrGRPCNoLeader: NO_LEADER = Unavailable, "etcdserver: no leader";
    ErrGRPCNotLeader: NOT_LEADER = FailedPrecondition, "etcdserver: not leader";
    ErrGRPCLeaderChanged: LEADER_CHANGED = Unavailable, "etcdserver: leader changed";
    ErrGRPCStopped: STOPPED = Unavailable, "etcdserver: server stopped";
    ErrGRPCTimeout: TIMEOUT = Unavailable, "etcdserver: request timed out";
    ErrGRPCTimeoutDueToLeaderFail: TIMEOUT_DUE_TO_LEADER_FAIL = Unavailable, "etcdserver: request timed out, possibly due to previous leader failure";
    ErrGRPCUnhealthy: UNHEALTHY = Unavailable, "etcdserver: unhealthy cluster";
    ErrGRPCCorrupt: CORRUPT = DataLoss, "etcdserver: corrupt cluster";
    ErrGRPCNotSupportedForLearner: NOT_SUPPORTED_FOR_LEARNER = FailedPrecondition, "etcdserver: rpc not supported for learner";
    ErrGRPCBadLeaderTransferee: BAD_LEADER_TRANSFEREE = FailedPrecondition, "etcdserver: bad leader transferee";
    ErrGRPCWrongDowngradeVersionFormat: WRONG_DOWNGRADE_VERSION_FORMAT = InvalidArgument, "etcdserver: wrong downgrade target version format";
    ErrGRPCInvalidDowngradeTargetVersion: INVALID_DOWNGRADE_TARGET_VERSION = InvalidArgument, "etcdserver: invalid downgrade target version";
    ErrGRPCClusterVersionUnavailable: CLUSTER_VERSION_UNAVAILABLE = FailedPrecondition, "etcdserver: cluster version not found during downgrade";
    ErrGRPCDowngradeInProcess: DOWNGRADE_IN_PROCESS = FailedPrecondition, "etcdserver: cluster has a downgrade job in progress";
    ErrGRPCCanceled: CANCELED = Canceled, "etcdserver: request canceled";
    ErrGRPCDeadlineExceeded: DEADLINE_EXCEEDED = DeadlineExceeded, "etcdserver: context deadline exceeded";
}
