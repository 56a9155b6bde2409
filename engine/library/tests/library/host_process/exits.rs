//! A write that has returned without a sync survives every end of its process.

use std::fs;
use std::path::Path;
use std::time::Duration;

use graven::{Batch, Options, Store};
use harness::test_support::{Process, child_argument, child_command, memory_dir};
use rustix::process::{Resource, Rlimit, Signal, getpid, kill_process, setrlimit};

use crate::setup::contents;

/// No timer makes the writes durable.
fn unsynced() -> Options {
    Options::new().sync_writes(false).member_options(|member| member.tick = Duration::from_secs(3600))
}

/// Five revisions, of which the first two are durable.
fn write(store: &Store, round: &str) {
    store.put("deleted", round).unwrap();
    store.put(format!("{round}/synced"), "1").unwrap();
    store.sync().unwrap();
    store.write(Batch::new().put(format!("{round}/batch"), "2").delete("deleted")).unwrap();
    store.transaction(|txn| txn.put(format!("{round}/transaction"), "3")).unwrap();
    store.put(format!("{round}/put"), "4").unwrap();
}

fn write_and_end(end: &str, dir: &Path) {
    let store = unsynced().buffer_writes(end == "buffered").open(dir).unwrap();
    write(&store, end);
    setrlimit(Resource::Core, Rlimit { current: Some(0), maximum: Some(0) }).unwrap();
    match end {
        "return" => std::mem::forget(store),
        "abort" => std::process::abort(),
        "kill" => kill_process(getpid(), Signal::KILL).unwrap(),
        _ => std::process::exit(0),
    }
}

fn run_child(end: &str, dir: &Path) {
    let test = "host_process::exits::unsynced_writes_survive_the_end_of_the_process";
    let child = Process::spawn(&mut child_command(test, format!("{end} {}", dir.display()))).unwrap();
    child.wait().unwrap();
    assert!(!child.log().contains("panicked"), "{}", child.log());
}

#[test]
fn unsynced_writes_survive_the_end_of_the_process() {
    if let Some((end, dir)) = child_argument().as_deref().and_then(|argument| argument.split_once(' ')) {
        return write_and_end(end, Path::new(dir));
    }
    let dir = memory_dir();
    let expected = Store::temporary().unwrap();
    let state = |store: &Store| (store.revision(), contents(store));
    let file = dir.path().join("member/unsynced");
    // Each child finds what the one before has left.
    for end in ["return", "exit", "abort", "kill"] {
        run_child(end, dir.path());
        write(&expected, end);
        assert_eq!(state(&Options::new().read_only(true).open(&dir).unwrap()), state(&expected), "{end}");
    }
    let stale = fs::read(&file).unwrap();
    assert_eq!(state(&Store::open(&dir).unwrap()), state(&expected));
    assert!(!file.exists());
    // A crash of the machine may bring the file back.
    fs::write(&file, stale).unwrap();
    assert_eq!(state(&Store::open(&dir).unwrap()), state(&expected));

    run_child("buffered", dir.path());
    assert_eq!(Store::open(&dir).unwrap().revision(), expected.revision().map(|revision| revision + 2));
}

#[test]
fn a_write_that_the_kernel_does_not_take_is_synced() {
    let dir = memory_dir();
    let store = unsynced().open(&dir).unwrap();
    let file = dir.path().join("member/unsynced");
    fs::create_dir(&file).unwrap();
    store.put("key", "value").unwrap();
    // Poisons the store, so that closing writes nothing.
    store.member().read_failed(engine::Error::Poisoned);
    drop(store);
    fs::remove_dir(file).unwrap();
    assert_eq!(Store::open(&dir).unwrap().revision(), Ok(2));
}
