//! The kinds of requests that a log entry can have, with their field numbers in etcd's `InternalRaftRequest`.

use base::mutants::fault;
use entries::SpaceEffect;

use crate::metrics::Request;

macro_rules! operations {
    ($($(#[$doc:meta])* $name:ident = $field:literal;)*) => {
        /// The kind of a proposal. The number is its field in `InternalRaftRequest`.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Operation {
            $($(#[$doc])* $name = $field,)*
        }

        impl Operation {
            /// All operations.
            pub const ALL: &[Operation] = &[$(Operation::$name,)*];

            pub(super) fn of_field(field: u32) -> Option<Operation> {
                match field { $($field => Some(Operation::$name),)* _ => None }
            }

            /// Its name in metrics.
            pub fn kind(self) -> Request {
                match self { $(Operation::$name => Request::$name,)* }
            }

            /// Whether the operation is rejected on a full disk. A transaction without puts is exempt; see
            /// `Proposal::space_effect`.
            pub fn space_effect(self) -> SpaceEffect {
                match self {
                    Operation::Put
                    | Operation::Txn
                    | Operation::LeaseGrant
                    | Operation::AuthUserAdd
                    | Operation::AuthUserGrantRole
                    | Operation::AuthRoleAdd
                    | Operation::AuthRoleGrantPermission => SpaceEffect::Needs,
                    // This includes logins, which a user needs in order to free space.
                    _ => SpaceEffect::Frees,
                }
            }
        }
    };
}

operations! {
    /// `RangeRequest`. It changes nothing, so apply skips it.
    Range = 3;
    /// `PutRequest`
    Put = 4;
    /// `DeleteRangeRequest`
    DeleteRange = 5;
    /// `TxnRequest`
    Txn = 6;
    /// `CompactionRequest`
    Compaction = 7;
    /// `LeaseGrantRequest`
    LeaseGrant = 8;
    /// `LeaseRevokeRequest`
    LeaseRevoke = 9;
    /// `AlarmRequest`
    Alarm = 10;
    /// `LeaseCheckpointRequest`
    LeaseCheckpoint = 11;
    /// `AuthEnableRequest`
    AuthEnable = 1000;
    /// `AuthDisableRequest`
    AuthDisable = 1011;
    /// `InternalAuthenticateRequest`
    Authenticate = 1012;
    /// `AuthStatusRequest`
    AuthStatus = 1013;
    /// `AuthUserAddRequest`
    AuthUserAdd = 1100;
    /// `AuthUserDeleteRequest`
    AuthUserDelete = 1101;
    /// `AuthUserGetRequest`
    AuthUserGet = 1102;
    /// `AuthUserChangePasswordRequest`
    AuthUserChangePassword = 1103;
    /// `AuthUserGrantRoleRequest`
    AuthUserGrantRole = 1104;
    /// `AuthUserRevokeRoleRequest`
    AuthUserRevokeRole = 1105;
    /// `AuthUserListRequest`
    AuthUserList = 1106;
    /// `AuthRoleListRequest`
    AuthRoleList = 1107;
    /// `AuthRoleAddRequest`
    AuthRoleAdd = 1200;
    /// `AuthRoleDeleteRequest`
    AuthRoleDelete = 1201;
    /// `AuthRoleGetRequest`
    AuthRoleGet = 1202;
    /// `AuthRoleGrantPermissionRequest`
    AuthRoleGrantPermission = 1203;
    /// `AuthRoleRevokePermissionRequest`
    AuthRoleRevokePermission = 1204;
    /// `ClusterVersionSetRequest`
    ClusterVersionSet = 1300;
    /// `ClusterMemberAttrSetRequest`
    ClusterMemberAttrSet = 1301;
    /// `DowngradeInfoSetRequest`
    DowngradeInfoSet = 1302;
    /// `DowngradeVersionTestRequest`, used by etcd's own tests since 3.6. It does nothing.
    DowngradeVersionTest = 9900;
    /// [`crate::lease::ExpiredLease`]. It is not etcd's, occurs only in logs of format 1, and is never proposed.
    LeaseExpire = 20001;
}

impl Operation {
    /// Whether every etcd since 3.5 can apply it. The others are applied if a log contains them, but never enter one.
    pub(super) fn is_proposed(self) -> bool {
        !matches!(self, Operation::Range | Operation::DowngradeVersionTest | Operation::LeaseExpire)
    }

    /// Whether it changes users or permissions. A login does not: a member that forgets a token rejects it.
    pub(crate) fn changes_permissions(self) -> bool {
        fault!(
            AdmissionFault::ForgetsRevocation,
            if self == Operation::AuthRoleRevokePermission {
                return false;
            }
        );
        match self {
            Operation::AuthEnable
            | Operation::AuthDisable
            | Operation::AuthUserAdd
            | Operation::AuthUserDelete
            | Operation::AuthUserChangePassword
            | Operation::AuthUserGrantRole
            | Operation::AuthUserRevokeRole
            | Operation::AuthRoleAdd
            | Operation::AuthRoleDelete
            | Operation::AuthRoleGrantPermission
            | Operation::AuthRoleRevokePermission => true,
            Operation::Range
            | Operation::Put
            | Operation::DeleteRange
            | Operation::Txn
            | Operation::Compaction
            | Operation::LeaseGrant
            | Operation::LeaseRevoke
            | Operation::Alarm
            | Operation::LeaseCheckpoint
            | Operation::Authenticate
            | Operation::AuthStatus
            | Operation::AuthUserGet
            | Operation::AuthUserList
            | Operation::AuthRoleList
            | Operation::AuthRoleGet
            | Operation::ClusterVersionSet
            | Operation::ClusterMemberAttrSet
            | Operation::DowngradeInfoSet
            | Operation::DowngradeVersionTest
            | Operation::LeaseExpire => false,
        }
    }
}
