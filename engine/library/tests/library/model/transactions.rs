//! Transactions that stay open while the model makes other calls, including compactions.

mod exclusive;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Bound, RangeBounds as _};
use std::rc::Rc;

use base::mutants::{ExclusiveFault, TransactionFault};
use graven::{Error, Keyspace, Store, Transaction};
use rand::RngExt as _;
use rand::seq::IteratorRandom as _;

use super::keyspaces::prefixed;
use super::naive::{Key, Model, Range, Write, new_lease};
use super::{TTL, Test};

pub(super) struct Open {
    real: Transaction,
    began: i64,
    /// The keys at the beginning, with the own writes.
    contents: BTreeMap<Key, Rc<[u8]>>,
    writes: Vec<Write>,
    /// Each read covers the keys that are in both ranges.
    reads: Vec<[Range; 2]>,
    /// An empty range has no keys to delete, so deleting it is no write.
    has_writes: bool,
    /// The ranges that it has counted, with the store's keys.
    counted: Vec<Range>,
    /// For the feed.
    acknowledged: Option<i64>,
}

/// What an open transaction has written, apart from its handle, which an iterator may borrow meanwhile.
struct Written<'t> {
    contents: &'t mut BTreeMap<Key, Rc<[u8]>>,
    writes: &'t mut Vec<Write>,
    has_writes: &'t mut bool,
}

impl Written<'_> {
    fn add(&mut self, write: Write) {
        match &write {
            Write::Put(key, value, _) => _ = self.contents.insert(key.clone(), value.clone()),
            Write::Delete(range) => self.contents.retain(|key, _| !range.contains(key)),
        }
        let without_keys = [("b".."a").into(), (..="").into()];
        *self.has_writes |= !matches!(&write, Write::Delete(range) if without_keys.contains(&range.real()));
        self.writes.push(write);
    }
}

impl Open {
    fn new(real: Transaction, model: &Model) -> Open {
        let contents = model.now().iter().map(|(key, record)| (key.clone(), record.value.clone())).collect();
        let (writes, reads, counted) = Default::default();
        Open {
            real,
            began: model.revision(),
            contents,
            writes,
            reads,
            has_writes: false,
            counted,
            acknowledged: None,
        }
    }

    fn write(&mut self, write: Write) {
        write_to(&mut self.real, &write);
        self.note(write);
    }

    /// For a write that the real transaction has made.
    fn note(&mut self, write: Write) {
        let Open { contents, writes, has_writes, .. } = self;
        Written { contents, writes, has_writes }.add(write);
        for range in &self.counted {
            assert_eq!(self.real.count(range.real()), Ok(self.count(range)), "{range:?}");
        }
    }

    fn count(&self, range: &Range) -> u64 {
        self.contents.keys().filter(|key| range.contains(key)).count() as u64
    }
}

pub(super) fn write_to(txn: &mut Transaction, write: &Write) {
    try_write_to(txn, write).unwrap();
}

pub(super) fn try_write_to(txn: &mut Transaction, write: &Write) -> graven::Result<()> {
    match write {
        Write::Put(key, value, None) => txn.put(key, value),
        Write::Put(key, value, Some(lease)) if *lease == new_lease() => txn.put_with_ttl(key, value, TTL),
        Write::Put(key, value, Some(lease)) => txn.put_with_lease(key, value, *lease),
        Write::Delete(Range::Key(key)) => txn.delete(key),
        Write::Delete(range) => txn.delete_range(range.real()),
    }
}

fn write_to_keyspace(txn: &Transaction, keyspace: &Keyspace, write: &Write) {
    let mut within = txn.keyspace(keyspace);
    let written = match write {
        Write::Put(key, value, None) => within.put(key, value),
        Write::Put(key, value, Some(lease)) => within.put_with_lease(key, value, *lease),
        Write::Delete(Range::Key(key)) => within.delete(key),
        Write::Delete(range) => within.delete_range(range.real()),
    };
    written.unwrap();
}

/// The keys that an iterator has read from one side once it has returned `key`.
fn reached(key: Option<Key>, is_backward: bool) -> Range {
    match key {
        None => Range::ALL,
        Some(key) if is_backward => Range::Bounds(Bound::Included(key), Bound::Unbounded),
        Some(key) => Range::Bounds(Bound::Unbounded, Bound::Included(key)),
    }
}

impl Test<'_> {
    pub(super) fn use_transaction(&mut self, store: &Store) {
        if self.transactions.len() < 2 {
            self.transactions.push(Open::new(store.begin().unwrap(), &self.model));
        }
        let mut txn = self.transactions.swap_remove(self.inputs.0.random_range(0..self.transactions.len()));
        for _ in 0..self.inputs.0.random_range(1..5) {
            self.step_in(store, &mut txn);
        }
        match self.inputs.0.random_range(0..20) {
            0 => drop(txn),
            1..10 => self.commit(store, txn),
            _ => self.transactions.push(txn),
        }
    }

    fn step_in(&mut self, store: &Store, txn: &mut Open) {
        let keyspace = self.keyspace(store);
        match self.inputs.0.random_range(0..28) {
            0..6 => self.get_in(txn),
            6..12 => self.scan_in(txn, keyspace.as_ref()),
            12 | 13 => self.count_in(txn, keyspace.as_ref()),
            14 => self.pop_in(txn),
            _ => self.write_in(txn, keyspace.as_ref()),
        }
    }

    fn get_in(&mut self, txn: &mut Open) {
        let existing = txn.contents.keys().choose(&mut self.inputs.0).cloned();
        let key =
            existing.filter(|_| self.inputs.0.random_bool(0.4)).unwrap_or_else(|| self.inputs.key_or_empty());
        let value = txn.contents.get(&key).cloned();
        let lease = match txn.writes.iter().rfind(|write| write.changes(&key)) {
            Some(Write::Put(_, _, lease)) => *lease,
            Some(Write::Delete(_)) => None,
            None => {
                txn.reads.push([Range::Key(key.clone()), Range::ALL]);
                self.model.at(txn.began).get(&key).and_then(|record| record.lease)
            }
        };
        match self.inputs.0.random_range(0..6) {
            0 => assert_eq!(txn.real.contains(&key), Ok(value.is_some())),
            1 if lease != Some(new_lease()) => {
                let entry = txn.real.entry(&key).unwrap().map(|entry| (entry.value.into(), entry.lease));
                assert_eq!(entry, value.map(|value| (value, lease)));
            }
            2 if !key.is_empty() => {
                txn.real.put_keeping_lease(&key, "kept").unwrap();
                txn.note(Write::Put(key, b"kept"[..].into(), lease));
            }
            _ => assert_eq!(txn.real.get(&key).unwrap().as_deref(), value.as_deref()),
        }
    }

    /// Takes keys from one end of a range, each with a new iterator, as from a queue.
    fn pop_in(&mut self, txn: &mut Open) {
        let range = self.inputs.range();
        let is_backward = self.inputs.0.random();
        for _ in 0..self.inputs.0.random_range(1..8) {
            let mut found = txn.real.keys(range.real());
            let mut expected = txn.contents.keys().filter(|key| range.contains(key));
            let (found, key) = match is_backward {
                true => (found.next_back(), expected.next_back().cloned()),
                false => (found.next(), expected.next().cloned()),
            };
            assert_eq!(found.map(Result::unwrap), key, "{range:?}");
            txn.reads.push([range.clone(), reached(key.clone(), is_backward)]);
            let Some(key) = key else { return };
            txn.write(Write::Delete(Range::Key(key)));
        }
    }

    fn count_in(&mut self, txn: &mut Open, keyspace: Option<&Keyspace>) {
        let range = self.inputs.range();
        let (count, range) = match keyspace {
            Some(keyspace) => (txn.real.keyspace(keyspace).count(range.real()), range.prefixed()),
            None => (txn.real.count(range.real()), range),
        };
        assert_eq!(count, Ok(txn.count(&range)), "{range:?}");
        txn.counted.push(range);
    }

    /// A keyspace can write while the iterator is open, which must then see that in the rest of its range.
    fn scan_in(&mut self, txn: &mut Open, keyspace: Option<&Keyspace>) {
        let Open { real, contents, writes, has_writes, reads, .. } = txn;
        let mut written = Written { contents, writes, has_writes };
        let range = self.inputs.range();
        let within = keyspace.map(|keyspace| real.keyspace(keyspace));
        let (mut found, whole) = match &within {
            Some(within) => (within.range(range.real()), range.prefixed()),
            None => (real.range(range.real()), range),
        };
        let mut range = whole.clone();
        // The part that neither side has reached.
        let mut rest = Some((Bound::<Key>::Unbounded, Bound::<Key>::Unbounded));
        let backward = [0.0, 0.5, 1.0][self.inputs.0.random_range(0..3)];
        let keys = written.contents.keys().filter(|key| range.contains(key)).count();
        for _ in 0..[1, 3, keys + 2][self.inputs.0.random_range(0..3)] {
            if let Some(keyspace) = keyspace.filter(|_| self.inputs.0.random_ratio(1, 4)) {
                let write = self.inputs.write(&self.model);
                write_to_keyspace(real, keyspace, &write);
                written.add(write.prefixed());
            }

            let is_backward = self.inputs.0.random_bool(backward);
            if self.inputs.0.random_ratio(1, 8) {
                let key = self.inputs.key_or_empty();
                if is_backward {
                    found.seek_back(&key)
                } else {
                    found.seek(&key)
                }
                range = whole.after_seek(&if keyspace.is_some() { prefixed(&key) } else { key }, is_backward);
                rest = Some((Bound::Unbounded, Bound::Unbounded));
            }
            let is_left =
                |key: &Key| range.contains(key) && rest.as_ref().is_some_and(|rest| rest.contains(key));
            let mut expected = written.contents.iter().filter(|(key, _)| is_left(key));
            let (found, wanted) = match is_backward {
                true => (found.next_back(), expected.next_back()),
                false => (found.next(), expected.next()),
            };
            let wanted = wanted.map(|(key, value)| (key.clone(), value.to_vec()));
            let in_store =
                |(key, value): (Key, _)| (if keyspace.is_some() { prefixed(&key) } else { key }, value);
            assert_eq!(found.map(Result::unwrap).map(in_store), wanted, "{range:?}");

            let key = wanted.map(|(key, _)| key);
            rest = rest.zip(key.clone()).map(|((start, end), key)| match is_backward {
                true => (start, Bound::Excluded(key)),
                false => (Bound::Excluded(key), end),
            });
            reads.push([range.clone(), reached(key, is_backward)]);
        }
    }

    fn write_in(&mut self, txn: &mut Open, keyspace: Option<&Keyspace>) {
        let write = self.inputs.write(&self.model);
        match keyspace {
            Some(keyspace) => {
                write_to_keyspace(&txn.real, keyspace, &write);
                txn.note(write.prefixed());
            }
            None => txn.write(write),
        }
    }

    fn commit(&mut self, store: &Store, txn: Open) {
        let read_at = |revision| {
            let is_read =
                |key: &Key| txn.reads.iter().any(|ranges| ranges.iter().all(|range| range.contains(key)));
            self.model.at(revision).iter().filter(|(key, _)| is_read(key)).collect::<Vec<_>>()
        };
        // A count must have a conflict if it would differ, and may have one if its range has other keys.
        let counts_at = |revision| {
            let mut keys = BTreeSet::from_iter(self.model.at(revision).keys());
            for write in &txn.writes {
                match write {
                    Write::Put(key, ..) => _ = keys.insert(key),
                    Write::Delete(range) => keys.retain(|key| !range.contains(key)),
                }
            }
            let count = |range: &Range| keys.iter().filter(|key| range.contains(key)).count();
            Vec::from_iter(txn.counted.iter().map(count))
        };
        let has_other_count = counts_at(txn.began) != counts_at(self.model.revision());
        let counted_at = |revision| {
            let is_counted = |key: &&Key| txn.counted.iter().any(|range| range.contains(key));
            Vec::from_iter(self.model.at(revision).keys().filter(is_counted))
        };
        let has_other_keys = counted_at(txn.began) != counted_at(self.model.revision());
        let are_reads_unchanged = read_at(txn.began) == read_at(self.model.revision());

        let result = txn.real.commit();
        let is_unchanged =
            are_reads_unchanged && !has_other_count && !(has_other_keys && result == Err(Error::Conflict));
        let is_compacted = self.model.oldest > txn.began;
        let expected = if !txn.has_writes {
            Ok(txn.began)
        } else if is_unchanged {
            self.outcomes.insert(if is_compacted { "commit after a compaction" } else { "commit" });
            self.apply_transaction(store, &txn.writes, txn.acknowledged)
        } else {
            self.outcomes.insert(if is_compacted { "conflict after a compaction" } else { "conflict" });
            Err(Error::Conflict)
        };
        assert_eq!(result, expected);
    }
}

/// The first two seeds find them all, and pass without a fault at both sizes.
#[test]
fn the_model_finds_planted_faults() {
    let in_any_transaction = [
        TransactionFault::ReadsOwnDeletedRange,
        TransactionFault::IgnoresCreatedKey,
        TransactionFault::IgnoresPutInRange,
        TransactionFault::IgnoresDeletionInRange,
        TransactionFault::ForgetsEndOfRange,
        TransactionFault::ForgetsBackwardRange,
        TransactionFault::ReturnsPendingRead,
        TransactionFault::IgnoresEndOfLease,
    ];
    let is_found = || {
        let fails =
            |seed| std::panic::catch_unwind(|| super::run_seed(seed, &mut Default::default())).is_err();
        super::DEFAULT_SEEDS.into_iter().any(fails)
    };
    for fault in in_any_transaction {
        fault.plant();
        assert!(is_found(), "{fault:?} was not found");
    }
    for fault in [ExclusiveFault::PrefersOlderFile, ExclusiveFault::KeepsFileKeyInRange] {
        fault.plant();
        assert!(is_found(), "{fault:?} was not found");
    }
    ExclusiveFault::clear();
}
