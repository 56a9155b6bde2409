//! The n-th disk operation fails, for every n. The store stops, and recovers from its durable state and the log.

use std::sync::Arc;

use engine::{Applied, Error, KeyRange, Options, Store};
use harness::fake_disk::{Disk, Fault};
use harness::test_size::sized;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

enum Entry {
    Put(Vec<u8>, Vec<u8>, i64),
    Delete(Vec<u8>),
    Compact(i64),
}

fn log(entries: usize, rng: &mut ChaCha8Rng) -> Vec<Entry> {
    let mut revision = 1;
    let mut log = Vec::new();
    for _ in 0..entries {
        let key = format!("key {:02}", rng.random_range(0..20)).into_bytes();
        log.push(match rng.random_range(0..10) {
            // Deletions may make no revision, so compact at half of the number of puts, which always exists.
            0 => Entry::Compact(revision / 2),
            1..=3 => Entry::Delete(key),
            _ => {
                revision += 1;
                let length = [5, 300, 6000][rng.random_range(0..3)];
                Entry::Put(key, vec![revision as u8; length], rng.random_range(0..3))
            }
        });
    }
    log
}

fn apply(store: &mut Store, log: &[Entry]) {
    let index = store.applied().index;
    match &log[index as usize] {
        Entry::Compact(revision) => {
            let _ = store.compact(*revision);
        }
        Entry::Put(key, value, lease) => {
            let mut write = store.begin();
            write.put(key, value, *lease).unwrap();
            write.finish().unwrap();
        }
        Entry::Delete(key) => {
            let mut write = store.begin();
            write.delete(key).unwrap();
            write.finish().unwrap();
        }
    }
    store.set_applied(Applied { index: index + 1, term: 1 });
    store.publish();
}

/// Applies the rest of the log with a slice of compaction after each entry and a checkpoint after every
/// few; returns the first storage error.
fn run(store: &mut Store, log: &[Entry]) -> Result<(), Error> {
    store.set_base_shape(engine::BaseShape::TINY);
    while store.applied().index < log.len() as u64 {
        apply(store, log);
        store.compact_slice(2)?;
        if store.applied().index.is_multiple_of(11) {
            store.publish();
            if let Some(checkpoint) = store.begin_checkpoint() {
                let applied = store.applied();
                store.end_checkpoint(checkpoint.run(&mut |_| ())?)?;
                assert_eq!(store.durable_applied(), applied);
            }
        }
    }
    Ok(())
}

/// Everything that a client could see, and the remaining records.
fn fingerprint(store: &mut Store) -> (Vec<u32>, Vec<u64>, Vec<Vec<u8>>, Vec<usize>) {
    while store.compaction_pending() {
        store.compact_slice(7).unwrap();
    }
    store.publish();
    let view = store.reader().view();
    let readable = || view.compact_revision().max(1)..=view.revision();
    let hashes = readable().map(|at| view.hash_kv(at).unwrap().hash).collect();
    let counts = readable().map(|at| view.count(&KeyRange::all(), at).unwrap()).collect();
    let history = view.changes(0).map(|change| change.unwrap().record.to_vec()).collect();
    let leases = (1..3).map(|lease| view.lease_keys(lease).unwrap().len()).collect();
    (hashes, counts, history, leases)
}

#[test]
fn a_fault_at_any_operation_loses_nothing_durable() {
    let seed = harness::test_size::seed(1);
    println!("seed {seed}");
    let log = log(sized(56, 80), &mut ChaCha8Rng::seed_from_u64(seed));
    let open = |disk: &Disk| Store::open(Arc::new(disk.database()), Options::default());
    let intact = Disk::default();
    let mut store = open(&intact).unwrap();
    run(&mut store, &log).unwrap();
    let expected = fingerprint(&mut store);
    let operations = intact.operations();
    assert!(operations > 20, "{operations} operations are too few");

    for fails_at in 0..operations {
        let disk = Disk::default();
        disk.fail_at(fails_at, Fault::Short);
        let durable = match open(&disk) {
            Err(_) => 0,
            Ok(mut store) => {
                let error = run(&mut store, &log).expect_err("the fault is reached");
                assert!(matches!(error, Error::Io { .. }) && disk.failed().is_some(), "{error}");
                store.durable_applied().index
            }
        };
        disk.clear_faults();
        let mut store = open(&disk).unwrap_or_else(|error| panic!("after a fault at {fails_at}: {error}"));
        let applied = store.applied().index;
        assert!(applied >= durable, "fault at {fails_at}: {applied} applied, {durable} had been durable");
        run(&mut store, &log).unwrap();
        assert_eq!(fingerprint(&mut store), expected, "after a fault at {fails_at}");
    }
}
