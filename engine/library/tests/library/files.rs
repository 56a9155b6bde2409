//! A store's files grow with its data, and shrink again.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use graven::{Batch, Error, KeyRange, Retention, Revision, Store};
use harness::fake_disk::{Disk, Image, Op, Sampling, crash_points};
use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;

use crate::workload;

const KIB: u64 = 1 << 10;
const MIB: u64 = 1 << 20;

/// The space that a file or a directory takes.
fn space(path: &Path) -> u64 {
    let inside = fs::read_dir(path).into_iter().flatten().map(|entry| space(&entry.unwrap().path()));
    // The log renames its files in the background.
    fs::metadata(path).map_or(0, |found| found.blocks() * 512) + inside.sum::<u64>()
}

/// It does not compress.
fn value(key: u64, bytes: u64) -> Vec<u8> {
    let mut value = vec![0; bytes as usize];
    ChaCha8Rng::seed_from_u64(key).fill_bytes(&mut value);
    value
}

fn load(store: &Store, values: u64, bytes: u64) {
    (0..values).for_each(|key| _ = store.put(format!("k{key:03}"), value(key, bytes)).unwrap());
}

fn delete_and_compact(store: &Store, range: impl Into<KeyRange>) {
    store.delete_range(range).unwrap();
    store.compact(store.put("last", "").unwrap()).unwrap();
}

#[test]
fn a_store_with_one_key_is_small_while_open_and_after_many_runs() {
    let dir = tempfile::tempdir().unwrap();
    for run in 0..12 {
        let store = Store::open(&dir).unwrap();
        store.put("k", run.to_string()).unwrap();
        assert!(space(dir.path()) <= 256 * KIB, "open in run {run}: {}", space(dir.path()));
        store.close().unwrap();
        assert!(space(dir.path()) <= 256 * KIB, "closed in run {run}: {}", space(dir.path()));
    }
}

#[test]
fn a_power_cut_while_the_files_shrink_loses_nothing() {
    let dir = harness::test_support::memory_dir();
    let disk = Disk::recording(Image::default());
    let store = workload::options_on(&disk).open(&dir).unwrap();
    load(&store, 40, 30 * KIB);
    delete_and_compact(&store, "k000".."k036");
    let revision = store.write(Batch::new().put("k", "v")).unwrap();
    let acknowledged = disk.journal().iter().filter(|op| op.is_sync()).count();
    store.close().unwrap();
    let journal = disk.journal();
    let lengths = journal.iter().filter_map(|op| match op {
        Op::SetLen { file: harness::fake_disk::DATABASE, len } => Some(*len),
        _ => None,
    });
    assert!(!lengths.is_sorted(), "the database is truncated");

    let mut rng = ChaCha8Rng::seed_from_u64(1);
    crash_points(Image::default(), &journal, |point| {
        if point.number < acknowledged {
            return Ok(());
        }
        point.images(&mut rng, Sampling { exhaustive_up_to: 0, samples: 2 }, |image| {
            let store = workload::options_on(&Disk::new(image.clone())).open(&dir)?;
            let view = store.view()?;
            assert_eq!((view.revision(), view.count(..)?), (revision, 6), "crash point {}", point.number);
            for key in 36..40 {
                assert_eq!(store.get(format!("k{key:03}"))?.unwrap(), value(key, 30 * KIB));
            }
            store.close()
        })?;
        Ok::<(), Error>(())
    })
    .unwrap();
}

/// Its value is short, so an index of these keys is half of the database.
fn long_key(number: u64) -> Vec<u8> {
    [number.to_be_bytes().to_vec(), value(number, 200)].concat()
}

fn deletion_of(numbers: &[u64]) -> Batch {
    let mut batch = Batch::new();
    numbers.iter().for_each(|number| _ = batch.delete(long_key(*number)));
    batch
}

/// The clock stands still, so the slices of a compaction grow as on a very fast machine.
fn open_on_full_disk(dir: &Path, disk: &Disk) -> Store {
    disk.configure(|behavior| behavior.full = true);
    let now = Instant::now();
    workload::options_on(disk)
        .member_options(|member| member.clock = Arc::new(move || now))
        .open(dir)
        .unwrap()
}

/// A store with this many long keys, whose disk has filled while it was closed.
fn reopened_on_full_disk(dir: &Path, keys: u64) -> (Store, Disk) {
    let disk = Disk::new(Image::default());
    // Unlike the default, this retention also moves new keys to the sorted base.
    let store = workload::options_on(&disk).retention(Retention::Bytes(4 << 20)).open(dir).unwrap();
    for first in (0..keys).step_by(1000) {
        let mut batch = Batch::new();
        (first..first + 1000).for_each(|number| _ = batch.put(long_key(number), "value"));
        store.write(&batch).unwrap();
    }
    store.close().unwrap();
    (open_on_full_disk(dir, &disk), disk)
}

/// Waits for a compaction to free space.
fn write_when_there_is_space(store: &Store, batch: &Batch) -> graven::Result<Revision> {
    let write = || Some(store.write(batch)).filter(|result| !matches!(result, Err(Error::NoSpace { .. })));
    harness::test_support::poll(write).unwrap_or_else(|| panic!("no space: {:?}", store.write(batch)))
}

#[test]
fn a_deletion_whose_leaves_exceed_the_reserve_is_rejected() {
    let dir = harness::test_support::memory_dir();
    let (store, _) = reopened_on_full_disk(dir.path(), 20_000);
    let error = store.write(&deletion_of(&Vec::from_iter((0..20_000).step_by(80)))).unwrap_err();
    assert!(error.to_string().contains("too full to delete 250 keys at once"), "{error}");
    let mut ranges = Batch::new();
    (0..20_000)
        .step_by(80)
        .for_each(|number| _ = ranges.delete_range(long_key(number)..long_key(number + 1)));
    let error = store.write(&ranges).unwrap_err();
    assert!(error.to_string().contains("too full to delete 250 keys at once"), "{error}");
    let error = store.delete_range(..).unwrap_err();
    let expected =
        "the write was rejected: the disk is too full to delete 20000 keys at once; delete at most";
    assert!(error.to_string().starts_with(expected), "{error}");
    assert_eq!(store.view().unwrap().count(..).unwrap(), 20_000);
    store.write(&deletion_of(&Vec::from_iter(0..250))).unwrap();
}

mod long {
    use super::*;

    /// The scattered deletions come first, and leave the free pages as single ones. The power is cut now and then.
    #[test]
    #[ignore = "long: run by .ci/run long"]
    fn deletions_leave_room_for_their_compaction() {
        let dir = harness::test_support::memory_dir();
        let (mut store, mut disk) = reopened_on_full_disk(dir.path(), 50_000);
        let oldest = store.oldest_revision().unwrap();
        let mut compactions = 0;
        for (step, numbers) in Vec::from_iter((0..50_000).step_by(41).chain(0..20_000)).chunks(16).enumerate()
        {
            if step % 200 == 199 {
                disk = Disk::new(disk.durable_image());
                store.close().unwrap();
                store = open_on_full_disk(dir.path(), &disk);
            }
            if let Err(error) = write_when_there_is_space(&store, &deletion_of(numbers)) {
                assert!(error.to_string().contains("compact, and"), "{error}");
                store.compact(store.revision().unwrap()).unwrap();
                compactions += 1;
                write_when_there_is_space(&store, &deletion_of(numbers)).unwrap();
            }
        }
        assert!(store.oldest_revision().unwrap() > oldest, "{compactions} compactions on request");
        store.member().checkpoint().unwrap();
    }

    /// The scattered deletions change every leaf of an index that is several times as large as the reserve.
    #[test]
    #[ignore = "long: run by .ci/run long"]
    fn a_store_whose_disk_has_filled_while_it_was_closed_can_free_space() {
        let dir = harness::test_support::memory_dir();
        let (store, disk) = reopened_on_full_disk(dir.path(), 50_000);
        for numbers in Vec::from_iter((0..50_000).step_by(20).chain(0..25_000)).chunks(2500) {
            for numbers in numbers.chunks(50) {
                write_when_there_is_space(&store, &deletion_of(numbers)).unwrap();
            }
            store.compact(store.revision().unwrap()).unwrap();
        }
        store.member().wait_for_compaction().and_then(|()| store.member().checkpoint()).unwrap();
        write_when_there_is_space(&store, Batch::new().put("k", "v")).unwrap();
        store.close().unwrap();
        assert_eq!(open_on_full_disk(dir.path(), &disk).view().unwrap().count(..).unwrap(), 23_751);
    }

    #[test]
    #[ignore = "long: run by .ci/run long"]
    fn a_closed_store_is_about_as_large_as_its_data() {
        let dir = harness::test_support::memory_dir();
        let store = Store::open(&dir).unwrap();
        load(&store, 400, 100 * KIB);
        store.close().unwrap();
        assert!(space(&dir.path().join("member/wal")) <= 140 * KIB);
        // A value fills whole pages (4 %), and 2 MiB are the reserve for a full disk.
        let database = dir.path().join("member/db");
        let data = 400 * 100 * KIB;
        let found = space(&database);
        assert!((data + 3 * MIB..=data + data / 20 + 3 * MIB).contains(&found), "{found} bytes for {data}");

        let store = Store::open(&dir).unwrap();
        assert_eq!(store.get("k399").unwrap().unwrap(), value(399, 100 * KIB));
        // This runs a step of maintenance.
        store.sync().unwrap();
        store.close().unwrap();
        assert!(space(&database) <= found, "a run without a write has grown the files");

        let store = Store::open(&dir).unwrap();
        store.put("k", "v").unwrap();
        assert!(space(&database) >= data + data / 25 + data / 8, "the reserve is an eighth again");
        delete_and_compact(&store, ..);
        store.close().unwrap();
        assert!(space(dir.path()) <= MIB, "{} bytes for nothing", space(dir.path()));
    }

    #[test]
    #[ignore = "long: run by .ci/run long"]
    fn deletions_beside_a_view_stop_before_the_free_pages_are_used_up() {
        let dir = harness::test_support::memory_dir();
        let (store, _) = reopened_on_full_disk(dir.path(), 20_000);
        let view = store.view().unwrap();
        let numbers = Vec::from_iter((0..20_000).step_by(10));
        let refused = numbers.chunks(16).find(|numbers| store.write(&deletion_of(numbers)).is_err()).unwrap();
        store.compact(store.revision().unwrap()).unwrap();
        store.write(&deletion_of(&numbers[numbers.len() - 200..])).unwrap_err();
        drop(view);
        store.member().wait_for_compaction().and_then(|()| store.member().checkpoint()).unwrap();
        write_when_there_is_space(&store, &deletion_of(refused)).unwrap();
    }
}
