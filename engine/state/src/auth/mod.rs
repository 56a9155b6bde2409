//! Users, roles and permissions: the replicated part of authentication.
//!
//! The [`AuthPolicy`] is a copy in memory of the stored users and roles. Apply changes both together (`changes.rs`),
//! and a restart loads the policy from the store. The server assigns tokens and computes password hashes; nothing here
//! does.

mod changes;
mod key_ranges;
mod password_cache;
mod policy;
#[cfg(test)]
mod policy_tests;

use api::etcdserverpb::alarm_request::AlarmAction;
use api::etcdserverpb::{AlarmRequest, DeleteRangeRequest, PutRequest, RangeRequest, WatchCreateRequest};
pub(crate) use changes::Change;
pub use changes::check_name;
use engine::Contents;
pub use password_cache::{LoginAttempt, PasswordCache};
pub use policy::{AuthPolicy, Principal, ROOT, User};

use crate::kv::{Failure, Header, Txn};

/// Authorizes an entry during apply, against the unpublished store.
pub fn authorize(
    policy: &AuthPolicy,
    header: Header<'_>,
    access: Access<'_>,
    contents: Contents<'_>,
) -> Result<(), Failure> {
    let principal = Principal { name: header.username, revision: header.auth_revision };
    policy.authorize(principal, access, &|| contents)
}

/// What a request accesses, which decides the permission that it needs.
#[derive(Clone, Copy, Debug)]
pub enum Access<'r> {
    /// Reads keys.
    Range(&'r RangeRequest),
    /// Watches keys.
    Watch(&'r WatchCreateRequest),
    /// Writes a key, and reads it if `prev_kv` is set.
    Put(&'r PutRequest),
    /// Deletes keys, and reads them if `prev_kv` is set.
    DeleteRange(&'r DeleteRangeRequest),
    /// All compares and all operations of both branches, at any depth.
    Txn(&'r Txn),
    /// Writes every key attached to a lease.
    Attached(i64),
    /// Like `Attached`, and needs authentication even if the lease has no keys.
    Lease(i64),
    /// Needs authentication, and reads the keys attached to a lease.
    LeaseKeys(i64),
    /// Like `LeaseKeys`, for every lease.
    AllLeases,
    /// Needs authentication.
    Identity,
    /// Needs the root role.
    Admin,
    /// Needs to be this user, or to have the root role.
    User(&'r str),
    /// Needs this role or the root role.
    Role(&'r str),
    /// Needs no token, but rejects an invalid one.
    Guest,
    /// Needs nothing.
    Open,
}

impl Access<'_> {
    /// Any authenticated user may list alarms.
    pub fn alarm(request: &AlarmRequest) -> Access<'_> {
        if request.action == AlarmAction::Get as i32 { Access::Identity } else { Access::Admin }
    }
}
