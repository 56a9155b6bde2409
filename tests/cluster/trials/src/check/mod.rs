//! Judges a history.
//!
//! Deciding linearizability needs a search when the order of writes is unknown. Here answers carry revisions, and a
//! watcher has been told what each revision changed. That log is taken as a witness and not trusted: every revision must
//! be what exactly one request does to the state before it, every answer must be what its request finds at its
//! revision, and nobody may have heard of a later state before the request was sent. If so, the order of revisions is a
//! linearization. Watches, leases, locks and the members' contents are then held against the same log.

mod calls;
mod contents;
#[cfg(test)]
mod example;
mod leases;
mod store;
#[cfg(test)]
mod tests;
mod watches;

use crate::history::History;
use store::Store;

/// A promise to clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rule {
    /// An acknowledged write is in the log, at its revision.
    Durable,
    /// An answer is what the request finds at its revision.
    Consistent,
    /// A request sees all that anybody had heard of when it was sent.
    RealTime,
    /// Each revision is the work of one request that was not refused, and no request makes two.
    Once,
    /// A watcher gets only what it asked for.
    Filtered,
    /// Events come by revision.
    Ordered,
    /// No event comes twice.
    Unique,
    /// The events of a revision come in one response.
    Atomic,
    /// No event is left out or altered.
    Reliable,
    /// A watcher begins exactly at its revision, unless that is compacted.
    Resumable,
    /// A progress notification follows all events up to its revision.
    Bookmarkable,
    /// `prev_kv` is the key as it was.
    Previous,
    /// An event shows a creation exactly if the key did not exist.
    Creation,
    /// A lease lasts for its TTL after each renewal.
    LeaseLasts,
    /// A lease that has ended stays so.
    LeaseStaysDead,
    /// A lease that nobody renews ends.
    LeaseEnds,
    /// The lock is given only to the oldest key.
    Exclusive,
    /// All members hold the same.
    Equal,
}

#[derive(Debug, thiserror::Error)]
#[error("VIOLATION of {rule:?}: {detail}")]
pub(crate) struct Violation {
    rule: Rule,
    detail: String,
}

type Verdict = Result<(), Violation>;

macro_rules! require {
    ($holds:expr, $rule:ident, $($detail:tt)+) => {
        let holds: bool = $holds;
        if !holds {
            return Err(super::Violation { rule: super::Rule::$rule, detail: format!($($detail)+) });
        }
    };
}
use require;

/// The first violation that each checker finds.
pub(crate) fn violations(history: &History) -> Vec<Violation> {
    let store = Store::new(history);
    let checkers =
        [calls::answers, calls::authors, watches::check, leases::lives, leases::locks, contents::check];
    checkers.iter().filter_map(|check| check(history, &store).err()).collect()
}
