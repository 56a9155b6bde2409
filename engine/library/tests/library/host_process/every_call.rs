//! Uses every part of the library. `tests/release/library/run` also compiles this file, without any optimization.

use std::path::Path;
use std::time::Duration;

use graven::{Batch, Condition, Error, Options, Retention, Store};

/// Leaves the file `done` in the new directory `dir`. `allow_threads` gets false while no new thread is needed.
pub(crate) fn make_every_call(dir: &Path, allow_threads: &dyn Fn(bool)) {
    let value = Vec::from_iter((0..8192_u32).map(|number| (number * number / 128) as u8 % 16));
    let options = || {
        Options::new()
            .retention(Retention::Bytes(1 << 20))
            .file_mode(0o640)
            .memory_bytes(16 << 20)
            .member_options(|member| member.buffer_bytes = Some(200_000))
    };
    let store = open(&|| options().sync_writes(false).open(dir.join("store")));
    allow_threads(false);
    let mut watcher = store.watch(..).unwrap().with_previous();
    assert!(watcher.recv_timeout(Duration::from_millis(1)).unwrap().is_none());
    load(&store, &value);

    write(&store);
    assert!(!watcher.recv().unwrap().is_empty());
    run_transactions(&store);
    drop(watcher);
    maintain_and_close(store, dir);
    allow_threads(true);

    let restored = open(&|| options().restore(dir.join("snapshot"), dir.join("restored")));
    for store in [restored, open(&|| Options::new().read_only(true).open(dir.join("store")))] {
        read(&store, &value);
    }
    Store::temporary().unwrap().put("key", &value).unwrap();
    std::fs::write(dir.join("done"), "").unwrap();
}

fn load(store: &Store, value: &[u8]) {
    let mut loader = store.loader();
    (0..200_u8).for_each(|key| loader.put([b'v', key], value).unwrap());
    // Long keys, and a tree of several levels.
    (0..400).for_each(|key| {
        loader.put(format!("long/{key:03}{:0width$}", 0, width = 3 * key), &value[..300]).unwrap();
    });
    loader.finish().unwrap();
}

fn run_transactions(store: &Store) {
    let direct = store.transaction(|txn| {
        txn.put("count", txn.prefix("v").count().to_string())?;
        Ok::<_, Error>(store.put("direct", ""))
    });
    assert!(matches!(direct, Ok(Err(Error::InvalidArgument { .. }))), "{direct:?}");
    let mut txn = store.begin_exclusive().unwrap();
    (0..300_u16).for_each(|key| txn.put(format!("sorted/{key}"), vec![0; 8192]).unwrap());
    assert_eq!(txn.prefix("sorted/").rev().count(), 300);
    txn.commit().unwrap();
    let mut txn = store.begin_exclusive().unwrap();
    (0..100_u8).for_each(|key| txn.put(format!("ascending/{key:02}"), vec![0; 8192]).unwrap());
    txn.commit().unwrap();
    assert_eq!(store.prefix("ascending/").unwrap().count(), 100);
    let mut txn = store.begin().unwrap();
    txn.delete("key").and_then(|()| txn.commit()).unwrap();
}

fn read(store: &Store, value: &[u8]) {
    assert_eq!(store.get([b'v', 7]).unwrap().unwrap(), value);
    assert_eq!(store.prefix("v").unwrap().rev().filter(Result::is_ok).count(), 100);
    assert_eq!(store.view().unwrap().prefix("v").filter(Result::is_ok).count(), 100);
    let deleted = store.transaction(|txn| txn.delete_range(format!("long/300{:0900}", 0)..String::from("m")));
    assert!(matches!(deleted, Ok(_) | Err(Error::ReadOnly { .. })));
}

fn maintain_and_close(store: Store, dir: &Path) {
    store.compact(store.revision().unwrap()).and(store.defragment()).unwrap();
    store.snapshot(dir.join("snapshot")).unwrap();
    store.put("last", "").and(store.close()).unwrap();
}

fn write(store: &Store) {
    let lease = store.grant_lease(Duration::from_secs(3600)).unwrap();
    store.put_with_lease("leased", "", lease).unwrap();
    store.keep_alive(lease).and(store.time_to_live(lease)).and(store.lease_keys(lease)).unwrap();
    store.write_if([Condition::absent("key")], Batch::new().put("key", "1").put("key", "2")).unwrap();
    store.keyspace("table").unwrap().put("key", "").unwrap();
    store.revoke_lease(lease).and(store.delete_range([b'v', 100]..[b'w'; 2])).and(store.sync()).unwrap();
}

/// Keeps the options out of the frame from which the other calls are made.
fn open(open: &dyn Fn() -> graven::Result<Store>) -> Store {
    open().unwrap()
}
