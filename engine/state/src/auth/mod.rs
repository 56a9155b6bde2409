//! Users, roles and permissions: the replicated part of authentication.
//!
//! The [`AuthPolicy`] is a copy in memory of the stored users and roles. Apply changes both together (`changes.rs`),
//! and a restart loads the policy from the store. The server assigns tokens and computes password hashes; nothing here
//! does.

mod access;
mod changes;
mod key_ranges;
mod login_attempt;
mod password_cache;
mod password_state;
mod policy;
#[cfg(test)]
mod policy_tests;

pub use access::Access;
pub(crate) use changes::Change;
pub use changes::{check_name, check_role_add};
use engine::Contents;
pub use login_attempt::LoginAttempt;
pub use password_cache::PasswordCache;
pub use policy::{AuthPolicy, Principal, ROOT, User};

use crate::kv::{Failure, Header};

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
