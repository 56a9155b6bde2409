//! The deterministic part of a member: turns a log entry into a change of the store, typed results and watch events.
//!
//! Given the same entries, two members end with the same bytes and the same results. Apply reads the entry, the store
//! and the following local inputs, and no other flag:
//!
//! | input | affects |
//! |---|---|
//! | the caller, which only the member whose client waits has | whether results are reported |
//! | `--max-learners` | only etcd's entries, and only the first time (`cluster/changes.rs`) |
//! | `--election-timeout` | when a lease expires; the stored TTL only of etcd's entries (`lease/mod.rs`) |
//! | `--auth-token`, and whether the member has had a leader | tokens, which are not stored |
//! | the leadership | lease expiry |
//! | the clock, the quota, the releases of etcd members | metrics, logs and later proposals |
//!
//! Apply waits only to record `--max-learners` for an entry of etcd that adds a learner, and to move the changes of a
//! large batch to the database (`spills.rs`).
//!
//! # A batch
//!
//! ```text
//!   apply(put a)          ─┐ for each entry: decode, check, write, report the results, add the changes
//!   apply(txn b)          ─┤ to the batch, advance the applied index
//!   ...                   ─┘
//!   publish_batch   ── 1. publish the store        reads now see the batch
//!                      2. pass on the changes      the caller gives them to the watchers
//!   the caller      ── 3. sends the responses      last, so that a client can read its own write, and no progress
//!                                                  notification is ahead of an event
//!   run_maintenance ── one slice between batches (`crate::maintenance`)
//! ```
//!
//! Most entries are simple writes (`kv/simple_write.rs`). They are applied from slices of the entry, and their result is
//! a [`SimpleResult`]. Another thread may have looked up their keys before (`prepare_writes`); the engine validates
//! these cached positions, so no result depends on them. All other entries take the general path, which starts in
//! `machine/execute.rs`. It passes the results for keys to a [`Reporter`], and returns an [`ApplyResult`] or a rejection.
//!
//! # Crash safety
//!
//! The applied index advances with every entry, even if the request fails, and becomes durable in the same meta page as
//! the entry's effects. Entries after the newest checkpoint are replayed from the log, which is released only up to the
//! newest completed checkpoint.
//!
//! A failed request changes nothing, because all validation happens before the first write. After the first write only
//! corrupt storage can stop a request, and that stops the member.

mod alarm;
mod auth;
mod errors;
mod host;
mod inspect;
mod lease;
mod machine;
mod membership;
mod simple_write;
mod spills;
mod txn;

pub use auth::AuthApplier;
pub use errors::{ApplyError, InstallError};
pub use host::{ApplyResult, Host, Received, Reporter};
pub use inspect::{ProposalInspector, may_have_diverged};
pub use lease::stored as stored_leases;
pub use machine::{Caller, Parts, Published, StateMachine};
pub use simple_write::{SimpleResult, prepare_writes};
pub use spills::{MustStop, Overflow};
