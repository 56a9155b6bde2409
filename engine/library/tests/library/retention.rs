//! Compaction by policy, and the space that it frees.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::Duration;

use graven::{Batch, Condition, Options, Retention, Store};
use harness::test_support::wait_until;

use crate::setup::{Clock, in_memory_of, new_store, small};

fn kept_revisions(store: &Store) -> i64 {
    store.revision().unwrap() - store.oldest_revision().unwrap()
}

#[test]
fn keeps_a_number_of_revisions_also_across_short_runs() {
    let options = small().retention(Retention::Revisions(100));
    let dir = harness::test_support::memory_dir();
    for _ in 0..12 {
        let store = options.open(&dir).unwrap();
        for _ in 0..40 {
            let revision = store.put("k", "v").unwrap();
            assert!((100.min(revision - 1)..=164).contains(&kept_revisions(&store)), "at {revision}");
        }
    }
}

#[test]
fn keeps_a_size_of_history() {
    let (_dir, store) = new_store(&small().retention(Retention::Bytes(1_000_000)));
    for _ in 0..1000 {
        let revision = store.put("k", [b'v'; 10_000]).unwrap();
        assert!((98.min(revision - 1)..=135).contains(&kept_revisions(&store)), "at {revision}");
    }
    // Writes that do not happen do not count.
    let oldest = store.oldest_revision();
    for _ in 0..10 {
        assert_eq!(
            store.write_if([Condition::absent("k")], Batch::new().put("k", [b'v'; 100_000])),
            Ok(None)
        );
    }
    assert_eq!(store.oldest_revision(), oldest);
    store.defragment().unwrap();
    assert!(store.database_bytes().unwrap() < 5_000_000, "{:?}", store.database_bytes());
}

#[test]
fn a_far_larger_store_compacts_in_the_same_steps() {
    for memory_bytes in [1 << 20, u64::MAX] {
        let options = small().compression(false).retention(Retention::Bytes(500_000));
        let (_dir, store) = new_store(&in_memory_of(options, memory_bytes));
        (0..90).for_each(|key| _ = store.put([key], vec![b'v'; 100_000]).unwrap());
        store.member().checkpoint().unwrap();
        (0..100).for_each(|_| _ = store.put("k", [b'v'; 10_000]).unwrap());
        for _ in 0..100 {
            store.put("k", [b'v'; 10_000]).unwrap();
            assert!((48..=70).contains(&kept_revisions(&store)), "{}", kept_revisions(&store));
        }
    }
}

#[test]
fn keeps_a_period_of_history() {
    let clock = Clock::default();
    let (_dir, store) = new_store(&clock.options().retention(Retention::Period(Duration::from_secs(3600))));
    let old = store.put("k", "old").unwrap();
    wait_until("the history is compacted", || {
        clock.advance(360);
        store.oldest_revision().unwrap() == old
    });
    store.put("k", "new").unwrap();
    assert_eq!(store.view_at(old).unwrap().get("k"), Ok(Some(b"old".into())));
}

#[test]
fn the_default_follows_the_data_and_the_memory() {
    let memory = Arc::new(AtomicU64::new(u64::MAX));
    let read = Arc::clone(&memory);
    let options = Options::new().compression(false).sync_writes(false);
    let (_dir, store) =
        new_store(&options.member_options(|member| member.read_memory = Arc::new(move || read.load(SeqCst))));
    // A revision has a quarter of a MiB.
    let value = vec![b'v'; 256 << 10];
    let overwrite = |times| (0..times).for_each(|_| _ = store.put("k", &value).unwrap());
    overwrite(40);
    assert!((16..=20).contains(&kept_revisions(&store)), "{}", kept_revisions(&store));

    (0..480_u16).for_each(|key| _ = store.put(key.to_be_bytes(), &value).unwrap());
    overwrite(10);
    assert!((30..=40).contains(&kept_revisions(&store)), "{}", kept_revisions(&store));

    memory.store(80 << 20, SeqCst);
    overwrite(1);
    wait_until("the history follows the memory", || kept_revisions(&store) <= 24);
    assert!(kept_revisions(&store) >= 20);
}

#[test]
fn a_new_store_is_first_compacted_for_its_replaced_values_or_for_a_smaller_memory() {
    let options = Options::new().compression(false).sync_writes(false);
    let value = vec![b'v'; 256 << 10];
    let load = || {
        let (dir, store) = new_store(&in_memory_of(options.clone(), 1 << 30));
        (0..64_u8).for_each(|key| _ = store.put([key], &value).unwrap());
        assert_eq!(store.oldest_revision(), Ok(1));
        dir
    };

    // The replaced values of all runs count.
    let dir = load();
    for is_compacted in [false, false, true] {
        let store = options.open(&dir).unwrap();
        (0..7_u8).for_each(|key| _ = store.put([key], &value).unwrap());
        assert_eq!(store.oldest_revision().unwrap() > 1, is_compacted);
    }

    let dir = load();
    let store = in_memory_of(options.clone(), 100 << 20).open(&dir).unwrap();
    wait_until("a compaction without a write", || store.oldest_revision().unwrap() > 1);
}

#[test]
fn a_new_store_is_first_compacted_when_it_is_read_much() {
    let (dir, store) = new_store(&Options::new().sync_writes(false));
    (0..64_u8).for_each(|key| _ = store.put([key], vec![key; 128 << 10]).unwrap());
    store.close().unwrap();
    for (reads, is_compacted) in [(10_000, false), (100_000, true)] {
        let store = Store::open(&dir).unwrap();
        (0..reads).for_each(|number| assert_eq!(store.contains([number as u8 % 64]), Ok(true)));
        store.close().unwrap();
        assert_eq!(Store::open(&dir).unwrap().oldest_revision().unwrap() > 1, is_compacted);
    }
}

#[test]
fn large_values_that_small_ones_replace_count_as_history() {
    let (_dir, store) = new_store(&small().compression(false));
    (0..12).for_each(|key| _ = store.put([key], vec![b'v'; 1 << 20]).unwrap());
    (0..12).for_each(|key| _ = store.put([key], "").unwrap());
    wait_until("the values are compacted", || store.stats().unwrap().data.history_bytes < 5 << 20);
}

#[test]
fn the_limit_bounds_what_a_queue_of_small_messages_takes_on_disk() {
    for options in [Options::new(), Options::new().retention(Retention::Bytes(4 << 20))] {
        let (dir, store) = new_store(&options.sync_writes(false));
        for first in (0..70_000_u64).step_by(200) {
            let mut batch = Batch::new();
            (first..first + 200).for_each(|number| _ = batch.put(number.to_be_bytes(), [3; 100]));
            store.write(&batch).unwrap();
            store.delete_range(..first.to_be_bytes()).unwrap();
        }
        store.close().unwrap();
        let bytes = std::fs::metadata(base::files::database(dir.path())).unwrap().len();
        assert!(bytes < 6 << 20, "{bytes} bytes");
    }
}

/// Puts 30 values of 200 KB in earlier runs, and opens the store with this retention.
fn with_large_values(retention: Retention) -> (tempfile::TempDir, Store) {
    let (dir, store) = new_store(&small().retention(Retention::All));
    let value = harness::test_support::incompressible(200_000);
    (0..30).for_each(|key| _ = store.put([b'c', key], &value).unwrap());
    drop(store);
    let store = small().retention(retention).open(&dir).unwrap();
    assert!(store.database_bytes().unwrap() > 6_000_000);
    (dir, store)
}

#[test]
fn deletions_within_the_retention_stay_readable_and_count_in_the_next_run() {
    let retention = Retention::Bytes(5_000_000);
    let (dir, store) = with_large_values(retention);
    let before = store.revision().unwrap();
    store.delete_range(..[b'c', 20]).unwrap();
    assert_eq!(store.view_at(before).unwrap().count(..), Ok(30));
    drop(store);
    let store = small().retention(retention).open(&dir).unwrap();
    store.delete_range(..).unwrap();
    assert_eq!(store.oldest_revision(), Ok(before + 1));
}

#[test]
fn a_watcher_can_read_a_large_deletion_before_it_is_compacted() {
    let (_dir, store) = with_large_values(Retention::Bytes(500_000));
    let mut watcher = store.watch(..).unwrap().with_previous();
    store.delete_range(..).unwrap();
    assert_eq!(watcher.recv().unwrap().iter().filter_map(|event| event.previous()).count(), 30);
    drop(watcher);
    let revision = store.put("k", "v").unwrap();
    assert_eq!(store.oldest_revision(), Ok(revision - 1));
}

#[test]
fn keeps_no_history_beyond_a_step_and_none_after_closing() {
    let (dir, store) = new_store(&small().retention(Retention::None));
    for _ in 0..50 {
        store.put("k", vec![b'v'; 100_000]).unwrap();
        assert!(kept_revisions(&store) <= 11, "{}", kept_revisions(&store));
    }
    store.put("k", "last").unwrap();
    drop(store);
    let store = small().open(&dir).unwrap();
    assert_eq!((kept_revisions(&store), store.get("k")), (0, Ok(Some(b"last".to_vec()))));
}

mod long {
    use super::*;

    #[test]
    #[ignore = "long: run by .ci/run long"]
    fn deleted_values_count_as_history_and_closing_gives_their_space_back() {
        let deletions: [fn(&Store); 4] = [
            |store| _ = store.delete_range(..).unwrap(),
            |store| (0..30).for_each(|key| _ = store.delete([b'c', key]).unwrap()),
            |store| _ = store.write(Batch::new().delete_range(..).put("k", "v")).unwrap(),
            |store| store.transaction(|txn| (0..30).try_for_each(|key| txn.delete([b'c', key]))).unwrap(),
        ];
        for retention in [Retention::Bytes(500_000), Retention::None] {
            for delete in deletions {
                let (dir, store) = with_large_values(retention);
                delete(&store);
                let readable =
                    store.view_at(store.oldest_revision().unwrap()).unwrap().count("c".."d").unwrap();
                assert!(
                    readable <= if retention == Retention::None { 5 } else { 2 },
                    "{retention:?}: {readable} values"
                );
                drop(store);
                let bytes = std::fs::metadata(base::files::database(dir.path())).unwrap().len();
                assert!(bytes < 2_500_000, "{retention:?}: {bytes} bytes");
            }
        }
    }

    #[test]
    #[ignore = "long: run by .ci/run long"]
    fn keeps_a_size_of_history_across_runs_that_each_write_less_than_a_step() {
        let options = small().retention(Retention::Bytes(1_000_000));
        let dir = harness::test_support::memory_dir();
        for _ in 0..50 {
            let store = options.open(&dir).unwrap();
            let revision = store.put("k", vec![b'v'; 100_000]).unwrap();
            assert!((9.min(revision - 1)..=20).contains(&kept_revisions(&store)), "at {revision}");
        }
    }
}
