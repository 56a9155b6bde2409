//! The child of a `fork` gets errors from its parent's store, and leaves that store alone.
#![expect(unsafe_code, reason = "the standard library has no fork")]

use std::time::Duration;

use graven::{Error, Store, View, Watcher};
use rustix::process::{Pid, WaitOptions, waitpid};
use test_support::{Process, child_argument, child_command, memory_dir};

use crate::setup::small;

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

#[test]
fn every_call_fails_in_the_child() {
    // The child would keep the files of other tests open.
    if child_argument().is_none() {
        let test = Process::spawn(&mut child_command("fork::every_call_fails_in_the_child", "")).unwrap();
        return assert!(test.wait().unwrap().success() && test.log().contains("1 passed"), "{}", test.log());
    }
    let dir = memory_dir();
    let store = small().open(&dir).unwrap();
    store.put("key", "before").unwrap();
    let view = store.view().unwrap();
    let mut watcher = store.watch(..).unwrap();
    // SAFETY: the child only calls the library and allocates, which the C library allows after a fork.
    let child = unsafe { fork() };
    if child == 0 {
        alarm(30);
        _exit(use_in_child(store, view, watcher));
    }
    let (_, status) = waitpid(Pid::from_raw(child), WaitOptions::empty()).unwrap().unwrap();
    assert_eq!(status.exit_status(), Some(0), "{status:?}");

    assert!(matches!(small().open(&dir), Err(Error::Locked { .. })), "the child has unlocked the directory");
    store.put("key", "after").unwrap();
    assert_eq!(watcher.recv().unwrap()[0].value().unwrap(), b"after");
    drop((store, view, watcher));
    let store = small().open(&dir).unwrap();
    assert_eq!((store.get("key").unwrap().unwrap(), store.get("child").unwrap()), (b"after".to_vec(), None));
}
