//! The child of a `fork` gets errors from its parent's store, and leaves that store alone.
#![expect(unsafe_code, reason = "the standard library has no fork")]

use std::time::Duration;

use graven::{Error, Store, View, Watcher};
use harness::test_support::{Process, child_argument, child_command, memory_dir};
use rustix::process::{Pid, WaitOptions, waitpid};

use crate::setup::small;
use crate::transactions::ascending::Load;

unsafe extern "C" {
    fn fork() -> i32;
    safe fn alarm(seconds: u32) -> u32;
    safe fn _exit(status: i32) -> !;
}

/// The number of the first call that does not fail as it should, or 0. It drops all handles.
fn use_in_child(store: Store, view: View, mut watcher: Watcher) -> i32 {
    let errors = [
        store.put("child", "value").err(),
        store.delete("key").err(),
        store.get("key").err(),
        store.grant_lease(Duration::from_secs(60)).err(),
        store.defragment().err(),
        store.transaction(|txn| txn.put("child", "value")).err(),
        store.begin_exclusive().err(),
        view.clone().into_range(..).next().and_then(Result::err),
        store.watch(..).err(),
        view.get("key").err(),
        view.count(..).err(),
        view.range(..).next().and_then(Result::err),
        watcher.recv().err(),
        store.clone().close().err(),
    ];
    errors.iter().position(|error| !matches!(error, Some(Error::Forked { .. }))).map_or(0, |at| at as i32 + 1)
}

/// Runs a test again in a process of its own, because a child would keep the files of other tests open.
fn run_alone(name: &str) {
    let test = Process::spawn(&mut child_command(&format!("fork::{name}"), "")).unwrap();
    assert!(test.wait().unwrap().success() && test.log().contains("1 passed"), "{}", test.log());
}

/// Returns 0 in the child, and its id in the parent.
fn fork_child() -> i32 {
    // SAFETY: the child only calls the library and allocates, which the C library allows after a fork.
    let child = unsafe { fork() };
    if child == 0 {
        alarm(30);
        // Otherwise a panic would end the child's only thread, and the child would exit with 0.
        std::panic::set_hook(Box::new(|_| _exit(101)));
    }
    child
}

fn assert_success(child: i32) {
    let (_, status) = waitpid(Pid::from_raw(child), WaitOptions::empty()).unwrap().unwrap();
    assert_eq!(status.exit_status(), Some(0), "{status:?}");
}

#[test]
fn every_call_fails_in_the_child() {
    if child_argument().is_none() {
        return run_alone("every_call_fails_in_the_child");
    }
    let dir = memory_dir();
    let store = small().open(&dir).unwrap();
    store.put("key", "before").unwrap();
    let view = store.view().unwrap();
    let mut watcher = store.watch(..).unwrap();
    let child = fork_child();
    if child == 0 {
        _exit(use_in_child(store, view, watcher));
    }
    assert_success(child);

    assert!(matches!(small().open(&dir), Err(Error::Locked { .. })), "the child has unlocked the directory");
    store.put("key", "after").unwrap();
    assert_eq!(watcher.recv().unwrap()[0].value().unwrap(), b"after");
    drop((store, view, watcher));
    let store = small().open(&dir).unwrap();
    assert_eq!((store.get("key").unwrap().unwrap(), store.get("child").unwrap()), (b"after".to_vec(), None));
}

#[test]
fn the_child_cannot_commit_a_large_transaction() {
    if child_argument().is_none() {
        return run_alone("the_child_cannot_commit_a_large_transaction");
    }
    let load = Load::begin();
    let child = fork_child();
    if child == 0 {
        let is_rejected = matches!(load.txn.commit(), Err(Error::Forked { .. }));
        _exit(if is_rejected { 0 } else { 1 });
    }
    assert_success(child);

    assert_eq!(load.txn.commit(), Ok(2));
    assert_eq!(load.store.view().unwrap().count(..), Ok(3));
}

#[cfg(all(target_os = "linux", not(feature = "portable")))]
#[test]
fn a_child_neither_keeps_nor_releases_the_pages_of_a_reader() {
    use std::io::Read as _;

    if child_argument().is_none() {
        return run_alone("a_child_neither_keeps_nor_releases_the_pages_of_a_reader");
    }
    let dir = memory_dir();
    let writer = small().shared(true).open(&dir).unwrap();
    writer.put("key", "old").unwrap();
    writer.member().checkpoint().unwrap();
    let reader = small().shared(true).read_only(true).open(&dir).unwrap();

    let child = fork_child();
    if child == 0 {
        drop(reader);
        _exit(0);
    }
    assert_success(child);
    assert_eq!(writer.readers().unwrap().len(), 1);

    let (mut until_closed, pipe) = std::io::pipe().unwrap();
    let worker = fork_child();
    if worker == 0 {
        drop(pipe);
        _exit(until_closed.read(&mut [0]).unwrap() as i32);
    }
    writer.compact(writer.put("key", "new").unwrap()).unwrap();
    writer.member().checkpoint().unwrap();
    reader.refresh().unwrap();
    drop(reader);
    let listed = writer.readers().unwrap();
    drop(pipe);
    assert_success(worker);
    assert!(listed.is_empty(), "{listed:?}");
}
