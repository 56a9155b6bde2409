//! Migrations of a table whose entries get other keys and values, and keep their leases.

use std::collections::BTreeMap;

use graven::{Error, Retention, TableDefinition};
use rand::RngExt as _;

use super::TTL;
use super::history::History;
use super::settings::{Settings, generator};
use crate::setup::{new_store, with_small_segments};

const OLD: TableDefinition<u16, String> = TableDefinition::new("table");
const NEW: TableDefinition<u32, String> = TableDefinition::new("table");

pub(super) fn run_seed(seed: u64) {
    let mut rng = generator(seed, 0);
    let options = Settings::random(&mut rng).shape_base(with_small_segments());
    let (_dir, store) = new_store(&History::of_seed(seed + 1).apply(options, Retention::All));
    let lease = store.grant_lease(TTL).unwrap();

    // The value of each key, and whether it has the lease.
    let mut model = BTreeMap::new();
    for _ in 0..rng.random_range(20..80) {
        model.insert(rng.random::<u16>(), ("v".repeat(rng.random_range(0..100)), rng.random_ratio(1, 8)));
    }
    let old = store.table(OLD).unwrap();
    let txn = store.begin().unwrap();
    for (key, (value, has_lease)) in &model {
        let mut table = txn.table(&old);
        if *has_lease { table.put_with_lease(key, value, lease) } else { table.put(key, value) }.unwrap();
    }
    txn.commit().unwrap();

    // An odd factor keeps the keys different, and the factor 1 keeps their order too.
    let factor = if rng.random() { 1 } else { rng.random::<u32>() | 1 };
    let convert = |key: u16, value: &str| (u32::from(key).wrapping_mul(factor), format!("{key}{value}"));
    let new = store.migrate(OLD, NEW, |key, value| Ok::<_, Error>(convert(key, &value))).unwrap();
    for _ in 0..2 {
        let expected = BTreeMap::from_iter(model.iter().map(|(key, (value, _))| convert(*key, value)));
        assert_eq!(BTreeMap::from_iter(new.range(..).unwrap().map(Result::unwrap)), expected);
        if model.values().any(|(_, has_lease)| *has_lease) {
            store.revoke_lease(lease).unwrap();
            model.retain(|_, (_, has_lease)| !*has_lease);
        }
    }
}
