//! Puts with a TTL, and puts that keep a lease.

use std::collections::BTreeSet;

use base::thresholds::Draw;
use graven::{Batch, Store};
use rand::RngExt as _;
use rand::seq::IteratorRandom as _;

use super::features::Features;
use super::naive::{Key, Range, Write, new_lease};
use super::transactions::write_to;
use super::{TTL, Test};

#[test]
fn expiring_keys_agree_with_the_model() {
    for seed in harness::test_size::seeds(harness::test_size::sized(1..2, 1..9)) {
        println!("seed {seed}");
        let mut outcomes = BTreeSet::new();
        let mut test = Test::new(seed, 0, &mut outcomes);
        for run in 0..3 {
            let features = Features::random(&mut test.inputs.0, run);
            Draw::new(seed).run(|| {
                test.run(features, 200, |test, store| {
                    test.step(store);
                    test.use_expiring_key(store);
                })
            });
        }
    }
}

impl Test<'_> {
    fn use_expiring_key(&mut self, store: &Store) {
        let leased = self.model.now().iter().filter(|(_, record)| record.lease.is_some());
        let leased = leased.map(|(key, _)| key.clone()).choose(&mut self.inputs.0);
        let key = leased.filter(|_| self.inputs.0.random_ratio(2, 3)).unwrap_or_else(|| self.inputs.key());
        match self.inputs.0.random_range(0..4) {
            0 => {
                let lease = self.model.now().get(&key).and_then(|record| record.lease);
                let expected = self.apply(&[Write::Put(key.clone(), b"kept"[..].into(), lease)]);
                assert_eq!(store.put_keeping_lease(key, "kept"), expected);
            }
            1 => self.keep_lease_in_transaction(store, key),
            _ => self.put_with_ttl(store, key),
        }
    }

    fn put_with_ttl(&mut self, store: &Store, key: Key) {
        let commit = |mut txn: graven::Transaction| txn.put_with_ttl(&key, "expiring", TTL).and(txn.commit());
        let revision = match self.inputs.0.random_range(0..4) {
            0 => store.put_with_ttl(&key, "expiring", TTL),
            1 => store.write(Batch::new().put_with_ttl(&key, "expiring", TTL)),
            2 => store.begin().and_then(commit),
            _ => store.begin_exclusive().and_then(commit),
        };
        let put = Write::Put(key, b"expiring"[..].into(), Some(new_lease()));
        assert_eq!(revision, self.apply_with_ttl(store, &[put]));
    }

    /// Like [`Test::apply`], after the store has written. The model takes the id of [`new_lease`] from the store.
    pub(super) fn apply_with_ttl(&mut self, store: &Store, writes: &[Write]) -> graven::Result<i64> {
        let expiring = writes.iter().enumerate().find_map(|(index, write)| match write {
            Write::Put(key, _, Some(lease))
                if *lease == new_lease() && !writes[index + 1..].iter().any(|later| later.changes(key)) =>
            {
                Some(key)
            }
            _ => None,
        });
        // Later writes may have followed, but only in a store that keeps its history.
        let revision = self.model.revision() + 1;
        let Some((key, view)) = expiring.zip(store.view_at(revision).ok()) else { return self.apply(writes) };
        let entry = view.entry(key).unwrap();
        let Some(lease) =
            entry.and_then(|entry| entry.lease).filter(|lease| !self.model.key_leases.contains(lease))
        else {
            return self.apply(writes);
        };

        let with_id = |write: &Write| match write.clone() {
            Write::Put(key, value, Some(old)) if old == new_lease() => Write::Put(key, value, Some(lease)),
            other => other,
        };
        assert!(self.model.leases.insert(lease));
        self.model.key_leases.insert(lease);
        self.apply(&Vec::from_iter(writes.iter().map(with_id)))
    }

    /// The transaction may first write or delete the key itself.
    fn keep_lease_in_transaction(&mut self, store: &Store, key: Key) {
        let mut entry = self.model.now().get(&key).map(|record| (record.value.to_vec(), record.lease));
        let mut writes = Vec::new();
        match self.inputs.0.random_range(0..4) {
            0 => {
                writes.push(Write::Delete(Range::Prefix(key.clone())));
                entry = None;
            }
            1 => {
                let lease = self.model.leases.iter().copied().choose(&mut self.inputs.0);
                writes.push(Write::Put(key.clone(), b"own"[..].into(), lease));
                entry = Some((b"own".to_vec(), lease));
            }
            _ => {}
        }

        let mut txn = store.begin().unwrap();
        writes.iter().for_each(|write| write_to(&mut txn, write));
        assert_eq!(txn.entry(&key).unwrap().map(|found| (found.value, found.lease)), entry);
        txn.put_keeping_lease(&key, "kept").unwrap();
        writes.push(Write::Put(key, b"kept"[..].into(), entry.and_then(|(_, lease)| lease)));
        assert_eq!(txn.commit(), self.apply(&writes));
    }
}
