//! The deterministic part of a member: turns a log entry into a change of the store, a response and watch events.
//!
//! Given the same entries, two members end with the same bytes and the same responses. Apply reads the entry, the store
//! and the following local inputs, and no other flag:
//!
//! | input | affects |
//! |---|---|
//! | the ticket, which only the member whose client waits has | whether a response is built |
//! | `--max-learners` | only etcd's entries, and only the first time (`cluster/learner_limits.rs`) |
//! | `--election-timeout` | when a lease expires; the stored TTL only of etcd's entries (`lease/grant.rs`) |
//! | `--auth-token`, and whether the member has had a leader | tokens, which are not stored |
//! | the leadership | lease expiry and response headers |
//! | the clock, the quota, the releases of etcd members | metrics, logs and later proposals |
//!
//! Apply waits only to record `--max-learners` for an entry of etcd that adds a learner.
//!
//! # A batch
//!
//! ```text
//!   apply_proposal(put a) ─┐ for each entry: decode, check, write, add the response and the changes
//!   apply_proposal(txn b) ─┤ to the batch, advance the applied index
//!   ...                   ─┘
//!   publish_batch   ── 1. publish the store        reads now see the batch
//!                      2. post events to the hub   each loop receives them before step 3
//!                      3. send the responses       so a client can read its own write, and no progress
//!                                                  notification is ahead of an event
//!   run_maintenance ── one slice between batches (`crate::maintenance`)
//! ```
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
mod auth_log;
mod delete;
mod divergence;
mod errors;
mod inspector;
mod lease;
mod log_writes;
mod machine;
mod membership;
mod notifier;
mod put;
mod received_snapshot;
mod response_writer;
mod stopwatch;
mod ticket;
mod txn;
mod txn_responses;

#[cfg(test)]
mod checkpoint_tests;
#[cfg(test)]
mod etcd_entry_tests;
#[cfg(test)]
mod metrics_tests;
#[cfg(test)]
mod nested_txn_tests;
#[cfg(test)]
pub(crate) mod rig;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod transcript;

pub use crate::deprecated::apply::*;
use engine::Change;

pub(crate) use errors::rejection;
pub use machine::{Applier, FailStop, Parts};
pub use notifier::TaskNotifier;
pub use received_snapshot::Received;
pub(crate) use response_writer::corruption_status;
pub use ticket::{InternalProposal, Ticket, Waiter};

/// Receives the applied changes. In a server this is the watch hub.
pub trait EventSink: Send {
    /// Receives all changes of a batch, in revision order and never empty. Readers already see them; callers have no
    /// response yet. Changes left in the list are dropped.
    fn publish(&self, changes: &mut Vec<Change>);

    /// A snapshot has replaced the state, and readers already see it. The changes up to `revision` are in its history,
    /// and in no batch.
    fn installed(&self, revision: i64);

    /// A permission may have been revoked, so watchers must be authorized again.
    fn rights_changed(&self) {}
}
