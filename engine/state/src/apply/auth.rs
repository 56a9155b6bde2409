//! Applies changes of users, roles and permissions, and authorizes entries.
//!
//! The header of an entry names its user, who was authorized under a policy that may have changed since. So every entry
//! that touches keys or users is authorized again, under the policy that the preceding entries left.

use std::sync::Arc;

use api::Rejection;
use api::authpb::Permission;
use api::etcdserverpb::{AuthRoleGrantPermissionRequest, AuthRoleRevokePermissionRequest, *};
use base::mutants::fault;
use bytes::Bytes;
use engine::{Contents, Store};
use prost::Message;
use tracing::{info, warn};

use super::errors::decode;
use super::{ApplyResult, Host};
use crate::auth::{self, Access, AuthPolicy, Change};
use crate::events::list;
use crate::kv::{Failure, Operation, Proposal};

/// Owns the policy during apply, and publishes it to the host.
pub struct AuthApplier {
    pub(super) policy: Arc<AuthPolicy>,
    /// The host does not have the current policy yet.
    changed: bool,
    host: Arc<dyn Host>,
}

/// An entry that logs a user in, or reads or changes the policy.
pub(super) struct AuthEntry<'e> {
    pub(super) index: u64,
    /// The entry with its header, if authentication is enabled.
    pub(super) raw_entry: Option<&'e [u8]>,
    pub(super) operation: Operation,
    pub(super) body: Bytes,
    /// The id of the password that was verified for a local login.
    pub(super) password_id: Option<u64>,
    /// False for entries replayed at startup: tokens do not survive a restart.
    pub(super) is_new: bool,
}

impl AuthApplier {
    /// Loads and publishes the policy.
    pub fn new(store: &Store, host: Arc<dyn Host>) -> Result<AuthApplier, engine::Error> {
        let mut auth = AuthApplier { policy: Arc::default(), changed: false, host };
        let policy = AuthPolicy::load(store.contents())?;
        fault!(Mutant::AuthNotLoaded, let policy = AuthPolicy::default());
        auth.replace(policy);
        auth.publish();
        Ok(auth)
    }

    /// Replaces the policy. Other threads see it after the next `publish`.
    pub fn replace(&mut self, policy: AuthPolicy) {
        // Tokens survive a snapshot, unless the entries that it replaces would have invalidated them.
        for name in self.policy.user_names() {
            let password = |policy: &AuthPolicy| policy.user(&name).map(|user| user.record.password.clone());
            if !policy.enabled || password(&policy) != password(&self.policy) {
                self.host.invalidate_tokens(Some(&name));
            }
        }
        // The old policy may have granted more.
        self.policy = Arc::new(AuthPolicy { revocations: self.policy.revocations + 1, ..policy });
        self.changed = true;
    }

    pub(super) fn is_enabled(&self) -> bool {
        self.policy.enabled
    }

    /// Publishes the policy. Call it before publishing the writes made under it. Returns true if open streams must be
    /// authorized again.
    pub(super) fn publish(&mut self) -> bool {
        if !self.changed {
            return false;
        }
        self.changed = false;
        self.host.publish_policy(Arc::clone(&self.policy))
    }

    /// Authorizes the user who proposed an entry. `raw_entry` is the entry with its header, or `None` if authentication
    /// is disabled.
    pub(super) fn authorize(
        &self,
        raw_entry: Option<&[u8]>,
        access: Access<'_>,
        contents: Contents<'_>,
    ) -> Result<(), Failure> {
        let Some(raw_entry) = raw_entry else { return Ok(()) };
        let header = Proposal::header(raw_entry).map_err(|_| Rejection::UndecodableEntry)?;
        auth::authorize(&self.policy, header, access, contents)
    }

    pub(super) fn execute(
        &mut self,
        store: &mut Store,
        entry: AuthEntry<'_>,
    ) -> Result<ApplyResult, Failure> {
        let AuthEntry { index, raw_entry, operation, body, password_id, is_new } = entry;
        match operation {
            Operation::Authenticate => {
                let token = self.authenticate(index, &decode(body)?, password_id, is_new)?;
                Ok(ApplyResult::Token(token))
            }
            Operation::AuthStatus => {
                Ok(ApplyResult::AuthStatus { enabled: self.policy.enabled, revision: self.policy.revision })
            }
            Operation::AuthUserGet => {
                let AuthUserGetRequest { name } = decode(body)?;
                self.authorize(raw_entry, Access::User(&name), store.contents())?;
                let user = self.policy.user(&name).ok_or(Rejection::UserNotFound)?;
                Ok(ApplyResult::Names(user.record.roles.clone()))
            }
            Operation::AuthRoleGet => {
                let AuthRoleGetRequest { role } = decode(body)?;
                self.authorize(raw_entry, Access::Role(&role), store.contents())?;
                let perm = self.policy.permissions(&role).ok_or(Rejection::RoleNotFound)?;
                Ok(ApplyResult::Permissions(perm))
            }
            Operation::AuthUserList => {
                self.authorize(raw_entry, Access::Admin, store.contents())?;
                Ok(ApplyResult::Names(self.policy.user_names()))
            }
            Operation::AuthRoleList => {
                self.authorize(raw_entry, Access::Admin, store.contents())?;
                Ok(ApplyResult::Names(self.policy.role_names()))
            }
            _ => {
                self.authorize(raw_entry, Access::Admin, store.contents())?;

                // A replayed change is not logged. The line for a new one shows a part of the old policy.
                let log = is_new.then(|| AuthLog::before(&self.policy, operation, body.clone(), raw_entry));
                self.change_policy(store, operation, body)?;
                if let Some(log) = log {
                    log.applied(&self.policy);
                }
                Ok(ApplyResult::Done)
            }
        }
    }

    /// Applies an authorized change to the policy and the store, and invalidates the tokens that it affects.
    fn change_policy(&mut self, store: &mut Store, operation: Operation, body: Bytes) -> Result<(), Failure> {
        self.changed = true;
        // `make_mut` copies a policy that other threads hold, so they see the change only after `publish`.
        let mut change = Change { policy: Arc::make_mut(&mut self.policy), store };
        match operation {
            Operation::AuthEnable => change.enable()?,
            Operation::AuthDisable => {
                let was_enabled = change.disable()?;
                if was_enabled {
                    self.host.invalidate_tokens(None);
                }
            }
            Operation::AuthUserAdd => change.add_user(decode(body)?)?,
            Operation::AuthUserDelete => {
                let AuthUserDeleteRequest { name } = decode(body)?;
                change.delete_user(&name)?;
                self.host.invalidate_tokens(Some(&name));
            }
            Operation::AuthUserChangePassword => {
                let request = decode::<AuthUserChangePasswordRequest>(body)?;
                change.change_password(&request)?;
                self.host.invalidate_tokens(Some(&request.name));
            }
            Operation::AuthUserGrantRole => {
                let AuthUserGrantRoleRequest { user, role } = decode(body)?;
                change.grant_role(&user, &role)?;
            }
            Operation::AuthUserRevokeRole => {
                let AuthUserRevokeRoleRequest { name, role } = decode(body)?;
                change.revoke_role(&name, &role)?;
            }
            Operation::AuthRoleAdd => {
                let AuthRoleAddRequest { name } = decode(body)?;
                change.add_role(&name)?;
            }
            Operation::AuthRoleDelete => {
                let AuthRoleDeleteRequest { role } = decode(body)?;
                change.delete_role(&role)?;
            }
            Operation::AuthRoleGrantPermission => change.grant_permission(decode(body)?)?,
            Operation::AuthRoleRevokePermission => change.revoke_permission(&decode(body)?)?,
            _ => return Err(Rejection::UndecodableEntry.into()),
        }
        Ok(())
    }

    /// Assigns a token on every member. The password was verified before the login was proposed.
    fn authenticate(
        &self,
        index: u64,
        request: &InternalAuthenticateRequest,
        password_id: Option<u64>,
        is_new: bool,
    ) -> Result<String, Rejection> {
        if !self.policy.enabled {
            return Err(Rejection::AuthNotEnabled);
        }
        let user = self.policy.user(&request.name).ok_or(Rejection::AuthFailed)?;
        if user.has_no_password() {
            return Err(Rejection::AuthFailed);
        }
        if password_id.is_some_and(|verified| verified != user.password_id()) {
            // The password has changed since it was verified.
            return Err(Rejection::AuthOldRevision);
        }

        if !is_new {
            return Ok(String::new());
        }
        // etcd numbers a token with the index applied before its entry, and all members must assign the same token.
        Ok(self.host.assign_token(&request.simple_token, index - 1, &request.name))
    }
}

/// In `InternalRaftRequest`, the auth requests have the field numbers from `AuthEnable` up to the cluster requests.
pub(super) fn is_auth_operation(operation: Operation) -> bool {
    let auth_fields = Operation::AuthEnable as u32..Operation::ClusterVersionSet as u32;
    auth_fields.contains(&(operation as u32))
}

/// The fields that the requests have in common. The first names a user or a role.
#[derive(Message)]
struct Subject {
    #[prost(string, tag = "1")]
    name: String,
}

/// A request that grants a role to a user, or revokes it.
#[derive(Message)]
struct UserRole {
    #[prost(string, tag = "2")]
    role: String,
}

/// Logs changes of users and roles with etcd's messages and fields. The fields `name`, `role` and `by`, the user who
/// made the change, are Graven's own.
///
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
