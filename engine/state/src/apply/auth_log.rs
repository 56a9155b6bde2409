//! Logs changes of users and roles with etcd's messages and fields. The fields `name`, `role` and `by`, the user who
//! made the change, are Graven's own.

use api::authpb::Permission;
use api::etcdserverpb::{AuthRoleGrantPermissionRequest, AuthRoleRevokePermissionRequest};
use bytes::Bytes;
use prost::Message;
use tracing::{info, warn};

use crate::auth::AuthPolicy;
use crate::events::list;
use crate::kv::{Operation, Proposal};

/// The fields that the requests have in common. The first names a user or a role.
#[derive(Debug, Default)]
struct Subject {
    name: String,
}

api::message!(Subject { 1 => name: string });

/// A request that grants a role to a user, or revokes it.
#[derive(Debug, Default)]
struct UserRole {
    role: String,
}

api::message!(UserRole { 2 => role: string });

/// A change, and the part of the policy before it that its log line shows.
pub(super) struct AuthLog {
    operation: Operation,
    body: Bytes,
    /// The user who made the change, if authentication is enabled.
    by: Option<String>,
    /// The user or the role that it changes.
    name: String,
    was_enabled: bool,
    old_roles: Vec<String>,
}

impl AuthLog {
    /// `raw_entry` is the entry with its header, if authentication is enabled.
    pub(super) fn before(
        policy: &AuthPolicy,
        operation: Operation,
        body: Bytes,
        raw_entry: Option<&[u8]>,
    ) -> AuthLog {
        let header = raw_entry.and_then(|entry| Proposal::header(entry).ok());
        let by = header.map(|header| header.username.to_owned());
        let Subject { name } = Message::decode(body.clone()).unwrap_or_default();
        let old_roles = roles_of(policy, &name);
        AuthLog { operation, body, by, name, was_enabled: policy.enabled, old_roles }
    }

    /// Logs the change, which has led to `policy`.
    pub(super) fn applied(&self, policy: &AuthPolicy) {
        let name = &self.name;
        let by = &self.by;
        match self.operation {
            Operation::AuthEnable if self.was_enabled => {
                info!(by, "authentication is already enabled; ignored auth enable request");
            }
            Operation::AuthEnable => info!(by, "enabled authentication"),
            Operation::AuthDisable if self.was_enabled => info!(by, "disabled authentication"),
            Operation::AuthRoleAdd => info!(role_name = name, role = name, by, "created a role"),
            Operation::AuthRoleDelete => info!(role_name = name, role = name, by, "deleted a role"),
            Operation::AuthRoleGrantPermission => {
                let permission = self.request::<AuthRoleGrantPermissionRequest>().perm.unwrap_or_default();
                let Permission { key, range_end, .. } = &permission;
                // etcd calls the role a user here.
                info!(
                    user_name = name,
                    permission_name = permission.perm_type().as_str_name(),
                    key = %String::from_utf8_lossy(key),
                    range_end = %String::from_utf8_lossy(range_end),
                    role = name,
                    by,
                    "granted/updated a permission to a user"
                );
            }
            Operation::AuthRoleRevokePermission => {
                let AuthRoleRevokePermissionRequest { key, range_end, .. } = self.request();
                let key = String::from_utf8_lossy(&key);
                let range_end = String::from_utf8_lossy(&range_end);
                info!(role_name = name, %key, %range_end, role = name, by, "revoked a permission on range");
            }
            _ => self.user_changed(&roles_of(policy, name)),
        }
    }

    fn user_changed(&self, roles: &[String]) {
        let name = &self.name;
        let by = &self.by;
        let old = list(&self.old_roles);
        let new = list(roles);
        let role = || self.request::<UserRole>().role;
        match self.operation {
            Operation::AuthUserAdd => info!(user_name = name, name, by, "added a user"),
            Operation::AuthUserDelete => {
                info!(user_name = name, user_roles = old, name, by, "deleted a user")
            }
            Operation::AuthUserChangePassword => {
                info!(user_name = name, user_roles = new, name, by, "changed a password of a user");
            }
            Operation::AuthUserGrantRole if old == new => {
                let message = "ignored grant role request to a user";
                warn!(user_name = name, user_roles = new, duplicate_role_name = role(), by, "{message}");
            }
            Operation::AuthUserGrantRole => {
                let message = "granted a role to a user";
                let role = role();
                info!(
                    user_name = name,
                    user_roles = new,
                    added_role_name = role,
                    name,
                    role,
                    by,
                    "{message}"
                );
            }
            Operation::AuthUserRevokeRole => info!(
                user_name = name,
                old_user_roles = old,
                new_user_roles = new,
                revoked_role_name = role(),
                name,
                role = role(),
                by,
                "revoked a role from a user"
            ),
            _ => {}
        }
    }

    /// The request was decoded once before, when it was applied.
    fn request<M: Message + Default>(&self) -> M {
        M::decode(self.body.clone()).unwrap_or_default()
    }
}

fn roles_of(policy: &AuthPolicy, user: &str) -> Vec<String> {
    policy.user(user).map(|user| user.record.roles.clone()).unwrap_or_default()
}
