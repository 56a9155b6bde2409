//! Keys whose deadline has passed, and whose deletion waits. The model (`model/clocks.rs`) has all kinds of reads.

use std::time::Duration;

use graven::{Batch, Condition, Error, Store};
use harness::test_support::{memory_dir, wait_until};
use tempfile::TempDir;

use super::clocks::Clocks;
use super::{HOUR, lease_of};
use crate::setup::{new_store, small, stored_keys};

/// A store whose key `a/token` expires in an hour. Its thread does not notice that the clock moves.
fn with_token(clocks: &Clocks) -> (TempDir, Store) {
    let options = small()
        .member_options(|member| member.buffer_bytes = Some(1000))
        .member_options(|options| options.polls = false);
    let (dir, store) = new_store(&clocks.add_to(options));
    store.put_with_ttl("a/token", "old", HOUR).unwrap();
    store.put("b/permanent", "").unwrap();
    (dir, store)
}

#[test]
fn a_key_is_hidden_during_an_exclusive_transaction_but_not_from_old_views_or_the_history() {
    let clocks = Clocks::new();
    let (_dir, store) = with_token(&clocks);
    let lease = lease_of(&store, "a/token").unwrap();
    let txn = store.begin_exclusive().unwrap();
    clocks.advance(HOUR - Duration::from_millis(1));
    let before = store.view().unwrap();
    clocks.advance(Duration::from_millis(1));
    let after = store.view().unwrap();

    assert_eq!((store.get("a/token"), stored_keys(&store)), (Ok(None), 2));
    assert_eq!(store.keyspaces().unwrap(), ["b"]);
    assert_eq!((store.leases(), store.time_to_live(lease)), (Ok(vec![]), Err(Error::LeaseNotFound)));
    assert_eq!(store.view_at(after.revision()).unwrap().contains("a/token"), Ok(true));
    assert_eq!(txn.contains("a/token"), Ok(true));

    drop(txn);
    store.put("wakes the store's thread", "").unwrap();
    wait_until("the key is deleted", || store.member().leases().is_empty());
    assert_eq!([before.count(..), after.count(..)], [Ok(2), Ok(1)]);
    assert_eq!([before.contains("a/token"), after.contains("a/token")], [Ok(true), Ok(false)]);
}

#[test]
fn neither_a_snapshot_nor_a_defragmented_store_has_an_expired_value() {
    const SECRET: &str = "an expired secret";
    for is_snapshot in [true, false] {
        let clocks = Clocks::new();
        let (dir, store) = with_token(&clocks);
        store.put_with_ttl("secret", SECRET, HOUR).unwrap();
        store.close().unwrap();
        clocks.advance(HOUR);
        let store = clocks.add_to(graven::Options::new()).open(&dir).unwrap();
        let path = dir.path().join(if is_snapshot { "snapshot" } else { "member/db" });
        if is_snapshot { store.snapshot(&path).map(drop) } else { store.defragment() }.unwrap();
        assert!(!String::from_utf8_lossy(&std::fs::read(path).unwrap()).contains(SECRET), "{is_snapshot}");
    }
}

#[test]
fn every_put_of_an_expired_key_creates_it_anew() {
    let puts: [fn(&Store) -> graven::Result<()>; 6] = [
        |store| store.put("a/token", "new").map(drop),
        |store| store.put_keeping_lease("a/token", "new").map(drop),
        |store| store.write_if([Condition::absent("a/token")], Batch::new().put("a/token", "new")).map(drop),
        |store| store.transaction(|txn| txn.put_keeping_lease("a/token", "new")),
        |store| {
            store.begin_exclusive().and_then(|mut txn| txn.put("a/token", "new").and(txn.commit())).map(drop)
        },
        |store| store.transaction(|txn| txn.put("a/large", [0; 5000]).and(txn.put("a/token", "new"))),
    ];
    for (number, put) in puts.into_iter().enumerate() {
        let clocks = Clocks::new();
        let (_dir, store) = with_token(&clocks);
        let mut watcher = store.watch(graven::KeyRange::key("a/token")).unwrap();
        clocks.advance(HOUR);
        put(&store).unwrap();

        let view = store.view().unwrap();
        let entry = view.entry("a/token").unwrap().unwrap();
        assert_eq!((&*entry.value, entry.version, entry.lease), (&b"new"[..], 1, None), "put {number}");
        assert_eq!(watcher.recv().unwrap()[0].value(), None, "put {number}");
    }
}

#[test]
fn an_expired_key_is_not_counted_as_deleted_and_its_lease_takes_no_key() {
    let clocks = Clocks::new();
    let (_dir, store) = with_token(&clocks);
    let lease = lease_of(&store, "a/token").unwrap();
    clocks.advance(HOUR);
    assert_eq!(store.put_with_lease("other", "", lease), Err(Error::LeaseNotFound));
    assert_eq!(store.delete_range(..), Ok(1));
}

#[test]
fn the_expiry_of_a_key_conflicts_only_with_a_transaction_that_has_seen_the_key() {
    let clocks = Clocks::new();
    let (_dir, store) = with_token(&clocks);
    let begin = || {
        let mut txn = store.begin().unwrap();
        let seen = (txn.contains("a/token").unwrap(), txn.prefix("a/").count());
        txn.put("c", format!("{seen:?}")).unwrap();
        txn
    };
    let early = begin();
    clocks.advance(HOUR);
    let late = begin();
    assert_eq!(early.commit(), Err(Error::Conflict));
    assert_eq!(store.delete("a/token"), Ok(false));
    late.commit().unwrap();
}

#[test]
fn a_read_only_store_hides_keys_as_the_time_passes() {
    let clocks = Clocks::new();
    let (dir, store) = with_token(&clocks);
    drop(store);
    let store = clocks.options().read_only(true).open(&dir).unwrap();
    clocks.advance(HOUR - Duration::from_millis(1));
    assert!(store.member().current_view().1.is_empty(), "no read looks up a lease");
    assert_eq!(store.contains("a/token"), Ok(true));
    clocks.advance(Duration::from_millis(1));
    assert_eq!((store.get("a/token"), store.view().unwrap().count(..)), (Ok(None), Ok(1)));
}

#[test]
#[cfg(all(target_os = "linux", not(feature = "portable")))]
fn a_reader_beside_a_writer_hides_keys_by_the_writers_clock() {
    let clocks = Clocks::new();
    let dir = memory_dir();
    let writer = clocks.options().shared(true).open(&dir).unwrap();
    let reader = clocks.add_to(small()).shared(true).read_only(true).open(&dir).unwrap();
    let lease = writer.grant_lease(2 * HOUR).unwrap();
    writer.put_with_lease("renewed", "", lease).unwrap();
    writer.put_with_ttl("token", "", 2 * HOUR).unwrap();
    writer.put("permanent", "").unwrap();
    clocks.advance(HOUR);
    writer.keep_alive(lease).unwrap();
    reader.refresh().unwrap();
    let count = || reader.view().unwrap().count(..).unwrap();
    assert_eq!(count(), 3);

    clocks.advance(HOUR);
    assert_eq!((reader.get("token"), count(), reader.time_to_live(lease)), (Ok(None), 2, Ok(HOUR)));

    drop(writer);
    reader.refresh().unwrap();
    clocks.advance(HOUR);
    assert_eq!(reader.contains("renewed"), Ok(false));
}
