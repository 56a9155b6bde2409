//! Linearizability of reads, writes and txns.

use std::collections::{BTreeMap, BTreeSet};

use super::store::Store;
use super::{CheckResult, require};
use crate::history::{Call, EMPTY, History, LOCK, Op, Outcome, Response};

/// Checks every response against the log and against real time.
pub(super) fn responses(history: &History, store: &Store<'_>) -> CheckResult {
    for call in &history.calls {
        match &call.outcome {
            Outcome::Succeeded(response) => check_response(call, response, store)?,
            Outcome::Compacted => {
                let is_old = |revision| revision != 0 && history.may_be_compacted(revision, call.ended);
                let is_right =
                    matches!(call.request.then[..], [Op::Get { revision, .. }] if is_old(revision));
                require!(is_right, Consistent, "no compaction covers the revision that {call:?} reads");
            }
            Outcome::Rejected | Outcome::Unknown => {}
        }
    }
    Ok(())
}

fn check_response(call: &Call, response: &Response, store: &Store<'_>) -> CheckResult {
    let wrote = call.written().is_some();
    let read_revision = response.revision - i64::from(wrote);
    let (expected, changes) = store.execute(&call.request, read_revision);
    let logged = store.changes(response.revision);
    require!(
        response.revision <= store.newest(),
        Durable,
        "the log ends at {}, before {call:?}",
        store.newest()
    );
    require!(!wrote || changes == logged, Durable, "the log has {logged:?} instead of {call:?}");
    require!(
        *response == expected,
        Consistent,
        "m{} should have returned {expected:?}: {call:?}",
        call.member
    );
    let outdated = store.observed_at(read_revision + 1);
    let is_fresh = call.request.serializable || call.began <= outdated;
    require!(is_fresh, RealTime, "revision {} was known at {outdated:?}, before {call:?}", read_revision + 1);
    Ok(())
}

/// Checks that every revision was written by its own request.
pub(super) fn writers(history: &History, store: &Store<'_>) -> CheckResult {
    let mut claimed = BTreeSet::new();
    for response in history.calls.iter().filter_map(Call::written) {
        require!(
            claimed.insert(response.revision),
            Once,
            "two writes were given revision {}",
            response.revision
        );
    }
    let may_write = |call: &&Call| {
        call.request.then.iter().chain(&call.request.otherwise).any(|op| !matches!(op, Op::Get { .. }))
    };
    let open: Vec<_> = history
        .calls
        .iter()
        .filter(|call| matches!(call.outcome, Outcome::Unknown))
        .filter(may_write)
        .collect();
    let mut matching = Matching::default();
    for revision in (EMPTY + 1..=store.newest()).filter(|revision| !claimed.contains(revision)) {
        let changes = store.changes(revision);
        require!(!changes.is_empty(), Once, "revision {revision} changes nothing");
        let queues = matches!(changes, [only] if !only.deletes && only.kv.key.starts_with(LOCK.as_bytes()));
        if queues || store.lease_ended_by(revision).is_some() {
            continue;
        }
        let observed = store.observed_at(revision);
        let could_write =
            |call: &Call| call.began <= observed && store.execute(&call.request, revision - 1).1 == changes;
        matching.candidates.insert(revision, (0..open.len()).filter(|n| could_write(open[*n])).collect());
        let has_writer = matching.assign(revision, &mut BTreeSet::new());
        require!(has_writer, Once, "no request is left that could have made {changes:?}");
    }
    Ok(())
}

/// Assigns revisions to calls with an unknown outcome. Puts have unique values, but several deletes can have the same
/// effect.
#[derive(Default)]
struct Matching {
    candidates: BTreeMap<i64, Vec<usize>>,
    assigned: BTreeMap<usize, i64>,
}

impl Matching {
    /// Finds an unassigned call, or frees one by reassigning its revision (bipartite matching).
    fn assign(&mut self, revision: i64, tried: &mut BTreeSet<usize>) -> bool {
        for call in self.candidates[&revision].clone() {
            if tried.insert(call)
                && self.assigned.get(&call).copied().is_none_or(|other| self.assign(other, tried))
            {
                self.assigned.insert(call, revision);
                return true;
            }
        }
        false
    }
}
