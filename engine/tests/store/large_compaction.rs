//! Compaction of a file that exceeds the memory. The target directory must be on a disk.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use engine::{Options, OsFile, Store};
use rustix::fs::{Advice, fadvise};

const KEYS: u64 = 80_000;
const SMALL_MEMORY: u64 = 16 << 20;
const LARGE_MEMORY: u64 = 1 << 30;

fn open(path: &Path, memory_bytes: u64) -> Store {
    let file = OsFile::open(path).unwrap().with_cache_checks(memory_bytes);
    let mut store = Store::open(Arc::new(file), Options::default()).unwrap();
    store.require_read_ahead();
    store
}

/// Runs a read-ahead if one is due, and a slice. Adds the dropped records to `removed`.
fn step(store: &mut Store, removed: &mut usize) {
    store.publish();
    if let Some(ahead) = store.compaction_read_ahead() {
        store.finish_read_ahead(ahead.read(&store.reader().view(), 1 << 20).unwrap());
    } else {
        assert!(!store.compaction_awaits_read_ahead(), "the compaction is stuck");
    }
    *removed += store.compact_slice(500).unwrap().removed;
}

fn finish(store: &mut Store) -> usize {
    let mut removed = 0;
    while store.compaction_pending() {
        step(store, &mut removed);
    }
    store.publish();
    removed
}

/// A compacted store of 35 MB, and then `changes` puts and deletions of keys that are far apart.
fn create(dir: &Path, changes: u64) -> PathBuf {
    let path = dir.join("db");
    let mut store = open(&path, LARGE_MEMORY);
    let change = |store: &mut Store, number: u64, is_deletion: bool| {
        let mut write = store.begin();
        let key = number.to_be_bytes();
        match is_deletion {
            true => _ = write.delete(&key).unwrap(),
            false => _ = write.put(&key, &[number as u8; 400], 0).unwrap(),
        }
        write.finish().unwrap();
    };
    (0..KEYS).for_each(|number| change(&mut store, number, false));
    store.compact(store.revision()).unwrap();
    finish(&mut store);
    for count in 0..changes {
        // Every tenth change is to one of a few keys, whose previous records are recent.
        let number = if count % 10 == 0 { count % 70 } else { count * 7919 % KEYS };
        change(&mut store, number, count % 13 == 0);
        // More new keys in a row than one read-ahead covers.
        if count < 8000 && count % 2000 == 1000 {
            (0..5500).for_each(|new| change(&mut store, KEYS * count + new, false));
        }
    }
    store.checkpoint_now().unwrap();
    path
}

#[test]
fn a_read_ahead_on_an_older_view_makes_the_scan_skip_nothing() {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut store = open(&create(dir.path(), 0), SMALL_MEMORY);
    let older = store.reader().view();
    let mut write = store.begin();
    write.put(&7_u64.to_be_bytes(), b"new", 0).unwrap();
    write.finish().unwrap();
    store.compact(store.revision()).unwrap();
    store.finish_read_ahead(store.compaction_read_ahead().unwrap().read(&older, 1 << 20).unwrap());
    assert_eq!(finish(&mut store), 1);
}

mod long {
    use super::*;

    /// The changes replace more records than one list holds.
    #[test]
    #[ignore = "long: run by .ci/run long"]
    fn the_result_does_not_depend_on_memory_crashes_or_further_compactions() {
        let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        let path = create(dir.path(), 100_000);
        let copy = dir.path().join("copy");
        let result = |store: &Store, removed: usize| {
            let view = store.reader().view();
            assert_eq!(view.audit().unwrap(), [""; 0]);
            (removed, view.hash_all().unwrap(), view.changes(0).count())
        };
        std::fs::copy(&path, &copy).unwrap();
        let mut store = open(&copy, LARGE_MEMORY);
        let last = store.revision();
        store.compact(last).unwrap();
        let removed = finish(&mut store);
        let expected = result(&store, removed);
        drop(store);

        let mut store = open(&path, SMALL_MEMORY);
        let mut removed = 0;
        // The growing intervals interrupt each of the three steps of a range.
        for (steps, revision) in (3..).step_by(11).zip(last - 14..last) {
            store.compact(revision).unwrap();
            (0..steps).for_each(|_| step(&mut store, &mut removed));
            if revision % 2 == 0 {
                store.checkpoint_now().unwrap();
                step(&mut store, &mut 0);
                drop(store);
                store = open(&path, SMALL_MEMORY);
            }
        }
        store.compact(last).unwrap();
        removed += finish(&mut store);
        assert_eq!(result(&store, removed), expected);
    }

    #[test]
    #[ignore = "long: run by .ci/run long"]
    fn each_extent_is_read_about_once() {
        let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        let path = create(dir.path(), 8000);
        let mut store = open(&path, SMALL_MEMORY);
        // This also waits for the kernel's read-ahead, whose pages could not be dropped.
        let file_bytes = std::fs::read(&path).unwrap().len() as u64;
        fadvise(std::fs::File::open(&path).unwrap(), 0, None, Advice::DontNeed).unwrap();
        store.compact(store.revision()).unwrap();
        assert!(finish(&mut store) > 7000);
        let (_, bytes) = store.reader().view().device_reads();
        assert!((file_bytes / 4..file_bytes * 7 / 4).contains(&bytes), "{bytes} bytes of {file_bytes}");
    }
}
