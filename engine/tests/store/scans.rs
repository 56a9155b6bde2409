//! Scans of a store that is larger than its memory. The target directory must be on a disk.
//!
//! The kernel evicts nothing here, so the tests check the cause: how much a scan adds to the page cache.

use std::ops::ControlFlow;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use engine::{Contents, Defragment, KeyRange, Options, OsFile, ScrubCursor, Store, View};
use harness::fake_disk::FailingFile;
use rustix::fs::{Advice, fadvise};

const KEYS: usize = 1000;
/// Each value has its own extent.
const VALUE_BYTES: usize = 40_000;
const MEMORY_BYTES: u64 = 16 << 20;
/// Scans may keep 8 MiB, which are 205 values. The kernel may keep a few pages that it is asked to evict.
const MAX_ADDED_KEYS: usize = 300;

fn key(number: usize) -> Vec<u8> {
    format!("key{number:04}").into_bytes()
}

fn get(view: Contents<'_>, number: usize) -> Result<(), engine::Error> {
    assert!(view.get(&key(number), 0)?.unwrap().value()? == vec![number as u8; VALUE_BYTES], "key {number}");
    Ok(())
}

fn cached_keys(store: &Store) -> Vec<usize> {
    store.expire_verifications();
    let view = store.reader().view();
    let is_cached = |number| view.contents().if_cached(|view| get(view, number)).is_ok();
    // One get in 256 also adds a leaf to the table of runs, and fails if that leaf is missing. The next one does not.
    (0..KEYS).filter(|number| is_cached(*number) || is_cached(*number)).collect()
}

struct Database(PathBuf, #[expect(dead_code, reason = "it removes the file")] tempfile::TempDir);

impl Database {
    /// The first half of the file has values that were replaced.
    fn new() -> Database {
        let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        let database = Database(dir.path().join("db"), dir);
        let mut store = database.open(MEMORY_BYTES);
        for number in (0..2 * KEYS).map(|step| step * 77 % KEYS) {
            let mut write = store.begin();
            write.put(&key(number), &vec![number as u8; VALUE_BYTES], 0).unwrap();
            write.finish().unwrap();
        }
        store.checkpoint_now().unwrap();
        database
    }

    fn open(&self, memory_bytes: u64) -> Store {
        let file = OsFile::open(&self.0).unwrap().with_cache_checks(memory_bytes);
        Store::open(Arc::new(file), Options::default()).unwrap()
    }

    /// False with the feature `portable`, and on some file systems.
    fn is_direct(&self) -> bool {
        OsFile::open(&self.0).unwrap().is_direct()
    }

    fn open_uncached(&self, memory_bytes: u64) -> Store {
        let store = self.open(memory_bytes);
        // This also waits for the kernel's read-ahead, whose pages could not be dropped.
        std::io::copy(&mut std::fs::File::open(&self.0).unwrap(), &mut std::io::sink()).unwrap();
        fadvise(std::fs::File::open(&self.0).unwrap(), 0, None, Advice::DontNeed).unwrap();
        store
    }
}

fn list(view: &View) {
    assert_eq!(view.range(&KeyRange::all(), 0).key_values().map(Result::unwrap).count(), KEYS);
}

#[test]
fn a_long_copy_takes_few_reads_and_reports_a_corrupt_page() {
    let database = Database::new();
    let expected = database.open(1 << 30).reader().view().hash_kv(0).unwrap();
    let store = database.open_uncached(MEMORY_BYTES);
    assert_eq!(store.reader().view().hash_kv(0).unwrap(), expected);
    let (reads, bytes) = store.reader().view().device_reads();
    assert_eq!(reads < KEYS as u64 / 2, database.is_direct(), "{reads} reads");
    assert!(bytes > (KEYS * VALUE_BYTES) as u64, "{bytes} bytes");
    drop(store);

    let file = std::fs::File::options().write(true).open(&database.0).unwrap();
    file.write_all_at(b"corrupt", (KEYS * VALUE_BYTES) as u64).unwrap();
    file.sync_all().unwrap();
    let error = database.open_uncached(MEMORY_BYTES).reader().view().hash_kv(0).unwrap_err();
    assert!(error.to_string().contains("db is corrupt: value in 10 pages"), "{error}");
}

#[test]
fn a_received_snapshot_is_verified_without_the_page_cache() {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let database = Database(dir.path().join("db"), dir);
    let mut store = database.open(MEMORY_BYTES);
    let put_all = |store: &mut Store| {
        for number in 0..KEYS {
            let mut write = store.begin();
            write.put(&key(number), &vec![number as u8; VALUE_BYTES], 0).unwrap();
            write.finish().unwrap();
        }
        store.publish();
        store.begin_extents(2 * KEYS * VALUE_BYTES).unwrap().with_overlapped_read_back()
    };
    let done = put_all(&mut store).run(&mut |_| ()).unwrap();
    store.end_extents(done).unwrap();
    store.publish();
    let cached = cached_keys(&store).len();
    assert_eq!(cached <= MAX_ADDED_KEYS, database.is_direct(), "{cached} keys are cached");
    (0..KEYS).for_each(|number| get(store.reader().view().contents(), number).unwrap());

    let file = std::fs::File::options().write(true).open(&database.0).unwrap();
    let corrupt = &mut |_| {
        file.write_all_at(b"corrupt", (KEYS * VALUE_BYTES * 3 / 2) as u64).unwrap();
        file.sync_data().unwrap();
    };
    assert!(matches!(put_all(&mut store).run(corrupt), Err(engine::Error::Damaged { .. })));
}

fn open_observed(path: &std::path::Path) -> (Store, Arc<FailingFile>) {
    let file = OsFile::open(path).unwrap().with_cache_checks(MEMORY_BYTES);
    let file = Arc::new(FailingFile::new(file));
    (Store::open(file.clone(), Options::default()).unwrap(), file)
}

/// A scan loads pages ahead of its position, and maps only those that it reaches.
#[test]
fn pages_that_a_scan_loads_but_never_reads_are_evicted_too() {
    let database = Database::new();
    let store = database.open_uncached(MEMORY_BYTES);
    let view = store.reader().view();
    for revision in (KEYS..2 * KEYS).step_by(50) {
        let mut changes = view.changes(revision as i64);
        (0..8).for_each(|_| _ = changes.try_next().unwrap().unwrap());
    }
    let (_, bytes) = view.device_reads();
    assert!(bytes > (2 * MAX_ADDED_KEYS * VALUE_BYTES) as u64, "{bytes} bytes were loaded");
    let cached = cached_keys(&store).len();
    assert!(cached <= MAX_ADDED_KEYS, "{cached} keys are cached");
}

#[test]
fn the_read_ahead_of_the_kernel_is_off_while_the_file_exceeds_the_memory() {
    let database = Database::new();
    let store = database.open(MEMORY_BYTES);
    let directory = database.0.parent().unwrap().file_name().unwrap().to_str().unwrap();
    let is_off = || {
        let maps = std::fs::read_to_string("/proc/self/smaps").unwrap();
        let mut lines = maps.lines().skip_while(|line| !line.contains(directory));
        lines.find(|line| line.starts_with("VmFlags:")).unwrap().contains(" rr")
    };
    assert!(is_off());
    for (memory_bytes, expected) in [(1 << 30, false), (MEMORY_BYTES, true)] {
        store.set_process_memory(memory_bytes);
        assert_eq!(is_off(), expected);
    }
}

mod long {
    use super::*;

    #[test]
    #[ignore = "long: run by .ci/run long"]
    fn a_full_scan_keeps_the_hot_keys_and_adds_little_to_the_page_cache() {
        type Scan = fn(&View);
        let scans: [(&str, Scan); 5] = [
            ("list", list),
            ("hash", |view| _ = view.hash_kv(0).unwrap()),
            ("snapshot", |view| {
                let mut records = view.export_records().unwrap();
                while records.try_next().unwrap().is_some() {}
            }),
            ("du", |view| {
                _ = view.contents().key_sizes(&KeyRange::all(), |_, _| ControlFlow::Continue(())).unwrap();
            }),
            ("scrub", |view| assert!(view.scrub_slice(&mut ScrubCursor::default(), 1 << 30).unwrap().done)),
        ];
        let database = Database::new();
        let hot = Vec::from_iter((0..KEYS).step_by(20));
        for (name, scan) in scans {
            let store = database.open_uncached(MEMORY_BYTES);
            let view = store.reader().view();
            hot.iter().for_each(|number| get(view.contents(), *number).unwrap());
            let before = cached_keys(&store);
            scan(&view);
            let after = cached_keys(&store);
            assert!(hot.iter().all(|number| after.contains(number)), "{name}: {after:?}");
            assert!(after.len() <= before.len() + MAX_ADDED_KEYS, "{name}: {} keys are cached", after.len());
        }

        let store = database.open_uncached(1 << 30);
        list(&store.reader().view());
        assert_eq!(cached_keys(&store).len(), KEYS, "a store that fits stays cached");
        drop(store);

        // A short list loads ten keys, and the first five become hot.
        let store = database.open_uncached(MEMORY_BYTES);
        let view = store.reader().view();
        let range = KeyRange::from_etcd(key(500).into(), key(510).into());
        view.range(&range, 0).key_values().for_each(|found| _ = found.unwrap());
        (0..2).for_each(|_| store.expire_verifications());
        (500..505).for_each(|number| get(view.contents(), number).unwrap());
        list(&view);
        let cached = cached_keys(&store);
        assert!((500..505).all(|number| cached.contains(&number)), "{cached:?}");
    }

    #[test]
    #[ignore = "long: run by .ci/run long"]
    fn after_a_failed_direct_read_a_copy_uses_only_the_map() {
        let database = Database::new();
        let expected = database.open(1 << 30).reader().view().hash_kv(0).unwrap();
        drop(database.open_uncached(MEMORY_BYTES));
        let (store, file) = open_observed(&database.0);
        file.readable_bytes.store(0, Ordering::Relaxed);
        assert_eq!(store.reader().view().hash_kv(0).unwrap(), expected);
        assert_eq!(file.failed_reads.load(Ordering::Relaxed), 1);
    }

    #[test]
    #[ignore = "long: run by .ci/run long"]
    fn compaction_and_defragmentation_add_little_to_the_page_cache() {
        let database = Database::new();
        let mut store = database.open_uncached(MEMORY_BYTES);
        store.require_read_ahead();
        let read_ahead = |store: &mut Store, ahead: Option<engine::ReadAhead>| {
            store.publish();
            if let Some(ahead) = ahead {
                store
                    .finish_read_ahead(ahead.read(&store.reader().view(), engine::READ_AHEAD_BYTES).unwrap());
            }
        };
        store.compact(store.revision()).unwrap();
        while !store.compact_slice(100).unwrap().done {}
        store.checkpoint_now().unwrap();
        let cached = cached_keys(&store).len();
        assert!(cached <= MAX_ADDED_KEYS, "{cached} keys are cached after compaction");

        let before = store.sizes().file_bytes;
        store.defragment_begin();
        let after = loop {
            let ahead = store.defragment_read_ahead();
            read_ahead(&mut store, ahead);
            match store.defragment_slice(500).unwrap() {
                Defragment::More => {}
                Defragment::NeedsCheckpoint => store.checkpoint_now().unwrap(),
                Defragment::Done => break store.sizes().file_bytes,
            }
        };
        store.publish();
        assert!(after < before / 3 * 2, "{before} bytes became {after}");
        let cached = cached_keys(&store).len();
        assert!(cached <= MAX_ADDED_KEYS, "{cached} keys are cached after defragmentation");
    }
}
