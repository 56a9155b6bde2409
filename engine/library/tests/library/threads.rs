//! Several threads on one store.

use std::thread;

use graven::{
    Batch, Condition, Entry, Error, Event, Iter, KeyRange, Options, Retention, Store, View, Watcher,
};
use harness::test_support;

use crate::held_log::Log;
use crate::setup::{contents, new_store, small};

const _: () = {
    const fn is_send_and_sync<T: Send + Sync>() {}
    is_send_and_sync::<(Store, Options, View, Iter<'_>, Entry<'_>, Watcher, Event)>();
    is_send_and_sync::<(Batch, Condition, KeyRange, Error)>();
    is_send_and_sync::<(graven::Keyspace, graven::Loader, graven::OwnedEntry)>();
    const fn is_send<T: Send + 'static>() {}
    is_send::<(graven::OwnedIter, graven::Transaction)>();
};

#[test]
fn threads_that_write_at_once_share_syncs() {
    let (_dir, store, log) = Log::with_store();
    let before = log.writes();
    (0..3).for_each(|_| _ = store.put("alone", "").unwrap());
    assert_eq!(log.writes() - before, 3);

    assert_eq!(log.write_together(&store, 64, |thread| _ = store.put([thread], "").unwrap()), 2);
    assert_eq!(store.revision(), Ok(5 + 64));
}

/// Transfers keep the sum of the balances at 0, as every view and every watcher must see it.
#[test]
fn transfers_are_atomic_for_writers_readers_and_watchers() {
    let (_dir, store) = new_store(&small().retention(Retention::All));
    let number = |bytes: &[u8]| i64::from_le_bytes(bytes.try_into().unwrap());
    store.write(Batch::new().put("a", [0; 8]).put("b", [0; 8])).unwrap();
    let transfer = || loop {
        let view = store.view().unwrap();
        let a = number(&view.get("a").unwrap().unwrap());
        let b = number(&view.get("b").unwrap().unwrap());
        assert_eq!(a + b, 0);
        let mut batch = Batch::new();
        batch.put("a", (a + 1).to_le_bytes()).put("b", (b - 1).to_le_bytes());
        if store.write_if([Condition::none_newer_than(.., view.revision())], &batch).unwrap().is_some() {
            break;
        }
    };
    thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| (0..200).for_each(|_| transfer()));
        }
        // Each watcher starts where the last one stopped, while writes are in flight.
        let mut revision = 2;
        for round in 0..80 {
            let mut watcher = store.watch_after(.., revision).unwrap();
            for step in 1..=10 {
                let events = watcher.recv_timeout(test_support::TIMEOUT).unwrap().unwrap();
                let balances: Vec<_> = events.iter().map(|event| number(event.value().unwrap())).collect();
                assert_eq!(balances, [10 * round + step, -10 * round - step]);
            }
            revision = watcher.revision();
        }
    });
    assert_eq!(store.get("a").unwrap().as_deref().map(number), Some(800));
}

#[test]
fn closing_during_writes_keeps_exactly_those_that_succeeded() {
    let (dir, store) = new_store(&small());
    let write = |thread| {
        let mut keys = (0..).map(|put| format!("{thread}/{put:06}"));
        let written = keys.by_ref().take_while(|key| match store.put(key, "") {
            Ok(_) => true,
            Err(Error::Closed) => false,
            Err(error) => panic!("{error}"),
        });
        written.collect::<Vec<_>>()
    };
    let written: Vec<_> = thread::scope(|scope| {
        let writers: Vec<_> = (0..4).map(|thread| scope.spawn(move || write(thread))).collect();
        test_support::wait_until("some writes are done", || store.revision().unwrap() > 50);
        store.clone().close().unwrap();
        writers.into_iter().flat_map(|writer| writer.join().unwrap()).collect()
    });
    drop(store);
    let stored: Vec<_> = contents(&small().open(&dir).unwrap()).into_iter().map(|(key, _)| key).collect();
    assert_eq!(stored, written);
}
