//! May this caller do that? One answer, for every request before its handler sees it, and again when it is applied.
//!
//! ```text
//!   a request ── Rights::admit ── who is it?     tokens (simple, jwt), or the name in a certificate
//!                             └── may they?      Rules::decide, on the published rules
//!   an entry  ── auth::decide ─── may they still?  the same, on the rules as the log has changed them so far
//! ```
//!
//! What a request is about to do is an [`Access`], and what a user may touch is merged from all of their roles (`ranges`).
//! Whatever changes users and roles goes through the log (`changes`). A request that was let in under rules which have
//! changed since is refused when it is applied, on every member alike: the log says who asked, and under which revision.
//!
//! While authentication is off none of this is looked at.

mod access;
mod authorizer;
mod changes;
mod jwt;
mod key_ranges;
mod login_limiter;
mod password_cache;
mod passwords;
mod policy;
#[cfg(test)]
mod policy_tests;
mod thread_pool;
mod tokens;

pub use crate::deprecated::auth::*;
pub use access::Access;
pub(crate) use authorizer::authorize;
pub use authorizer::{Authorizer, Caller, Credentials};
pub(crate) use changes::Change;
pub use jwt::KeyError;
pub(crate) use login_limiter::{LoginDecision, LoginWaiter};
pub(crate) use passwords::{LoginRequest, check_password};
pub use policy::AuthPolicy;
