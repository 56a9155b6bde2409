//! Runs the state machine (`state::apply`) for a server: encodes its results as responses for the event loops, sends its
//! changes to the watchers, and its counts and times to the metrics.

mod finisher;
mod handles;
mod host;
mod inspector;
mod machine;
mod prefetch;
mod request_times;
mod responses;
mod simple_response;
mod stopwatch;
mod ticket;

#[cfg(test)]
mod alarm_tests;
#[cfg(test)]
mod auth_tests;
#[cfg(test)]
mod checkpoint_tests;
#[cfg(test)]
mod compaction_tests;
#[cfg(test)]
mod determinism_tests;
#[cfg(test)]
mod etcd_entry_tests;
#[cfg(test)]
mod finisher_tests;
#[cfg(test)]
mod large_write_tests;
#[cfg(test)]
mod metrics_tests;
#[cfg(test)]
mod nested_txn_tests;
#[cfg(test)]
pub(crate) mod test_fixture;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod threshold_tests;
#[cfg(test)]
mod transcript;

pub(crate) use handles::{Dependencies, FailStop, Handles, TaskNotifier};
pub(crate) use host::ChangeSink;
pub(crate) use machine::Applier;
pub(crate) use prefetch::{fetch_write, uncached_write};
pub use responses::ResponseWriter;
pub(crate) use responses::{corruption_status, rejection};
pub(crate) use ticket::{InternalProposal, Ticket, Waiter};
