//! A store's files grow with its data, and shrink again.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use fake_disk::{Disk, Image, Op, Sampling, crash_points};
use graven::{Batch, Error, KeyRange, Store};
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
fn a_closed_store_is_about_as_large_as_its_data() {
    let dir = test_support::memory_dir();
    let store = Store::open(&dir).unwrap();
    load(&store, 400, 100 * KIB);
    store.close().unwrap();
    assert!(space(&dir.path().join("member/wal")) <= 140 * KIB);
    // A value fills whole pages (4 %), an eighth is the reserve for a full disk, and the file grows in steps of a 16th.
    let (data, found) = (400 * 100 * KIB, space(dir.path()));
    assert!(found <= data + data * 3 / 10, "{found} bytes for {data}");

    let store = Store::open(&dir).unwrap();
    assert_eq!(store.get("k399").unwrap().unwrap(), value(399, 100 * KIB));
    delete_and_compact(&store, ..);
    store.close().unwrap();
    assert!(space(dir.path()) <= MIB, "{} bytes for nothing", space(dir.path()));
}

#[test]
fn a_power_cut_while_the_files_shrink_loses_nothing() {
    let (dir, disk) = (test_support::memory_dir(), Disk::recording(Image::default()));
    let store = workload::options_on(&disk).open(&dir).unwrap();
    load(&store, 40, 30 * KIB);
    delete_and_compact(&store, "k000".."k036");
    let revision = store.write(Batch::new().put("k", "v")).unwrap();
    let acknowledged = disk.journal().iter().filter(|op| op.is_sync()).count();
    store.close().unwrap();
    let journal = disk.journal();
    let lengths = journal.iter().filter_map(|op| match op {
        Op::SetLen { file: fake_disk::DATABASE, len } => Some(*len),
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
