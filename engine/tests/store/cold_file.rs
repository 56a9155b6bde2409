//! Small values in a file that exceeds the memory. The target directory must be on a disk.

use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;
use std::sync::Arc;

use engine::{KeyRange, Options, OsFile, Store};
use rustix::fs::{Advice, fadvise};

const KEYS: usize = 30_000;
const MEMORY_BYTES: u64 = 1 << 20;
const PAGE_BYTES: u64 = 4096;

/// How a store finds and reads missing pages.
const SETUPS: [fn(OsFile) -> OsFile; 3] = [
    |file| file,
    OsFile::with_cache_checks_beyond_memory,
    |file| file.with_cache_checks_beyond_memory().with_io_uring(),
];

fn key(number: usize) -> Vec<u8> {
    format!("key{number:06}").into_bytes()
}

fn value(number: usize) -> Vec<u8> {
    format!("value{number:05}").repeat(15).into_bytes()
}

/// Another key for each step, in no order.
fn scattered(steps: Range<usize>) -> impl Iterator<Item = usize> {
    steps.map(|step| step * 7919 % KEYS)
}

fn put(store: &mut Store, numbers: impl Iterator<Item = usize>) {
    let mut write = store.begin();
    for number in numbers {
        write.put(&key(number), &value(number), 0).unwrap();
    }
    write.finish().unwrap();
    store.checkpoint_now().unwrap();
}

struct Database(PathBuf, #[expect(dead_code, reason = "it removes the file")] tempfile::TempDir);

impl Database {
    fn new(numbers: impl Iterator<Item = usize>) -> Database {
        let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        let database = Database(dir.path().join("db"), dir);
        let mut store = database.open(SETUPS[0]);
        // The file exceeds the memory once it has grown.
        put(&mut store, 0..1);
        put(&mut store, numbers);
        database
    }

    fn open(&self, set_up: fn(OsFile) -> OsFile) -> Store {
        let store =
            Store::open(Arc::new(set_up(OsFile::open(&self.0).unwrap())), Options::default()).unwrap();
        store.set_process_memory(MEMORY_BYTES);
        store
    }

    fn open_uncached(&self, set_up: fn(OsFile) -> OsFile) -> Store {
        // This also waits for the kernel's read-ahead, whose pages could not be dropped.
        let evict = || {
            std::fs::read(&self.0).unwrap();
            fadvise(std::fs::File::open(&self.0).unwrap(), 0, None, Advice::DontNeed).unwrap();
        };
        let store = self.open(set_up);
        evict();
        store
    }
}

/// The pages that this thread has read from the device during `read`, by the kernel's count.
fn pages_read(read: impl FnOnce()) -> u64 {
    let read_bytes = || -> u64 {
        let counters = std::fs::read_to_string("/proc/thread-self/io").unwrap();
        counters.lines().find_map(|line| line.strip_prefix("read_bytes: ")).unwrap().parse().unwrap()
    };
    let before = read_bytes();
    read();
    (read_bytes() - before) / PAGE_BYTES
}

fn has_small_pages() -> bool {
    let is_small = rustix::param::page_size() as u64 == PAGE_BYTES;
    if !is_small {
        harness::test_size::skip("the page cache has larger pages");
    }
    is_small
}

#[test]
fn a_get_from_the_base_reads_at_most_two_pages_and_a_short_range_little_more() {
    if !has_small_pages() {
        return;
    }
    let database = Database::new(scattered(0..KEYS));
    let mut store = database.open(SETUPS[0]);
    // One rotation takes the whole history, and so leaves no deltas.
    store.set_process_memory(1 << 30);
    put(&mut store, 0..1);
    store.compact(store.revision()).unwrap();
    while !store.compact_slice(1000).unwrap().done {}
    store.checkpoint_now().unwrap();
    drop(store);
    for set_up in SETUPS {
        let view = database.open_uncached(set_up).reader().view();
        let get =
            |number| assert_eq!(view.get_key_value(&key(number), 0).unwrap().unwrap().value, value(number));
        let pages = pages_read(|| scattered(0..100).for_each(get));
        assert!((50..220).contains(&pages), "{pages} pages for the gets");

        let read_ten = |number| {
            let range = KeyRange::from_etcd(key(number).into(), key(KEYS).into());
            view.range(&range, 0).key_values().take(10).for_each(|found| _ = found.unwrap());
        };
        let pages = pages_read(|| scattered(100..200).for_each(read_ten));
        assert!((50..400).contains(&pages), "{pages} pages for the ranges");
    }
}

#[test]
fn a_range_of_long_values_in_the_base_needs_few_requests() {
    if !has_small_pages() {
        return;
    }
    let database = Database::new(0..0);
    let mut store = database.open(SETUPS[0]);
    store.set_process_memory(1 << 30);
    let mut write = store.begin();
    (0..4000).for_each(|number| _ = write.put(&key(number), &value(number).repeat(7), 0).unwrap());
    write.finish().unwrap();
    put(&mut store, KEYS..KEYS + 1);
    store.compact(store.revision()).unwrap();
    while !store.compact_slice(1000).unwrap().done {}
    store.checkpoint_now().unwrap();
    drop(store);
    for is_descending in [false, true] {
        let view = database.open_uncached(|file| file.with_cache_checks(MEMORY_BYTES)).reader().view();
        // A range has 13 pages. The partitions of so small a store have about 25, so it may lie in two.
        let requests = [500, 1000, 1500, 2000].map(|first| {
            let keys = KeyRange::from_etcd(key(first).into(), key(first + 48).into());
            // This reads the indexes, and the first and the last page.
            for number in [first, first + 47] {
                view.get_key_value(&key(number), 0).unwrap().unwrap();
            }
            let (before, _) = view.device_reads();
            let range = if is_descending { view.range(&keys, 0).descending() } else { view.range(&keys, 0) };
            assert_eq!(range.key_values().map(Result::unwrap).count(), 48);
            view.device_reads().0 - before
        });
        assert!((4..=18).contains(&requests.iter().sum::<u64>()), "{requests:?}");
    }
}

#[test]
fn get_many_returns_the_values_in_the_order_of_its_keys() {
    let database = Database::new(scattered(0..KEYS));
    let numbers = Vec::from_iter(scattered(0..200).map(|number| number * 11 / 10).chain([5, 5]));
    let keys = Vec::from_iter(numbers.iter().copied().map(key));
    let keys = Vec::from_iter(keys.iter().map(Vec::as_slice));
    let expected = Vec::from_iter(numbers.iter().map(|number| (*number < KEYS).then(|| value(*number))));
    for set_up in SETUPS {
        let view = database.open_uncached(set_up).reader().view();
        let found = view.contents().get_many(&keys, 0).unwrap();
        assert_eq!(
            Vec::from_iter(found.iter().map(|found| found.as_ref().map(|found| found.value.to_vec()))),
            expected
        );
        assert!(view.device_reads().0 > 0);
    }
}

#[test]
fn a_corrupt_page_in_a_batch_of_reads_is_an_error() {
    let database = Database::new(0..KEYS);
    let wanted = value(12_345);
    let offset = std::fs::read(&database.0).unwrap().windows(wanted.len()).position(|bytes| bytes == wanted);
    let file = std::fs::File::options().write(true).open(&database.0).unwrap();
    file.write_all_at(b"X", offset.unwrap() as u64).unwrap();
    file.sync_all().unwrap();

    let keys = Vec::from_iter(scattered(0..30).chain([12_345]).map(key));
    let keys = Vec::from_iter(keys.iter().map(Vec::as_slice));
    for set_up in SETUPS {
        let view = database.open_uncached(set_up).reader().view();
        assert!(view.contents().get_many(&keys[..30], 0).is_ok());
        let error = view.contents().get_many(&keys, 0).unwrap_err();
        assert!(matches!(error, engine::Error::Damaged { .. }), "{error}");
    }
}

#[test]
fn the_leaves_and_runs_of_a_batch_of_writes_are_read_before_it() {
    if !has_small_pages() {
        return;
    }
    let database = Database::new(0..KEYS);
    check_that_batches_are_loaded(&database);

    let mut store = database.open(SETUPS[0]);
    put(&mut store, 0..1);
    store.compact(store.revision()).unwrap();
    while !store.compact_slice(1000).unwrap().done {}
    store.checkpoint_now().unwrap();
    drop(store);
    check_that_batches_are_loaded(&database);
}

fn check_that_batches_are_loaded(database: &Database) {
    let keys = Vec::from_iter(scattered(0..64).map(key));
    type Load = fn(&mut Store, &[Vec<u8>]);
    let loaders: [Load; 3] = [
        |store, keys| store.prepare_writes(keys.iter().map(Vec::as_slice)),
        |store, keys| store.load_leaves(keys.iter().map(Vec::as_slice)),
        // The server's way.
        |store, keys| {
            let view = store.reader().view();
            view.contents().fetch_each(keys.to_vec(), |contents, key| contents.read_pages_to_change(key, 0));
        },
    ];
    for (set_up, load) in SETUPS[1..].iter().cycle().zip(loaders) {
        let mut store = database.open_uncached(*set_up);
        let view = store.reader().view();
        let count_cached = || {
            keys.iter()
                .filter(|key| view.contents().if_cached(|view| view.get(key, 0).is_ok()).is_ok())
                .count()
        };
        assert!(count_cached() < keys.len());
        load(&mut store, &keys);
        assert_eq!(count_cached(), keys.len());
    }
}
