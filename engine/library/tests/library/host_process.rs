//! The library leaves its process alone, also when real files fail, and assumes little about it.

mod call_sites;
mod daemon;
mod every_call;
mod exits;
mod guest;
#[cfg(target_os = "linux")]
mod mounts;
mod resources;
mod system;

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};

use graven::Error;
use harness::test_support::{Process, assert_process_unchanged, child_argument, child_command, memory_dir};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::disk_faults::assert_poisoned;
use crate::workload;

/// While this file in the directory of the process holds 1, no thread starts.
const FAILING_STARTS: &str = "failing-starts";

/// Runs `body` in a process of its own, with an empty directory. `test` is the caller's name below this module.
fn in_own_process(test: &str, body: impl FnOnce(&Path)) {
    if let Some(dir) = child_argument() {
        return body(Path::new(&dir));
    }
    let dir = memory_dir();
    let mut command = child_command(&format!("host_process::{test}"), dir.path());
    command.env("GRAVEN_TEST_FAIL_THREADS", dir.path().join(FAILING_STARTS));
    // The allocator's share of the address space would depend on the number of cores.
    let child = Process::spawn(command.env("MALLOC_ARENA_MAX", "2")).unwrap();
    let status = child.wait().unwrap();
    assert!(status.success() && child.log().contains("1 passed"), "{status}: {}", child.log());
}

#[test]
fn a_failed_write_is_returned() {
    assert_process_unchanged("host_process::a_failed_write_is_returned", &[], || {
        let dir = memory_dir();
        let store = workload::options().open(&dir).unwrap();
        assert_eq!(workload::run(&store, 24, &|_| ()), []);
        store.snapshot(dir.path().join("snapshot")).unwrap();
        store.put("key", "acknowledged").unwrap();

        let limit = getrlimit(Resource::Fsize);
        setrlimit(Resource::Fsize, Rlimit { current: Some(0), ..limit }).unwrap();
        let put = store.put("key", "not durable");
        setrlimit(Resource::Fsize, limit).unwrap();
        let error = put.unwrap_err();
        assert!(matches!(error, Error::Io { kind: std::io::ErrorKind::FileTooLarge, .. }), "{error:?}");
        assert_poisoned(store, dir.path(), &error);

        assert_eq!(workload::options().open(&dir).unwrap().get("key").unwrap().unwrap(), b"acknowledged");
    });
}

#[test]
fn a_limit_on_file_size_acts_like_a_full_disk() {
    in_own_process("a_limit_on_file_size_acts_like_a_full_disk", |dir| {
        const MIB: usize = 1 << 20;
        let is_refused = |result: graven::Result<i64>| matches!(result, Err(Error::NoSpace { .. }));
        let limit = getrlimit(Resource::Fsize);
        setrlimit(Resource::Fsize, Rlimit { current: Some(2 * MIB as u64), ..limit }).unwrap();
        let value = harness::test_support::incompressible(100_000);
        for syncs in [true, false] {
            let options = graven::Options::new().memory_bytes(4 * MIB).sync_writes(syncs);
            let path = dir.join(syncs.to_string());
            let store = options.open(&path).unwrap();
            assert!(is_refused(store.put("large", vec![7; 3 * MIB])));
            let load = store.transaction(|txn| (0..50).rev().try_for_each(|key: u8| txn.put([key], &value)));
            assert!(matches!(load, Err(Error::NoSpace { .. })), "{load:?}");
            assert!((0..50_u8).any(|key| is_refused(store.put([key], &value))));
            store.close().unwrap();

            let store = options.open(&path).unwrap();
            let snapshot_limit = Rlimit { current: Some(MIB as u64 / 2), ..limit };
            setrlimit(Resource::Fsize, snapshot_limit).unwrap();
            store.snapshot(dir.join("snapshot")).unwrap_err();
            setrlimit(Resource::Fsize, Rlimit { current: Some(2 * MIB as u64), ..limit }).unwrap();

            assert!(store.clear_range(..).unwrap() > 5);
            store.compact(store.revision().unwrap()).unwrap();
            harness::test_support::wait_until("a put succeeds", || store.put("key", &value).is_ok());
            store.close().unwrap();
        }
    });
}

/// The store is copied while it is open, so its log has long files too.
#[test]
fn a_limit_below_the_size_of_the_files_blocks_no_deletion() {
    in_own_process("a_limit_below_the_size_of_the_files_blocks_no_deletion", |dir| {
        let value = harness::test_support::incompressible(20_000);
        let store = graven::Store::open(dir.join("closed")).unwrap();
        (0..200_u8).for_each(|key| _ = store.put([key], &value).unwrap());
        store.member().checkpoint().unwrap();
        let copy = || Command::new("cp").current_dir(dir).args(["-rT", "closed", "killed"]).status().unwrap();
        harness::test_support::wait_until("no file is renamed during the copy", || {
            let _ = fs::remove_dir_all(dir.join("killed"));
            copy().success()
        });
        store.close().unwrap();

        let limit = getrlimit(Resource::Fsize);
        for name in ["closed", "killed"] {
            setrlimit(Resource::Fsize, Rlimit { current: Some(200_000), ..limit }).unwrap();
            let store = graven::Store::open(dir.join(name)).unwrap();
            (0..100_u8).for_each(|key| assert_eq!(store.delete([key]), Ok(true), "{name}"));
            assert_eq!(store.clear_range(..[199_u8]), Ok(99), "{name}");
            store.compact(store.revision().unwrap()).unwrap();
            store.close().unwrap();
            let store = graven::Store::open(dir.join(name)).unwrap();
            assert_eq!(store.view().unwrap().count(..), Ok(1), "{name}");

            setrlimit(Resource::Fsize, limit).unwrap();
            harness::test_support::wait_until("a put succeeds", || store.put("key", &value).is_ok());
            store.defragment().unwrap();
            assert_eq!(store.get([199]).unwrap().unwrap(), value);
        }
    });
}

#[test]
fn corruption_is_returned() {
    assert_process_unchanged("host_process::corruption_is_returned", &[], || {
        let dir = memory_dir();
        let text = "the value ";
        let store = graven::Store::open(&dir).unwrap();
        store.put("key", text.repeat(2000)).unwrap();
        // Opening reads the newest records.
        (0..4).for_each(|_| _ = store.put("newer", "n".repeat(256 << 10)).unwrap());
        store.close().unwrap();
        let path = dir.path().join("member/db");
        let at = fs::read(&path).unwrap().windows(text.len()).rposition(|found| found == text.as_bytes());
        File::options().write(true).open(&path).unwrap().write_all_at(b"?", at.unwrap() as u64).unwrap();

        let store =
            workload::options().member_options(|member| member.scrub_interval = None).open(&dir).unwrap();
        let error = store.get("key").unwrap_err();
        assert!(matches!(&error, Error::Corrupt { path: file, .. } if *file == path), "{error:?}");
        assert_poisoned(store, dir.path(), &error);
    });
}

/// The program closes them before each step, so also while the store is open.
#[test]
fn no_file_becomes_stdin_stdout_or_stderr() {
    in_own_process("no_file_becomes_stdin_stdout_or_stderr", |memory| {
        fn as_daemon<T>(step: impl FnOnce() -> Result<T, Error>) -> T {
            let (result, targets) = system::without_stdio(|| {
                let result = step();
                (result, [0, 1, 2].map(|standard| fs::read_link(format!("/proc/self/fd/{standard}"))))
            });
            for target in targets.into_iter().flatten() {
                assert!(target.to_string_lossy().starts_with("pipe:"), "{target:?}");
            }
            result.unwrap()
        }

        let disk = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        for (dir, is_synced) in [(disk.path(), true), (memory, false)] {
            let options = workload::options()
                .sync_writes(is_synced)
                .member_options(|member| member.buffer_bytes = Some(100));
            let store = as_daemon(|| options.open(dir.join("store")));
            for _ in 0..4 {
                assert_eq!(as_daemon(|| Ok(workload::run(&store, 8, &|_| ()))), []);
                as_daemon(|| store.put("new segment", harness::test_support::incompressible(300 << 10)));
            }
            as_daemon(|| store.snapshot(dir.join("snapshot")));
            as_daemon(|| store.close());
            as_daemon(|| options.clone().read_only(true).open(dir.join("store")));
            as_daemon(|| {
                options.clone().wal_dir(dir.join("log")).restore(dir.join("snapshot"), dir.join("new"))
            });
            as_daemon(graven::Store::temporary);
        }
    });
}

#[test]
fn a_child_process_that_is_starting_does_not_keep_the_lock() {
    let dir = memory_dir();
    let snapshot = dir.path().join("snapshot");
    graven::Store::temporary().unwrap().snapshot(&snapshot).unwrap();
    let restore = |number: u32| workload::options().restore(&snapshot, dir.path().join(number.to_string()));
    let is_done = AtomicBool::new(false);
    let reopened = std::thread::scope(|scope| {
        for _ in 0..2 {
            scope.spawn(|| {
                while !is_done.load(Ordering::Relaxed) {
                    Command::new("true").status().unwrap();
                }
            });
        }
        let reopened = (0..50).try_for_each(|_| workload::options().open(dir.path().join("store")).map(drop));
        let reopened = reopened.and_then(|()| (0..20).try_for_each(|number| restore(number).map(drop)));
        is_done.store(true, Ordering::Relaxed);
        reopened
    });
    assert_eq!(reopened, Ok(()));
}
