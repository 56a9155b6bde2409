//! The history that watchers and named feeds hold, and the acknowledgments of feeds.

use std::path::Path;

use graven::{Error, Event, KeyRange, Options, Retention, Store, TableDefinition};
use harness::test_support::{memory_dir, wait_until};

use crate::setup::{new_store, small, text};

fn orders() -> KeyRange {
    KeyRange::prefix("orders/")
}

fn keys(events: Result<Vec<Event>, Error>) -> Vec<String> {
    events.unwrap().iter().map(|event| text(event.key())).collect()
}

/// Writes 100 KB at a time, to a key that no consumer wants.
fn overwrite(store: &Store, megabytes: usize) {
    (0..10 * megabytes).for_each(|_| _ = store.put("other", vec![b'v'; 100_000]).unwrap());
}

fn without_history() -> Options {
    small().compression(false).retention(Retention::None)
}

#[test]
fn a_feed_holds_its_events_across_restarts_until_it_acknowledges() {
    let options = small().compression(false);
    let (dir, store) = new_store(&options);
    store.put("orders/1", "old").unwrap();
    store.put("upload", vec![1; 6 << 20]).unwrap();
    drop(store.feed("mail", orders()).unwrap());
    let first = store.put("orders/1", "new").unwrap();
    let second = store.put("orders/2", "").unwrap();
    store.delete("upload").unwrap();
    drop(store);

    let store = options.open(&dir).unwrap();
    overwrite(&store, 6);
    store.defragment().unwrap();
    let mut feed = store.feed("mail", orders()).unwrap().with_previous();
    assert_eq!(feed.recv().unwrap()[0].previous().unwrap().value, b"old");
    let revision = store.revision();
    feed.acknowledge(first).unwrap();
    feed.acknowledge(1).unwrap();
    assert_eq!(keys(feed.recv()), ["orders/2"]);
    assert_eq!(store.revision(), revision, "an acknowledgment takes no revision");
    drop((feed, store));

    let store = options.open(&dir).unwrap();
    let mut feed = store.feed("mail", orders()).unwrap();
    assert_eq!(keys(feed.recv()), ["orders/2"]);
    feed.acknowledge(second).unwrap();
    assert_eq!(feed.try_recv(), Ok(None));
    store.defragment().unwrap();
    assert_eq!(store.oldest_revision(), store.revision());
}

#[test]
fn a_feed_on_a_quiet_range_holds_nothing_and_misses_nothing() {
    let (dir, store) = new_store(&without_history());
    drop(store.feed("mail", orders()).unwrap());
    overwrite(&store, 3);
    assert!(store.revision().unwrap() - store.oldest_revision().unwrap() <= 11);
    store.compact(store.revision().unwrap()).unwrap();
    let order = store.put("orders/1", "").unwrap();
    overwrite(&store, 3);
    drop(store);

    let store = without_history().open(&dir).unwrap();
    assert_eq!(store.oldest_revision(), Ok(order - 1));
    assert!(matches!(store.compact(order), Err(Error::Rejected { .. })));
    assert_eq!(keys(store.feed("mail", orders()).unwrap().recv()), ["orders/1"]);
    overwrite(&store, 2);
    assert_eq!((store.remove_feed("mail"), store.remove_feed("mail")), (Ok(true), Ok(false)));
    assert!(store.oldest_revision().unwrap() > order + 30);
}

#[test]
fn an_open_feed_survives_a_compaction_of_the_changes_that_it_has_yet_to_pass() {
    let (_dir, store) = new_store(&small().retention(Retention::All).sync_writes(false));
    drop(store.feed("orders", orders()).unwrap());
    // An opening feed reads only the first few thousand.
    (0..10_000).for_each(|_| _ = store.put("other", "").unwrap());
    let last_other = store.revision().unwrap();
    store.put("orders/1", "").unwrap();
    let mut feed = store.feed("orders", orders()).unwrap();
    store.compact(last_other).unwrap();
    assert_eq!(keys(feed.recv()), ["orders/1"]);
}

#[test]
fn a_watcher_holds_what_it_has_not_seen() {
    let (_dir, store) = new_store(&without_history());
    store.put("orders/1", "old").unwrap();
    let mut with_previous = store.watch(orders()).unwrap().with_previous();
    let order = store.put("orders/1", "new").unwrap();
    let mut slow = store.watch(..).unwrap();
    overwrite(&store, 3);
    store.defragment().unwrap();
    assert_eq!(store.oldest_revision(), Ok(order - 1));
    assert_eq!(with_previous.recv().unwrap()[0].previous().unwrap().value, b"old");

    overwrite(&store, 3);
    assert!(store.oldest_revision().unwrap() >= order);
    (1..=60).for_each(|number| assert_eq!(slow.recv().unwrap()[0].revision(), order + number));
    wait_until("the history is released", || store.oldest_revision().unwrap() >= order + 49);
}

#[test]
fn a_watcher_and_a_feed_end_beyond_their_limit() {
    let (_dir, store) =
        new_store(&without_history().member_options(|member| member.max_held_bytes = 3 << 20));
    let mut watcher = store.watch(orders()).unwrap();
    drop(store.feed("mail", orders()).unwrap());
    let mut open_feed = store.feed("print", orders()).unwrap();
    let order = store.put("orders/1", vec![0; 300_000]).unwrap();
    overwrite(&store, 2);
    assert!(store.oldest_revision().unwrap() < order);
    overwrite(&store, 3);
    assert!(matches!(watcher.recv(), Err(Error::Compacted { .. })));
    assert!(matches!(open_feed.try_recv(), Err(Error::Compacted { .. })));
    assert!(matches!(store.feed("mail", orders()), Err(Error::Compacted { .. })));
    assert_eq!(store.stats().unwrap().feeds["mail"], None);
    assert!(store.revision().unwrap() - store.oldest_revision().unwrap() <= 11);

    store.remove_feed("mail").unwrap();
    assert_eq!(store.feed("mail", orders()).unwrap().try_recv(), Ok(None));
}

#[test]
fn a_write_beyond_the_limit_gives_a_watcher_all_its_events_or_an_error_and_spares_the_others() {
    const KEYS: usize = 2000;
    let options = small().compression(false).member_options(|member| {
        member.max_held_bytes = 3 << 20;
        member.buffer_bytes = Some(1 << 20);
    });
    for are_watchers_early in [true, false] {
        let (_dir, store) = new_store(&options);
        let watch =
            || ["load/", "load/19", "orders/"].map(|prefix| store.watch(KeyRange::prefix(prefix)).unwrap());
        let early = are_watchers_early.then(watch);
        let mut txn = store.begin_exclusive().unwrap();
        (0..KEYS).for_each(|key| txn.put(format!("load/{key:04}"), vec![b'v'; 10_000]).unwrap());
        let [mut all, mut last, mut quiet] = early.unwrap_or_else(watch);
        let revision = txn.commit().unwrap();

        for (watcher, events) in [(&mut all, KEYS), (&mut last, 100)] {
            match watcher.try_recv() {
                Err(Error::Compacted { .. }) => {}
                received => assert_eq!(received.unwrap().map(|events| events.len()), Some(events)),
            }
        }
        if are_watchers_early {
            store.put("orders/1", "").unwrap();
            assert_eq!(keys(quiet.recv()), ["orders/1"]);
        } else {
            assert!(matches!(quiet.try_recv(), Err(Error::Compacted { .. })));
            let oldest_change = store.member().reader().view().contents().oldest_change();
            assert_eq!(oldest_change, revision + 1, "the write has loaded the base directly");
        }
    }
}

/// What a crash would leave.
fn copy_dir(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap().map(Result::unwrap) {
        if entry.path().is_dir() {
            copy_dir(&entry.path(), &to.join(entry.file_name()));
        } else {
            // A spare segment may be renamed meanwhile.
            let _ = std::fs::copy(entry.path(), to.join(entry.file_name()));
        }
    }
}

#[test]
fn a_transaction_acknowledges_atomically_on_every_route() {
    let options = small().memory_bytes(4 << 20).member_options(|member| {
        // No checkpoint runs while the files are copied.
        let now = std::time::Instant::now();
        member.clock = std::sync::Arc::new(move || now);
    });
    type Writes = fn(&mut graven::Transaction) -> graven::Result<()>;
    let writes: [Writes; 5] = [
        |_| Ok(()),
        |txn| txn.delete("absent"),
        |txn| txn.put("invoice", ""),
        |txn| (0..20).try_for_each(|key| txn.put([b'i', key], vec![key; 100_000])),
        |txn| (0..20_000_u32).try_for_each(|key| txn.delete(key.to_be_bytes())),
    ];
    let (dir, store) = new_store(&options);
    let mut feed = store.feed("mail", orders()).unwrap();
    let mut all = store.watch(orders()).unwrap();
    for (number, write) in writes.iter().enumerate() {
        for is_exclusive in [false, true] {
            let before = store.stats().unwrap().feeds["mail"];
            let order = store.put("orders/1", "").unwrap();
            assert_eq!(feed.recv().unwrap()[0].revision(), order);
            for commits in [false, true] {
                let mut txn = if is_exclusive { store.begin_exclusive() } else { store.begin() }.unwrap();
                txn.acknowledge(&feed, order).unwrap();
                write(&mut txn).unwrap();
                if commits {
                    txn.commit().unwrap();
                }
                let expected = if commits { Some(order) } else { before };
                assert_eq!(store.stats().unwrap().feeds["mail"], expected, "write {number}, {is_exclusive}");
            }
            assert_eq!((keys(all.recv()).len(), all.try_recv()), (1, Ok(None)));
            if number == 2 {
                let copy = memory_dir();
                copy_dir(dir.path(), copy.path());
                assert_eq!(small().open(&copy).unwrap().stats().unwrap().feeds["mail"], Some(order));
            }
        }
    }

    let before = store.stats().unwrap().feeds;
    let mut txn = store.begin().unwrap();
    txn.get("orders/1").unwrap();
    txn.acknowledge(&feed, store.put("orders/1", "changed").unwrap()).unwrap();
    assert_eq!((txn.commit(), store.stats().unwrap().feeds), (Err(Error::Conflict), before));
}

#[test]
fn an_acknowledgment_in_a_transaction_releases_the_history() {
    let (_dir, store) = new_store(&without_history());
    let mut feed = store.feed("mail", orders()).unwrap();
    for is_exclusive in [false, true] {
        let order = store.put("orders/1", "").unwrap();
        overwrite(&store, 2);
        feed.recv().unwrap();
        assert!(store.oldest_revision().unwrap() < order);
        let mut txn = if is_exclusive { store.begin_exclusive() } else { store.begin() }.unwrap();
        txn.acknowledge(&feed, feed.revision()).unwrap();
        txn.commit().unwrap();
        assert!(store.oldest_revision().unwrap() > order, "{is_exclusive}");
    }
}

#[test]
fn a_feed_rejects_bad_input_and_changes_nothing() {
    let (_dir, store) = new_store(&small());
    let (_other_dir, other) = new_store(&small());
    let feed = store.feed("mail", orders()).unwrap();
    let mut errors = vec![
        store.feed("mail", orders()).err(),
        store.remove_feed("mail").err(),
        store.feed("", ..).err(),
        store.feed(&"n".repeat(256), ..).err(),
        store.feed("long", KeyRange::prefix([1; 2000])).err(),
        other.transaction(|txn| txn.acknowledge(&feed, 1)).err(),
    ];
    assert!(matches!(feed.acknowledge(2), Err(Error::FutureRevision { current: 1, .. })));
    drop(feed);
    errors.push(store.feed("mail", ..).err());
    assert!(errors.iter().all(|error| matches!(error, Some(Error::InvalidArgument { .. }))), "{errors:?}");
    assert_eq!(store.stats().unwrap().feeds, [("mail".to_owned(), Some(1))].into());
}

#[test]
fn a_feed_of_a_restored_store_has_ended() {
    let (dir, store) = new_store(&small());
    let mut feed =
        store.table(TableDefinition::<u32, String>::new("orders")).unwrap().feed("mail", ..).unwrap();
    store.table(TableDefinition::<u32, String>::new("orders")).unwrap().put(7, "a lamp").unwrap();
    assert_eq!(feed.recv().unwrap()[0].key(), Ok(7));
    feed.acknowledge(feed.revision()).unwrap();
    store.snapshot(dir.path().join("backup")).unwrap();
    let restored = small().restore(dir.path().join("backup"), dir.path().join("restored")).unwrap();
    assert!(matches!(restored.feed("mail", orders()), Err(Error::Compacted { .. })));
}
