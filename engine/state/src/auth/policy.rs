//! The auth policy: users and roles, and the authorization rules.
//!
//! Apply changes its own copy of the policy and publishes it at the end of a batch, so other threads see immutable
//! snapshots. A user's permissions are merged from all roles on first use, and cached until the user or one of the
//! roles changes.

use std::collections::BTreeMap;
use std::sync::{Arc, MutexGuard, OnceLock};

use api::Rejection;
use api::authpb::{self, permission};
use api::etcdserverpb::{DeleteRangeRequest, PutRequest};
use base::mutants::fault;
use bytes::Bytes;
use engine::{Contents, KeyRange, SystemBucket};
use prost::Message;

use super::Access;
use super::key_ranges::KeyRanges;
use super::password_cache::{PasswordCache, PasswordState};
use crate::kv::{Failure, Op, Txn};

/// The name of the user and of the role that have all permissions.
pub const ROOT: &str = "root";

// etcd's keys in the bucket `auth`.
pub(super) const ENABLED: &[u8] = b"authEnabled";
pub(super) const REVISION: &[u8] = b"authRevision";

const FIRST_REVISION: u64 = 1;

/// Opens the store only for requests that involve a lease: a view costs more than the rest of the check.
type LazyContents<'a, 'v> = &'a dyn Fn() -> Contents<'v>;

/// A snapshot of the users and roles.
#[derive(Clone, Debug)]
pub struct AuthPolicy {
    /// Whether authentication is enabled.
    pub enabled: bool,
    /// Increases with every change of a user or role.
    pub revision: u64,
    /// Increases when a permission may have been revoked.
    pub revocations: u64,
    /// The users by name.
    pub users: BTreeMap<Arc<str>, Arc<User>>,
    /// The roles by name.
    pub roles: BTreeMap<Arc<str>, Arc<authpb::Role>>,
}

/// A user with its cached permissions.
#[derive(Debug)]
pub struct User {
    /// etcd's stored record.
    pub record: authpb::User,
    pub(super) password_state: Arc<PasswordState>,
    merged_permissions: OnceLock<MergedPermissions>,
}

/// The readable and writable keys of a user without the root role.
#[derive(Debug, Default)]
struct MergedPermissions {
    read: KeyRanges,
    write: KeyRanges,
}

/// The user in a log entry's header. An anonymous caller has an empty name and revision 0.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Principal<'a> {
    /// The user's name.
    pub name: &'a str,
    /// The auth revision at which the request was admitted.
    pub revision: u64,
}

impl Default for AuthPolicy {
    fn default() -> AuthPolicy {
        AuthPolicy {
            enabled: false,
            revision: FIRST_REVISION,
            revocations: 0,
            users: BTreeMap::new(),
            roles: BTreeMap::new(),
        }
    }
}

impl User {
    /// Changes with the password, and is unique within the process.
    pub fn password_id(&self) -> u64 {
        self.password_state.number
    }

    /// The cache of the verified password.
    pub fn cache(&self) -> MutexGuard<'_, PasswordCache> {
        self.password_state.cache()
    }

    /// A user without cached state.
    pub fn new(record: authpb::User) -> User {
        User { record, password_state: Arc::default(), merged_permissions: OnceLock::new() }
    }

    /// The same user and password with other roles.
    pub fn with_roles(&self, roles: Vec<String>) -> User {
        let record = authpb::User { roles, ..self.record.clone() };
        User { record, password_state: Arc::clone(&self.password_state), merged_permissions: OnceLock::new() }
    }

    /// Whether the role is granted to the user.
    pub fn has_role(&self, role: &str) -> bool {
        self.record.roles.iter().any(|held| held == role)
    }

    /// Whether the user can log in only by certificate.
    pub fn has_no_password(&self) -> bool {
        self.record.options.is_some_and(|options| options.no_password)
    }
}

impl AuthPolicy {
    /// Reads the stored users and roles.
    pub fn load(contents: Contents<'_>) -> Result<AuthPolicy, engine::Error> {
        let mut policy = AuthPolicy::default();
        if let Some([flag, ..]) = contents.system_get(SystemBucket::Auth, ENABLED)? {
            policy.enabled = *flag == 1;
        }
        if let Some(revision) = contents.system_get(SystemBucket::Auth, REVISION)?
            && let Ok(bytes) = revision.try_into()
        {
            policy.revision = u64::from_be_bytes(bytes);
        }
        fault!(Mutant::AuthRevisionDrifts, policy.revision = FIRST_REVISION);

        // The pages passed their checksums, so the records decode and the names are UTF-8.
        let name = |name: &[u8]| Arc::from(String::from_utf8_lossy(name));
        for (_, record) in contents.system_range(SystemBucket::AuthUsers)? {
            let record = authpb::User::decode(record).unwrap_or_default();
            policy.users.insert(name(&record.name), Arc::new(User::new(record)));
        }
        for (_, record) in contents.system_range(SystemBucket::AuthRoles)? {
            let record = authpb::Role::decode(record).unwrap_or_default();
            policy.roles.insert(name(&record.name), Arc::new(record));
        }
        Ok(policy)
    }

    /// The names of all users, sorted.
    pub fn user_names(&self) -> Vec<String> {
        self.users.keys().map(|name| name.to_string()).collect()
    }

    /// The names of all roles, sorted.
    pub fn role_names(&self) -> Vec<String> {
        self.roles.keys().map(|name| name.to_string()).collect()
    }

    /// The permissions of a role. Those of root are implicit.
    pub fn permissions(&self, role: &str) -> Option<Vec<authpb::Permission>> {
        let found = self.roles.get(role)?;
        if role != ROOT {
            return Some(found.key_permission.clone());
        }
        let perm_type = permission::Type::Readwrite as i32;
        Some(vec![authpb::Permission { perm_type, key: Bytes::new(), range_end: Bytes::from_static(b"\0") }])
    }

    /// The user with this name.
    pub fn user(&self, name: &str) -> Option<&Arc<User>> {
        self.users.get(name)
    }

    /// The user's name, as a shared string if the user exists.
    pub fn name(&self, name: &str) -> Arc<str> {
        self.users.get_key_value(name).map_or_else(|| Arc::from(name), |(name, _)| Arc::clone(name))
    }

    /// Authorizes one access, with etcd's order of checks and its errors. `contents` provides the keys of leases.
    pub fn authorize(
        &self,
        principal: Principal<'_>,
        access: Access<'_>,
        contents: LazyContents<'_, '_>,
    ) -> Result<(), Failure> {
        if !self.enabled {
            return Ok(());
        }
        match access {
            Access::Open | Access::Guest => {}
            Access::Identity => require_user(principal)?,
            Access::Admin => self.require_root(principal)?,
            Access::User(name) => {
                // An anonymous caller may request the empty user name, and gets "user not found".
                if name != principal.name {
                    self.require_root(principal)?;
                }
            }
            Access::Role(role) => {
                let has_role = self.user(principal.name).is_some_and(|user| user.has_role(role));
                if !has_role {
                    self.require_root(principal)?;
                }
            }
            Access::Range(range) => self.access_of(principal)?.check_read(&range.key, &range.range_end)?,
            Access::Watch(watch) => {
                // An empty key means the lowest key, as it does for the watcher.
                let key = if watch.key.is_empty() { b"\0" } else { &watch.key[..] };
                self.access_of(principal)?.check_read(key, &watch.range_end)?;
            }
            Access::Put(put) => self.access_of(principal)?.check_put(put, contents)?,
            Access::DeleteRange(delete) => self.access_of(principal)?.check_delete(delete)?,
            Access::Txn(txn) => self.check_txn(principal, txn, contents)?,
            Access::Attached(lease) => self.check_lease(principal, lease, PermissionKind::Write, contents)?,
            Access::Lease(lease) => {
                require_user(principal)?;
                self.check_lease(principal, lease, PermissionKind::Write, contents)?;
            }
            Access::LeaseKeys(lease) => {
                require_user(principal)?;
                self.check_lease(principal, lease, PermissionKind::Read, contents)?;
            }
            Access::AllLeases => {
                require_user(principal)?;
                for (id, _) in contents().system_range(SystemBucket::Lease)? {
                    let Ok(id) = id[..].try_into() else { continue };
                    self.check_lease(principal, i64::from_be_bytes(id), PermissionKind::Read, contents)?;
                }
            }
        }
        Ok(())
    }

    /// The keys that the caller may read. `None` for root, and while authentication is disabled.
    pub fn readable(&self, principal: Principal<'_>) -> Result<Option<Vec<KeyRange>>, Rejection> {
        if !self.enabled {
            return Ok(None);
        }
        let access = self.access_of(principal)?;
        Ok(access.merged_permissions.map(|merged| merged.read.to_vec()))
    }

    /// Checks every compare and every operation of both branches, at any depth.
    fn check_txn(
        &self,
        principal: Principal<'_>,
        txn: &Txn,
        contents: LazyContents<'_, '_>,
    ) -> Result<(), Failure> {
        // The user is looked up at the first key, because an empty transaction needs no authentication.
        let mut cached = None;
        let mut access = || match cached {
            Some(access) => Ok(access),
            None => self.access_of(principal).inspect(|access| cached = Some(*access)),
        };
        for part in txn.parts() {
            for compare in &part.compare {
                access()?.check_read(&compare.key, &compare.range_end)?;
            }
            for op in part.operations() {
                match op {
                    Op::Range(range) => access()?.check_read(&range.key, &range.range_end)?,
                    Op::Put(put) => access()?.check_put(put, contents)?,
                    Op::DeleteRange(delete) => access()?.check_delete(delete)?,
                    Op::Txn(_) | Op::Unknown => {}
                }
            }
        }
        Ok(())
    }

    /// Checks every key attached to a lease. For root, or a lease without keys, the auth revision does not matter.
    fn check_lease(
        &self,
        principal: Principal<'_>,
        lease: i64,
        kind: PermissionKind,
        contents: LazyContents<'_, '_>,
    ) -> Result<(), Failure> {
        if self.require_root(principal).is_ok() {
            return Ok(());
        }
        check_lease_keys(contents(), lease, |key| self.access_of(principal)?.check(kind, key, b""))
    }

    /// Checks the root role against the current policy, at any auth revision.
    fn require_root(&self, principal: Principal<'_>) -> Result<(), Rejection> {
        if principal.name.is_empty() {
            return Err(Rejection::UserEmpty);
        }
        match self.user(principal.name) {
            None => Err(Rejection::UserNotFound),
            Some(user) if user.has_role(ROOT) => Ok(()),
            Some(_) => Err(Rejection::PermissionDenied),
        }
    }

    /// The caller's key permissions, if the auth revision is current.
    fn access_of(&self, principal: Principal<'_>) -> Result<UserAccess<'_>, Rejection> {
        if principal.revision == 0 {
            return Err(Rejection::UserEmpty);
        }
        if principal.revision < self.revision {
            return Err(Rejection::AuthOldRevision);
        }
        let user = self.user(principal.name).ok_or(Rejection::PermissionDenied)?;
        if user.has_role(ROOT) {
            return Ok(UserAccess { merged_permissions: None });
        }
        let merged = user.merged_permissions.get_or_init(|| MergedPermissions {
            read: self.granted_keys(&user.record, permission::Type::Read),
            write: self.granted_keys(&user.record, permission::Type::Write),
        });
        Ok(UserAccess { merged_permissions: Some(merged) })
    }

    /// The keys for which a role of the user has a permission of this type, or of the type `Readwrite`.
    fn granted_keys(&self, user: &authpb::User, wanted: permission::Type) -> KeyRanges {
        let roles = user.roles.iter().filter_map(|role| self.roles.get(role.as_str()));
        let permissions = roles.flat_map(|role| &role.key_permission);
        let matching = permissions.filter(|granted| {
            granted.perm_type == wanted as i32 || granted.perm_type == permission::Type::Readwrite as i32
        });
        KeyRanges::merge(matching.map(|granted| (granted.key.clone(), granted.range_end.clone())))
    }
}

/// Checks the keys of a lease one at a time, because they may not fit into memory.
fn check_lease_keys(
    contents: Contents<'_>,
    lease: i64,
    check: impl Fn(&[u8]) -> Result<(), Rejection>,
) -> Result<(), Failure> {
    let mut result = Ok(());
    contents.visit_lease_keys(lease, |key| {
        result = check(key);
        result.is_ok()
    })?;
    Ok(result?)
}

fn require_user(principal: Principal<'_>) -> Result<(), Rejection> {
    if principal == Principal::default() { Err(Rejection::UserEmpty) } else { Ok(()) }
}

#[derive(Clone, Copy)]
enum PermissionKind {
    Read,
    Write,
}

/// The key permissions of one user.
#[derive(Clone, Copy)]
struct UserAccess<'r> {
    /// `None` for root.
    merged_permissions: Option<&'r MergedPermissions>,
}

impl UserAccess<'_> {
    fn check(self, kind: PermissionKind, key: &[u8], range_end: &[u8]) -> Result<(), Rejection> {
        let Some(merged_permissions) = self.merged_permissions else { return Ok(()) };
        let ranges = match kind {
            PermissionKind::Read => &merged_permissions.read,
            PermissionKind::Write => &merged_permissions.write,
        };
        if ranges.cover(key, range_end) { Ok(()) } else { Err(Rejection::PermissionDenied) }
    }

    fn check_read(self, key: &[u8], range_end: &[u8]) -> Result<(), Rejection> {
        self.check(PermissionKind::Read, key, range_end)
    }

    fn check_write(self, key: &[u8], range_end: &[u8]) -> Result<(), Rejection> {
        self.check(PermissionKind::Write, key, range_end)
    }

    /// Attaching a key to a lease needs the same permission as revoking the lease.
    fn check_put(self, put: &PutRequest, contents: LazyContents<'_, '_>) -> Result<(), Failure> {
        self.check_write(&put.key, b"")?;
        if put.prev_kv {
            self.check_read(&put.key, b"")?;
        }

        let is_root = self.merged_permissions.is_none();
        if put.lease != 0 && !is_root {
            check_lease_keys(contents(), put.lease, |key| self.check_write(key, b""))?;
        }
        Ok(())
    }

    fn check_delete(self, delete: &DeleteRangeRequest) -> Result<(), Rejection> {
        self.check_write(&delete.key, &delete.range_end)?;
        if delete.prev_kv {
            self.check_read(&delete.key, &delete.range_end)?;
        }
        Ok(())
    }
}
