//! What is written to the disk, and when.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use graven::{Batch, Condition, Error, Options, Store};
use harness::fake_disk::{Disk, Hooked, Image, Note, Operation, Sampling, crash_points};
use harness::test_support::{memory_dir, wait_until};
use rand::SeedableRng;
use rand_chacha::ChaCha8Rng;

use crate::setup::{new_store, small};
use crate::workload;

/// Options whose timers never fire, and a function that takes the number of the log's durable writes.
fn counting_syncs() -> (Options, impl Fn() -> u64) {
    let syncs = Arc::new(AtomicU64::new(0));
    let counted = Arc::clone(&syncs);
    let io = Hooked::new(move |operation| {
        counted.fetch_add(u64::from(operation == Operation::WriteDurable), Ordering::SeqCst);
        Ok(())
    });
    let options = small().member_options(|options| {
        let now = std::time::Instant::now();
        options.clock = Arc::new(move || now);
        options.wal_io = Arc::new(io);
        options.tick = Duration::from_secs(3600);
    });
    (options, move || syncs.swap(0, Ordering::SeqCst))
}

#[test]
fn a_false_condition_writes_nothing() {
    let (options, take_syncs) = counting_syncs();
    let (_dir, store) = new_store(&options);
    store.put("key", "value").unwrap();
    take_syncs();
    assert_eq!(store.write_if([Condition::absent("key")], Batch::new().put("key", "other")), Ok(None));
    assert_eq!(take_syncs(), 0);
    assert_eq!(store.write_if([Condition::exists("key")], Batch::new().put("key", "other")), Ok(Some(3)));
    assert_eq!(take_syncs(), 1);
}

#[test]
fn a_deletion_of_absent_keys_writes_nothing() {
    let (options, take_syncs) = counting_syncs();
    let (_dir, store) = new_store(&options);
    store.put("key", "value").unwrap();
    take_syncs();
    assert_eq!((store.delete("absent"), store.delete_range("a".."b")), (Ok(false), Ok(0)));
    assert_eq!(store.write(Batch::new().delete("absent").delete_range("a".."b")), Ok(2));
    assert_eq!((store.transaction(|txn| txn.delete("absent")), take_syncs()), (Ok(()), 0));
    assert_eq!((store.write(Batch::new().delete("absent").delete("key")), take_syncs()), (Ok(3), 1));
}

#[test]
fn a_compaction_by_the_retention_takes_no_sync() {
    let (options, take_syncs) = counting_syncs();
    let (_dir, store) = new_store(&options.retention(graven::Retention::Revisions(1)));
    store.put("key", "").unwrap();
    take_syncs();
    (0..65).for_each(|_| _ = store.put("key", "").unwrap());
    assert!(store.oldest_revision().unwrap() > 60);
    store.sync().unwrap();
    assert_eq!(take_syncs(), 65);
}

#[test]
fn writes_without_a_sync_are_visible_and_share_the_next_one() {
    let (options, take_syncs) = counting_syncs();
    let (dir, store) = new_store(&options.sync_writes(false));
    take_syncs();
    (0..100_u8).for_each(|key| _ = store.put([key], "").unwrap());
    assert_eq!((store.revision(), take_syncs()), (Ok(101), 0));
    assert_eq!((store.sync(), take_syncs()), (Ok(()), 1));
    assert_eq!((store.sync(), take_syncs()), (Ok(()), 0));
    store.put("written by closing", "").unwrap();
    drop(store);
    assert_eq!(Store::open(&dir).unwrap().revision(), Ok(102));
}

#[test]
fn writes_without_a_sync_become_durable_by_themselves() {
    let disk = Disk::new(Image::default());
    let dir = memory_dir();
    let store = workload::options_on(&disk).sync_writes(false).open(&dir).unwrap();
    store.put("key", "").unwrap();
    let other = memory_dir();
    wait_until("a power cut keeps the key", || {
        workload::options_on(&disk.power_cut(0)).open(&other).unwrap().revision() == Ok(2)
    });
}

/// Write number `n` has the revision `n + 2`, and its key is `n`.
#[test]
fn a_crash_loses_only_the_last_writes_after_a_sync() {
    const WRITES: u32 = 120;
    let value = |number: u32| vec![number as u8; number as usize * 97 % 6000];
    let disk = Disk::recording(Image::default());
    let dir = memory_dir();
    let without_timer =
        workload::options_on(&disk).member_options(|member| member.tick = Duration::from_secs(3600));
    let store = without_timer.sync_writes(false).open(&dir).unwrap();
    for number in 0..WRITES {
        store.put(number.to_be_bytes(), value(number)).unwrap();
        match number % 40 {
            // It must not get ahead of the log.
            15 => store.member().checkpoint().unwrap(),
            30 => {
                store.sync().unwrap();
                disk.note(Note::Expectation(number as usize + 1));
            }
            _ => {}
        }
    }
    store.close().unwrap();
    disk.note(Note::Expectation(WRITES as usize));

    let mut rng = ChaCha8Rng::seed_from_u64(0);
    crash_points(Image::default(), &disk.journal(), |point| {
        let synced = point.notes.len() as i64 * 40 - 9;
        let sampling = Sampling { exhaustive_up_to: 0, samples: 2 * workload::scale() as usize };
        point.images(&mut rng, sampling, |image| {
            let store = workload::options_on(&Disk::new(image.clone())).open(&dir)?;
            let kept = store.revision()? - 1;
            let view = store.view()?;
            assert!(kept >= synced.min(WRITES.into()), "crash point {}: {kept} writes", point.number);
            for number in 0..WRITES {
                let expected = (i64::from(number) < kept).then(|| value(number));
                assert!(
                    view.get(number.to_be_bytes())?.as_deref() == expected.as_deref(),
                    "crash point {}",
                    point.number
                );
            }
            Ok::<(), Error>(())
        })?;
        Ok::<(), Error>(())
    })
    .unwrap();
}
