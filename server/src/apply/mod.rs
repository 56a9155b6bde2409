//! Runs the state machine (`state::apply`) for a server: sends its responses to the event loops, its changes to the
//! watchers, and its counts and times to the metrics.

mod host;
mod inspector;
mod log_writes;
mod machine;
mod notifier;
mod stopwatch;
mod ticket;

#[cfg(test)]
mod alarm_tests;
#[cfg(test)]
mod auth_tests;
#[cfg(test)]
mod checkpoint_tests;
#[cfg(test)]
mod etcd_entry_tests;
#[cfg(test)]
mod metrics_tests;
#[cfg(test)]
mod nested_txn_tests;
#[cfg(test)]
pub(crate) mod test_fixture;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod transcript;

pub use crate::deprecated::apply::*;
use engine::Change;

pub use machine::{Applier, FailStop, Parts};
pub use notifier::TaskNotifier;
pub use state::apply::Received;
pub(crate) use state::apply::{corruption_status, rejection};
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
