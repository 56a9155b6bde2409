//! A model of the store at every revision, built from the log.

use std::collections::BTreeMap;

use api::mvccpb::KeyValue;
use bytes::Bytes;

use crate::history::{Change, EMPTY, History, KeyRange, Op, Outcome, Request, Response, Timestamp};

pub(super) struct Store<'h> {
    log: &'h [Vec<Change>],
    versions: BTreeMap<Bytes, Vec<&'h Change>>,
    /// For each revision, when a client first observed it or a later one.
    observed: BTreeMap<i64, Timestamp>,
}

impl<'h> Store<'h> {
    pub(super) fn new(history: &'h History) -> Self {
        let mut versions = BTreeMap::<_, Vec<_>>::new();
        for change in history.log.iter().flatten() {
            versions.entry(change.kv.key.clone()).or_default().push(change);
        }
        let responses = history.calls.iter().filter_map(|call| match &call.outcome {
            Outcome::Succeeded(response) => Some((call.ended, response.revision)),
            _ => None,
        });
        let notifications = history.watches.iter().flat_map(|watch| &watch.notifications);
        let mut observations: Vec<_> =
            responses.chain(notifications.map(|(at, notification)| (*at, notification.next() - 1))).collect();
        observations.sort_unstable();
        let mut observed = BTreeMap::new();
        for (at, revision) in observations {
            if observed.last_key_value().is_none_or(|(newest, _)| revision > *newest) {
                observed.insert(revision, at);
            }
        }
        Self { log: &history.log, versions, observed }
    }

    pub(super) fn newest(&self) -> i64 {
        EMPTY + self.log.len() as i64
    }

    /// Empty for a revision outside the log.
    pub(super) fn changes(&self, revision: i64) -> &'h [Change] {
        usize::try_from(revision - EMPTY - 1).ok().and_then(|at| self.log.get(at)).map_or(&[], Vec::as_slice)
    }

    /// The time by which a revision is known to have existed.
    pub(super) fn observed_at(&self, revision: i64) -> Timestamp {
        self.observed.range(revision..).next().map_or(Timestamp::MAX, |(_, at)| *at)
    }

    pub(super) fn get(&self, key: &[u8], revision: i64) -> Option<&'h KeyValue> {
        as_of(self.versions.get(key)?, revision)
    }

    pub(super) fn range(&self, keys: &KeyRange, revision: i64) -> impl Iterator<Item = &'h KeyValue> {
        let keys = self.versions.range(keys.start()..).take_while(|(key, _)| keys.contains(key));
        keys.filter_map(move |(_, changes)| as_of(changes, revision))
    }

    /// The response and the changes of a request that is executed at revision `at`.
    pub(super) fn execute(&self, request: &Request, at: i64) -> (Response, Vec<Change>) {
        let modified = |key: &Bytes| self.get(key, at).map_or(0, |kv| kv.mod_revision);
        let succeeded = request.guard.as_ref().is_none_or(|(key, wanted)| modified(key) == *wanted);
        let mut changes = Vec::new();
        let found = request.branch(succeeded).iter().map(|op| self.operate(op, at, &mut changes)).collect();
        (Response { revision: at + i64::from(!changes.is_empty()), succeeded, found }, changes)
    }

    fn operate(&self, op: &Op, at: i64, changes: &mut Vec<Change>) -> Vec<KeyValue> {
        match op {
            Op::Get { keys, revision, limit } => {
                let all = self.range(keys, if *revision == 0 { at } else { *revision });
                all.take(if *limit == 0 { usize::MAX } else { *limit }).cloned().collect()
            }
            Op::Put { key, value, lease } => {
                let old = self.get(key, at);
                changes.push(Change::put(KeyValue {
                    key: key.clone(),
                    value: value.clone(),
                    lease: *lease,
                    create_revision: old.map_or(at + 1, |old| old.create_revision),
                    mod_revision: at + 1,
                    version: old.map_or(1, |old| old.version + 1),
                }));
                old.into_iter().cloned().collect()
            }
            Op::Delete(keys) => {
                changes.extend(self.range(keys, at).map(|old| Change::delete(old.key.clone(), at + 1)));
                self.range(keys, at).cloned().collect()
            }
        }
    }

    /// The lease whose end explains this revision: it deletes all keys of that lease and nothing else.
    pub(super) fn lease_ended_by(&self, revision: i64) -> Option<i64> {
        let changes = self.changes(revision);
        let first = changes.first().filter(|first| first.deletes)?;
        let lease = self.get(&first.kv.key, revision - 1).filter(|kv| kv.lease != 0)?.lease;
        let keys = self.range(&KeyRange::ALL, revision - 1).filter(|kv| kv.lease == lease);
        keys.map(|kv| Change::delete(kv.key.clone(), revision)).eq(changes.iter().cloned()).then_some(lease)
    }
}

fn as_of<'h>(changes: &[&'h Change], revision: i64) -> Option<&'h KeyValue> {
    let last = changes[..changes.partition_point(|change| change.kv.mod_revision <= revision)].last()?;
    (!last.deletes).then_some(&last.kv)
}
