//! A store that grows beyond the memory, and shrinks again.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use graven::{Batch, Error, Options, Retention, Store};
use harness::fake_disk::{DATABASE, Disk, Fault, Image, Note, Op, Sampling, crash_points};
use harness::test_size;
use harness::test_support::{memory_dir, wait_until};
use rand::{Rng as _, RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use crate::setup::{in_memory_of, new_store};
use crate::workload;

const MEMORY_BYTES: u64 = 12 << 20;

fn key(number: u64) -> [u8; 8] {
    number.to_be_bytes()
}

/// About 600 bytes.
fn json(number: u64) -> Vec<u8> {
    let field = |field| format!(r#""annotation-{field}": "example.com/owner-of-the-object","#);
    format!(r#"{{{}"id": {number}}}"#, String::from_iter((0..11).map(field))).into_bytes()
}

fn put_json(store: &Store, numbers: std::ops::Range<u64>) {
    let mut batch = Batch::new();
    numbers.for_each(|number| _ = batch.put(key(number), json(number)));
    store.write(&batch).unwrap();
}

fn is_cold(store: &Store) -> bool {
    store.member().reader().view().contents().exceeds_memory()
}

/// Whether the database is much smaller than its data, once compression has nothing left to do.
fn is_compressed(store: &Store) -> bool {
    for _ in 0..2 {
        store.member().checkpoint().unwrap();
        wait_until("compression has ended", || !store.member().maintenance().is_compressing);
    }
    store.member().sizes().in_use_bytes < store.member().reader().view().data_bytes() / 2
}

#[test]
fn by_default_a_store_is_compressed_from_half_of_the_memory_on() {
    let options = in_memory_of(Options::new(), MEMORY_BYTES);
    let (dir, store) = new_store(&options);
    put_json(&store, 0..6000);
    assert!(!is_compressed(&store));
    put_json(&store, 6000..12_000);
    assert!(is_compressed(&store));
    store.close().unwrap();

    // It is now far below the threshold, and goes on compressing.
    let store = options.open(&dir).unwrap();
    put_json(&store, 12_000..20_000);
    store.delete_range(..&key(12_000)[..]).unwrap();
    store.compact(store.revision().unwrap()).unwrap();
    store.member().wait_for_compaction().unwrap();
    assert!(is_compressed(&store));
}

#[test]
fn a_store_exceeds_the_total_memory_that_it_is_given() {
    let (dir, store) = new_store(&Options::new().compression(false));
    put_json(&store, 0..3000);
    store.close().unwrap();
    let options = Options::new().read_only(true);
    assert!(!is_cold(&options.open(&dir).unwrap()));
    assert!(is_cold(&options.clone().total_memory_bytes(1 << 20).open(&dir).unwrap()));
    let error = options.total_memory_bytes(1000).open(&dir).unwrap_err();
    assert!(error.to_string().contains("at least 1048576 bytes"), "{error}");
}

#[test]
fn an_explicit_setting_holds_at_any_size() {
    for (is_enabled, memory_bytes) in [(true, u64::MAX), (false, 1 << 20)] {
        let (_dir, store) = new_store(&in_memory_of(Options::new().compression(is_enabled), memory_bytes));
        put_json(&store, 0..8000);
        assert_eq!(is_compressed(&store), is_enabled);
    }
}

#[test]
fn only_the_read_back_finds_a_lost_write_in_time() {
    for reads_back in [true, false] {
        let dir = memory_dir();
        let disk = Disk::default();
        let options = Options::new().read_back(reads_back).member_options(|member| {
            member.database = Some(Arc::new(disk.database()));
            member.scrub_interval = None;
        });
        let store = options.open(&dir).unwrap();
        put_json(&store, 0..100);
        let is_first = AtomicBool::new(true);
        disk.set_hook(move |op| {
            (op.is_write() && is_first.swap(false, Ordering::SeqCst)).then_some(Fault::Ignored)
        });
        let checkpoint = store.member().checkpoint();
        assert_eq!(checkpoint.is_err(), reads_back, "{checkpoint:?}");
        drop(store);

        let value = options.open(&dir).and_then(|store| store.get(key(0)));
        if reads_back {
            assert_eq!(value.unwrap().unwrap(), &json(0)[..]);
        } else {
            assert!(matches!(value, Err(Error::Corrupt { .. })), "{value:?}");
        }
    }
}

/// The store grows in these steps, is cleared by the next, and then grows again.
const GROWING_STEPS: u64 = 16;
const STEPS: u64 = GROWING_STEPS + 4;

/// The pairs that a step puts: about 1 MB. Those of the first half of the steps compress.
fn pairs_of(step: u64) -> impl Iterator<Item = ([u8; 8], Vec<u8>)> {
    let mut rng = ChaCha8Rng::seed_from_u64(step);
    (0..1700).map(move |index| {
        let number = index * STEPS + step;
        let mut value = json(number);
        if step >= GROWING_STEPS / 2 {
            rng.fill_bytes(&mut value);
        }
        (key(number), value)
    })
}

/// Whether the store has exactly the pairs after `steps` steps.
fn has_steps(store: &Store, steps: u64) -> Result<bool, Error> {
    let first = if steps > GROWING_STEPS { GROWING_STEPS + 1 } else { 0 };
    let (keys, values): (Vec<_>, Vec<_>) = (first..steps).flat_map(pairs_of).unzip();
    let view = store.view()?;
    let is_complete = view.get_many(&keys)?.into_iter().eq(values.iter().map(|value| Some(value[..].into())));
    Ok(is_complete && view.count(..)? == keys.len() as u64)
}

fn options_on(disk: &Disk) -> Options {
    in_memory_of(Options::new(), MEMORY_BYTES).member_options(|member| {
        member.wal.fill = wal::Fill::Allocate;
        member.wal_io = Arc::new(disk.clone());
        member.database = Some(Arc::new(disk.database()));
    })
}

fn record_growth_and_shrinking(dir: &std::path::Path) -> Vec<Op> {
    let disk = Disk::recording(Image::default());
    let store = options_on(&disk).open(dir).unwrap();
    let mut was_cold = Vec::new();
    for step in 0..STEPS {
        if step == GROWING_STEPS {
            wait_until("compression has ended", || !store.member().maintenance().is_compressing);
            let data_bytes = store.member().reader().view().data_bytes();
            assert!(store.member().sizes().in_use_bytes < data_bytes, "the values are compressed");
            store.delete_range(..).unwrap();
            disk.note(Note::Expectation(step as usize));
            store.compact(store.revision().unwrap()).unwrap();
            store.defragment().unwrap();
        } else {
            let mut batch = Batch::new();
            pairs_of(step).for_each(|(key, value)| _ = batch.put(key, value));
            store.write(&batch).unwrap();
            disk.note(Note::Expectation(step as usize));
            store.member().checkpoint().unwrap();
        }
        was_cold.push(is_cold(&store));
    }
    was_cold.dedup();
    assert_eq!(was_cold[..3], [false, true, false]);
    store.close().unwrap();
    disk.journal()
}

#[test]
fn nothing_acknowledged_is_lost_while_a_store_crosses_the_thresholds() {
    for seed in test_size::seeds(0..workload::scale()) {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let dir = memory_dir();
        let journal = record_growth_and_shrinking(dir.path());
        assert!(journal.iter().any(|op| matches!(op, Op::Sync { file: DATABASE })));
        let points = journal.iter().filter(|op| op.is_sync()).count();
        let stride = points / test_size::sized(6, 60) + 1;
        let offset = rng.random_range(0..stride);
        crash_points(Image::default(), &journal, |point| {
            if point.number % stride != offset {
                return Ok(());
            }
            let acknowledged = point.notes.len() as u64;
            point.images(&mut rng, Sampling { exhaustive_up_to: 0, samples: 1 }, |image| {
                println!("seed {seed}, crash point {} of {points}", point.number);
                let disk = Disk::new(image.clone());
                let store = options_on(&disk).open(&dir)?;
                assert!(has_steps(&store, acknowledged)? || has_steps(&store, acknowledged + 1)?);
                store.close()?;
                workload::check_database(&disk);
                Ok::<(), Error>(())
            })?;
            Ok::<(), Error>(())
        })
        .unwrap();
    }
}

mod long {
    use super::*;

    #[test]
    #[ignore = "long: run by .ci/run long"]
    fn an_older_store_of_five_times_the_memory_converts_under_writes_and_power_cuts() {
        let on = |disk: &Disk| in_memory_of(options_on(disk), 2 << 20).compression(false);
        let write = |store: &Store, step| {
            let mut batch = Batch::new();
            pairs_of(step).for_each(|(key, value)| _ = batch.put(key, value));
            store.write(&batch).unwrap();
        };
        let (dir, old) = (memory_dir(), Disk::default());
        let options = on(&old).retention(Retention::All);
        let store = options.open(&dir).unwrap();
        (0..12).for_each(|step| write(&store, step));
        store.close().unwrap();
        let database = engine::Store::open(Arc::new(old.database()), engine::Options::default()).unwrap();
        database.close_as_earlier_release(0).unwrap();

        let before = old.power_cut(0).image();
        let disk = Disk::recording(before.clone());
        let store = on(&disk).retention(Retention::None).open(&dir).unwrap();
        let mut most_unswept = 0;
        for step in 12..GROWING_STEPS {
            write(&store, step);
            disk.note(Note::Expectation(step as usize));
            most_unswept = most_unswept.max(store.stats().unwrap().unswept_bytes);
        }
        store.member().wait_for_compaction().unwrap();
        assert!(most_unswept > 2 << 20, "{most_unswept}");
        assert_eq!(store.stats().unwrap().unswept_bytes, 0);
        store.close().unwrap();

        let journal = disk.journal();
        let mut rng = ChaCha8Rng::seed_from_u64(test_size::seed(1));
        let stride = journal.iter().filter(|op| op.is_sync()).count() / 30 + 1;
        crash_points(before, &journal, |point| {
            if point.number % stride != 0 {
                return Ok(());
            }
            let acknowledged = 12 + point.notes.len() as u64;
            point.images(&mut rng, Sampling { exhaustive_up_to: 0, samples: 1 }, |image| {
                let disk = Disk::new(image.clone());
                let store = on(&disk).open(&dir)?;
                assert!(has_steps(&store, acknowledged)? || has_steps(&store, acknowledged + 1)?);
                store.close()?;
                workload::check_database(&disk);
                Ok::<(), Error>(())
            })?;
            Ok::<(), Error>(())
        })
        .unwrap();
    }
}
