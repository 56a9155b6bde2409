//! Tables in stores, views, transactions and watches.

mod decoding;
mod inspecting;
mod migrations;
mod own_types;
mod ranges;
mod recorded_types;
mod renamed_types;
mod vectors;

use std::rc::Rc;
use std::time::Duration;

use graven::{Error, Table, TableDefinition, TableEvent, TableRange, TableWatcher};

use crate::setup::{Clock, new_store, small};

const JOBS: TableDefinition<(String, i32), String> = TableDefinition::new("jobs");
const FILES: TableDefinition<u64, Vec<u8>> = TableDefinition::new("files");

fn keys_of<K, V>(pairs: impl Iterator<Item = graven::Result<(K, V)>>) -> Vec<K> {
    pairs.map(|pair| pair.unwrap().0).collect()
}

fn from_hex(hex: &str) -> Vec<u8> {
    (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap()).collect()
}

#[test]
fn calls_take_owned_and_borrowed_forms_without_annotations() {
    let (dir, store) = new_store(&small());
    let jobs = store.table(JOBS).unwrap();
    let queue = String::from("mail");
    let key = (queue.clone(), 3);
    jobs.put(("mail", 1), "one").unwrap();
    jobs.put((&queue, -2), &queue).unwrap();
    jobs.put(&key, String::from("three")).unwrap();
    assert_eq!(jobs.get((queue.as_str(), &-2)), Ok(Some(queue)));
    assert_eq!(jobs.get(key).unwrap().unwrap(), "three");
    assert_eq!(jobs.get(("mail", 4)), Ok(None));
    assert_eq!(jobs.count(("mail", 0)..), Ok(2));
    assert_eq!(jobs.delete(("mail", 3)), Ok(true));
    assert_eq!(jobs.delete(("mail", 3)), Ok(false));
    assert_eq!(store.get(b"jobs/\x02mail\0\x15\x01").unwrap().unwrap(), b"one");

    let files = store.table(FILES).unwrap();
    files.put(1 << 40, b"array").unwrap();
    files.put(256, &b"slice"[..]).unwrap();
    files.put(9, vec![1]).unwrap();
    assert_eq!(keys_of(files.range(..).unwrap()), [9, 256, 1 << 40]);
    assert_eq!(keys_of(files.range(9..256).unwrap()), [9]);
    assert_eq!(keys_of(files.range(10..=256).unwrap()), [256]);
    assert_eq!(files.key_range(..), files.keyspace().key_range(..));

    // Integer keys do not depend on their width.
    store.close().unwrap();
    drop((jobs, files));
    let store = small().open(&dir).unwrap();
    let files: Table<i128, Vec<u8>> = Table::new(store.keyspace("files").unwrap());
    store.transaction(|txn| txn.table(&files).record_types()).unwrap();
    assert_eq!(files.get(256).unwrap().unwrap(), b"slice");
}

#[test]
fn a_view_keeps_its_revision_and_a_transaction_reads_its_writes_and_conflicts() {
    let (_dir, store) = new_store(&small());
    let jobs = store.table(JOBS).unwrap();
    for key in [("a", 1), ("a", 2), ("b", 1)] {
        jobs.put(key, "old").unwrap();
    }
    let view = store.view().unwrap();

    let txn = store.begin().unwrap();
    let mut in_txn = txn.table(&jobs);
    in_txn.put(("a", 0), "new").unwrap();
    in_txn.delete(("a", 1)).unwrap();
    in_txn.delete_range(("b",)..).unwrap();
    assert_eq!(in_txn.get(("a", 0)).unwrap().unwrap(), "new");
    let expected = [("a".to_owned(), 0), ("a".to_owned(), 2)];
    assert_eq!(keys_of(in_txn.prefix(("a",))), expected);
    // This key is not in the prefix that was read.
    jobs.put(("a\0", 0), "other").unwrap();
    txn.commit().unwrap();
    assert_eq!(jobs.delete(("a\0", 0)), Ok(true));
    assert_eq!(keys_of(jobs.range(..).unwrap()), expected);
    assert_eq!(view.table(&jobs).get(("b", 1)).unwrap().unwrap(), "old");
    assert_eq!(keys_of(view.table(&jobs).prefix(("a",))), [("a".into(), 1), ("a".into(), 2)]);

    let txn = store.begin().unwrap();
    assert!(txn.table(&jobs).prefix(("c",)).next().is_none());
    txn.table(&jobs).put(("c", 1), "first").unwrap();
    jobs.put(("c", 2), "also first").unwrap();
    assert_eq!(txn.commit(), Err(Error::Conflict));
}

#[test]
fn a_watcher_gets_the_typed_changes_of_its_range_and_does_not_keep_the_store_open() {
    let (_dir, store) = new_store(&small());
    let jobs = store.table(JOBS).unwrap();
    let live = jobs.watch(TableRange::prefix(("a",))).unwrap();
    let created = jobs.put(("a", 1), "old").unwrap();
    jobs.put(("a\0", 1), "other").unwrap();
    let changed = jobs.put(("a", 1), "new").unwrap();
    jobs.delete(("a", 1)).unwrap();

    let mut late = jobs.watch_after(("a",)..=("a",), created).unwrap().with_previous();
    let event = late.try_recv().unwrap().unwrap().remove(0);
    assert_eq!(event.key(), Ok(("a".into(), 1)));
    assert_eq!(event.revision(), changed);
    assert_eq!(event.previous(), Ok(Some("old".into())));
    assert_eq!(event.untyped().entry().unwrap().version, 2);
    let event = late.recv_timeout(Duration::ZERO).unwrap().unwrap().remove(0);
    assert_eq!(event.value(), Ok(None));
    assert_eq!(late.revision(), changed + 1);

    drop((store, jobs));
    let values: Vec<_> = live.map(|events| events.unwrap()[0].value().unwrap()).collect();
    assert_eq!(values, [Some("old".into()), Some("new".into()), None]);
}

#[test]
fn keys_expire_with_their_leases() {
    let clock = Clock::default();
    let (_dir, store) = new_store(&clock.options());
    let files = store.table(FILES).unwrap();
    let ttl = Duration::from_secs(1000);
    let lease = store.grant_lease(ttl).unwrap();
    files.put(0, b"").unwrap();
    files.put_with_lease(1, b"", lease).unwrap();
    files.put_with_ttl(2, b"", ttl).unwrap();
    files.put_keeping_lease(2, b"kept").unwrap();
    let txn = store.begin().unwrap();
    txn.table(&files).put_keeping_lease(1, b"kept").unwrap();
    txn.table(&files).put_with_lease(3, b"", lease).unwrap();
    assert_eq!(txn.table(&files).lease(3), Ok(Some(lease)));
    txn.commit().unwrap();

    assert_eq!(files.lease(0), Ok(None));
    assert_eq!(files.lease(1), Ok(Some(lease)));
    assert_eq!(store.view().unwrap().table(&files).lease(3), Ok(Some(lease)));
    assert_eq!(files.get(2).unwrap().unwrap(), b"kept");
    let attached = store.lease_keys(lease).unwrap();
    assert_eq!(attached.iter().map(|key| files.decode_key(key).unwrap()).collect::<Vec<_>>(), [1, 3]);

    let mut watcher = files.watch(..).unwrap();
    clock.advance(2000);
    while files.count(..).unwrap() > 1 {
        watcher.recv_timeout(Duration::from_secs(120)).unwrap().expect("a lease expires");
    }
    assert_eq!(keys_of(files.range(..).unwrap()), [0]);
}

#[test]
fn keys_are_found_listed_and_cleared_without_decoding_their_values() {
    let (_dir, store) = new_store(&small());
    let jobs = store.table(JOBS).unwrap();
    for key in [("a", 1), ("a", 2), ("ab", 1)] {
        store.put(jobs.key(key), b"\xff is not UTF-8").unwrap();
    }
    let view = store.view().unwrap();
    let txn = store.begin().unwrap();
    for (key, exists) in [(("a", 2), true), (("a", 3), false)] {
        assert_eq!(jobs.contains(key), Ok(exists));
        assert_eq!(view.table(&jobs).contains(key), Ok(exists));
        assert_eq!(txn.table(&jobs).contains(key), Ok(exists));
    }
    let expected = [Ok(("a".to_owned(), 2)), Ok(("ab".to_owned(), 1))];
    assert_eq!(Vec::from_iter(jobs.keys(("a", 2)..).unwrap()), expected);
    assert_eq!(Vec::from_iter(view.table(&jobs).keys(("a", 2)..)), expected);
    assert_eq!(Vec::from_iter(txn.table(&jobs).keys(("a", 2)..)), expected);

    jobs.keyspace().put("", "").unwrap();
    assert!(matches!(jobs.keys(..).unwrap().next(), Some(Err(Error::Decode { .. }))));
    assert_eq!(jobs.clear_range(TableRange::prefix(("a",))), Ok(2));
    assert_eq!(jobs.clear(), Ok(2));
    assert_eq!(store.view().unwrap().count(..), Ok(0));
}

#[test]
fn a_prefix_is_read_page_by_page() {
    let (_dir, store) = new_store(&small());
    let jobs = store.table(JOBS).unwrap();
    for key in [("a", 9), ("b", -1), ("b", 0), ("b", 256), ("b\0", 0)] {
        jobs.put(key, "").unwrap();
    }
    let after = |key: (&str, i32)| jobs.count(TableRange::prefix(("b",)).after(key)).unwrap();
    assert_eq!([("a", 0), ("b", -1), ("b", 1), ("b", 256), ("c", 0)].map(after), [3, 2, 1, 0, 0]);
    assert_eq!(jobs.count(TableRange::from(..).after(("b", 0))), Ok(2));
}

#[test]
fn a_bad_name_and_a_table_of_another_store_are_errors() {
    let (_dir, store) = new_store(&small());
    for name in ["", "a/b"] {
        let result = store.table(TableDefinition::<u8, ()>::new(name));
        assert!(matches!(result, Err(Error::InvalidArgument { .. })), "{result:?}");
    }

    let (_other_dir, other) = new_store(&small());
    let files = other.table(FILES).unwrap();
    let view = store.view().unwrap();
    assert!(matches!(view.table(&files).get(1), Err(Error::WrongStore { .. })));
    assert!(matches!(view.table(&files).range(..).next(), Some(Err(Error::WrongStore { .. }))));
    let result = store.transaction(|txn| txn.table(&files).put(1, b""));
    assert!(matches!(result, Err(Error::WrongStore { .. })));
}

/// These types can move between threads, even if the values cannot.
const _: () = {
    const fn is_send_and_sync<T: Send + Sync>() {}
    is_send_and_sync::<Table<u8, Rc<u8>>>();
    is_send_and_sync::<TableWatcher<u8, Rc<u8>>>();
    is_send_and_sync::<TableEvent<u8, Rc<u8>>>();
};
