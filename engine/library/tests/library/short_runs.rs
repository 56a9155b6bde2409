//! Processes that open a store for a moment, and wait for each other.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Barrier, Once};
use std::time::{Duration, Instant};
use std::{fs, thread};

use graven::{Batch, Error, Options, Store};
use harness::fake_disk::{Disk, Hooked, Image, Operation};
use harness::test_support::{
    Process, TIMEOUT, assert_process_unchanged, child_argument, child_command, incompressible, memory_dir,
    wait_until,
};

use crate::opening::files_in;
use crate::setup::new_store;
use crate::workload;

fn waiting() -> Options {
    Options::new().lock_timeout(Duration::MAX)
}

/// Options that count their polls. The clock stands still, so no waiter counts as stopped.
fn counting_polls() -> (Options, impl Fn() -> usize) {
    let polls = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&polls);
    let clock = move || {
        counted.fetch_add(1, Ordering::SeqCst);
        Duration::ZERO
    };
    let options = waiting().member_options(|member| member.wall_clock = Arc::new(clock));
    (options, move || polls.load(Ordering::SeqCst))
}

/// One run of a program. Only the store's lock keeps an increment from being lost.
fn increment(options: &Options, dir: &Path) {
    let store = options.open(dir).unwrap();
    store.put("runs", (runs(&store) + 1).to_be_bytes()).unwrap();
    store.close().unwrap();
}

fn runs(store: &Store) -> u64 {
    store.get("runs").unwrap().map_or(0, |bytes| u64::from_be_bytes(bytes.try_into().unwrap()))
}

#[test]
fn eight_processes_all_get_their_turns() {
    if let Some((runs, dir)) = child_argument().as_deref().and_then(|argument| argument.split_once(' ')) {
        return (0..runs.parse::<u64>().unwrap()).for_each(|_| increment(&waiting(), Path::new(dir)));
    }
    let runs_of_each = harness::test_size::sized(10, 50);
    let parent = memory_dir();
    let dir = parent.path().join("store");
    let argument = format!("{runs_of_each} {}", dir.display());
    let start =
        |_| Process::spawn(&mut child_command("short_runs::eight_processes_all_get_their_turns", &argument));
    for process in Vec::from_iter((0..8).map(start)) {
        let process = process.unwrap();
        assert!(process.wait().unwrap().success(), "{}", process.log());
    }
    assert_eq!(runs(&Store::open(&dir).unwrap()), 8 * runs_of_each);
}

#[test]
fn waiters_that_race_to_create_a_store_all_open_it() {
    for round in 0..harness::test_size::sized(12, 300) {
        let parent = memory_dir();
        let dir = parent.path().join("new/store");
        let options = match round % 3 {
            0 => waiting(),
            1 => waiting().wal_dir(parent.path().join("new/log")).file_mode(0o640),
            _ => waiting().shared(engine::ReaderLocks::IS_SUPPORTED),
        };
        let start = Barrier::new(4);
        thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(|| {
                    start.wait();
                    increment(&options, &dir);
                });
            }
        });
        assert_eq!(runs(&options.open(&dir).unwrap()), 4, "round {round}");
    }
}

#[test]
fn a_wait_that_ends_without_the_lock_changes_nothing() {
    assert_process_unchanged("short_runs::a_wait_that_ends_without_the_lock_changes_nothing", &[], || {
        let dir = memory_dir();
        increment(&waiting(), dir.path());
        let _holder = Options::new().read_only(true).open(&dir).unwrap();
        let before = files_in(dir.path());

        let limit = Duration::from_millis(30);
        let started = Instant::now();
        let error = Options::new().lock_timeout(limit).open(&dir).unwrap_err();
        assert!(started.elapsed() >= limit);
        assert!(matches!(error, Error::Locked { timeout, .. } if timeout == limit), "{error:?}");
        assert!(error.to_string().contains("30ms, which Options::lock_timeout"), "{error}");
        assert!(files_in(dir.path()) == before);
    });
}

#[test]
fn a_waiter_rejects_the_log_that_another_store_has_created_meanwhile() {
    let parent = memory_dir();
    let [first, second, log] = ["first", "second", "log"].map(|name| parent.path().join(name));
    let options = waiting().wal_dir(log);
    let (other_options, other_dir, once) = (options.clone(), first.clone(), Once::new());
    // The waiter reads the clock before each attempt.
    let clock = move || {
        once.call_once(|| increment(&other_options, &other_dir));
        Duration::ZERO
    };
    let opened = options.clone().member_options(|member| member.wall_clock = Arc::new(clock)).open(&second);
    assert!(matches!(&opened, Err(Error::Unusable { path, .. }) if *path == second), "{opened:?}");
    assert!(matches!(options.open(&second), Err(Error::Unusable { .. })));
    assert_eq!(runs(&options.open(&first).unwrap()), 1);
}

#[test]
fn only_a_lock_is_waited_for() {
    let dir = memory_dir();
    let error = waiting().read_only(true).open(&dir).unwrap_err();
    assert!(matches!(error, Error::NotFound { .. }), "{error:?}");
}

#[test]
fn the_waiters_of_a_killed_holder_go_on() {
    if let Some(dir) = child_argument() {
        let store = Store::open(dir).unwrap();
        store.put("runs", 1_u64.to_be_bytes()).unwrap();
        println!("holding");
        // Bounded, in case the parent is killed first.
        return thread::sleep(5 * TIMEOUT);
    }
    let dir = memory_dir();
    let mut command = child_command("short_runs::the_waiters_of_a_killed_holder_go_on", dir.path());
    let mut holder = Process::spawn(&mut command).unwrap();
    holder.wait_for_line("holding").unwrap();
    thread::scope(|scope| {
        for _ in 0..3 {
            let (options, polls) = counting_polls();
            let dir = dir.path();
            scope.spawn(move || increment(&options, dir));
            wait_until("it waits", || polls() > 1);
        }
        holder.kill().unwrap();
    });
    assert_eq!(runs(&Store::open(&dir).unwrap()), 4);
}

#[test]
fn many_runs_neither_grow_a_store_nor_add_work() {
    let dir = memory_dir();
    let operations = Arc::new([const { AtomicUsize::new(0) }; 2]);
    let counted = Arc::clone(&operations);
    let io = Hooked::new(move |operation| {
        match operation {
            Operation::Read => _ = counted[0].fetch_add(1, Ordering::SeqCst),
            Operation::WriteDurable | Operation::Sync | Operation::SyncDir => {
                counted[1].fetch_add(1, Ordering::SeqCst);
            }
            _ => {}
        }
        Ok(())
    });
    // No step of maintenance reads the log by chance.
    let options = waiting().member_options(|member| {
        member.wal_io = Arc::new(io);
        member.scrub_interval = None;
    });

    let mut work = Vec::new();
    for run in 0..400 {
        increment(&options, dir.path());
        work.push(operations.each_ref().map(|count| count.swap(0, Ordering::SeqCst)));
        let log = fs::read_dir(dir.path().join("member/wal")).unwrap();
        let log_bytes: u64 = log.map(|file| file.unwrap().metadata().unwrap().len()).sum();
        let bytes = log_bytes + dir.path().join("member/db").metadata().unwrap().len();
        assert!(bytes <= 320 << 10, "{bytes} bytes after run {run}");
    }
    // The first run creates the store, and a few others start a segment.
    let usual_runs = work.iter().filter(|[reads, syncs]| *reads <= 4 && *syncs <= 4).count();
    assert!(usual_runs >= 380, "the reads and the syncs of the log in each run: {work:?}");
}

#[test]
fn only_waiting_processes_leave_a_few_entries_in_the_log() {
    let dir = memory_dir();
    let replayed = || Options::new().read_only(true).open(&dir).unwrap().member().replayed_entries;
    increment(&waiting(), dir.path());
    assert_eq!(replayed(), 0, "a new store gets its checkpoint");

    let mut left = Vec::new();
    for _ in 0..100 {
        increment(&waiting(), dir.path());
        left.push(replayed());
    }
    assert_eq!(left[..3], [1, 2, 3]);
    assert!(left.iter().all(|entries| *entries <= 32), "{left:?}");

    increment(&waiting(), dir.path());
    Store::open(&dir).unwrap().close().unwrap();
    assert_eq!(replayed(), 0, "an opening that does not wait");

    waiting().open(&dir).unwrap().put("large", vec![0; 1 << 20]).unwrap();
    assert_eq!(replayed(), 0, "a large write");
}

/// Its first write starts a background write, which grows the file.
#[test]
fn a_store_with_a_reserve_leaves_entries_in_the_log_too() {
    let (dir, store) = new_store(&waiting());
    let mut loader = store.loader();
    for number in 0..10_000_u32 {
        loader.put(number.to_be_bytes(), [1; 100]).unwrap();
    }
    loader.finish().unwrap();
    store.close().unwrap();

    let mut runs_with_replay = 0;
    for run in 1..=100 {
        increment(&waiting(), dir.path());
        let store = Options::new().read_only(true).open(&dir).unwrap();
        assert_eq!(runs(&store), run);
        runs_with_replay += usize::from(store.member().replayed_entries > 0);
        let bytes = base::files::database(dir.path()).metadata().unwrap().len();
        assert!(bytes < 4 << 20, "{bytes} bytes after run {run}");
    }
    assert!(runs_with_replay > 80, "{runs_with_replay}");
}

#[test]
fn a_power_cut_after_a_short_run_loses_nothing() {
    let mut disk = Disk::new(Image::default());
    let mut expected = BTreeMap::new();
    let mut runs_with_replay = 0;
    for run in 0..300_u64 {
        let options =
            waiting().sync_writes(run % 3 == 0).buffer_writes(run % 3 == 2).member_options(|member| {
                member.wal_io = Arc::new(disk.clone());
                member.database = Some(Arc::new(disk.database()));
            });
        let (_dir, store) = new_store(&options);
        runs_with_replay += usize::from(store.member().replayed_entries > 0);
        let found = store.range(..).unwrap().map(Result::unwrap);
        let found = BTreeMap::from_iter(found.map(|entry| (entry.key, entry.lease.is_some())));
        assert_eq!(found, expected, "run {run}");

        let key = (run % 17).to_string().into_bytes();
        match run % 5 {
            0 => {
                store.delete(&key).unwrap();
                expected.remove(&key);
            }
            1 => {
                store.put_with_ttl(&key, "", Duration::from_secs(3600)).unwrap();
                expected.insert(key, true);
            }
            2 => {}
            _ => {
                store.put(&key, "").unwrap();
                expected.insert(key, false);
            }
        }
        store.close().unwrap();
        disk = disk.power_cut(run);
    }
    assert!(runs_with_replay > 200, "{runs_with_replay}");
}

#[test]
fn short_runs_on_a_full_disk_lose_nothing_and_continue_when_there_is_space() {
    let options = |disk: &Disk| workload::options_on(disk).lock_timeout(Duration::MAX);
    let mut disk = Disk::default();
    increment(&options(&disk), memory_dir().path());

    let mut accepted = 1_u64;
    let mut rejections = 0;
    for run in 0..1000 {
        disk.configure(|behavior| behavior.full = true);
        let (_dir, store) = new_store(&options(&disk));
        assert_eq!(runs(&store), accepted, "run {run}");
        let mut batch = Batch::new();
        batch.put("runs", (accepted + 1).to_be_bytes()).put(run.to_string(), incompressible(2000));
        match store.write(&batch) {
            Ok(_) => accepted += 1,
            Err(Error::NoSpace { .. }) => rejections += 1,
            Err(error) => panic!("run {run}: {error}"),
        }
        store.close().unwrap();
        disk = disk.power_cut(run);
        if rejections == 3 {
            break;
        }
    }
    assert_eq!(rejections, 3, "after {accepted} writes");

    disk.configure(|behavior| behavior.full = false);
    increment(&options(&disk), memory_dir().path());
    let (_dir, store) = new_store(&options(&disk.power_cut(0)));
    assert_eq!(runs(&store), accepted + 1);
}

#[cfg(all(target_os = "linux", not(feature = "portable")))]
mod order {
    use std::os::unix::fs::MetadataExt as _;

    use engine::LockQueue;

    use super::*;

    #[test]
    fn waiters_get_the_store_in_the_order_of_their_arrival() {
        let dir = memory_dir();
        let dir = dir.path();
        let holder = Store::open(dir).unwrap();
        let run = |options: Options| options.open(dir).unwrap().put("key", "").unwrap();
        thread::scope(|scope| {
            let mut waiters = Vec::new();
            for _ in 0..6 {
                let (options, polls) = counting_polls();
                waiters.push(scope.spawn(move || run(options)));
                wait_until("it waits", || polls() > 1);
            }
            drop(holder);
            // The holder returns at once, and must not overtake them.
            assert_eq!(run(counting_polls().0), 8);
            let revisions = waiters.into_iter().map(|waiter| waiter.join().unwrap());
            assert_eq!(Vec::from_iter(revisions), [2, 3, 4, 5, 6, 7]);
        });
    }

    #[test]
    fn a_waiter_passes_those_that_have_left_or_are_stopped() {
        let dir = memory_dir();
        let at = Duration::from_secs;
        let join = |seconds| LockQueue::join(dir.path(), at(seconds)).unwrap();
        let [mut first, second, mut stopped, mut last] = [100; 4].map(join);
        assert_eq!([first.poll(at(100)), stopped.poll(at(100)), last.poll(at(100))], [0, 2, 3]);
        drop(second);
        assert_eq!([first.poll(at(200)), last.poll(at(200))], [0, 3]);
        drop(first);
        assert_eq!(last.poll(at(200)), 0);

        // The clock is set back, so all times are in the future.
        assert_eq!(join(50).poll(at(50)), 0);
    }

    #[test]
    fn a_free_store_is_opened_whatever_the_queue_says() {
        let dir = memory_dir();
        let _first = LockQueue::join(dir.path(), Duration::ZERO).unwrap();
        increment(&counting_polls().0.lock_timeout(Duration::from_millis(5)).shared(true), dir.path());
        // A sharing reader does not even wait.
        assert_eq!(runs(&counting_polls().0.shared(true).read_only(true).open(&dir).unwrap()), 1);
    }

    /// Any such change makes the next sync commit the journal of the file system.
    #[test]
    fn a_run_without_a_write_changes_no_metadata_of_the_log() {
        let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        increment(&waiting(), dir.path());
        let segment = base::files::log_files(&base::files::wal(dir.path())).remove(0);
        let changed_at = || segment.metadata().map(|found| (found.ctime(), found.ctime_nsec())).unwrap();
        let before = changed_at();
        waiting().open(&dir).unwrap().close().unwrap();
        assert_eq!(changed_at(), before);
    }
}
