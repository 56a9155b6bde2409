//! May this caller do that? One answer, for every request before its handler sees it, and again when it is applied.
//!
//! ```text
//!   a request ── Rights::admit ── who is it?     tokens (simple, jwt), or the name in a certificate
//!                             └── may they?      Rules::decide, on the published rules
//!   an entry  ── auth::decide ─── may they still?  the same, on the rules as the log has changed them so far
//! ```
//!
//! What a request is about to do is an [`Access`], and what a user may touch is merged from all of their roles (`spans`).
//! Whatever changes users and roles goes through the log (`changes`). A request that was let in under rules which have
//! changed since is refused when it is applied, on every member alike: the log says who asked, and under which revision.
//!
//! While authentication is off none of this is looked at.

mod access;
mod changes;
mod guesses;
mod jwt;
#[cfg(test)]
mod oracle;
mod passwords;
mod rights;
mod rules;
mod shortcut;
mod spans;
mod threads;
mod tokens;

pub use access::Access;
pub(crate) use changes::Change;
pub(crate) use guesses::{Turn, Waiting};
pub use jwt::KeyError;
pub(crate) use passwords::{Claim, check_password};
pub(crate) use rights::decide;
pub use rights::{Caller, Rights, Sender};
pub use rules::Rules;
