//! The model: a whole copy of the keys for every revision.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Bound, RangeBounds as _};
use std::rc::Rc;

use graven::{Entry, KeyRange, LeaseId};

pub(super) type Key = Vec<u8>;

/// The lease of a put with a TTL, until the store has given it an id.
pub(super) fn new_lease() -> LeaseId {
    LeaseId::new(-8).unwrap()
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Record {
    pub(super) value: Rc<[u8]>,
    pub(super) create_revision: i64,
    pub(super) mod_revision: i64,
    pub(super) version: i64,
    pub(super) lease: Option<LeaseId>,
}

impl Record {
    pub(super) fn of(entry: Entry<'_, impl Into<Vec<u8>>>) -> Record {
        let Entry { value, create_revision, mod_revision, version, lease, .. } = entry;
        Record { value: value.into().into(), create_revision, mod_revision, version, lease }
    }
}

#[derive(Clone, Debug)]
pub(super) enum Range {
    Key(Key),
    Prefix(Key),
    Bounds(Bound<Key>, Bound<Key>),
}

impl Range {
    pub(super) const ALL: Range = Range::Bounds(Bound::Unbounded, Bound::Unbounded);

    pub(super) fn contains(&self, key: &Key) -> bool {
        match self {
            Range::Key(only) => key == only,
            Range::Prefix(prefix) => key.starts_with(prefix),
            Range::Bounds(start, end) => (start.clone(), end.clone()).contains(key),
        }
    }

    /// What an iterator has left after `seek` or `seek_back`.
    pub(super) fn after_seek(&self, key: &Key, is_backward: bool) -> Range {
        let (mut start, mut end) = match self.clone() {
            Range::Key(key) => (Bound::Included(key.clone()), Bound::Included(key)),
            Range::Prefix(prefix) => {
                let last = prefix.iter().rposition(|byte| *byte != u8::MAX);
                let above = last.map(|last| [&prefix[..last], &[prefix[last] + 1]].concat());
                (Bound::Included(prefix), above.map_or(Bound::Unbounded, Bound::Excluded))
            }
            Range::Bounds(start, end) => (start, end),
        };
        if is_backward && (Bound::Unbounded, end.clone()).contains(key) {
            end = Bound::Included(key.clone());
        } else if !is_backward && (start.clone(), Bound::Unbounded).contains(key) {
            start = Bound::Included(key.clone());
        }
        Range::Bounds(start, end)
    }

    pub(super) fn real(&self) -> KeyRange {
        match self.clone() {
            Range::Key(key) => KeyRange::key(key),
            Range::Prefix(prefix) => KeyRange::prefix(prefix),
            Range::Bounds(start, end) => (start, end).into(),
        }
    }
}

#[derive(Clone, Debug)]
pub(super) enum Write {
    Put(Key, Rc<[u8]>, Option<LeaseId>),
    Delete(Range),
}

impl Write {
    pub(super) fn changes(&self, key: &Key) -> bool {
        match self {
            Write::Put(written, ..) => written == key,
            Write::Delete(range) => range.contains(key),
        }
    }
}

/// A key, and its records before and after a revision.
pub(super) type Change = (Key, Option<Record>, Option<Record>);

pub(super) struct Model {
    states: Vec<BTreeMap<Key, Record>>,
    /// Those of the states. A restore leaves a gap.
    revisions: Vec<i64>,
    pub(super) oldest: i64,
    /// The revision of the last compaction by a call, which overtakes watchers.
    pub(super) compacted_by_call: i64,
    pub(super) leases: BTreeSet<LeaseId>,
    /// The leases of puts with a TTL, which end when they have no key.
    pub(super) key_leases: BTreeSet<LeaseId>,
}

impl Model {
    pub(super) fn new() -> Model {
        Model {
            states: vec![BTreeMap::new()],
            revisions: vec![1],
            oldest: 1,
            compacted_by_call: 1,
            leases: BTreeSet::new(),
            key_leases: BTreeSet::new(),
        }
    }

    pub(super) fn revision(&self) -> i64 {
        *self.revisions.last().unwrap()
    }

    /// The number that a revision would have without the gaps.
    pub(super) fn ordinal(&self, revision: i64) -> i64 {
        self.revisions.binary_search(&revision).unwrap() as i64 + 1
    }

    /// The inverse of [`Model::ordinal`], which continues before the first revision and after the last.
    pub(super) fn of_ordinal(&self, ordinal: i64) -> i64 {
        let nearest = ordinal.clamp(1, self.revisions.len() as i64);
        self.revisions[nearest as usize - 1] + ordinal - nearest
    }

    pub(super) fn is_lost(&self, revision: i64) -> bool {
        (1..self.revision()).contains(&revision) && self.revisions.binary_search(&revision).is_err()
    }

    pub(super) fn restored_at(&mut self, revision: i64) {
        assert!(revision > self.revision() + 1);
        self.states.push(self.now().clone());
        self.revisions.push(revision);
    }

    pub(super) fn at(&self, revision: i64) -> &BTreeMap<Key, Record> {
        &self.states[self.ordinal(revision) as usize - 1]
    }

    pub(super) fn now(&self) -> &BTreeMap<Key, Record> {
        self.at(self.revision())
    }

    pub(super) fn range(&self, range: &Range, revision: i64) -> Vec<(Key, Record)> {
        let found = self.at(revision).iter().filter(|(key, _)| range.contains(key));
        found.map(|(key, record)| (key.clone(), record.clone())).collect()
    }

    /// Returns the revision after the writes, or `None` if a put that takes effect has an unknown lease.
    pub(super) fn write(&mut self, writes: &[Write]) -> Option<i64> {
        let revision = self.revision() + 1;
        let mut next = self.now().clone();
        for write in writes {
            match write.clone() {
                Write::Put(key, value, lease) => {
                    let before = self.now().get(&key);
                    let create_revision = before.map_or(revision, |record| record.create_revision);
                    let version = before.map_or(1, |record| record.version + 1);
                    next.insert(
                        key,
                        Record { value, create_revision, mod_revision: revision, version, lease },
                    );
                }
                Write::Delete(range) => next.retain(|key, _| !range.contains(key)),
            }
        }
        if next.values().filter_map(|record| record.lease).any(|lease| !self.leases.contains(&lease)) {
            return None;
        }
        let attached: BTreeSet<_> = next.values().filter_map(|record| record.lease).collect();
        self.leases.retain(|lease| attached.contains(lease) || !self.key_leases.contains(lease));
        if next != *self.now() {
            self.states.push(next);
            self.revisions.push(revision);
        }
        Some(self.revision())
    }

    pub(super) fn lease_keys(&self, lease: LeaseId) -> Vec<Key> {
        self.now()
            .iter()
            .filter(|(_, record)| record.lease == Some(lease))
            .map(|(key, _)| key.clone())
            .collect()
    }

    /// The first revision after `after` that changes the range, and its changes in key order.
    pub(super) fn next_changes(&self, range: &Range, after: i64) -> Option<(i64, Vec<Change>)> {
        self.revisions.windows(2).filter(|pair| pair[1] > after).find_map(|pair| {
            let revision = pair[1];
            let old = self.at(pair[0]);
            let new = self.at(revision);
            let keys: BTreeSet<_> = old.keys().chain(new.keys()).filter(|key| range.contains(key)).collect();
            let changes =
                keys.into_iter().map(|key| (key.clone(), old.get(key).cloned(), new.get(key).cloned()));
            let changes: Vec<_> = changes.filter(|(_, old, new)| old != new).collect();
            (!changes.is_empty()).then_some((revision, changes))
        })
    }
}
