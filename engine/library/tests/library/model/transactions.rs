//! Transactions that stay open while the model makes other calls, including compactions.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound;
use std::rc::Rc;

use base::mutants::{ExclusiveFault, TransactionFault};
use graven::{Error, Keyspace, Store, Transaction};
use rand::RngExt as _;
use rand::seq::IteratorRandom as _;

use super::Test;
use super::keyspaces::prefixed;
use super::naive::{Key, Model, Range, Write};
use crate::setup::with_effects;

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
}

const ALL: Range = Range::Bounds(Bound::Unbounded, Bound::Unbounded);

impl Open {
    fn new(real: Transaction, model: &Model) -> Open {
        let contents = model.now().iter().map(|(key, record)| (key.clone(), record.value.clone())).collect();
        let (writes, reads, counted) = Default::default();
        Open { real, began: model.revision(), contents, writes, reads, has_writes: false, counted }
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
        Write::Put(key, value, Some(lease)) => txn.put_with_lease(key, value, *lease),
        Write::Delete(Range::Key(key)) => txn.delete(key),
        Write::Delete(range) => txn.delete_range(range.real()),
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
            1..10 => self.commit(txn),
            _ => self.transactions.push(txn),
        }
    }

    /// Runs a whole transaction that is exclusive, or a closure that may become so.
    pub(super) fn use_exclusive(&mut self, store: &Store) {
        let commits = self.inputs.0.random_ratio(5, 6);
        if self.inputs.0.random() {
            let txn = self.fill_exclusive(store, store.begin_exclusive().unwrap());
            if commits {
                self.commit(txn);
            }
            return;
        }
        let mut writes = Vec::new();
        let result = store.transaction(with_effects(|real| {
            // The model's steps need to own the transaction.
            let txn = self.fill_exclusive(store, std::mem::replace(real, store.begin()?));
            *real = txn.real;
            writes = txn.writes;
            if commits { Ok(()) } else { Err(Error::Closed) }
        }));
        assert_eq!(result, if commits { self.apply(&writes).map(drop) } else { Err(Error::Closed) });
    }

    /// Readers and watchers must see nothing of it meanwhile.
    fn fill_exclusive(&mut self, store: &Store, real: Transaction) -> Open {
        let mut txn = Open::new(real, &self.model);
        for _ in 0..self.inputs.0.random_range(1..60) {
            match self.inputs.0.random_range(0..30) {
                0 => self.check_state(store),
                1 => self.open_view(store),
                2 => self.receive(),
                _ => self.step_in(store, &mut txn),
            }
        }
        // An unknown lease would make most long transactions fail.
        for write in txn.writes.clone() {
            if let Write::Put(key, _, Some(lease)) = write
                && !self.model.leases.contains(&lease)
                && self.inputs.0.random_ratio(9, 10)
            {
                let deletion = Write::Delete(Range::Key(key));
                write_to(&mut txn.real, &deletion);
                txn.writes.push(deletion);
            }
        }
        txn
    }

    fn step_in(&mut self, store: &Store, txn: &mut Open) {
        let keyspace = self.keyspace(store);
        match self.inputs.0.random_range(0..13) {
            0..3 => self.get_in(txn),
            3..6 => self.scan_in(txn, keyspace.as_ref()),
            6 => self.count_in(txn, keyspace.as_ref()),
            _ => self.write_in(txn, keyspace.as_ref()),
        }
    }

    fn get_in(&mut self, txn: &mut Open) {
        let existing = self.model.at(txn.began).keys().choose(&mut self.inputs.0).cloned();
        let key =
            existing.filter(|_| self.inputs.0.random_bool(0.4)).unwrap_or_else(|| self.inputs.key_or_empty());
        assert_eq!(txn.real.get(&key).unwrap().as_deref(), txn.contents.get(&key).map(|value| &**value));
        let is_own = txn.writes.iter().any(|write| match write {
            Write::Put(written, ..) => *written == key,
            Write::Delete(range) => range.contains(&key),
        });
        if !is_own {
            txn.reads.push([Range::Key(key), ALL]);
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

    fn scan_in(&mut self, txn: &mut Open, keyspace: Option<&Keyspace>) {
        let range = self.inputs.range();
        let within = keyspace.map(|keyspace| txn.real.keyspace(keyspace));
        let (mut found, range) = match &within {
            Some(within) => (within.range(range.real()), range.prefixed()),
            None => (txn.real.range(range.real()), range),
        };
        let pairs = txn.contents.iter().filter(|(key, _)| range.contains(key));
        let mut expected: VecDeque<_> = pairs.map(|(key, value)| (key.clone(), value.to_vec())).collect();
        let backward = [0.0, 0.5, 1.0][self.inputs.0.random_range(0..3)];
        for _ in 0..[1, 3, expected.len() + 2][self.inputs.0.random_range(0..3)] {
            let is_backward = self.inputs.0.random_bool(backward);
            let (found, wanted) = match is_backward {
                true => (found.next_back(), expected.pop_back()),
                false => (found.next(), expected.pop_front()),
            };
            let in_store =
                |(key, value): (Key, _)| (if keyspace.is_some() { prefixed(&key) } else { key }, value);
            assert_eq!(found.map(Result::unwrap).map(in_store), wanted, "{range:?}");
            let reached = match wanted {
                None => ALL,
                Some((key, _)) if is_backward => Range::Bounds(Bound::Included(key), Bound::Unbounded),
                Some((key, _)) => Range::Bounds(Bound::Unbounded, Bound::Included(key)),
            };
            txn.reads.push([range.clone(), reached]);
        }
    }

    fn write_in(&mut self, txn: &mut Open, keyspace: Option<&Keyspace>) {
        let mut write = self.inputs.write(&self.model);
        if let Some(keyspace) = keyspace {
            let mut within = txn.real.keyspace(keyspace);
            match &write {
                Write::Put(key, value, None) => within.put(key, value),
                Write::Put(key, value, Some(lease)) => within.put_with_lease(key, value, *lease),
                Write::Delete(Range::Key(key)) => within.delete(key),
                Write::Delete(range) => within.delete_range(range.real()),
            }
            .unwrap();
            write = write.prefixed();
        } else {
            write_to(&mut txn.real, &write);
        }
        match &write {
            Write::Put(key, value, _) => _ = txn.contents.insert(key.clone(), value.clone()),
            Write::Delete(range) => txn.contents.retain(|key, _| !range.contains(key)),
        }
        let without_keys = [("b".."a").into(), (..="").into()];
        txn.has_writes |= !matches!(&write, Write::Delete(range) if without_keys.contains(&range.real()));
        txn.writes.push(write);
        for range in &txn.counted {
            assert_eq!(txn.real.count(range.real()), Ok(txn.count(range)), "{range:?}");
        }
    }

    fn commit(&mut self, txn: Open) {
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
            self.apply(&txn.writes)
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
