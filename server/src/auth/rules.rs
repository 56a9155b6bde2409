//! Users and roles, and what they decide.
//!
//! One value holds everything. Apply changes its own copy and publishes it at the end of a batch; whoever asks on another
//! thread has one that never changes under them. What a user may touch is merged from all of their roles when it is first
//! asked for, and kept as long as neither the user nor one of the roles changes.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use api::authpb::{self, permission};
use bytes::Bytes;
use engine::{Contents, SystemBucket};
use front::grpc::{self, Status};
use mutants::{Mutant, mutated};
use prost::Message;

use super::access::Access;
use super::passwords::Remembered;
use super::spans::Spans;
use crate::kv::{Failure, Op, Txn};

/// The user and the role that may do everything.
pub(crate) const ROOT: &str = "root";

// Keys of the bucket `auth`, as etcd has them.
pub(super) const ENABLED: &[u8] = b"authEnabled";
pub(super) const REVISION: &[u8] = b"authRevision";

/// The revision of a store in which nobody was ever granted anything.
const FIRST_REVISION: u64 = 1;

/// The store, asked for only where a lease is concerned: a view costs more than the rest of a decision.
type Stored<'a, 'v> = &'a dyn Fn() -> Contents<'v>;

/// Users and roles at one moment.
#[derive(Clone, Debug)]
pub struct Rules {
    pub(crate) enabled: bool,
    /// Rises with every change of a user or a role.
    pub(crate) revision: u64,
    /// Rises when somebody may have lost a right.
    pub(super) losses: u64,
    pub(super) users: BTreeMap<Arc<str>, Arc<User>>,
    pub(super) roles: BTreeMap<Arc<str>, Arc<authpb::Role>>,
}

/// One user.
#[derive(Debug)]
pub(crate) struct User {
    pub(crate) record: authpb::User,
    pub(super) remembered: Arc<Remembered>,
    reach: OnceLock<Reach>,
}

/// The keys of a user who is not root.
#[derive(Debug, Default)]
struct Reach {
    read: Spans,
    write: Spans,
}

/// Whoever asks, as an entry of the log names them. Nobody has no name, and revision 0.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Who<'a> {
    pub(crate) name: &'a str,
    /// The revision under which they were let in.
    pub(crate) revision: u64,
}

impl Default for Rules {
    fn default() -> Rules {
        let (users, roles) = (BTreeMap::new(), BTreeMap::new());
        Rules { enabled: false, revision: FIRST_REVISION, losses: 0, users, roles }
    }
}

impl User {
    pub(super) fn new(record: authpb::User) -> User {
        User { record, remembered: Arc::default(), reach: OnceLock::new() }
    }

    /// The same user, whose password has not changed.
    pub(super) fn with_roles(&self, roles: Vec<String>) -> User {
        let record = authpb::User { roles, ..self.record.clone() };
        User { record, remembered: Arc::clone(&self.remembered), reach: OnceLock::new() }
    }

    pub(crate) fn has_role(&self, role: &str) -> bool {
        self.record.roles.iter().any(|held| held == role)
    }

    pub(crate) fn has_no_password(&self) -> bool {
        self.record.options.is_some_and(|options| options.no_password)
    }
}

impl Rules {
    /// Reads what the store holds.
    pub(crate) fn load(contents: Contents<'_>) -> Result<Rules, engine::Error> {
        let mut rules = Rules::default();
        if let Some([flag, ..]) = contents.system_get(SystemBucket::Auth, ENABLED)? {
            rules.enabled = *flag == 1;
        }
        if let Some(revision) = contents.system_get(SystemBucket::Auth, REVISION)?
            && let Ok(bytes) = revision.try_into()
            && !mutated(Mutant::AuthRevisionDrifts)
        {
            rules.revision = u64::from_be_bytes(bytes);
        }
        // The pages were intact, so these are the records that were once written, with names that are text.
        let name = |name: &[u8]| Arc::from(String::from_utf8_lossy(name));
        for (_, record) in contents.system_range(SystemBucket::AuthUsers)? {
            let record = authpb::User::decode(record).unwrap_or_default();
            rules.users.insert(name(&record.name), Arc::new(User::new(record)));
        }
        for (_, record) in contents.system_range(SystemBucket::AuthRoles)? {
            let record = authpb::Role::decode(record).unwrap_or_default();
            rules.roles.insert(name(&record.name), Arc::new(record));
        }
        Ok(rules)
    }

    /// These rules in the place of others, from which somebody may have had more.
    pub(crate) fn after(self, before: &Rules) -> Rules {
        Rules { losses: before.losses + 1, ..self }
    }

    pub(crate) fn user_names(&self) -> Vec<String> {
        self.users.keys().map(|name| name.to_string()).collect()
    }

    pub(crate) fn role_names(&self) -> Vec<String> {
        self.roles.keys().map(|name| name.to_string()).collect()
    }

    /// What a role may do. That of root is not written down anywhere.
    pub(crate) fn permissions(&self, role: &str) -> Option<Vec<authpb::Permission>> {
        let found = self.roles.get(role)?;
        if role != ROOT {
            return Some(found.key_permission.clone());
        }
        let perm_type = permission::Type::Readwrite as i32;
        Some(vec![authpb::Permission { perm_type, key: Bytes::new(), range_end: Bytes::from_static(b"\0") }])
    }

    pub(crate) fn user(&self, name: &str) -> Option<&Arc<User>> {
        self.users.get(name)
    }

    /// The user's name, shared with all who ask for them.
    pub(super) fn name(&self, name: &str) -> Arc<str> {
        self.users.get_key_value(name).map_or_else(|| Arc::from(name), |(name, _)| Arc::clone(name))
    }

    /// Decides one access, in etcd's order and words. `contents` says which keys are attached to a lease.
    pub(crate) fn decide(
        &self,
        who: Who<'_>,
        access: Access<'_>,
        contents: Stored<'_, '_>,
    ) -> Result<(), Failure> {
        if !self.enabled {
            return Ok(());
        }
        match access {
            Access::Open | Access::Guest => Ok(()),
            Access::Identity => Ok(somebody(who)?),
            Access::Admin => Ok(self.admin(who)?),
            // Nobody may ask for nobody, and is told that there is no such user.
            Access::User(name) if name == who.name => Ok(()),
            Access::User(_) => Ok(self.admin(who)?),
            Access::Role(role) => match self.user(who.name) {
                Some(user) if user.has_role(role) => Ok(()),
                _ => Ok(self.admin(who)?),
            },
            Access::Range(range) => Ok(self.caller(who)?.read(&range.key, &range.range_end)?),
            Access::Watch(watch) => {
                // No key is the lowest one, as in the watcher that is made of it.
                let key = if watch.key.is_empty() { b"\0" } else { &watch.key[..] };
                Ok(self.caller(who)?.read(key, &watch.range_end)?)
            }
            Access::Put(put) => self.caller(who)?.put(put, contents),
            Access::DeleteRange(delete) => Ok(self.caller(who)?.delete(delete)?),
            Access::Txn(txn) => self.txn(who, txn, contents),
            Access::Attached(lease) => self.lease(who, lease, Right::Write, contents),
            Access::Lease(lease) => {
                somebody(who)?;
                self.lease(who, lease, Right::Write, contents)
            }
            Access::LeaseKeys(lease) => {
                somebody(who)?;
                self.lease(who, lease, Right::Read, contents)
            }
            Access::AllLeases => {
                somebody(who)?;
                for (id, _) in contents().system_range(SystemBucket::Lease)? {
                    let Ok(id) = id[..].try_into() else { continue };
                    self.lease(who, i64::from_be_bytes(id), Right::Read, contents)?;
                }
                Ok(())
            }
        }
    }

    /// Every compare and every operation of both branches, at any depth.
    fn txn(&self, who: Who<'_>, txn: &Txn, contents: Stored<'_, '_>) -> Result<(), Failure> {
        // One that touches nothing is open to everybody.
        let mut known = None;
        for part in txn.parts() {
            for compare in &part.compare {
                self.known(&mut known, who)?.read(&compare.key, &compare.range_end)?;
            }
            for op in part.operations() {
                match op {
                    Op::Range(range) => self.known(&mut known, who)?.read(&range.key, &range.range_end)?,
                    Op::Put(put) => self.known(&mut known, who)?.put(put, contents)?,
                    Op::DeleteRange(delete) => self.known(&mut known, who)?.delete(delete)?,
                    Op::Txn(_) | Op::Unknown => {}
                }
            }
        }
        Ok(())
    }

    fn known<'r>(&'r self, known: &mut Option<Caller<'r>>, who: Who<'_>) -> Result<Caller<'r>, Status> {
        match known {
            Some(caller) => Ok(*caller),
            None => Ok(*known.insert(self.caller(who)?)),
        }
    }

    /// Every key attached to a lease. Without any, or for root, the revision does not matter.
    fn lease(&self, who: Who<'_>, lease: i64, right: Right, contents: Stored<'_, '_>) -> Result<(), Failure> {
        if self.admin(who).is_ok() {
            return Ok(());
        }
        for key in contents().lease_keys(lease)? {
            self.caller(who)?.may(right, &key, b"")?;
        }
        Ok(())
    }

    /// Whoever may manage users: their rights are looked up now, under whatever revision they came.
    fn admin(&self, who: Who<'_>) -> Result<(), Status> {
        if who.name.is_empty() {
            return Err(grpc::USER_EMPTY);
        }
        match self.user(who.name) {
            None => Err(grpc::USER_NOT_FOUND),
            Some(user) if user.has_role(ROOT) => Ok(()),
            Some(_) => Err(grpc::PERMISSION_DENIED),
        }
    }

    /// Whoever touches keys.
    fn caller(&self, who: Who<'_>) -> Result<Caller<'_>, Status> {
        if who.revision == 0 {
            return Err(grpc::USER_EMPTY);
        }
        if who.revision < self.revision {
            return Err(grpc::AUTH_OLD_REVISION);
        }
        let user = self.user(who.name).ok_or(grpc::PERMISSION_DENIED)?;
        if user.has_role(ROOT) {
            return Ok(Caller { reach: None });
        }
        Ok(Caller { reach: Some(user.reach.get_or_init(|| self.reach(&user.record))) })
    }

    fn reach(&self, user: &authpb::User) -> Reach {
        let held = || {
            let roles = user.roles.iter().filter_map(|role| self.roles.get(role.as_str()));
            roles.flat_map(|role| &role.key_permission)
        };
        let merged = |other: permission::Type| {
            let counts = [permission::Type::Readwrite as i32, other as i32];
            let granted = held().filter(|granted| counts.contains(&granted.perm_type));
            Spans::merge(granted.map(|granted| (granted.key.clone(), granted.range_end.clone())))
        };
        Reach { read: merged(permission::Type::Read), write: merged(permission::Type::Write) }
    }
}

fn somebody(who: Who<'_>) -> Result<(), Status> {
    if who == Who::default() { Err(grpc::USER_EMPTY) } else { Ok(()) }
}

#[derive(Clone, Copy)]
enum Right {
    Read,
    Write,
}

/// A user whose rights hold now.
#[derive(Clone, Copy)]
struct Caller<'r> {
    /// `None`: everything.
    reach: Option<&'r Reach>,
}

impl Caller<'_> {
    fn may(self, right: Right, key: &[u8], range_end: &[u8]) -> Result<(), Status> {
        let Some(reach) = self.reach else { return Ok(()) };
        let spans = match right {
            Right::Read => &reach.read,
            Right::Write => &reach.write,
        };
        if spans.cover(key, range_end) { Ok(()) } else { Err(grpc::PERMISSION_DENIED) }
    }

    fn read(self, key: &[u8], range_end: &[u8]) -> Result<(), Status> {
        self.may(Right::Read, key, range_end)
    }

    fn write(self, key: &[u8], range_end: &[u8]) -> Result<(), Status> {
        self.may(Right::Write, key, range_end)
    }

    /// Whoever could not revoke a lease may not attach a key to it either.
    fn put(self, put: &api::etcdserverpb::PutRequest, contents: Stored<'_, '_>) -> Result<(), Failure> {
        self.write(&put.key, b"")?;
        if put.prev_kv {
            self.read(&put.key, b"")?;
        }
        if put.lease != 0 && self.reach.is_some() {
            for key in contents().lease_keys(put.lease)? {
                self.write(&key, b"")?;
            }
        }
        Ok(())
    }

    fn delete(self, delete: &api::etcdserverpb::DeleteRangeRequest) -> Result<(), Status> {
        self.write(&delete.key, &delete.range_end)?;
        if delete.prev_kv { self.read(&delete.key, &delete.range_end) } else { Ok(()) }
    }
}
