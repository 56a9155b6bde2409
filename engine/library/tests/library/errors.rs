//! A second open, closing, poisoning, and errors that name the file and the cause.

use std::fs;
use std::io::ErrorKind;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use base::files;
use graven::{Batch, Error, LeaseId, Retention, Store};
use harness::fake_disk::{Hooked, Operation};
use harness::test_support;

use crate::setup::{new_store, small};

#[track_caller]
fn assert_every_call_fails(store: &Store, expected: &Error) {
    let lease = LeaseId::new(1).unwrap();
    let errors = [
        store.get("k").err(),
        store.view().err(),
        store.view_at(1).err(),
        store.revision().err(),
        store.put("k", "v").err(),
        store.delete("k").err(),
        store.write(&Batch::new()).err(),
        store.write_if([], Batch::new().put("k", "v")).err(),
        store.range(..).err(),
        store.contains("k").err(),
        store.keys(..).err(),
        store.clear_range(..).err(),
        store.begin().err(),
        store.transaction(|txn| txn.put("k", "v")).err(),
        store.keyspace("k").err(),
        store.keyspaces().err(),
        store.loader().finish().err(),
        store.watch(..).err(),
        store.watch_after(.., 1).err(),
        store.grant_lease(Duration::from_secs(60)).err(),
        store.keep_alive(lease).err(),
        store.revoke_lease(lease).err(),
        store.time_to_live(lease).err(),
        store.lease_keys(lease).err(),
        store.leases().err(),
        store.compact(1).err(),
        store.defragment().err(),
        store.database_bytes().err(),
        store.snapshot(test_support::memory_dir().path().join("snapshot")).err(),
    ];
    for (call, error) in errors.iter().enumerate() {
        assert_eq!(error.as_ref(), Some(expected), "call {call}");
    }
}

#[test]
fn a_second_open_is_rejected_until_the_store_its_views_and_its_watchers_are_dropped() {
    let (dir, store) = new_store(&small());
    let view = store.view().unwrap();
    let watcher = store.watch(..).unwrap();
    let holders: [Box<dyn Send>; 3] = [Box::new(store), Box::new(watcher), Box::new(view)];
    for holder in holders {
        let error = small().open(&dir).unwrap_err();
        assert!(matches!(&error, Error::Locked { path, .. } if path == dir.path()), "{error:?}");
        assert!(error.to_string().ends_with("; set Options::lock_timeout to wait for it"), "{error}");
        assert!(error.to_string().contains(&format!("{} is in use", dir.path().display())), "{error}");
        drop(holder);
    }
    small().open(&dir).unwrap();
}

/// The caller of a batch with many unsorted keys looks them up in the base. But after closing, the file may be another
/// store's. Here it is empty, so a lookup would end in a SIGBUS.
#[test]
fn a_closed_store_does_not_look_up_the_keys_of_a_batch() {
    let (dir, store) = new_store(&small().compression(false).retention(Retention::None));
    let mut batch = Batch::new();
    (0..1000).rev().for_each(|number| _ = batch.put(format!("{number:04}"), [b'v'; 500]));
    store.write(&batch).unwrap();
    store.put("last", "").unwrap();
    store.defragment().unwrap();
    store.clone().close().unwrap();

    // This truncates it.
    fs::File::create(files::database(dir.path())).unwrap();
    assert_eq!(store.write(&batch), Err(Error::Closed));
}

#[test]
fn closing_one_clone_closes_all() {
    let (_dir, store) = new_store(&small());
    drop(store.clone());
    store.put("k", "v").unwrap();
    store.clone().close().unwrap();
    assert_every_call_fails(&store, &Error::Closed);
    assert_eq!(store.close(), Ok(()));
}

#[test]
fn an_unusable_path_is_named_with_the_cause() {
    let dir = test_support::memory_dir();
    let file = dir.path().join("file");
    fs::write(&file, "text").unwrap();
    let message = small().open(file.join("store")).unwrap_err().to_string();
    assert!(message.contains(file.to_str().unwrap()) && message.contains("os error"), "{message}");
    assert!(small().open("").is_err());

    let store_dir = dir.path().join("store");
    small().open(&store_dir).unwrap().put("k", "v").unwrap();
    let database = files::database(&store_dir);
    fs::write(&database, [b'x'; 1 << 16]).unwrap();
    let message = small().open(&store_dir).unwrap_err().to_string();
    assert!(message.contains(database.to_str().unwrap()) && message.contains("not a graven"), "{message}");
}

#[test]
fn an_error_converts_to_an_io_error_that_keeps_it() {
    let (dir, store) = new_store(&small());
    let missing = dir.path().join("missing");
    for (error, kind) in [
        (small().open(&dir).err(), ErrorKind::ResourceBusy),
        (small().create_if_missing(false).open(&missing).err(), ErrorKind::NotFound),
        (store.put("", "").err(), ErrorKind::InvalidInput),
        (store.snapshot(missing.join("file")).err(), ErrorKind::NotFound),
        (Store::restore(files::database(dir.path()), &missing).err(), ErrorKind::InvalidData),
    ] {
        let converted = std::io::Error::from(error.clone().unwrap());
        assert_eq!((converted.kind(), converted.downcast().ok()), (kind, error));
    }
}

#[test]
fn a_failed_write_poisons_the_store_and_its_watchers() {
    let is_failing = Arc::new(AtomicBool::new(false));
    let io = Hooked::new({
        let is_failing = Arc::clone(&is_failing);
        move |operation| match operation {
            Operation::WriteDurable if is_failing.load(Ordering::SeqCst) => {
                Err(rustix::io::Errno::TIMEDOUT.into())
            }
            _ => Ok(()),
        }
    });
    let (dir, store) = new_store(&small().member_options(|options| options.wal_io = Arc::new(io)));
    store.put("k", "before").unwrap();
    let view = store.view().unwrap();
    let mut watcher = store.watch(..).unwrap();
    let waiting = std::thread::spawn(move || watcher.recv());

    is_failing.store(true, Ordering::SeqCst);
    let error = store.put("k", "after").unwrap_err();
    assert!(matches!(error, Error::Io { kind: ErrorKind::TimedOut, .. }), "{error:?}");
    let message = error.to_string();
    assert!(
        message.contains(dir.path().to_str().unwrap()) && message.contains("timed out (os error"),
        "{message}"
    );
    is_failing.store(false, Ordering::SeqCst);
    assert_every_call_fails(&store, &error);
    assert_eq!(waiting.join().unwrap().as_ref(), Err(&error));
    assert_eq!(store.close(), Err(error));
    assert_eq!(view.get("k"), Ok(Some(b"before".into())));
    drop(view);
    assert_eq!(small().open(&dir).unwrap().get("k").unwrap().unwrap(), b"before");
}

#[test]
fn corruption_that_any_read_finds_poisons_the_store() {
    type Read<'a> = &'a dyn Fn(&Store) -> Option<Error>;
    static VALUE: [u8; 40_000] = [b'#'; 40_000];
    let options = small().member_options(|options| options.scrub_interval = None);
    let (dir, store) = new_store(&options);
    store.put("corrupt", VALUE).unwrap();
    for key in 0..10 {
        store.put(format!("intact/{key}"), [b'v'; 40_000]).unwrap();
    }
    store.close().unwrap();
    let database = files::database(dir.path());
    let mut bytes = fs::read(&database).unwrap();
    let offset = bytes.windows(100).position(|window| *window == VALUE[..100]).unwrap();
    bytes[offset + 20_000] ^= 1;
    fs::write(&database, bytes).unwrap();

    let target = test_support::memory_dir();
    let reads: [Read<'_>; 8] = [
        &|store| store.get("corrupt").err(),
        &|store| store.view().unwrap().get("corrupt").err(),
        &|store| store.view().unwrap().range(..).find_map(Result::err),
        &|store| store.view().unwrap().range(..).rev().find_map(Result::err),
        &|store| store.range(..).unwrap().find_map(Result::err),
        &|store| store.transaction(|txn| txn.range(..).try_for_each(|pair| pair.map(drop))).err(),
        &|store| store.watch_after(.., 1).err(),
        &|store| store.snapshot(target.path().join("snapshot")).err(),
    ];
    for read in reads {
        let store = options.open(&dir).unwrap();
        assert!(store.get("intact/9").unwrap().is_some());
        let error = read(&store).unwrap();
        assert!(matches!(&error, Error::Corrupt { path, .. } if *path == database), "{error:?}");
        let message = error.to_string();
        assert_eq!(message.matches(database.to_str().unwrap()).count(), 1, "{message}");
        assert!(message.contains("byte ") && message.contains("checksum"), "{message}");
        assert_every_call_fails(&store, &error);
    }
    assert_eq!(fs::read_dir(&target).unwrap().count(), 0);
}

#[test]
fn a_store_with_its_own_log_directory_does_not_open_without_it() {
    let dir = test_support::memory_dir();
    let log = test_support::memory_dir();
    small().wal_dir(log.path()).open(&dir).unwrap().put("k", "v").unwrap();
    let message = small().open(&dir).unwrap_err().to_string();
    assert!(message.contains(dir.path().to_str().unwrap()) && message.contains("log"), "{message}");
    assert_eq!(small().wal_dir(log.path()).open(&dir).unwrap().get("k").unwrap().unwrap(), b"v");
}

#[test]
fn a_new_store_neither_takes_the_log_of_another_nor_hides_in_it() {
    let dir = test_support::memory_dir();
    let log = test_support::memory_dir();
    let first = dir.path().join("first");
    let second = dir.path().join("second");
    small().wal_dir(log.path()).open(&first).unwrap().put("k", "v").unwrap();
    let message = small().wal_dir(log.path()).open(&second).unwrap_err().to_string();
    assert!(message.contains(&format!("{} holds the log", log.path().display())), "{message}");
    let message = small().open(first.join("member")).unwrap_err().to_string();
    assert!(message.contains(&format!("a part of the store in {};", first.display())), "{message}");
    assert!(!second.exists() && !first.join("member/member").exists());
    assert!(small().open("").unwrap_err().to_string().contains("the path is empty"));
}

#[test]
fn an_existing_store_does_not_open_with_the_log_of_another() {
    let root = test_support::memory_dir();
    let first = root.path().join("1");
    let second = root.path().join("2");
    let third = root.path().join("3");
    let first_log = root.path().join("1.log");
    let second_log = root.path().join("2.log");
    let stores =
        [(small().wal_dir(&first_log), &first), (small().wal_dir(&second_log), &second), (small(), &third)];
    for (options, dir) in &stores {
        options.open(dir).unwrap().put("k", dir.to_str().unwrap()).unwrap();
    }
    for (dir, log) in [(&first, &second_log), (&third, &first_log), (&first, &files::wal(&third))] {
        let error = small().wal_dir(log).open(dir).unwrap_err();
        assert!(
            matches!(&error, Error::Unusable { reason, .. } if reason.contains(log.to_str().unwrap())),
            "{error}"
        );
    }
    for (options, dir) in &stores {
        assert_eq!(options.open(dir).unwrap().get("k").unwrap().unwrap(), dir.to_str().unwrap().as_bytes());
    }
}
