//! Random histories in which another program fills the disk, and then takes all space that the store gives back.
//!
//! After each accepted write the next checkpoint must fit, and after each put the invariant of `state::space` must hold.
//! At the end, the steps of LIBRARY.md must delete every key and make the store accept a put.

use std::io::ErrorKind;
use std::sync::atomic::AtomicBool;

use engine::BaseShape;
use harness::fake_disk::{FailingFile, Hooked, Operation};
use harness::test_size::{seeds, sized};
use harness::test_support::memory_dir;
use rand::seq::IndexedRandom as _;
use rand::{Rng as _, RngExt as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;
use tempfile::TempDir;

use super::*;
use crate::{Options, Store};

/// The disk is never so empty that the store may accept a write before its file has grown.
const DISK_BYTES: u64 = 128 << 20;
const TTL_SECONDS: u64 = 1000;

struct History {
    random: ChaCha8Rng,
    key_lengths: Vec<usize>,
    keys: Vec<Vec<u8>>,
    options: Options,
    file: Arc<FailingFile>,
    is_log_full: Arc<AtomicBool>,
    advance: Box<dyn Fn(u64)>,
    dir: TempDir,
}

impl History {
    fn new(seed: u64, key_lengths: &[usize]) -> History {
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        let dir = memory_dir();
        let file = Arc::new(FailingFile::open(&dir.path().join("db")));
        file.max_bytes.store(DISK_BYTES, Ordering::SeqCst);
        let is_log_full = Arc::new(AtomicBool::new(false));
        let is_full = Arc::clone(&is_log_full);
        let log = Hooked::new(move |operation| match operation {
            Operation::Grow if is_full.load(Ordering::SeqCst) => Err(ErrorKind::StorageFull.into()),
            _ => Ok(()),
        });

        let mut settings = Settings { database: Some(file.clone()), wal_io: Arc::new(log), ..options() };
        let advance = Box::new(manual_clock(&mut settings));
        let boot_clock = Arc::clone(&settings.boot_clock);
        settings.wall_clock = Arc::new(move || Duration::from_secs(1_800_000_000) + boot_clock());
        settings.memory_bytes = *[None, Some(4 << 20)].choose(&mut random).unwrap();
        settings.tick = Duration::from_millis(1);
        // The windows of the tiny shape would need thousands of rotations. A full disk has small ones anyway.
        if random.random_ratio(1, 3) {
            settings.base_shape = BaseShape { window_bytes: 256 << 10, ..BaseShape::TINY };
        }
        settings.forces_blind_puts = random.random();
        println!("{:?}, blind: {}", settings.base_shape, settings.forces_blind_puts);
        let options = Options::new().member_options(|options| *options = settings);
        let key_lengths = key_lengths.to_vec();
        History { random, key_lengths, keys: Vec::new(), options, file, is_log_full, advance, dir }
    }

    fn open(&self) -> Store {
        self.options.open(self.dir.path().join("store")).unwrap()
    }

    /// It keeps all history, so that the sweep does not begin.
    fn open_unswept(&self) -> Store {
        self.options.clone().retention(Retention::All).open(self.dir.path().join("store")).unwrap()
    }

    /// Turns the closed store into one of a release that had no base, and opens it.
    fn upgrade(&self) -> Store {
        let database = engine::Store::open(self.file.clone(), engine::Options::default()).unwrap();
        database.close_as_earlier_release(0).unwrap();
        self.open()
    }

    fn reopen(&self, store: Store) -> Store {
        store.close().unwrap();
        self.open()
    }

    /// The database may still grow by `left_bytes`.
    fn fill_disk(&self, left_bytes: u64) {
        let length = engine::File::len(&*self.file).unwrap();
        self.file.max_bytes.store(if left_bytes == 0 { 0 } else { length + left_bytes }, Ordering::SeqCst);
        self.is_log_full.store(true, Ordering::SeqCst);
    }

    fn bytes(&mut self, length: usize) -> Vec<u8> {
        let mut bytes = vec![0; length];
        self.random.fill_bytes(&mut bytes);
        bytes
    }

    fn put(&mut self, store: &Store, count: usize, key_bytes: usize, value_bytes: usize, expires: bool) {
        let mut batch = Batch::new();
        for _ in 0..count {
            let key = [b"k", &self.bytes(key_bytes)[..]].concat();
            let value = self.bytes(value_bytes);
            if expires {
                batch.put_with_ttl(&key, value, Duration::from_secs(TTL_SECONDS));
            } else {
                batch.put(&key, value);
            }
            self.keys.push(key);
        }
        match store.write(&batch) {
            Ok(_) => assert!(inspect(store, engine::Store::can_delete_any_key), "the reserve is too small"),
            Err(Error::NoSpace { .. }) => self.keys.truncate(self.keys.len() - count),
            Err(error) => panic!("{error}"),
        }
    }

    fn step(&mut self, store: Store) -> Store {
        let kind = self.random.random_range(0..23);
        let queue = store.member().proposals.queue().unwrap();
        let sizes = queue.with_committer(|committer| Ok(committer.store().sizes())).unwrap();
        println!("step {kind}: {sizes:?}");
        match kind {
            0..9 => {
                let key_bytes = *self.key_lengths.choose(&mut self.random).unwrap();
                let value_bytes = *[0, 0, 10, 100, 3000, 80_000].choose(&mut self.random).unwrap();
                let max_count = (200_000 / (key_bytes + value_bytes)).clamp(1, 200);
                let count = self.random.random_range(1..=max_count);
                println!("put {count} x ({key_bytes} + {value_bytes})");
                self.put(&store, count, key_bytes, value_bytes, kind < 3);
            }
            9..12 => {
                let mut batch = Batch::new();
                for _ in 0..self.keys.len().min(*[1, 1, 10, 100].choose(&mut self.random).unwrap()) {
                    batch.delete(self.keys.swap_remove(self.random.random_range(0..self.keys.len())));
                }
                let deleted = store.write(&batch);
                assert!(matches!(deleted, Ok(_) | Err(Error::Rejected { .. })), "{deleted:?}");
            }
            12 | 20 | 21 => {
                store.compact(store.revision().unwrap()).unwrap();
                if kind > 12 {
                    let swept = store.member().wait_for_compaction();
                    assert!(matches!(swept, Ok(()) | Err(Error::NoSpace { .. })), "{swept:?}");
                }
            }
            22 => {
                let mut batch = Batch::new();
                for key in self.keys.clone().sample(&mut self.random, 50) {
                    batch.put(key, self.bytes(100));
                }
                let replaced = store.write(&batch);
                assert!(matches!(replaced, Ok(_) | Err(Error::NoSpace { .. })), "{replaced:?}");
            }
            13 => store.member().checkpoint().unwrap(),
            14 => (self.advance)(TTL_SECONDS / 2 + 1),
            15 | 16 => return self.reopen(store),
            17 => {
                store.member().read_failed(engine::Error::Poisoned);
                drop(store);
                return self.open();
            }
            _ => {
                let left_bytes = *[0, 0, 20_000, 500_000].choose(&mut self.random).unwrap();
                self.fill_disk(left_bytes);
            }
        }
        store
    }

    /// The steps of LIBRARY.md.
    fn recover(&self, store: &Store) {
        println!("recovery");
        let mut failed_at = None;
        while let Err(error) = store.clear_range(..) {
            let revision = store.revision().unwrap();
            assert!(matches!(error, Error::Rejected { .. }), "{error}");
            assert!(failed_at.replace(revision) != Some(revision), "a compaction has not helped: {error}");
            store.compact(revision).unwrap();
        }
        store.compact(store.revision().unwrap()).unwrap();
        store.member().wait_for_compaction().unwrap();
        let defragmented = store.defragment();
        assert!(matches!(defragmented, Ok(()) | Err(Error::NoSpace { .. })), "{defragmented:?}");
        wait_until("a put succeeds", || {
            (self.advance)(1);
            let put = store.put("later", "value");
            println!("{put:?}, {:?}", store.member().sizes());
            put.is_ok()
        });
        store.member().checkpoint().unwrap();
        assert_eq!(store.view().unwrap().count(..), Ok(1));
    }
}

fn inspect(store: &Store, read: fn(&engine::Store) -> bool) -> bool {
    let queue = store.member().proposals.queue().unwrap();
    queue.with_committer(|committer| Ok(read(committer.store()))).unwrap()
}

#[test]
fn no_history_with_a_full_disk_ends_blocked() {
    const KEY_LENGTHS: [&[usize]; 6] =
        [&[8], &[8, 32], &[32, 600], &[8, 1500, 3000], &[16, 5000, 70_000], &[16, 40_000, 300_000]];
    for seed in seeds(sized(0..12, 0..2000)) {
        println!("seed {seed}");
        let mut history = History::new(seed, KEY_LENGTHS[seed as usize % KEY_LENGTHS.len()]);
        let mut store = if seed % 5 == 4 {
            let store = history.open_unswept();
            for key_bytes in history.key_lengths.clone() {
                history.put(&store, (100_000 / key_bytes).clamp(1, 200), key_bytes, 100, key_bytes > 1000);
            }
            store.close().unwrap();
            history.upgrade()
        } else {
            history.open()
        };
        for _ in 0..history.random.random_range(1..30) {
            store = history.step(store);
        }
        if history.random.random() {
            store.close().unwrap();
            println!("closed");
            history.fill_disk(0);
            store = history.open();
        }
        history.fill_disk(0);
        history.recover(&store);
    }
}

#[test]
#[should_panic(expected = "the reserve is too small")]
fn a_put_that_is_accepted_without_room_is_found() {
    base::mutants::CommitFault::AddsWithoutRoom.plant();
    let mut history = History::new(1, &[]);
    let store = history.open();
    history.file.max_bytes.store(0, Ordering::SeqCst);
    (0..1000).for_each(|_| history.put(&store, 10, 8, 3000, false));
}

#[test]
fn a_defragmentation_that_leaves_expired_values_fails() {
    const SECRET: &str = "an expired secret";
    let mut history = History::new(1, &[]);
    history.options = history.options.clone().member_options(|settings| settings.retention = None);
    let store = history.open();
    let mut batch = Batch::new();
    (0..2000)
        .for_each(|_| _ = batch.put_with_ttl(history.bytes(1000), SECRET, Duration::from_secs(TTL_SECONDS)));
    store.write(&batch).unwrap();
    store.defragment().unwrap();
    let path = history.dir.path().join("db");
    let has_secret = || String::from_utf8_lossy(&std::fs::read(&path).unwrap()).contains(SECRET);
    assert!(has_secret());
    history.fill_disk(0);
    (history.advance)(TTL_SECONDS + 1);
    wait_until("the keys expire", || store.view().unwrap().count(..) == Ok(0));
    if let Err(error) = store.defragment() {
        assert!(matches!(error, Error::NoSpace { .. }), "{error}");
        history.file.max_bytes.store(DISK_BYTES, Ordering::SeqCst);
        history.is_log_full.store(false, Ordering::SeqCst);
        wait_until("a defragmentation succeeds", || {
            (history.advance)(1);
            store.defragment().is_ok()
        });
    }
    assert!(!has_secret());
}

#[test]
fn tiny_stores_and_long_keys_recover_also_after_closing() {
    for (keys, key_bytes) in [(1, 8), (300, 8), (1, 70_000), (12, 70_000), (3, 600_000), (1, 2_500_000)] {
        for is_closed in [false, true] {
            let mut history = History::new(keys, &[]);
            let mut store = history.open();
            (0..keys).for_each(|_| history.put(&store, 1, key_bytes, 5, false));
            if is_closed {
                store.close().unwrap();
                history.fill_disk(0);
                store = history.open();
            }
            history.fill_disk(0);
            history.recover(&store);
        }
    }
}

#[test]
fn a_run_without_a_step_of_maintenance_keeps_the_reserve_for_the_sweep() {
    let mut history = History::new(1, &[]);
    let store = history.open_unswept();
    (0..6).for_each(|_| history.put(&store, 1, 300_000, 0, false));
    store.close().unwrap();
    let closed_bytes = engine::File::len(&*history.file).unwrap();

    let mut database = engine::Store::open(history.file.clone(), engine::Options::default()).unwrap();
    database.reserve_for_any_key();
    database.defer_reserve();
    database.shrink_file().unwrap();
    drop(database);
    assert_eq!(engine::File::len(&*history.file).unwrap(), closed_bytes);
    history.fill_disk(0);
    history.recover(&history.open());
}

#[test]
fn a_store_of_an_earlier_release_opens_on_a_full_disk_and_converts_when_deletions_have_made_room() {
    for (is_killed, lacks_reserve) in [(false, false), (true, false), (false, true), (true, true)] {
        let mut history = History::new(1, &[]);
        let store = history.open_unswept();
        (0..25).for_each(|_| history.put(&store, 200, 1000, 16, false));
        history.fill_disk(0);
        (0..30).for_each(|_| history.put(&store, 50, 1000, 16, false));
        if lacks_reserve {
            assert!(matches!(store.clear_range(..), Err(Error::Rejected { .. })));
        }
        let entries = |store: &Store| Vec::from_iter(store.range(..).unwrap().map(Result::unwrap));
        let mut expected = entries(&store);
        if is_killed {
            store.member().read_failed(engine::Error::Poisoned);
        }
        drop(store);

        let store = history.upgrade();
        assert!(entries(&store) == expected);
        let kept = expected.split_off(expected.len() / 2);
        while let Err(error) = store.clear_range(..&kept[0].key[..]) {
            assert!(matches!(error, Error::Rejected { .. }), "{error}");
            store.compact(store.revision().unwrap()).unwrap();
        }
        store.compact(store.revision().unwrap()).unwrap();
        wait_until("the store is converted", || {
            (history.advance)(1);
            inspect(&store, |store| !store.compaction_pending())
        });
        wait_until("a put succeeds", || {
            (history.advance)(1);
            store.put("later", "value").is_ok()
        });
        store.delete("later").unwrap();

        let store = history.reopen(store);
        assert!(entries(&store) == kept);
        assert!(inspect(&store, |store| store.contents().audit().unwrap().is_empty()));
    }
}

#[test]
fn a_store_without_keys_accepts_a_put_although_the_last_deletions_fill_its_file() {
    for (keys, key_bytes) in [(20, 32), (80, 32), (2, 1000), (4, 1000)] {
        println!("{keys} x {key_bytes}");
        let mut history = History::new(404, &[]);
        let store = history.open();
        history.fill_disk(0);
        history.put(&store, keys, key_bytes, 0, false);
        store.member().checkpoint().unwrap();
        history.put(&store, 1, 8, 0, false);
        store.compact(store.revision().unwrap()).unwrap();
        store.member().wait_for_compaction().unwrap();
        let store = history.reopen(store);
        history.recover(&store);
        store.compact(store.revision().unwrap()).unwrap();
        store.member().wait_for_compaction().unwrap();
        store.delete("later").unwrap();
    }
}

/// The sweep does not move the deletions of the compact revision.
#[test]
fn one_deletion_and_its_compaction_free_the_values_of_the_base() {
    for value_bytes in [3000, 80_000] {
        let mut history = History::new(2, &[]);
        let store = history.open();
        (0..8).for_each(|_| history.put(&store, 1_000_000 / value_bytes, 16, value_bytes, false));
        store.compact(store.put("last", "").unwrap()).unwrap();
        store.defragment().unwrap();
        history.fill_disk(0);
        (0..40).for_each(|_| history.put(&store, 1, 16, 80_000, false));
        store.delete_range(..).unwrap();
        store.compact(store.revision().unwrap()).unwrap();
        wait_until("the values are freed", || {
            (history.advance)(1);
            store.member().sizes().in_use_bytes < 1 << 20
        });
    }
}
