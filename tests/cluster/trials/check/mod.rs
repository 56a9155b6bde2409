//! Checks a history.
//!
//! Checking linearizability needs a search if the order of writes is unknown. Here responses carry revisions, and a
//! watcher has recorded the changes of each revision. That log is a witness, which is verified in turn: each revision
//! must be the effect of exactly one request on the previous state, each response must match the state at its revision,
//! and no client may have observed a later state before the request was sent. Then the order of revisions is a
//! linearization. Watches, leases, locks and the members' contents are checked against the same log.

mod calls;
mod contents;
#[cfg(test)]
mod example;
mod leases;
mod store;
#[cfg(test)]
mod tests;
mod watches;

use store::Store;

use crate::history::History;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rule {
    /// An acknowledged write is in the log, at its revision.
    Durable,
    /// A response matches the state at its revision.
    Consistent,
    /// A request sees every revision that any client had observed when it was sent.
    RealTime,
    /// Each revision comes from one request that was not rejected, and no request creates two.
    Once,
    /// A watcher receives only the events that it requested.
    Filtered,
    /// Events arrive in revision order.
    Ordered,
    /// No event arrives twice.
    Unique,
    /// The events of a revision arrive in one response.
    Atomic,
    /// No event is dropped or altered.
    Reliable,
    /// A watcher begins exactly at its start revision, unless that is compacted.
    Resumable,
    /// A progress notification follows all events up to its revision.
    Bookmarkable,
    /// `prev_kv` is the previous state of the key.
    Previous,
    /// An event is a creation if and only if the key did not exist.
    Creation,
    /// A lease lasts for its TTL after each keep-alive.
    LeaseLasts,
    /// An expired or revoked lease never returns.
    LeaseStaysDead,
    /// A lease without keep-alives expires.
    LeaseEnds,
    /// The lock is granted only to the oldest key.
    Exclusive,
    /// All members have the same data.
    Equal,
}

#[derive(Debug, thiserror::Error)]
#[error("VIOLATION of {rule:?}: {detail}")]
pub(crate) struct Violation {
    rule: Rule,
    detail: String,
}

type CheckResult = Result<(), Violation>;

macro_rules! require {
    ($condition:expr, $rule:ident, $($detail:tt)+) => {
        let condition: bool = $condition;
        if !condition {
            return Err(super::Violation { rule: super::Rule::$rule, detail: format!($($detail)+) });
        }
    };
}
use require;

/// The first violation that each checker finds.
pub(crate) fn violations(history: &History) -> Vec<Violation> {
    let store = Store::new(history);
    let checkers =
        [calls::responses, calls::writers, watches::check, leases::lifetimes, leases::locks, contents::check];
    checkers.iter().filter_map(|check| check(history, &store).err()).collect()
}
