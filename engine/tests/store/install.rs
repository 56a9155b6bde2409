//! Installing a store in place of another one that has readers.

use std::path::Path;
use std::sync::Arc;

use engine::{Applied, KeyRange, Options, OsFile, Store, View};

fn open(path: &Path) -> Store {
    Store::open(Arc::new(OsFile::open(path).unwrap()), Options::default()).unwrap()
}

fn fill(store: &mut Store, prefix: &str, count: usize, value: &[u8]) {
    for key in 0..count {
        let mut write = store.begin();
        write.put(format!("{prefix}{key:04}").as_bytes(), value, 0).unwrap();
        write.finish().unwrap();
    }
    let Applied { index, term } = store.applied();
    store.set_applied(Applied { index: index + count as u64, term: term.max(1) });
    store.publish();
}

fn checkpoint(store: &mut Store) {
    let done = store.begin_checkpoint().unwrap().run(&mut |_| ()).unwrap();
    store.end_checkpoint(done).unwrap();
    store.publish();
}

/// Reads all values. Returns the number of keys, and how many have `value`.
fn values(view: &View, value: &[u8]) -> (usize, usize) {
    let mut all = 0;
    let mut same = 0;
    let mut range = view.range(&KeyRange::all(), 0);
    while let Some(item) = range.try_next().unwrap() {
        all += 1;
        same += usize::from(item.value().unwrap() == value);
    }
    (all, same)
}

#[test]
fn readers_see_the_new_state_and_views_keep_the_old_one() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("db");
    let received = dir.path().join("received");
    let mut store = open(&path);
    fill(&mut store, "stored", 500, b"old");
    checkpoint(&mut store);
    fill(&mut store, "in memory", 500, b"old");
    let reader = store.reader();
    let before = reader.view();

    let mut other = open(&received);
    fill(&mut other, "stored", 3000, b"new");
    checkpoint(&mut other);
    store.install(other);
    std::fs::rename(&received, &path).unwrap();

    assert_eq!(values(&before, b"old"), (1000, 1000));
    assert_eq!(values(&reader.view(), b"new"), (3000, 3000));
    assert!(reader.view_after(&before).is_none());
    assert_eq!((store.revision(), store.applied().index), (3001, 3000));
    assert_eq!(store.held_views().count(), 0, "the old store's views hold nothing of the new one");

    // Reuse pages many times, both in memory and in the file.
    let after = reader.view();
    for round in 0..5 {
        fill(&mut store, "stored", 1000, &[round; 100]);
        checkpoint(&mut store);
    }
    assert_eq!(values(&before, b"old"), (1000, 1000));
    assert_eq!(values(&after, b"new"), (3000, 3000));
    assert_eq!(values(&reader.view_after(&after).unwrap(), &[4; 100]), (3000, 1000));
    assert_eq!(before.audit().unwrap(), Vec::<String>::new());

    drop((store, reader, after));
    assert_eq!(values(&open(&path).reader().view(), &[4; 100]), (3000, 1000));
    assert_eq!(values(&before, b"old"), (1000, 1000));
}

/// A background write of the old store completes after the store was replaced.
#[test]
fn ignores_background_writes_of_the_old_store() {
    let dir = tempfile::tempdir().unwrap();
    let new = dir.path().join("new");
    for extents in [false, true] {
        let old = dir.path().join(format!("old{extents}"));
        let new_file = new.with_extension(extents.to_string());
        let mut store = open(&old);
        fill(&mut store, "a", 200, &[1; 20_000]);
        let mut other = open(&new_file);
        fill(&mut other, "b", 50, &[2; 20_000]);
        let hash = other.contents().hash_all().unwrap();
        if extents {
            let extents = store.begin_extents(1 << 20).unwrap();
            store.install(other);
            std::fs::remove_file(&old).unwrap();
            store.end_extents(extents.run(&mut |_| ()).unwrap()).unwrap();
        } else {
            let checkpoint = store.begin_checkpoint().unwrap();
            store.install(other);
            std::fs::remove_file(&old).unwrap();
            store.swap_begin(checkpoint.run(&mut |_| ()).unwrap());
            assert!(!store.swap_slice(1).unwrap(), "there is nothing to swap");
        }
        assert_eq!(store.durable_applied(), Applied::default());
        store.publish();
        checkpoint(&mut store);
        assert_eq!(store.durable_applied().index, 50);
        drop(store);
        let view = open(&new_file).reader().view();
        assert_eq!((view.hash_all().unwrap(), view.audit().unwrap()), (hash, Vec::new()));
    }
}
