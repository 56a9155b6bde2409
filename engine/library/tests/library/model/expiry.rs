//! Puts with a TTL, and puts that keep a lease.

use std::collections::BTreeSet;

use graven::{LeaseId, Store};
use rand::RngExt as _;
use rand::seq::IteratorRandom as _;

use super::features::Features;
use super::naive::{Key, Range, Write};
use super::transactions::write_to;
use super::{TTL, Test};

#[test]
fn expiring_keys_agree_with_the_model() {
    for seed in test_size::seeds(test_size::sized(1..2, 1..9)) {
        println!("seed {seed}");
        let dir = test_support::memory_dir();
        let mut path = dir.path().to_owned();
        let mut outcomes = BTreeSet::new();
        let mut test = Test::new(seed, &mut outcomes);
        let mut key_leases = BTreeSet::new();
        for run in 0..3 {
            let features = Features::random(&mut test.inputs.0, run);
            println!("{features:?}");
            let (store, environment) = features.open(&mut path);
            test.environment = environment;
            for _ in 0..200 {
                test.step(&store);
                test.use_expiring_key(&store, &mut key_leases);
            }
            test.check_state(&store);

            test.transactions.clear();
            test.views.clear();
            test.watches.clear();
            test.environment.wait_for_defragmentation();
            store.close().unwrap();
        }
    }
}

impl Test<'_> {
    /// `key_leases` has the leases that puts with a TTL have granted.
    fn use_expiring_key(&mut self, store: &Store, key_leases: &mut BTreeSet<LeaseId>) {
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
            _ => self.put_with_ttl(store, key, key_leases),
        }
    }

    /// The model takes the new lease's id from the store, and which empty leases it has revoked.
    fn put_with_ttl(&mut self, store: &Store, key: Key, key_leases: &mut BTreeSet<LeaseId>) {
        let replaced = self.model.now().get(&key).and_then(|record| record.lease);
        let revision = store.put_with_ttl(&key, "expiring", TTL);
        let lease = store.view().unwrap().entry(&key).unwrap().unwrap().lease.unwrap();
        assert!(self.model.leases.insert(lease));
        key_leases.insert(lease);
        assert_eq!(revision, self.apply(&[Write::Put(key, b"expiring"[..].into(), Some(lease))]));

        let existing = store.leases().unwrap();
        for lease in self.model.leases.clone() {
            let is_unneeded = key_leases.contains(&lease) && self.model.lease_keys(lease).is_empty();
            if existing.contains(&lease) {
                assert!(!is_unneeded || replaced != Some(lease), "the key's old lease is left");
            } else {
                assert!(is_unneeded, "{lease} is revoked");
                self.model.leases.remove(&lease);
            }
        }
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
