//! The console: a page below `/console/` that can only read. A member serves it, or `gravenctl console`.
//!
//! ```text
//!   GET  /console/...        Site: Host and Origin are checked --> a file of `page/`, compiled into the binary
//!   POST /console/api/NAME   Site: the same checks             --> one of a few RPCs, with the visitor's credentials
//! ```
//!
//! The crate also has the queries of the service `gravenpb.Keys`: [`search`], [`changes`] and `deletions`.
//! They know nothing of users. The member passes them the ranges that the caller may read, and runs them on its read
//! threads.

mod bounds;
mod budget;
mod changes;
mod decode;
mod deletions;
mod search;
mod site;
#[cfg(test)]
mod test_store;

pub use changes::{changes, check_changes, check_history, history};
pub use decode::{decode, decode_paced};
pub use deletions::{check_deletions, deletions};
pub use search::{check_search, search};
pub use site::{Site, UNKNOWN_HOST_ADVICE, security_headers};

/// Whether the key is one of Kubernetes' secrets, under any `--etcd-prefix` of the API server.
fn is_secret(key: &[u8]) -> bool {
    memchr::memmem::find(key, b"/secrets/").is_some()
}
