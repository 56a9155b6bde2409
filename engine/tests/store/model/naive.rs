//! The naive model: all records in one list, which every query scans, in full or for one key.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use engine::{ChangeKind, KeyRange};

/// One change, as etcd would store it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Record {
    pub(crate) main: i64,
    pub(crate) sub: i64,
    pub(crate) key: Vec<u8>,
    pub(crate) kind: ChangeKind,
    pub(crate) create: i64,
    pub(crate) version: i64,
    pub(crate) value: Vec<u8>,
    pub(crate) lease: i64,
    /// The stored `mvccpb.KeyValue`.
    pub(crate) stored: Vec<u8>,
}

impl Record {
    fn is_tombstone(&self) -> bool {
        self.kind == ChangeKind::Delete
    }

    fn encode(&self) -> Vec<u8> {
        if self.is_tombstone() {
            return bytes_field(1, &self.key);
        }
        let mut out = bytes_field(1, &self.key);
        out.extend(number_field(2, self.create));
        out.extend(number_field(3, self.main));
        out.extend(number_field(4, self.version));
        out.extend(bytes_field(5, &self.value));
        out.extend(number_field(6, self.lease));
        out
    }

    /// The `KeyValue` of the watch event.
    pub(crate) fn event(&self) -> Cow<'_, [u8]> {
        if self.is_tombstone() {
            [&self.stored[..], &number_field(3, self.main)].concat().into()
        } else {
            Cow::Borrowed(&self.stored)
        }
    }
}

fn number(mut value: u64) -> Vec<u8> {
    let mut out = Vec::new();
    loop {
        let low = (value & 0x7f) as u8;
        value >>= 7;
        if value == 0 {
            out.push(low);
            return out;
        }
        out.push(low | 0x80);
    }
}

fn number_field(field: u8, value: i64) -> Vec<u8> {
    if value == 0 { Vec::new() } else { [vec![field << 3], number(value as u64)].concat() }
}

fn bytes_field(field: u8, bytes: &[u8]) -> Vec<u8> {
    if bytes.is_empty() {
        return Vec::new();
    }
    [vec![field << 3 | 2], number(bytes.len() as u64), bytes.to_vec()].concat()
}

/// The whole history, minus the records that [`Model::forget`] has dropped.
#[derive(Clone, Debug)]
pub(crate) struct Model {
    pub(crate) records: Vec<Record>,
    /// By key: the ascending indexes of its records.
    by_key: BTreeMap<Vec<u8>, Vec<usize>>,
    pub(crate) revision: i64,
    pub(crate) compact: i64,
    /// The revisions that have compacted the store, and whose changes cannot be read.
    pub(crate) direct_loads: BTreeSet<i64>,
}

impl Model {
    pub(crate) fn new() -> Model {
        Model {
            records: Vec::new(),
            by_key: BTreeMap::new(),
            revision: 1,
            compact: -1,
            direct_loads: BTreeSet::new(),
        }
    }

    /// The newest record of each key at or below a revision, tombstones included, in key order.
    fn newest(&self, at: i64) -> impl Iterator<Item = &Record> {
        self.by_key.values().filter_map(move |indexes| self.newest_of(indexes, at))
    }

    pub(crate) fn get(&self, key: &[u8], at: i64) -> Option<&Record> {
        self.newest_of(self.by_key.get(key)?, at).filter(|record| !record.is_tombstone())
    }

    /// The newest record of a key at or below a revision, including a tombstone.
    fn newest_of(&self, indexes: &[usize], at: i64) -> Option<&Record> {
        let is_visible = |index: &usize| self.records[*index].main <= at;
        let newer =
            if is_visible(indexes.last()?) { indexes.len() } else { indexes.partition_point(is_visible) };
        Some(&self.records[indexes[newer.checked_sub(1)?]])
    }

    /// Keeps the records for which `keep` is true, and rebuilds the index.
    pub(crate) fn retain(&mut self, keep: impl Fn(&Record) -> bool) {
        let mut count = 0..;
        let moved: Vec<_> =
            self.records.iter().map(|record| keep(record).then(|| count.next().unwrap())).collect();
        self.records.retain(keep);
        for indexes in self.by_key.values_mut() {
            *indexes = indexes.iter().filter_map(|index| moved[*index]).collect();
        }
    }

    /// Releases without a base also dropped the records that the compact revision itself had replaced.
    pub(crate) fn drop_replaced_at_compaction(&mut self) {
        let compact = self.compact;
        let newest = BTreeSet::from_iter(self.newest(compact).map(|record| (record.main, record.sub)));
        self.retain(|record| record.main != compact || newest.contains(&(record.main, record.sub)));
    }

    /// Returns to an earlier state.
    pub(crate) fn roll_back(&mut self, revision: i64, compact: i64) {
        (self.revision, self.compact) = (revision, compact);
        self.retain(|record| record.main <= revision);
        self.direct_loads.retain(|load| *load <= revision);
    }

    /// The records of the newest revision, which is `main`.
    pub(crate) fn records_of(&self, main: i64) -> &[Record] {
        &self.records[self.records.partition_point(|record| record.main < main)..]
    }

    /// Gives these records other sub revisions, which keep the order of each key's records.
    pub(crate) fn renumber(&mut self, main: i64, subs: &[i64]) {
        let renumbered = |(record, sub): (&Record, &i64)| Record { sub: *sub, ..record.clone() };
        let mut records = Vec::from_iter(self.records_of(main).iter().zip(subs).map(renumbered));
        records.sort_by_key(|record| record.sub);
        self.retain(|record| record.main < main);
        records.into_iter().for_each(|record| self.push(record));
    }

    fn push(&mut self, record: Record) {
        self.by_key.entry(record.key.clone()).or_default().push(self.records.len());
        self.records.push(record);
    }

    /// The oldest revision whose changes can be read after a compaction at `compact`.
    pub(crate) fn oldest_change(&self, compact: i64) -> i64 {
        compact.max(0) + i64::from(self.direct_loads.contains(&compact))
    }

    /// The put that the change of `key` at this revision has replaced or deleted.
    pub(crate) fn previous(&self, key: &[u8], revision: (i64, i64)) -> Option<&Record> {
        let mut records = self.by_key.get(key)?.iter().rev().map(|index| &self.records[*index]);
        records.find(|record| (record.main, record.sub) < revision).filter(|record| !record.is_tombstone())
    }

    /// Drops the records that no query at or above `compact` needs.
    pub(crate) fn forget(&mut self, compact: i64) {
        let kept: BTreeSet<(i64, i64)> =
            self.kept(compact, i64::MAX).into_iter().map(|record| (record.main, record.sub)).collect();
        self.retain(|record| record.main >= compact || kept.contains(&(record.main, record.sub)));
    }

    pub(crate) fn range(&self, range: &KeyRange, at: i64) -> Vec<&Record> {
        let keys = self.by_key.range(range.start.to_vec()..).take_while(|(key, _)| range.contains(key));
        keys.filter_map(|(_, indexes)| self.newest_of(indexes, at))
            .filter(|record| !record.is_tombstone())
            .collect()
    }

    pub(crate) fn lease_keys(&self, lease: i64, at: i64) -> Vec<&[u8]> {
        let alive = self.range(&KeyRange::all(), at).into_iter();
        alive.filter(|record| record.lease == lease).map(|record| &record.key[..]).collect()
    }

    /// Applies one change within the write of revision `main`; false for the deletion of a missing key.
    pub(crate) fn change(&mut self, main: i64, key: &[u8], put: Option<(&[u8], i64)>) -> bool {
        let sub = self.records.iter().rev().take_while(|record| record.main == main).count() as i64;
        let before = self.get(key, main).map(|record| (record.create, record.version));
        let mut record = match (put, before) {
            (None, None) => return false,
            (None, Some(_)) => Record {
                main,
                sub,
                key: key.to_vec(),
                kind: ChangeKind::Delete,
                create: 0,
                version: 0,
                value: Vec::new(),
                lease: 0,
                stored: Vec::new(),
            },
            (Some((value, lease)), before) => Record {
                main,
                sub,
                key: key.to_vec(),
                kind: ChangeKind::Put,
                create: before.map_or(main, |(create, _)| create),
                version: before.map_or(1, |(_, version)| version + 1),
                value: value.to_vec(),
                lease,
                stored: Vec::new(),
            },
        };
        record.stored = record.encode();
        self.push(record);
        self.revision = main;
        true
    }

    /// What a compaction at `compact` leaves of the history up to `revision`.
    pub(crate) fn kept(&self, compact: i64, revision: i64) -> Vec<&Record> {
        let newest: BTreeSet<_> = self.newest(compact).map(|record| (record.main, record.sub)).collect();
        let keeps = |record: &Record| {
            record.main > compact
                || (newest.contains(&(record.main, record.sub))
                    && (!record.is_tombstone() || record.main == compact))
        };
        self.records.iter().filter(|record| record.main <= revision && keeps(record)).collect()
    }

    /// etcd's `HashKV` as its source computes it, after the compaction has finished.
    pub(crate) fn hash_kv(&self, at: i64, compact: i64) -> u32 {
        self.hash(at, compact, |record| !record.is_tombstone())
    }

    /// The hash etcd computes while it compacts at `at`, when `compact` was the compact revision before.
    pub(crate) fn hash_at_compaction(&self, at: i64, compact: i64) -> u32 {
        self.hash(at, compact, |record| !record.is_tombstone() || record.main == at)
    }

    fn hash(&self, at: i64, compact: i64, keeps: impl Fn(&Record) -> bool) -> u32 {
        let keep: BTreeSet<(i64, i64)> =
            self.newest(at).filter(|record| keeps(record)).map(|record| (record.main, record.sub)).collect();
        let mut hash = crc32c::crc32c(b"key");
        for record in self.kept(compact, at) {
            if record.main <= compact && !keep.is_empty() && !keep.contains(&(record.main, record.sub)) {
                continue;
            }
            if record.main == compact && record.is_tombstone() {
                continue;
            }
            let mut key = [&record.main.to_be_bytes()[..], b"_", &record.sub.to_be_bytes()].concat();
            if record.is_tombstone() {
                key.push(b't');
            }
            hash = crc32c::crc32c_append(crc32c::crc32c_append(hash, &key), &record.stored);
        }
        hash
    }
}

#[test]
fn the_model_computes_the_hashes_etcd_publishes() {
    let mut model = Model::new();
    assert_eq!(model.hash_kv(1, -1), 1084519789);
    model.change(2, b"test-key", Some((b"test-value", 1)));
    assert_eq!(model.hash_kv(2, -1), 645561629);
}
