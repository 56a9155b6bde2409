//! Puts with a TTL, and puts that keep a lease.

use std::collections::BTreeSet;

use graven::{Batch, Store};
use rand::RngExt as _;
use rand::seq::IteratorRandom as _;

use super::features::Features;
use super::naive::{Key, Range, Write};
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
            test.run(features, 200, |test, store| {
                test.step(store);
                test.use_expiring_key(store);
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

    /// The model takes the new lease's id from the store.
    fn put_with_ttl(&mut self, store: &Store, key: Key) {
        let commit = |mut txn: graven::Transaction| txn.put_with_ttl(&key, "expiring", TTL).and(txn.commit());
        let revision = match self.inputs.0.random_range(0..4) {
            0 => store.put_with_ttl(&key, "expiring", TTL),
            1 => store.write(Batch::new().put_with_ttl(&key, "expiring", TTL)),
            2 => store.begin().and_then(commit),
            _ => store.begin_exclusive().and_then(commit),
        };
        let lease = store.view().unwrap().entry(&key).unwrap().unwrap().lease.unwrap();
        assert!(self.model.leases.insert(lease));
        self.model.key_leases.insert(lease);
        assert_eq!(revision, self.apply(&[Write::Put(key, b"expiring"[..].into(), Some(lease))]));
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
