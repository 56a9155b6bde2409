//! The memory that opening needs for the log of a process that had far more.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use engine::CheckpointPolicy;
use graven::{Batch, Error, Options, Retention, Store};
use harness::test_support::incompressible;
use tempfile::TempDir;

use crate::setup::{new_store, small};

const MIB: usize = 1 << 20;

/// A directory whose log has all that `write` has written, and whose database has none of it.
fn killed_after(segment_bytes: usize, write: impl FnOnce(&Store)) -> TempDir {
    let never = Duration::from_secs(1 << 20);
    let options = small().compression(false).retention(Retention::All).member_options(|member| {
        member.wal.segment_bytes = segment_bytes as u64;
        member.limits_files = false;
        member.checkpoints =
            CheckpointPolicy { dirty_bytes: 1 << 30, entries: u64::MAX, spacing: never, interval: never };
    });
    let (dir, store) = new_store(&options);
    write(&store);
    store.member().read_failed(engine::Error::Poisoned);
    dir
}

fn put_mebibytes(store: &Store, count: u32) {
    let value = incompressible(MIB);
    for number in 0..count {
        store.put(number.to_be_bytes(), &value).unwrap();
    }
}

#[test]
fn the_replay_of_a_large_deletion_spills() {
    let mut revision = 0;
    let dir = killed_after(MIB, |store| {
        for first in (0..16_000).step_by(500) {
            let mut batch = Batch::new();
            (first..first + 500).for_each(|number| _ = batch.put(format!("{number:01000}"), ""));
            store.write(&batch).unwrap();
        }
        store.member().checkpoint().unwrap();
        store.delete_range(..).unwrap();
        revision = store.revision().unwrap();
    });

    let peak = Arc::new(AtomicUsize::new(0));
    let observed = Arc::clone(&peak);
    let options = small().retention(Retention::All).memory_bytes(8 * MIB).member_options(|member| {
        member.observer =
            Some(Arc::new(move |step| _ = observed.fetch_max(step.changed_bytes, Ordering::SeqCst)));
    });
    let store = options.open(&dir).unwrap();
    assert_eq!(store.member().replayed_entries, 1);
    store.member().checkpoint().unwrap();
    // The tombstones have 16 MB.
    assert!(peak.load(Ordering::SeqCst) < 6 * MIB, "{peak:?}");
    assert_eq!((store.revision().unwrap(), store.view().unwrap().range(..).count()), (revision, 0));
}

#[test]
fn a_read_only_store_that_does_not_fit_fails_until_it_is_opened_for_writing() {
    let dir = killed_after(8 * MIB, |store| put_mebibytes(store, 70));
    let keys = |options: Options| options.open(&dir).map(|store| store.view().unwrap().range(..).count());
    let with_little_memory = small().total_memory_bytes(128 * MIB as u64);

    for is_shared in [false, cfg!(all(target_os = "linux", not(feature = "portable")))] {
        let result = keys(with_little_memory.clone().read_only(true).shared(is_shared));
        assert!(matches!(result, Err(Error::OutOfMemory { limit, .. }) if limit == 64 * MIB), "{result:?}");
    }
    assert_eq!(keys(small().total_memory_bytes(160 * MIB as u64).read_only(true)), Ok(70));
    assert_eq!(keys(with_little_memory.clone()), Ok(70));
    assert_eq!(keys(with_little_memory.read_only(true)), Ok(70));
}

#[test]
fn a_tool_applies_the_log_to_a_copy_of_the_database() {
    let dir = killed_after(MIB, |store| put_mebibytes(store, 8));
    let database = dir.path().join("member/db");
    let before = std::fs::read(&database).unwrap();
    let mut copy = tempfile::tempfile().unwrap();
    std::io::Write::write_all(&mut copy, &before).unwrap();

    let [in_memory, in_copy] = [None, Some(copy)]
        .map(|copy| graven::read_to_end(dir.path(), None, copy).unwrap().store().reader().view());
    assert_eq!(
        (in_copy.revision(), in_copy.hash_kv(0).unwrap().hash),
        (9, in_memory.hash_kv(0).unwrap().hash)
    );
    assert!(std::fs::read(&database).unwrap() == before);
}

/// The resident memory also counts what the allocator keeps, so this needs a process of its own.
#[cfg(target_os = "linux")]
#[test]
fn a_long_log_is_read_in_less_memory_than_two_segments() {
    use harness::test_support::{Process, child_argument, child_command};

    const SEGMENT_BYTES: usize = 64 * MIB;
    let Some(dir) = child_argument() else {
        let dir = killed_after(SEGMENT_BYTES, |store| put_mebibytes(store, 320));
        let name = "replays::a_long_log_is_read_in_less_memory_than_two_segments";
        let child = Process::spawn(&mut child_command(name, dir.path())).unwrap();
        assert!(child.wait().unwrap().success() && child.log().contains("1 passed"), "{}", child.log());
        return;
    };
    let peak_bytes = || {
        let status = std::fs::read_to_string("/proc/self/status").unwrap();
        let line = status.lines().find(|line| line.starts_with("VmHWM:")).unwrap();
        line.split_whitespace().nth(1).unwrap().parse::<usize>().unwrap() << 10
    };
    let before = peak_bytes();
    let store = small().compression(false).memory_bytes(8 * MIB).open(dir).unwrap();
    let added = peak_bytes() - before;
    assert!(store.member().replayed_entries >= 320);
    assert!(added < 2 * SEGMENT_BYTES, "{} MiB", added / MIB);
}
