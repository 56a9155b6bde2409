//! Transactions that stay open while the model makes other calls, including compactions.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;
use std::rc::Rc;

use graven::{Error, Store, Transaction};
use mutants::TransactionFault;
use rand::RngExt as _;
use rand::seq::IteratorRandom as _;

use super::Test;
use super::naive::{Key, Range, Write};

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
}

const ALL: Range = Range::Bounds(Bound::Unbounded, Bound::Unbounded);

impl Test<'_> {
    pub(super) fn use_transaction(&mut self, store: &Store) {
        if self.transactions.len() < 2 {
            let contents =
                self.model.now().iter().map(|(key, record)| (key.clone(), record.value.clone())).collect();
            let (real, began) = (store.begin().unwrap(), self.model.revision());
            let (writes, reads) = Default::default();
            self.transactions.push(Open { real, began, contents, writes, reads, has_writes: false });
        }
        let mut txn = self.transactions.swap_remove(self.inputs.0.random_range(0..self.transactions.len()));
        for _ in 0..self.inputs.0.random_range(1..5) {
            match self.inputs.0.random_range(0..4) {
                0 => self.get_in(&mut txn),
                1 => self.scan_in(&mut txn),
                _ => self.write_in(&mut txn),
            }
        }
        match self.inputs.0.random_range(0..20) {
            0 => drop(txn),
            1..10 => self.commit(txn),
            _ => self.transactions.push(txn),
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

    fn scan_in(&mut self, txn: &mut Open) {
        let range = self.inputs.range();
        let pairs = txn.contents.iter().filter(|(key, _)| range.contains(key));
        let mut expected: VecDeque<_> = pairs.map(|(key, value)| (key.clone(), value.to_vec())).collect();
        let mut found = txn.real.range(range.real());
        let backward = [0.0, 0.5, 1.0][self.inputs.0.random_range(0..3)];
        for _ in 0..[1, 3, expected.len() + 2][self.inputs.0.random_range(0..3)] {
            let is_backward = self.inputs.0.random_bool(backward);
            let (found, wanted) = match is_backward {
                true => (found.next_back(), expected.pop_back()),
                false => (found.next(), expected.pop_front()),
            };
            assert_eq!(found.map(Result::unwrap), wanted, "{range:?}");
            let reached = match wanted {
                None => ALL,
                Some((key, _)) if is_backward => Range::Bounds(Bound::Included(key), Bound::Unbounded),
                Some((key, _)) => Range::Bounds(Bound::Unbounded, Bound::Included(key)),
            };
            txn.reads.push([range.clone(), reached]);
        }
    }

    fn write_in(&mut self, txn: &mut Open) {
        let write = self.inputs.write(&self.model);
        match &write {
            Write::Put(key, value, None) => txn.real.put(key, value),
            Write::Put(key, value, Some(lease)) => txn.real.put_with_lease(key, value, *lease),
            Write::Delete(Range::Key(key)) => txn.real.delete(key),
            Write::Delete(range) => txn.real.delete_range(range.real()),
        }
        .unwrap();
        match &write {
            Write::Put(key, value, _) => _ = txn.contents.insert(key.clone(), value.clone()),
            Write::Delete(range) => txn.contents.retain(|key, _| !range.contains(key)),
        }
        txn.has_writes |= !matches!(&write, Write::Delete(range) if range.real() == ("b".."a").into());
        txn.writes.push(write);
    }

    fn commit(&mut self, txn: Open) {
        let read_at = |revision| {
            let is_read =
                |key: &Key| txn.reads.iter().any(|ranges| ranges.iter().all(|range| range.contains(key)));
            self.model.at(revision).iter().filter(|(key, _)| is_read(key)).collect::<Vec<_>>()
        };
        let is_unchanged = read_at(txn.began) == read_at(self.model.revision());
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
        assert_eq!(txn.real.commit(), expected);
    }
}

#[test]
fn the_model_finds_planted_faults() {
    for fault in [
        TransactionFault::ReadsOwnDeletedRange,
        TransactionFault::IgnoresCreatedKey,
        TransactionFault::IgnoresPutInRange,
        TransactionFault::IgnoresDeletionInRange,
        TransactionFault::ForgetsEndOfRange,
        TransactionFault::ForgetsBackwardRange,
    ] {
        mutants::plant_fault(Some(fault.into()));
        let is_found =
            |seed| std::panic::catch_unwind(|| super::run_seed(seed, &mut Default::default())).is_err();
        assert!(super::DEFAULT_SEEDS.into_iter().any(is_found), "{fault:?} was not found");
    }
    mutants::plant_fault(None);
}
