//! On a nearly full disk, maintenance never uses the last free pages before it has freed others.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use engine::{
    BackgroundWrite, BackgroundWriteDone, CheckpointPolicy, Compression, Error, ExpiryCause, Goal, Options,
    READ_AHEAD_BYTES, ReadAhead, Schedules, Slices, Store, Swept,
};
use harness::fake_disk::FailingFile;
use rand::{Rng, SeedableRng};

const KEYS: usize = 16 << 10;

pub(super) struct Driver {
    pub(super) schedules: Schedules,
    written: Option<Result<BackgroundWriteDone, Error>>,
    read: Option<ReadAhead>,
    swept: Vec<Swept>,
    wants_checkpoint: bool,
    pub(super) now: Instant,
}

impl Driver {
    pub(super) fn new() -> Driver {
        Driver::with(CheckpointPolicy { spacing: Duration::ZERO, ..CheckpointPolicy::default() })
    }

    fn with(policy: CheckpointPolicy) -> Driver {
        let now = Instant::now();
        Driver {
            schedules: Schedules::new(policy, now),
            written: None,
            read: None,
            swept: Vec::new(),
            wants_checkpoint: false,
            now,
        }
    }

    /// Runs one step, and its read-ahead of at most `read_bytes`. Also returns its background write, which has not run.
    fn step_reading(&mut self, store: &mut Store, read_bytes: usize) -> (Slices, Option<BackgroundWrite>) {
        let Driver { schedules, now, .. } = self;
        if let Some(ahead) = self.read.take() {
            schedules.complete_read(store, ahead);
        }
        if let Some(written) = self.written.take() {
            schedules.complete_write(store, written, *now).unwrap();
        }
        self.swept.drain(..).for_each(|swept| schedules.complete_sweep(store, swept).unwrap());
        let slices = schedules.run_slices(store, *now, false, &mut || *now).unwrap();
        while let Some(step) = schedules.begin_sweep(store, 3).unwrap() {
            self.swept.push(step.run());
        }
        let read = schedules.begin_read(store);
        let write = schedules.begin_write(store, *now, std::mem::take(&mut self.wants_checkpoint)).unwrap();
        self.read = read.map(|read| read.read(&store.reader().view(), read_bytes).unwrap());
        (slices, write)
    }

    fn step(&mut self, store: &mut Store) -> Option<BackgroundWrite> {
        self.step_reading(store, READ_AHEAD_BYTES).1
    }

    /// Runs one step, and its background work.
    pub(super) fn step_and_run(&mut self, store: &mut Store) {
        self.now += Duration::from_millis(10);
        self.written = self.step_reading(store, 64 << 10).1.map(|write| write.run(&mut |_| ()));
    }

    /// Runs steps and their writes, until there is none left.
    pub(super) fn write_all(&mut self, store: &mut Store) {
        for _ in 0..1000 {
            self.now += Duration::from_millis(10);
            self.wants_checkpoint = !store.is_rewriting_values();
            self.written = self.step(store).map(|write| write.run(&mut |_| ()));
            assert!(!matches!(self.written, Some(Err(_))), "a checkpoint does not fit");
            if self.written.is_none() && store.is_checkpointed() {
                return;
            }
        }
        panic!("the writes do not end");
    }

    /// Runs steps until the sweep and the checkpoints have had no work for a while.
    pub(super) fn sweep(&mut self, store: &mut Store) {
        let mut quiet_steps = 0;
        for _ in 0..20_000 {
            self.now += Duration::from_millis(100);
            self.step_and_run(store);
            assert!(!matches!(self.written, Some(Err(_))), "a checkpoint does not fit");
            let is_quiet =
                self.swept.is_empty() && !store.compaction_pending() && !store.is_reclaiming_base();
            quiet_steps = if is_quiet { quiet_steps + 1 } else { 0 };
            if quiet_steps == 30 {
                return self.write_all(store);
            }
        }
        panic!("the sweep does not end: {:?}, {:?}", store.sizes(), store.checkpoint_backlog());
    }

    /// Simulates the slowest possible disk: the sweep copies as much as it may before each write completes. Returns
    /// how often a checkpoint ran out of space.
    fn compact(&mut self, store: &mut Store) -> u32 {
        let mut writing = None;
        let mut no_space = 0;
        let deadline = self.now + Duration::from_secs(3600);
        while no_space < 20 && self.now < deadline {
            if !store.compaction_pending() && store.is_checkpointed() {
                return no_space;
            }
            self.now += Duration::from_millis(1);
            no_space += u32::from(matches!(self.written, Some(Err(_))));
            let (slices, write) = self.step_reading(store, READ_AHEAD_BYTES);
            writing = writing.or(write);
            if slices.compacted.is_none() && self.read.is_none() && self.swept.is_empty() {
                self.written = writing.take().map(|writing| writing.run(&mut |_| ()));
                self.now += Duration::from_secs(u64::from(self.written.is_none()));
            }
        }
        panic!(
            "compaction does not end: {:?}, {no_space} checkpoints without space",
            store.checkpoint_backlog()
        );
    }
}

/// The end of such a compaction changes no page, so there are no dirty bytes that make a checkpoint due.
#[test]
fn checkpoints_the_end_of_a_compaction_that_removes_nothing() {
    let mut store = Store::open(Arc::new(crate::campaign::memory_file()), Options::default()).unwrap();
    let mut write = store.begin();
    write.put(b"key", b"value", 0).unwrap();
    write.finish().unwrap();
    store.compact(store.revision()).unwrap();
    store.publish();
    let written = store.begin_checkpoint().unwrap().run(&mut |_| ()).unwrap();
    store.end_checkpoint(written).unwrap();
    store.publish();
    let mut driver = Driver::with(CheckpointPolicy::default());
    assert_eq!(driver.compact(&mut store), 0);
}

/// The writer thread is busy, so no early write can grow the file, or report that it cannot.
#[test]
fn the_file_grows_for_changes_that_arrive_during_a_checkpoint() {
    for is_full in [false, true] {
        let dir = tempfile::tempdir().unwrap();
        let file = Arc::new(FailingFile::open(&dir.path().join("db")));
        let mut store = Store::open(file.clone(), Options::default()).unwrap();
        let mut driver = Driver::with(CheckpointPolicy::default());
        let mut put_and_step = |store: &mut Store, bytes: usize| {
            let mut write = store.begin();
            write.put(b"key", &vec![1; bytes], 0).unwrap();
            write.finish().unwrap();
            store.publish();
            driver.wants_checkpoint = true;
            driver.step(store)
        };
        let checkpoint = put_and_step(&mut store, 1 << 20).unwrap();
        file.max_bytes.store(if is_full { 4 << 20 } else { u64::MAX }, Ordering::Relaxed);
        assert!(put_and_step(&mut store, 8 << 20).is_none());
        checkpoint.run(&mut |_| ()).unwrap();
        assert_eq!(store.room_on_full_disk(), is_full.then_some(0));
        assert_eq!(store.sizes().file_bytes > 12 << 20, !is_full);
    }
}

/// Puts a value that compresses to about 60 %.
fn put(store: &mut Store, key: u64, bytes: usize) {
    let mut value = vec![0; bytes];
    let mut rng = rand_chacha::ChaCha8Rng::seed_from_u64(store.revision() as u64);
    value.as_chunks_mut::<250>().0.iter_mut().for_each(|part| rng.fill_bytes(&mut part[..150]));
    let mut write = store.begin();
    write.put(&key.to_be_bytes(), &value, 0).unwrap();
    write.finish().unwrap();
    store.publish();
}

/// A store with 12 MiB of plain values and its reserve of 3 MiB. Its file can grow by `free_bytes`.
fn with_reserve(dir: &tempfile::TempDir, free_bytes: u64) -> (Store, Driver) {
    with_reserve_in(&Arc::new(FailingFile::open(&dir.path().join("db"))), free_bytes)
}

fn with_reserve_in(file: &Arc<FailingFile>, free_bytes: u64) -> (Store, Driver) {
    let mut store = Store::open(file.clone(), Options::default()).unwrap();
    let mut driver = Driver::new();
    for key in 0..48 {
        put(&mut store, key, 256 << 10);
        driver.write_all(&mut store);
    }
    file.max_bytes.store(store.sizes().file_bytes + free_bytes, Ordering::Relaxed);
    (store, driver)
}

/// A store of 12 MiB and a view of it. A compaction then drops three of every four records.
fn compacting_beside_a_view(file: &Arc<FailingFile>, free_bytes: u64) -> (Store, Driver, engine::View) {
    let mut store = Store::open(file.clone(), Options::default()).unwrap();
    let mut driver = Driver::new();
    for number in 0..3072 {
        put(&mut store, if number % 4 == 0 { number } else { 1 }, 4 << 10);
    }
    driver.write_all(&mut store);
    file.max_bytes.store(store.sizes().file_bytes + free_bytes, Ordering::Relaxed);
    let view = store.reader().view();
    store.compact(store.revision()).unwrap();
    store.publish();
    (store, driver, view)
}

#[test]
fn maintenance_leaves_a_small_disk_to_a_backup() {
    for has_priority in [false, true] {
        let dir = tempfile::tempdir().unwrap();
        let file = Arc::new(FailingFile::open(&dir.path().join("db")));
        let (mut store, mut driver, view) = compacting_beside_a_view(&file, 5 << 20);
        let priority = has_priority.then(|| view.prioritize());
        driver.schedules.defragmenter.request(Goal::Shrink);
        for step in 0..2000 {
            // The first rotation of a sweep copies before it frees anything that the view pins.
            if step == 1000 {
                put(&mut store, 1, 4 << 10);
                store.compact(store.revision()).unwrap();
                store.publish();
            }
            driver.step_and_run(&mut store);
            store.expire_views(u64::MAX);
        }
        assert_eq!(view.expiry_cause(), (!has_priority).then_some(ExpiryCause::Disk));
        assert!(store.compaction_pending() || !has_priority, "the copies wait");

        drop((view, priority));
        assert_eq!(driver.compact(&mut store), 0);
    }
}

#[test]
fn a_backup_ends_before_writes_fill_the_disk() {
    let dir = tempfile::tempdir().unwrap();
    let file = Arc::new(FailingFile::open(&dir.path().join("db")));
    let (mut store, mut driver) = with_reserve_in(&file, 20 << 20);
    let view = store.reader().view();
    let _priority = view.prioritize();
    for key in 0..48 {
        put(&mut store, key, 256 << 10);
        driver.write_all(&mut store);
    }
    store.compact(store.revision()).unwrap();
    store.publish();
    let mut keys = 48..1000;
    while !view.is_expired() {
        put(&mut store, keys.next().unwrap(), 256 << 10);
        driver.wants_checkpoint = true;
        (0..100).for_each(|_| driver.step_and_run(&mut store));
        store.expire_views(u64::MAX);
        assert_eq!(store.room_on_full_disk(), None);
    }

    assert_eq!(view.expiry_cause(), Some(ExpiryCause::Disk));
    let held_bytes = store.held_bytes();
    let free_bytes = file.max_bytes.load(Ordering::Relaxed) - store.sizes().in_use_bytes - held_bytes;
    // The reserve is 3 MiB.
    assert!(free_bytes < 7 << 20 && held_bytes > 4 << 20, "{free_bytes} bytes are free, {held_bytes} held");
}

/// After a start, the writer thread first looks for values to compress.
#[test]
fn a_full_disk_is_noticed_while_the_writer_thread_is_busy() {
    let dir = tempfile::tempdir().unwrap();
    let (mut store, mut driver) = with_reserve(&dir, 0);
    store.set_compression(Some(Compression::except([""])));
    let job = driver.step(&mut store).unwrap();
    let mut keys = 100..200;
    while store.room_on_full_disk().is_none() {
        put(&mut store, keys.next().expect("puts are accepted that the file cannot hold"), 256 << 10);
        assert!(driver.step(&mut store).is_none());
    }
    driver.written = Some(job.run(&mut |_| ()));
    driver.write_all(&mut store);
}

/// The pages that a compaction has removed are not free before the next checkpoint.
#[test]
fn a_compaction_does_not_shrink_the_reserve_before_its_checkpoint() {
    let dir = tempfile::tempdir().unwrap();
    drop(with_reserve(&dir, 0));
    let file = Arc::new(FailingFile::open(&dir.path().join("db")));
    let mut store = Store::open(file.clone(), Options::default()).unwrap();
    let mut driver = Driver::new();
    file.max_bytes.store(0, Ordering::Relaxed);
    let used = store.sizes().in_use_bytes;
    (0..48).for_each(|key| put(&mut store, key, 1));
    store.compact(store.revision()).unwrap();
    store.publish();
    for _ in 0..100 {
        store.compact_slice(1000).unwrap();
        store.publish();
    }
    assert!(store.checkpoint_backlog().replaced_bytes > 11 << 20);
    // The writer thread is slow: no write runs.
    let mut writes = vec![driver.step(&mut store)];
    let mut keys = 100..200;
    while store.room_on_full_disk().is_none() {
        put(&mut store, keys.next().expect("puts are accepted that the file cannot hold"), 128 << 10);
        writes.push(driver.step(&mut store));
    }
    assert!(store.checkpoint_backlog().dirty_bytes as u64 + (2 << 20) <= store.sizes().file_bytes - used);
}

/// Compressed copies of written extents need pages before the old ones are free.
#[test]
fn compression_leaves_the_reserve() {
    let dir = tempfile::tempdir().unwrap();
    let (mut store, mut driver) = with_reserve(&dir, 0);
    store.set_compression(Some(Compression::except(["secret"])));
    while store.is_rewriting_values() {
        driver.written = driver.step(&mut store).map(|write| write.run(&mut |_| ()));
        let backlog = store.checkpoint_backlog();
        assert!(backlog.dirty_bytes as u64 + (2 << 20) <= backlog.room_bytes, "{backlog:?}");
    }
    driver.write_all(&mut store);
}

/// The values that arrive last take a part of the reserve, and a checkpoint writes them as they are.
#[test]
fn values_that_were_written_plain_are_compressed_on_the_full_disk() {
    let dir = tempfile::tempdir().unwrap();
    let file = Arc::new(FailingFile::open(&dir.path().join("db")));
    let mut store = Store::open(file.clone(), Options::default()).unwrap();
    let mut driver = Driver::new();
    store.set_compression(Some(Compression::except(["secret"])));
    file.max_bytes.store(8 << 20, Ordering::Relaxed);
    for key in 0..60_u8 {
        let mut write = store.begin();
        write.put(&[key], &[key; 100_000], 0).unwrap();
        write.finish().unwrap();
    }
    store.publish();
    let mut was_full = false;
    for index in 1..100 {
        // Entries that change nothing go on meanwhile.
        store.set_applied(engine::Applied { index, ..store.applied() });
        store.publish();
        driver.now += Duration::from_millis(100);
        driver.wants_checkpoint = !was_full;
        driver.written = driver.step(&mut store).map(|write| write.run(&mut |_| ()));
        assert!(!matches!(driver.written, Some(Err(_))), "a checkpoint does not fit");
        was_full |= store.room_on_full_disk() == Some(0);
    }
    assert!(was_full && store.room_on_full_disk().is_none(), "{was_full} {:?}", store.sizes());
}

/// Plain copies of compressed extents need more pages than the disk has.
#[test]
fn a_rewrite_that_fills_the_disk_skips_no_value() {
    let dir = tempfile::tempdir().unwrap();
    let open = |settings| {
        let file = Arc::new(FailingFile::open(&dir.path().join("db")));
        let mut store = Store::open(file.clone(), Options::default()).unwrap();
        store.set_compression(settings);
        (file, store, Driver::new())
    };
    let (_, mut store, mut driver) = open(Some(Compression::except(["secret"])));
    for key in 0..64 {
        put(&mut store, key, 256 << 10);
        if let Some(extents) = store.begin_extents(usize::MAX) {
            store.end_extents(extents.run(&mut |_| ()).unwrap()).unwrap();
        }
    }
    store.publish();
    driver.write_all(&mut store);
    drop(store);
    for is_full in [true, false] {
        let (file, mut store, mut driver) = open(None);
        if is_full {
            file.max_bytes.store(store.sizes().file_bytes, Ordering::Relaxed);
            store.rewrite_values().unwrap();
            store.publish();
        }
        driver.write_all(&mut store);
        assert_eq!(store.saved_bytes() > 0, is_full);
    }
}

/// Puts `keys` values of 1,000 bytes in a scattered order, and calls `then`. Then the file cannot grow, and more puts fill
/// it.
fn fill_disk(
    dir: &tempfile::TempDir,
    keys: u64,
    then: fn(&mut Store, &mut Driver),
) -> (Arc<FailingFile>, Store, Driver) {
    let file = Arc::new(FailingFile::open(&dir.path().join("db")));
    let mut store = Store::open(file.clone(), Options::default()).unwrap();
    let mut driver = Driver::new();
    for number in 0..keys {
        put(&mut store, number * 7919 % keys, 1000);
        if number % 1000 == 0 {
            driver.write_all(&mut store);
        }
    }
    then(&mut store, &mut driver);
    driver.write_all(&mut store);
    file.max_bytes.store(store.sizes().file_bytes, Ordering::Relaxed);
    for key in keys.. {
        if store.room_on_full_disk() == Some(0) {
            break;
        }
        put(&mut store, key, 1000);
        if key % 50 == 0 {
            driver.step_and_run(&mut store);
        }
    }
    driver.write_all(&mut store);
    (file, store, driver)
}

fn assert_intact(file: &FailingFile, store: &Store, keys: u64) {
    assert_eq!(store.contents().count(&engine::KeyRange::all(), 0).unwrap(), keys);
    assert_eq!(store.contents().audit().unwrap(), [""; 0]);
    assert_eq!(engine::check(file).unwrap().findings, []);
}

/// The history is several times the reserve, so it cannot exist twice.
#[test]
fn an_old_file_converts_on_a_full_disk() {
    let dir = tempfile::tempdir().unwrap();
    let (file, store, _) = fill_disk(&dir, 12_000, |_, _| ());
    let keys = store.contents().count(&engine::KeyRange::all(), 0).unwrap();
    store.close_as_earlier_release(0).unwrap();
    let mut store = Store::open(file.clone(), Options::default()).unwrap();
    let mut driver = Driver::new();
    store.compact(store.revision()).unwrap();
    store.publish();
    driver.sweep(&mut store);
    assert_intact(&file, &store, keys);
}

/// So few deletions make no fold due by themselves.
#[test]
fn deletions_free_the_space_of_a_base_on_a_full_disk() {
    const KEYS: u64 = 12_000;
    let dir = tempfile::tempdir().unwrap();
    let (file, mut store, mut driver) = fill_disk(&dir, KEYS, |store, driver| {
        store.compact(store.revision()).unwrap();
        store.publish();
        driver.sweep(store);
    });
    let keys = store.contents().count(&engine::KeyRange::all(), 0).unwrap();
    let before = store.sizes().in_use_bytes;
    for key in (0..KEYS).step_by(6) {
        let mut write = store.begin();
        write.delete(&key.to_be_bytes()).unwrap();
        write.finish().unwrap();
    }
    store.compact(store.revision()).unwrap();
    store.publish();
    driver.sweep(&mut store);

    let sizes = store.sizes();
    assert!(store.room_on_full_disk() != Some(0) && sizes.in_use_bytes < before, "{sizes:?} after {before}");
    assert_intact(&file, &store, keys - KEYS / 6);
}

/// A store of this many MiB, of which the sweep has moved nothing yet.
fn with_unswept_history(mib: u64) -> (Store, Driver) {
    let mut store = Store::open(Arc::new(crate::campaign::memory_file()), Options::default()).unwrap();
    (0..mib * 64).for_each(|key| put(&mut store, key, 16 << 10));
    store.compact(store.revision()).unwrap();
    store.checkpoint_now().unwrap();
    (store, Driver::new())
}

#[test]
fn closing_sweeps_only_a_small_store_and_takes_the_lent_pages_back() {
    for mib in [2, 20] {
        let (mut store, _) = with_unswept_history(mib);
        store.lend_pages(64 << 20).unwrap();
        store.shrink_file().unwrap();
        assert_eq!(store.compaction_pending(), mib > 16);
        assert!(store.sizes().file_bytes < (2 * mib + 4) << 20, "{:?}", store.sizes());
    }
}

#[test]
fn a_requested_defragmentation_moves_runs_and_takes_the_lent_pages_back() {
    let (mut store, mut driver) = with_unswept_history(12);
    driver.sweep(&mut store);
    store.lend_pages(64 << 20).unwrap();
    driver.schedules.defragmenter.request(Goal::Shrink);
    for _ in 0..5000 {
        put(&mut store, 0, 10);
        driver.step_and_run(&mut store);
        if !driver.schedules.defragmenter.is_running() {
            break;
        }
    }
    assert!(store.sizes().file_bytes < 18 << 20, "{:?}", store.sizes());
    assert_eq!(store.contents().audit().unwrap(), [""; 0]);
}

#[test]
fn a_compaction_frees_what_was_counted_in_a_base() {
    let (mut store, mut driver) = with_unswept_history(4);
    driver.sweep(&mut store);
    for is_blind in [false, true] {
        store.set_blind_puts(is_blind);
        // The first put of a key replaces an entry, and the second one a record.
        for key in (u64::from(is_blind)..256).step_by(16).flat_map(|key| [key, key]) {
            put(&mut store, key, 1000);
        }
        put(&mut store, 1000, 0);
        let freed = store.contents().freed_by_compaction(u64::MAX).unwrap();
        let before = store.data_bytes();
        store.compact(freed.revision).unwrap();
        store.reclaim_base();
        store.publish();
        driver.sweep(&mut store);
        let dropped = before - store.data_bytes();
        assert!((freed.bytes..freed.bytes + 1000).contains(&dropped), "{dropped} for {freed:?}");
    }
}

mod long {
    use super::*;

    /// A quarter of each extent stays live: 16 of 64 MiB.
    #[test]
    #[ignore = "long: run by .ci/run long"]
    fn a_compaction_leaves_space_for_its_final_checkpoint() {
        for free_bytes in [3 << 20, 12 << 20] {
            let dir = tempfile::tempdir().unwrap();
            let file = Arc::new(FailingFile::open(&dir.path().join("db")));
            let mut store = Store::open(file.clone(), Options::default()).unwrap();
            let mut driver = Driver::new();
            for key in 0..KEYS {
                let mut write = store.begin();
                write.put(format!("{key:05}").as_bytes(), &[b'v'; 4 << 10], 0).unwrap();
                write.finish().unwrap();
            }
            for key in (0..KEYS).filter(|key| key % 4 != 0) {
                let mut write = store.begin();
                write.delete(format!("{key:05}").as_bytes()).unwrap();
                write.finish().unwrap();
            }
            store.publish();
            driver.compact(&mut store);
            file.max_bytes.store(store.sizes().file_bytes + free_bytes, Ordering::Relaxed);
            store.compact(store.revision()).unwrap();
            let no_space = driver.compact(&mut store);
            assert_eq!(no_space, 0, "with {free_bytes} bytes left");
            let sizes = store.sizes();
            assert!(sizes.in_use_bytes < 24 << 20, "{sizes:?}");
        }
    }

    #[test]
    #[ignore = "long: run by .ci/run long"]
    fn views_expire_before_they_fill_the_disk() {
        for (free_bytes, freed_later, expires) in
            [(16 << 20, 0, true), (64 << 20, 0, false), (16 << 20, 48 << 20, false)]
        {
            let dir = tempfile::tempdir().unwrap();
            let file = Arc::new(FailingFile::open(&dir.path().join("db")));
            let (mut store, mut driver) = with_reserve_in(&file, free_bytes);
            let view = store.reader().view();
            (0..48).for_each(|key| put(&mut store, key, 256 << 10));
            store.compact(store.revision()).unwrap();
            store.publish();
            driver.compact(&mut store);
            store.publish();
            file.max_bytes.fetch_add(freed_later, Ordering::Relaxed);
            store.expire_views(u64::MAX);
            assert_eq!((view.is_expired(), store.room_on_full_disk()), (expires, None));
        }
    }
}
