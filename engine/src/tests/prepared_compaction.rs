//! Compaction with work that the read-ahead has prepared: its cost for the writer, and results that come too late.

use std::sync::Arc;

use base::mutants::CompactionFault;
use harness::test_size::sized;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::memory_file;
use crate::{Compression, Options, Store, count_pages, schema};

fn open() -> Store {
    Store::open(Arc::new(memory_file()), Options::default()).unwrap()
}

fn put(store: &mut Store, key: u32, bytes: usize) {
    let mut write = store.begin();
    write.put(&key.to_be_bytes(), &vec![key as u8; bytes], 0).unwrap();
    write.finish().unwrap();
}

fn read_ahead(store: &mut Store, max_bytes: usize) {
    if let Some(ahead) = store.compaction_read_ahead() {
        store.finish_read_ahead(ahead.read(&store.reader().view(), max_bytes).unwrap());
    }
}

#[test]
fn slices_read_few_extents_and_the_file_levels_off() {
    const KEYS: u32 = 10_000;
    let mut store = open();
    let rng = &mut ChaCha8Rng::seed_from_u64(1);
    store.require_read_ahead();
    (0..KEYS).for_each(|key| put(&mut store, key, 256));
    let mut in_use = Vec::new();
    for round in 0..8 {
        (0..KEYS / 2).for_each(|_| put(&mut store, rng.random_range(0..KEYS), 256));
        store.compact(store.revision()).unwrap();
        store.checkpoint_now().unwrap();
        let mut removed = 0;
        let mut verified = 0;
        while store.compaction_pending() {
            store.publish();
            read_ahead(&mut store, 1 << 20);
            store.expire_verifications();
            verified += count_pages(|| removed += store.compact_slice(1024).unwrap().removed).values;
        }
        // The extents have more than 1,000 pages.
        assert!(
            removed == KEYS as usize / 2 && verified < 100,
            "round {round}: {verified} pages for {removed}"
        );
        store.checkpoint_now().unwrap();
        in_use.push(store.sizes().in_use_bytes);
    }
    assert!(in_use.iter().all(|bytes| *bytes < 2 * store.data_bytes()), "{in_use:?}");
    assert_eq!(store.contents().audit().unwrap(), [""; 0]);
}

#[test]
fn the_slices_of_a_defragmentation_read_no_extent_again() {
    const KEYS: u32 = 10_000;
    let mut store = open();
    (0..KEYS).chain((0..KEYS).step_by(4)).for_each(|key| put(&mut store, key, 256));
    store.compact(store.revision()).unwrap();
    while !store.compact_slice(1024).unwrap().done {}
    store.checkpoint_now().unwrap();
    let hash = store.contents().hash_all().unwrap();

    store.require_read_ahead();
    let mut slice = crate::Slice::default();
    let mut removed = 0;
    let mut verified = 0;
    while !slice.done {
        store.publish();
        if let Some(ahead) = store.repack_read_ahead(0) {
            store.finish_read_ahead(ahead.read(&store.reader().view(), 1 << 20).unwrap());
        }
        store.expire_verifications();
        verified += count_pages(|| slice = store.repack_slice(0, 1 << 20).unwrap()).values;
        removed += slice.removed;
    }
    // The extents with dropped records have more than 700 pages.
    assert!(removed == KEYS as usize / 4 && verified < 100, "{verified} pages for {removed}");
    assert_eq!(store.contents().hash_all().unwrap(), hash);
    assert_eq!(store.contents().audit().unwrap(), [""; 0]);
}

#[test]
fn compactions_read_old_extents_only_once() {
    const KEYS: u32 = 20_000;
    let mut store = open();
    let rng = &mut ChaCha8Rng::seed_from_u64(1);
    store.require_read_ahead();
    (0..KEYS).for_each(|key| put(&mut store, key, 256));
    for round in 0..4 {
        (0..KEYS / 40).for_each(|_| put(&mut store, rng.random_range(0..KEYS), 256));
        store.compact(store.revision()).unwrap();
        store.checkpoint_now().unwrap();
        store.expire_verifications();
        let read = count_pages(|| {
            while store.compaction_pending() {
                store.publish();
                read_ahead(&mut store, 1 << 20);
                store.compact_slice(1024).unwrap();
            }
        });
        // The changes have 36 pages, and replace records in nearly all of the other 1,400.
        assert!(round == 0 || read.values < 60, "round {round}: {read:?}");
        assert_eq!(store.contents().audit().unwrap(), [""; 0]);
    }
    let summary_bytes = store.summary_bytes();
    assert!((1..7 * KEYS as usize).contains(&summary_bytes), "{summary_bytes}");
}

const DELETED_KEYS: u32 = 5000;

/// A store in which one write has deleted every third key. The compaction at that revision has begun.
fn after_large_deletion() -> Store {
    let mut store = open();
    (0..3 * DELETED_KEYS).for_each(|key| put(&mut store, key, 256));
    store.compact(store.revision()).unwrap();
    while !store.compact_slice(1024).unwrap().done {}

    let mut write = store.begin();
    (0..DELETED_KEYS).for_each(|key| _ = write.delete(&(3 * key).to_be_bytes()).unwrap());
    write.finish().unwrap();
    store.compact(store.revision()).unwrap();
    store.checkpoint_now().unwrap();
    store
}

/// Returns the pages that the slices and their read-ahead have read.
fn finish_compaction(store: &mut Store) -> crate::PageCounts {
    store.require_read_ahead();
    store.expire_verifications();
    let read = count_pages(|| {
        while store.compaction_pending() {
            store.publish();
            read_ahead(store, 16 << 20);
            store.compact_slice(1024).unwrap();
        }
    });
    assert_eq!(store.contents().audit().unwrap(), [""; 0]);
    read
}

#[test]
fn a_compaction_at_a_deletion_reads_no_heads() {
    let read = finish_compaction(&mut after_large_deletion());
    // The heads have more than 60 leaves.
    assert!(read.index < 20, "{read:?}");
}

#[test]
fn the_next_compaction_reads_no_values_and_deletes_the_heads_of_a_leaf_together() {
    let mut store = after_large_deletion();
    while !store.compact_slice(1024).unwrap().done {}
    put(&mut store, 300, 256);
    store.compact(store.revision()).unwrap();
    store.checkpoint_now().unwrap();

    let changes_before = store.tree.changes_of(schema::KEYS);
    let read = finish_compaction(&mut store);
    // The extents that had the deleted values have more than 1,000 pages.
    assert!(read.values < 100, "{read:?}");
    let changes = store.tree.changes_of(schema::KEYS) - changes_before;
    assert!(changes < u64::from(DELETED_KEYS) / 10, "{changes}");

    for key in 0..3 * DELETED_KEYS {
        let has_head = store.tree.bucket(schema::KEYS).get(&key.to_be_bytes()).unwrap().is_some();
        assert_eq!(has_head, key % 3 != 0 || key == 300, "{key}");
    }
}

/// Changes keys and compacts, while other work changes the extents that the read-ahead has seen. The changes depend
/// only on the seed. Returns the records dropped, the hash and the bytes of the data.
fn compact_beside_changes(seed: u64, uses_read_ahead: bool) -> (usize, u32, u64) {
    let mut store = open();
    let mut removed = 0;
    let [changes, order] = &mut [seed, !seed].map(ChaCha8Rng::seed_from_u64);
    store.set_compression(Some(Compression { min_batch_bytes: 20_000, ..Compression::except([""; 0]) }));
    if uses_read_ahead {
        store.require_read_ahead();
    }
    for round in 0..8 {
        for _ in 0..300 {
            let key: u32 = changes.random_range(0..250);
            if changes.random_bool(0.02) {
                let mut write = store.begin();
                write.delete(&key.to_be_bytes()).unwrap();
                write.finish().unwrap();
            } else {
                put(&mut store, key, changes.random_range(300..1500));
            }
        }
        store.compact(store.revision() - changes.random_range(0..50)).unwrap();
        // Some compactions arrive before the previous one has ended.
        let max_steps = if round % 3 == 0 { order.random_range(0..30) } else { usize::MAX };
        for _ in 0..max_steps {
            if !store.compaction_pending() {
                break;
            }
            store.publish();
            read_ahead(&mut store, order.random_range(1..300_000));
            match order.random_range(0..16) {
                0 => store.checkpoint_now().unwrap(),
                1 | 2 => {
                    if let Some(write) = store.begin_extents(60_000) {
                        store.end_extents(write.run(&mut |_| ()).unwrap()).unwrap();
                    }
                }
                3 => store.rewrite_values().unwrap(),
                _ => removed += store.compact_slice(order.random_range(1..20)).unwrap().removed,
            }
        }
        assert_eq!(store.contents().audit().unwrap(), [""; 0], "seed {seed}, round {round}");
    }
    (removed, store.contents().hash_all().unwrap(), store.data_bytes())
}

fn compare_with_plain_slices(seeds: std::ops::Range<u64>) {
    for seed in seeds {
        assert_eq!(compact_beside_changes(seed, true), compact_beside_changes(seed, false), "seed {seed}");
    }
}

#[test]
fn outdated_results_are_discarded() {
    compare_with_plain_slices(harness::test_size::seeds(0..sized(2, 6)));
}

#[test]
fn planted_faults_are_found() {
    use CompactionFault::{SkipsTombstones, StaleDropAdopted, StaleRepackAdopted, StaleSummaryUsed};
    for fault in [StaleDropAdopted, StaleRepackAdopted, SkipsTombstones, StaleSummaryUsed] {
        let run = std::thread::spawn(move || {
            fault.plant();
            compare_with_plain_slices(0..6);
        });
        assert!(run.join().is_err(), "{fault:?} was not found");
    }
}
