//! Reads of a store whose file is not in the page cache. The target directory must be on a disk.

use std::ops::ControlFlow;
use std::sync::Arc;

use engine::{Contents, KeyRange, Options, OsFile, Reader, Store, View};
use rustix::fs::{Advice, fadvise};

const KEYS: usize = 300;
/// Each value has its own extent.
const VALUE_BYTES: usize = 33_000;

fn key(number: usize) -> Vec<u8> {
    format!("key{number:04}").into_bytes()
}

/// Each key has an empty value and then a large one, in another order than that of the keys.
fn uncached_reader() -> (Reader, tempfile::TempDir) {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let path = dir.path().join("db");
    let open =
        || Store::open(Arc::new(OsFile::open(&path).unwrap().with_cache_checks(1 << 30)), Options::default());
    let mut store = open().unwrap();
    for bytes in [0, VALUE_BYTES] {
        for number in (0..KEYS).map(|step| step * 77 % KEYS) {
            let mut write = store.begin();
            write.put(&key(number), &vec![number as u8; bytes], 0).unwrap();
            write.finish().unwrap();
        }
    }
    store.publish();
    let done = store.begin_checkpoint().unwrap().run(&mut |_| ()).unwrap();
    store.end_checkpoint(done).unwrap();
    drop(store);
    let reader = open().unwrap().reader();
    // This also waits for the kernel's read-ahead, whose pages could not be dropped.
    std::fs::read(&path).unwrap();
    fadvise(std::fs::File::open(&path).unwrap(), 0, None, Advice::DontNeed).unwrap();
    (reader, dir)
}

fn uncached_store() -> (View, tempfile::TempDir) {
    let (reader, dir) = uncached_reader();
    (reader.view().for_random_reads(), dir)
}

fn get(view: Contents<'_>, number: usize) -> Result<(), engine::Error> {
    let value = view.get(&key(number), 0)?.unwrap().value()?;
    assert!(value == vec![number as u8; VALUE_BYTES], "key {number}");
    Ok(())
}

fn uncached_keys(view: &View) -> Vec<usize> {
    (0..KEYS).filter(|number| view.contents().if_cached(|view| get(view, *number)).is_err()).collect()
}

#[test]
fn a_get_finds_out_that_it_would_wait_and_then_reads_only_its_value() {
    let (view, _dir) = uncached_store();
    let mut index = view.index_pages(u64::MAX);
    while view.warm_up(&mut index) {}
    let (reads, _) = view.device_reads();
    let uncached = uncached_keys(&view);
    assert!(uncached.len() > KEYS / 2, "{uncached:?}");
    assert_eq!(view.device_reads().0, reads);
    get(view.contents(), uncached[0]).unwrap();
    assert_eq!(view.device_reads().0, reads + 1);
    assert_eq!(uncached_keys(&view), uncached[1..]);
}

#[test]
fn scans_read_ahead_within_bounds() {
    type Scan = fn(&View);
    let scans: [(&str, Scan); 5] = [
        ("list", |view| view.range(&KeyRange::all(), 0).key_values().take(5).for_each(|kv| _ = kv.unwrap())),
        ("old list", |view| {
            view.range(&KeyRange::all(), KEYS as i64 + 1).key_values().take(5).for_each(|kv| _ = kv.unwrap());
        }),
        ("history", |view| view.changes(400).take(5).for_each(|change| _ = change.unwrap())),
        ("hash", |view| _ = view.hash_slice(&mut view.hash_begin(0).unwrap(), KEYS + 70).unwrap()),
        ("sizes", |view| {
            uncached_keys(view);
            _ = view.contents().key_sizes(&KeyRange::all(), |_, _| ControlFlow::Break(())).unwrap();
        }),
    ];
    for (name, scan) in scans {
        let (view, _dir) = uncached_store();
        scan(&view);
        let (reads, _) = view.device_reads();
        let expected = if name == "hash" { 80..150 } else { 12..70 };
        assert!(expected.contains(&reads), "{name}: {reads} reads");
    }
}

#[test]
fn a_scan_of_evicted_history_does_not_make_single_keys_cold() {
    let (reader, _dir) = uncached_reader();
    let view = reader.view();
    let mut walk = view.contents().hash_begin_changes(view.revision()).unwrap();
    (0..2).for_each(|_| reader.expire_verifications());
    view.hash_slice(&mut walk, KEYS + 10).unwrap();
    assert!(view.contents().is_cold() && !reader.is_cold());
    assert!(!uncached_keys(&view).is_empty() && reader.is_cold());
}

#[test]
fn a_read_names_its_missing_pages_until_it_has_all() {
    let (view, _dir) = uncached_store();
    assert_eq!(view.contents().if_cached(|view| view.count(&KeyRange::all(), 0).unwrap()), Ok(KEYS as u64));
    let number = uncached_keys(&view)[0];
    let mut fetches = 0;
    while let Err(not_cached) = view.contents().if_cached(|view| get(view, number)) {
        let mut pages = not_cached.pages();
        while view.warm_up(&mut pages) {}
        fetches += 1;
        assert!(fetches < 10);
    }
    assert_eq!(view.device_reads().0, fetches);
}

#[test]
fn a_miss_is_reported_even_if_the_read_ignores_its_error() {
    let (reader, _dir) = uncached_reader();
    let view = reader.view();
    let number = uncached_keys(&view)[0];
    assert!(view.contents().if_cached(|view| drop(get(view, number))).is_err());
    assert!(reader.if_cached(|view| drop(get(view.contents(), number))).is_err());
    assert_eq!(reader.if_cached(|_| "no view"), Ok("no view"));
}

#[test]
fn only_the_handle_of_a_cached_read_refuses_to_wait() {
    let (view, _dir) = uncached_store();
    let number = uncached_keys(&view)[0];
    let result = view.contents().if_cached(|cached| {
        get(view.contents(), number).unwrap();
        get(cached, number).unwrap();
    });
    assert_eq!(result, Ok(()));
}

#[test]
fn lookups_wait_together() {
    let (view, _dir) = uncached_store();
    let mut waits = std::collections::BTreeSet::new();
    view.contents().fetch_each((0..KEYS).collect(), |contents, number| {
        waits.insert(view.device_reads());
        get(contents, *number)
    });
    assert!((3..15).contains(&waits.len()), "{waits:?}");
    assert_eq!(uncached_keys(&view), [0; 0]);
}

#[test]
fn warming_loads_the_index_and_then_the_newest_values() {
    let (view, _dir) = uncached_store();
    let mut index = view.index_pages(u64::MAX);
    while view.warm_up(&mut index) {}
    assert!(
        (0..KEYS)
            .all(|number| view.contents().if_cached(|view| view.get(&key(number), 0).is_ok()) == Ok(true))
    );
    let mut values = view.value_pages(4 << 20);
    while view.warm_up(&mut values) {}
    let uncached = uncached_keys(&view);
    assert!(!uncached.contains(&(200 * 77 % KEYS)) && uncached.contains(&(100 * 77 % KEYS)), "{uncached:?}");
}
