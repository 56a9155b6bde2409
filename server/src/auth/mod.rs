//! Authentication and authorization. Every request is authorized before its handler runs, and again when it is applied.
//!
//! ```text
//!   request ── Authorizer::admit ─┬─ authenticate   a token (simple or JWT), or a certificate's common name
//!                                 └─ authorize      against the published `AuthPolicy`
//!   entry   ── apply ─────────────── authorize      again, against the policy at that log index
//! ```
//!
//! An `Access` describes what a request needs. A user's permissions are merged from all roles (`key_ranges`). Changes
//! of users and roles go through the log (`changes`). A request that was admitted under an older policy is rejected
//! during apply, on all members alike, because its entry names the user and the auth revision.
//!
//! Nothing is checked while authentication is disabled.

mod authorizer;
mod jwt;
mod login_limiter;
mod passwords;
mod tokens;

pub(crate) use authorizer::{Authorizer, Caller, Credentials};
pub(crate) use login_limiter::{LoginDecision, LoginWaiter};
pub(crate) use passwords::{LoginRequest, check_password, without_password};
