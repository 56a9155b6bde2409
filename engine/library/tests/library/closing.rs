//! Closing unlocks the directory, unless something still reads the mapped database.

use std::sync::Barrier;

use graven::{Batch, Error, Options, Store, TableDefinition};

use crate::setup::{new_store, small};

const USERS: TableDefinition<u64, String> = TableDefinition::new("users");

fn is_locked(dir: &tempfile::TempDir) -> bool {
    matches!(small().open(dir), Err(Error::Locked { .. }))
}

#[test]
fn handles_and_watchers_do_not_keep_the_lock() {
    let (dir, store) = new_store(&small());
    let (clone, users, mut loader) = (store.clone(), store.table(USERS).unwrap(), store.loader());
    let (watcher, mut typed) = (store.watch(..).unwrap(), users.watch(..).unwrap());
    let mut idle = store.watch("x"..).unwrap().with_previous();
    users.put(1, "ada").unwrap();
    store.close().unwrap();

    let reopened = small().open(&dir).unwrap();
    reopened.delete_range(..).unwrap();
    reopened.compact(reopened.revision().unwrap()).unwrap();
    reopened.defragment().unwrap();
    assert_eq!((users.get(1), clone.get("k")), (Err(Error::Closed), Err(Error::Closed)));
    assert_eq!((loader.put("k", ""), idle.recv()), (Err(Error::Closed), Err(Error::Closed)));
    assert_eq!(typed.recv().unwrap()[0].value(), Ok(Some("ada".into())));
    assert_eq!(watcher.with_previous().recv(), Err(Error::Closed));

    // The end of the old handles does not release the new lock.
    assert_eq!(clone.close(), Ok(()));
    drop((users, loader, typed, idle));
    assert!(is_locked(&dir));
}

#[test]
fn each_kind_of_opening_unlocks() {
    let (dir, store) = new_store(&small());
    drop(store);
    let can_share = cfg!(all(target_os = "linux", not(feature = "portable")));
    let shared = small().shared(can_share);
    for options in [small().read_only(true), shared.clone(), shared.read_only(true)] {
        let store = options.open(&dir).unwrap();
        store.clone().close().unwrap();
        assert!(!is_locked(&dir));
    }

    let (parent, options) = (harness::test_support::memory_dir(), small());
    let options: Options = options.wal_dir(parent.path().join("log"));
    let store = options.open(parent.path().join("store")).unwrap();
    store.clone().close().unwrap();
    options.open(parent.path().join("store")).unwrap();
}

#[test]
fn a_view_and_a_watcher_that_needs_the_history_keep_the_lock_only_while_they_read() {
    let (dir, store) = new_store(&small());
    store.put("k", "old").unwrap();
    let view = store.view().unwrap();
    store.clone().close().unwrap();
    assert!(is_locked(&dir));
    drop(view);

    let store = small().open(&dir).unwrap();
    let mut watcher = store.watch(..).unwrap().with_previous();
    store.put("k", "new").unwrap();
    store.clone().close().unwrap();
    assert!(is_locked(&dir));
    assert_eq!(watcher.recv().unwrap()[0].previous().unwrap().value, b"old");

    let store = small().open(&dir).unwrap();
    let [mut behind, unread] = [(); 2].map(|()| store.watch(..).unwrap());
    store.write(Batch::new().put("large", vec![0; 1 << 20])).unwrap();
    store.clone().close().unwrap();
    assert_eq!(behind.recv().unwrap().len(), 1);
    assert!(is_locked(&dir));
    drop(unread);
    assert!(!is_locked(&dir));
}

#[test]
fn closing_waits_for_the_reads_of_other_threads() {
    let dir = harness::test_support::memory_dir();
    for _ in 0..harness::test_size::sized(10, 200) {
        let store: Store = small().open(&dir).unwrap();
        store.put("k", "v").unwrap();
        let start = Barrier::new(2);
        std::thread::scope(|scope| {
            scope.spawn(|| {
                start.wait();
                let end =
                    std::iter::repeat_with(|| store.get("k")).find(|read| *read != Ok(Some(b"v".into())));
                assert_eq!(end, Some(Err(Error::Closed)));
            });
            start.wait();
            store.clone().close().unwrap();
            small().open(&dir).unwrap().delete("k").unwrap();
        });
    }
}
