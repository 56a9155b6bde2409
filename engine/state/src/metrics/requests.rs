//! The kinds of requests that a host counts.

macro_rules! requests {
    ($($name:ident)*) => {
        /// Kinds of requests, by their names in etcd's metrics.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Request {
            $(#[doc = concat!("`", stringify!($name), "`")] $name,)*
        }

        impl Request {
            /// Every kind, in order.
            pub const ALL: &[Request] = &[$(Request::$name,)*];

            /// The value of the label.
            pub fn name(self) -> &'static str {
                match self { $(Request::$name => stringify!($name),)* }
            }
        }
    };
}

// The kinds up to `Alarm` have their series from the start.
requests! {
    Range ReadonlyTxn Put DeleteRange Txn Compaction LeaseGrant LeaseRevoke Alarm
    LeaseCheckpoint Authenticate AuthEnable AuthDisable AuthStatus AuthUserAdd AuthUserDelete
    AuthUserChangePassword AuthUserGrantRole AuthUserGet AuthUserRevokeRole AuthRoleAdd AuthRoleGrantPermission
    AuthRoleGet AuthRoleRevokePermission AuthRoleDelete AuthUserList AuthRoleList
    ClusterVersionSet ClusterMemberAttrSet DowngradeInfoSet DowngradeVersionTest LeaseExpire ConfChange
}
