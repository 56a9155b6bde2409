//! Opening only an existing store, opening it read-only, and what an open store costs.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use graven::{Batch, Condition, Error, Options, Store};
use harness::fake_disk::{Disk, Image};
use harness::test_support::{assert_process_unchanged, memory_dir};

use crate::workload;

pub(crate) fn files_in(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = BTreeMap::new();
    for path in fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()) {
        if path.is_dir() {
            found.extend(files_in(&path));
        } else {
            found.insert(path.clone(), fs::read(path).unwrap());
        }
    }
    found
}

#[test]
fn a_store_that_must_exist_is_not_created() {
    let parent = memory_dir();
    let dir = parent.path().join("store");
    let must_exist = [Options::new().create_if_missing(false), Options::new().read_only(true)];
    for options in &must_exist {
        for path in [dir.as_path(), parent.path()] {
            assert!(matches!(options.open(path), Err(Error::NotFound { path: told, .. }) if told == path));
        }
        assert_eq!(fs::read_dir(&parent).unwrap().count(), 0);
    }
    Store::open(&dir).unwrap().put("key", "value").unwrap();
    for options in &must_exist {
        assert_eq!(options.open(&dir).unwrap().get("key").unwrap().unwrap(), b"value");
    }
}

#[test]
fn a_file_as_the_directory_is_the_same_error_in_every_mode() {
    let dir = memory_dir();
    let file = dir.path().join("snapshot");
    Store::temporary().unwrap().snapshot(&file).unwrap();
    let expected = Store::open(&file).unwrap_err();
    assert!(matches!(expected, Error::Unusable { .. }), "{expected}");
    assert_eq!(Options::new().read_only(true).open(&file).unwrap_err(), expected);
    assert_eq!(Options::new().create_if_missing(false).open(&file).unwrap_err(), expected);
    assert_eq!(Store::restore(&file, &file).unwrap_err(), expected);
}

#[test]
fn the_error_for_a_locked_directory_names_each_kind_of_holder() {
    fn check<T>(name: &str, hold: impl FnOnce(Store) -> T) {
        let dir = memory_dir();
        let _holder = hold(Store::open(&dir).unwrap());
        let error = Store::open(&dir).unwrap_err();
        assert!(matches!(error, Error::Locked { .. }) && error.to_string().contains(name), "{error}");
    }
    check("keyspace", |store| store.keyspace("users").unwrap());
    check("loader", |store| store.loader());
    check("transaction", |store| store.begin().unwrap());
    check("iterator", |store| store.range(..).unwrap());
}

#[test]
fn a_read_only_store_rejects_writes_and_changes_no_file() {
    let dir = memory_dir();
    let store = Store::open(&dir).unwrap();
    let lease = store.grant_lease(Duration::from_secs(600)).unwrap();
    store.put_with_lease("key", "old", lease).unwrap();
    store.put_with_lease("key", "new", lease).unwrap();
    let read_only = Options::new().read_only(true);
    assert!(matches!(read_only.open(&dir), Err(Error::Locked { .. })));
    drop(store);

    let before = files_in(dir.path());
    let store = read_only.open(&dir).unwrap();
    let second = read_only.open(&dir).unwrap();
    assert!(matches!(Store::open(&dir), Err(Error::Locked { .. })));
    let batch = Batch::new().put("key", "").clone();
    for result in [
        store.put("key", "").map(drop),
        store.delete("key").map(drop),
        store.write(&batch).map(drop),
        store.write_if([Condition::absent("key")], &batch).map(drop),
        store.grant_lease(Duration::ZERO).map(drop),
        store.keep_alive(lease).map(drop),
        store.revoke_lease(lease).map(drop),
        store.compact(3),
        store.defragment(),
    ] {
        assert!(matches!(result, Err(Error::ReadOnly { .. })), "{result:?}");
    }
    assert_eq!(store.view_at(2).unwrap().get("key").unwrap().unwrap(), b"old");
    assert_eq!(second.lease_keys(lease).unwrap(), [b"key"]);
    assert_eq!((store.sync(), store.close(), second.close()), (Ok(()), Ok(()), Ok(())));
    assert!(files_in(dir.path()) == before);
}

#[test]
fn a_read_only_store_has_the_writes_that_a_crash_left_in_the_log() {
    for seed in harness::test_size::seeds(0..4 * workload::scale()) {
        println!("seed {seed}");
        let disk = Disk::new(Image::default());
        let dir = memory_dir();
        let records = std::sync::Mutex::new(Vec::new());
        let store = workload::options_on(&disk).open(&dir).unwrap();
        assert_eq!(
            workload::run(&store, 3 + seed % 4 * 8, &|record| records.lock().unwrap().push(record)),
            []
        );
        let revision = store.put("last", "").unwrap();
        let cut = Disk::recording(disk.power_cut(seed).image());
        drop(store);
        let store = workload::options_on(&cut).read_only(true).open(&dir).unwrap();
        assert_eq!(store.revision(), Ok(revision));
        workload::check(&store, &records.into_inner().unwrap()).unwrap();
        drop(store);
        assert!(cut.journal().iter().all(|op| matches!(op, harness::fake_disk::Op::Sync { .. })));
    }
}

#[test]
fn too_little_memory_is_an_error() {
    let dir = memory_dir();
    assert!(matches!(Options::new().memory_bytes(1 << 20).open(&dir), Err(Error::InvalidArgument { .. })));
    Options::new().memory_bytes(usize::MAX).open(&dir).unwrap().put("key", "").unwrap();
}

#[test]
fn a_store_fits_a_small_stack() {
    let dir = memory_dir();
    let run = move || {
        for _ in 0..2 {
            let store = Store::open(&dir).unwrap();
            store.put("key", "value".repeat(10_000)).unwrap();
            store.close().unwrap();
        }
    };
    std::thread::Builder::new().stack_size(128 << 10).spawn(run).unwrap().join().unwrap();
}

#[cfg(target_os = "linux")]
#[test]
fn a_small_store_has_two_threads() {
    assert_process_unchanged("opening::a_small_store_has_two_threads", &[], || {
        let threads = || fs::read_dir("/proc/self/task").unwrap().count();
        let dir = memory_dir();
        let before = threads();
        let store = Store::open(&dir).unwrap();
        store.compact(store.put("key", "value").unwrap()).unwrap();
        store.defragment().unwrap();
        harness::test_support::wait_until("the log's thread has ended", || threads() <= before + 2);
        drop(store);
        let store = Store::open(&dir).unwrap();
        harness::test_support::wait_until("a store that writes nothing has one", || threads() == before + 1);
        drop(store);
        let _store = Options::new().read_only(true).open(&dir).unwrap();
        harness::test_support::wait_until("no thread is left", || threads() == before);
    });
}

/// `cp -a` copies a symbolic link, and `cp -s` makes links into the original.
#[test]
fn two_directories_that_share_a_linked_log_or_database_are_not_open_at_once() {
    let links = [
        "mv store/member/wal . && ln -s $PWD/wal store/member && cp -a store copy",
        "mv store/member/db . && ln -s $PWD/db store/member && cp -a store copy",
        "cp -a store copy && rm -r copy/member/wal && ln -s $PWD/store/member/wal copy/member",
        "cp -a store copy && rm -r copy/member/wal copy/member/db && ln -s $PWD/store/member/wal $PWD/store/member/db copy/member",
        "mv store/member/wal store/member/.log && ln -s $PWD/store/member/.log store/member/wal && cp -a store copy",
    ];
    for script in links {
        let dir = harness::test_support::memory_dir();
        let options = crate::setup::small().lock_timeout(std::time::Duration::ZERO);
        options.open(dir.path().join("store")).unwrap().put("key", "value").unwrap();
        let linked = std::process::Command::new("sh").args(["-c", script]).current_dir(&dir).status();
        assert!(linked.unwrap().success());
        for names in [["store", "copy"], ["copy", "store"]] {
            let [first, second] = names.map(|name| dir.path().join(name));
            let open = options.open(first).unwrap();
            for is_read_only in [false, true] {
                let refused = options.clone().read_only(is_read_only).open(&second).err();
                assert!(matches!(refused, Some(Error::Locked { .. })), "{script}, {names:?}: {refused:?}");
            }
            assert_eq!(open.get("key").unwrap().unwrap(), b"value");
        }
    }
}
