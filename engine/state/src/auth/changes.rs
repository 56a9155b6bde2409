//! Changes of users and roles, with etcd's errors, stored records and auth revisions.
//!
//! All validation happens before the first write. The store has etcd's records under etcd's keys.

use std::sync::Arc;

use api::Rejection;
use api::authpb::{self, Permission, UserAddOptions};
use api::etcdserverpb::{
    AuthRoleGrantPermissionRequest, AuthRoleRevokePermissionRequest, AuthUserAddRequest,
    AuthUserChangePasswordRequest,
};
use base64::Engine as _;
use base64::alphabet::STANDARD;
use base64::engine::general_purpose::{GeneralPurpose, PAD};
use bytes::Bytes;
use engine::{Store, SystemBucket};
use prost::Message;

use super::policy::{AuthPolicy, ENABLED, REVISION, ROOT, User};
use crate::kv::{Failure, go_sort};
use crate::snapshot::name_key;

/// The maximum length of a user or role name. bbolt accepts no longer key, and an etcd member crashes on one.
const MAX_NAME_BYTES: usize = 32 << 10;

/// The maximum size of a user's or role's record.
const MAX_RECORD_BYTES: usize = 32 << 20;

const _: () = assert!(MAX_RECORD_BYTES < engine::MAX_PUT_BYTES);

/// Go's standard base64, which does not check the unused bits of the last character.
const GO_BASE64: GeneralPurpose = GeneralPurpose::new(&STANDARD, PAD.with_decode_allow_trailing_bits(true));

/// Keeps a name that is too long for etcd out of the log.
pub fn check_name(name: &str) -> Result<(), Rejection> {
    if name.len() > MAX_NAME_BYTES { Err(Rejection::RequestTooLarge) } else { Ok(()) }
}

/// Changes the policy and the store together.
pub(crate) struct Change<'s> {
    pub policy: &'s mut AuthPolicy,
    pub store: &'s mut Store,
}

impl Change<'_> {
    pub(crate) fn enable(&mut self) -> Result<(), Failure> {
        if self.policy.enabled {
            return Ok(());
        }
        let root = self.policy.user(ROOT).ok_or(Rejection::NoRootUser)?;
        if !root.has_role(ROOT) {
            return Err(Rejection::NoRootRole.into());
        }
        self.store.system_put(SystemBucket::Auth, ENABLED, &[1])?;
        self.policy.enabled = true;
        self.policy.revocations += 1;
        Ok(())
    }

    /// Returns whether authentication was enabled before.
    pub(crate) fn disable(&mut self) -> Result<bool, Failure> {
        if !self.policy.enabled {
            return Ok(false);
        }
        self.store.system_put(SystemBucket::Auth, ENABLED, &[0])?;
        self.policy.enabled = false;
        self.bump_revision()?;
        Ok(true)
    }

    pub(crate) fn add_user(&mut self, request: AuthUserAddRequest) -> Result<(), Failure> {
        let AuthUserAddRequest { name, options, hashed_password, .. } = request;
        if name.is_empty() {
            return Err(Rejection::UserEmpty.into());
        }
        if self.policy.user(&name).is_some() {
            return Err(Rejection::UserExists.into());
        }
        let options = options.unwrap_or_default();
        let password = stored_password(options, &hashed_password)?;
        let record = authpb::User { name: name.into(), password, roles: Vec::new(), options: Some(options) };
        self.put_user(User::new(record))?;
        self.bump_revision()
    }

    pub(crate) fn delete_user(&mut self, name: &str) -> Result<(), Failure> {
        if self.policy.enabled && name == ROOT {
            return Err(Rejection::InvalidAuthChange.into());
        }
        if self.policy.users.remove(name).is_none() {
            return Err(Rejection::UserNotFound.into());
        }
        self.store.system_delete(SystemBucket::AuthUsers, &name_key(name.as_bytes()))?;
        self.bump_revision_and_revocations()
    }

    pub(crate) fn change_password(&mut self, request: &AuthUserChangePasswordRequest) -> Result<(), Failure> {
        let user = self.policy.user(&request.name).ok_or(Rejection::UserNotFound)?;
        let options = user.record.options.unwrap_or_default();
        let password = stored_password(options, &request.hashed_password)?;
        let record = authpb::User { password, ..user.record.clone() };
        self.put_user(User::new(record))?;
        self.bump_revision_and_revocations()
    }

    /// The role `root` need not exist.
    pub(crate) fn grant_role(&mut self, name: &str, role: &str) -> Result<(), Failure> {
        let user = self.policy.user(name).ok_or(Rejection::UserNotFound)?;
        if role != ROOT && !self.policy.roles.contains_key(role) {
            return Err(Rejection::RoleNotFound.into());
        }
        if user.has_role(role) {
            return Ok(());
        }
        let mut roles = user.record.roles.clone();
        roles.push(role.to_owned());
        roles.sort_unstable();
        let user = user.with_roles(roles);
        self.put_user(user)?;
        self.bump_revision()
    }

    pub(crate) fn revoke_role(&mut self, name: &str, role: &str) -> Result<(), Failure> {
        if self.policy.enabled && name == ROOT && role == ROOT {
            return Err(Rejection::InvalidAuthChange.into());
        }
        let user = self.policy.user(name).ok_or(Rejection::UserNotFound)?;
        if !user.has_role(role) {
            return Err(Rejection::RoleNotGranted.into());
        }
        let user = without_role(user, role);
        self.put_user(user)?;
        self.bump_revision_and_revocations()
    }

    pub(crate) fn add_role(&mut self, name: &str) -> Result<(), Failure> {
        if name.is_empty() {
            return Err(Rejection::RoleEmpty.into());
        }
        if self.policy.roles.contains_key(name) {
            return Err(Rejection::RoleExists.into());
        }
        let role = authpb::Role { name: Bytes::copy_from_slice(name.as_bytes()), key_permission: Vec::new() };
        self.put_role(role)?;
        self.bump_revision()
    }

    /// Also revokes the role from all users.
    pub(crate) fn delete_role(&mut self, name: &str) -> Result<(), Failure> {
        if self.policy.enabled && name == ROOT {
            return Err(Rejection::InvalidAuthChange.into());
        }
        if self.policy.roles.remove(name).is_none() {
            return Err(Rejection::RoleNotFound.into());
        }
        self.store.system_delete(SystemBucket::AuthRoles, &name_key(name.as_bytes()))?;

        let holders = self.policy.users.values().filter(|user| user.has_role(name));
        let changed_users: Vec<User> = holders.map(|user| without_role(user, name)).collect();
        for user in changed_users {
            self.put_user(user)?;
        }
        self.bump_revision_and_revocations()
    }

    pub(crate) fn grant_permission(
        &mut self,
        request: AuthRoleGrantPermissionRequest,
    ) -> Result<(), Failure> {
        let granted = request.perm.ok_or(Rejection::PermissionNotGiven)?;
        if !names_keys(&granted) {
            return Err(Rejection::InvalidAuthChange.into());
        }
        let mut role = self.role(&request.name)?;
        // etcd checks only the first permission with this key, so a range can appear twice. All members must do the
        // same.
        match role.key_permission.iter_mut().find(|held| held.key == granted.key) {
            Some(held) if held.range_end == granted.range_end => held.perm_type = granted.perm_type,
            _ => {
                role.key_permission.push(granted);
                go_sort::sort(&mut role.key_permission, |one, other| one.key < other.key);
            }
        }
        self.change_role(role)
    }

    pub(crate) fn revoke_permission(
        &mut self,
        request: &AuthRoleRevokePermissionRequest,
    ) -> Result<(), Failure> {
        let mut role = self.role(&request.role)?;
        let before = role.key_permission.len();
        role.key_permission.retain(|held| held.key != request.key || held.range_end != request.range_end);
        if role.key_permission.len() == before {
            return Err(Rejection::PermissionNotGranted.into());
        }
        self.change_role(role)
    }

    /// A copy of the role, so that a rejected change leaves the policy as it is.
    fn role(&self, name: &str) -> Result<authpb::Role, Rejection> {
        let role = self.policy.roles.get(name).ok_or(Rejection::RoleNotFound)?;
        Ok(authpb::Role::clone(role))
    }

    /// Stores a role, and clears the merged permissions of its users.
    fn change_role(&mut self, role: authpb::Role) -> Result<(), Failure> {
        let name = String::from_utf8_lossy(&role.name).into_owned();
        self.put_role(role)?;
        for user in self.policy.users.values_mut().filter(|user| user.has_role(&name)) {
            *user = Arc::new(user.with_roles(user.record.roles.clone()));
        }
        self.bump_revision_and_revocations()
    }

    fn put_user(&mut self, user: User) -> Result<(), Failure> {
        let name = user.record.name.clone();
        self.put(SystemBucket::AuthUsers, &name, &user.record)?;
        self.policy.users.insert(String::from_utf8_lossy(&name).into(), Arc::new(user));
        Ok(())
    }

    fn put_role(&mut self, role: authpb::Role) -> Result<(), Failure> {
        self.put(SystemBucket::AuthRoles, &role.name, &role)?;
        self.policy.roles.insert(String::from_utf8_lossy(&role.name).into(), Arc::new(role));
        Ok(())
    }

    fn put(&mut self, bucket: SystemBucket, name: &[u8], record: &impl Message) -> Result<(), Failure> {
        if name.len() > MAX_NAME_BYTES || record.encoded_len() > MAX_RECORD_BYTES {
            return Err(Rejection::RequestTooLarge.into());
        }
        Ok(self.store.system_put(bucket, &name_key(name), &record.encode_to_vec())?)
    }

    /// Requests that were authorized at the previous revision must be authorized again.
    fn bump_revision(&mut self) -> Result<(), Failure> {
        self.policy.revision += 1;
        self.store.system_put(SystemBucket::Auth, REVISION, &self.policy.revision.to_be_bytes())?;
        Ok(())
    }

    /// Like `bump_revision`, for a change that may revoke a permission.
    fn bump_revision_and_revocations(&mut self) -> Result<(), Failure> {
        self.policy.revocations += 1;
        self.bump_revision()
    }
}

fn without_role(user: &User, role: &str) -> User {
    let left = user.record.roles.iter().filter(|held| *held != role);
    user.with_roles(left.cloned().collect())
}

/// The stored hash; empty for a user without a password.
fn stored_password(options: UserAddOptions, hashed: &str) -> Result<Bytes, Rejection> {
    if options.no_password {
        return Ok(Bytes::new());
    }
    // A client may send the hash itself. Go ignores line breaks in it.
    let encoded = hashed.replace(['\r', '\n'], "");
    let hash = GO_BASE64.decode(encoded).map_err(|_| Rejection::NoPasswordUser)?;
    Ok(Bytes::from(hash))
}

/// Whether a permission covers at least one key.
fn names_keys(granted: &Permission) -> bool {
    let Permission { key, range_end, .. } = granted;
    let is_single_key = range_end.is_empty();
    let is_unbounded = range_end[..] == b"\0"[..];
    !key.is_empty() && (is_single_key || is_unbounded || key < range_end)
}
