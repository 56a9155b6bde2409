//! Deletions and batches of more keys than fit into the memory limit.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use graven::{Batch, Condition, Error, KeyRange, LeaseId, Options, Retention, Store, Transaction, Watcher};
use harness::fake_disk::{Disk, Image};
use harness::test_support;
use harness::test_support::wait_until;
use tempfile::TempDir;

use crate::held_log::Log;
use crate::setup::{new_store, small};
use crate::workload;

const MEMORY_BYTES: usize = 4 << 20;
/// With their tombstones, these keys take more than the limit.
const KEYS: usize = 8000;

/// The keys share no long prefix, which the index would store once.
fn name(number: usize) -> String {
    format!("{number:05}{:400}", "")
}

/// A closed store with the keyspace `events` and its two neighbors.
fn filled_directory() -> TempDir {
    let (dir, store) = new_store(&small().compression(false));
    fill(&store);
    store.close().unwrap();
    dir
}

fn fill(store: &Store) {
    let mut loader = store.loader();
    for number in 0..KEYS {
        loader.put(format!("events/{}", name(number)), "seen").unwrap();
    }
    loader.put("events", "").unwrap();
    loader.put("events0", "").unwrap();
    loader.finish().unwrap();
}

/// A store under the memory limit, and the most memory that its changes have taken at any step of maintenance.
struct Measured {
    store: Store,
    peak_bytes: Arc<AtomicUsize>,
}

impl Measured {
    fn open(options: Options, dir: &TempDir) -> Measured {
        let peak_bytes = Arc::<AtomicUsize>::default();
        let peak = Arc::clone(&peak_bytes);
        let options = options.compression(false).memory_bytes(MEMORY_BYTES);
        let store = options
            .member_options(|member| {
                member.observer =
                    Some(Arc::new(move |step| _ = peak.fetch_max(step.changed_bytes, Ordering::Relaxed)));
            })
            .open(dir);
        Measured { store: store.unwrap(), peak_bytes }
    }

    fn peak_bytes(&self) -> usize {
        self.peak_bytes.load(Ordering::Relaxed)
    }
}

/// The deleted keys of each revision so far.
fn deletions(watcher: &mut Watcher) -> Vec<Vec<String>> {
    let mut revisions = Vec::new();
    while let Some(events) = watcher.try_recv().unwrap() {
        let deleted = events.iter().filter(|event| event.value().is_none());
        revisions.push(deleted.map(|event| String::from_utf8(event.key().to_vec()).unwrap()).collect());
    }
    revisions
}

#[test]
fn clearing_leaves_memory_for_puts_and_a_watcher_sees_each_deletion_once() {
    let dir = filled_directory();
    let measured = Measured::open(small(), &dir);
    let events = measured.store.keyspace("events").unwrap();
    let mut watcher = events.watch(..).unwrap();
    assert_eq!(events.clear(), Ok(KEYS as u64));

    // Puts would wait at half of the limit.
    assert!((1..MEMORY_BYTES / 2).contains(&measured.peak_bytes()), "{}", measured.peak_bytes());
    let pieces = deletions(&mut watcher);
    assert!(pieces.iter().all(|piece| piece.len() <= 1000));
    assert!(pieces.concat().into_iter().eq((0..KEYS).map(name)));
    let left: Vec<_> = measured.store.keys(..).unwrap().map(Result::unwrap).collect();
    assert_eq!(left, [&b"events"[..], b"events0"]);
}

/// The file needs room for the changes of one checkpoint. With the history, it also needs a tombstone for each key.
#[test]
fn clearing_reuses_the_space_that_the_retention_frees() {
    let growth = |retention| {
        let dir = filled_directory();
        let store = Measured::open(small().retention(retention), &dir).store;
        store.put("the first write restores the reserve", "").unwrap();
        let before = store.database_bytes().unwrap();
        assert_eq!(store.clear_range(KeyRange::prefix("events/")), Ok(KEYS as u64));
        store.member().checkpoint().unwrap();
        store.database_bytes().unwrap().saturating_sub(before)
    };
    let without_history = growth(Retention::None);
    let with_history = growth(Retention::All);
    assert!(
        without_history < with_history.min(MEMORY_BYTES as u64),
        "{without_history} and {with_history} bytes"
    );
}

/// The first piece's sync waits until the other put is queued, so the order does not depend on time.
#[test]
fn another_write_waits_for_one_piece_and_a_key_beyond_the_last_remains() {
    let (_dir, store, log) = Log::with_store();
    let mut batch = Batch::new();
    for key in 0..2500_u16 {
        batch.put(key.to_be_bytes(), "");
    }
    assert_eq!(store.write(batch.delete("first")), Ok(3));

    let mut watcher = store.watch(..).unwrap();
    log.write_together(&store, 2, |thread| match thread {
        0 => assert_eq!(store.clear_range(..), Ok(2500)),
        _ => assert_eq!(store.put("later", ""), Ok(5)),
    });
    assert_eq!(watcher.recv().unwrap().len(), 1000);
    assert_eq!(store.view().unwrap().count(..), Ok(1));
    store.close().unwrap();
}

#[test]
fn clearing_takes_any_range() {
    let (dir, store) = new_store(&small().memory_bytes(MEMORY_BYTES));
    // Each of these keys is a piece of its own.
    let long = |last: u8| [vec![b'k'; 100_000], vec![last]].concat();
    for key in [vec![0], long(0), long(1), long(2), vec![0xff]] {
        store.put(key, "").unwrap();
    }
    assert_eq!(store.clear_range(KeyRange::key("")), Err(Error::EmptyKey));
    for (range, deleted) in [
        (KeyRange::from("z".."a"), 0),
        (KeyRange::from(..=""), 0),
        (KeyRange::key(long(1)), 1),
        (KeyRange::from(..long(2)), 2),
        (KeyRange::from(..), 2),
    ] {
        assert_eq!(store.clear_range(range), Ok(deleted));
    }
    let in_closure = store.transaction(|_| store.clear_range(..));
    assert!(matches!(in_closure, Err(Error::InvalidArgument { .. })), "{in_closure:?}");
    drop(store);
    let read_only = small().read_only(true).open(&dir).unwrap().clear_range(..);
    assert!(matches!(read_only, Err(Error::ReadOnly { .. })), "{read_only:?}");
}

/// The state machine applies one entry in pieces of 1,024 keys or 256 KiB.
#[test]
fn one_entry_deletes_each_key_once_whatever_its_pieces_are() {
    let (_dir, store) = new_store(&small());
    for (keys, padding) in [(1024, 0), (2049, 0), (200, 3000)] {
        let name = |number: usize| format!("{:padding$}{number:04}", "");
        let mut batch = Batch::new();
        for number in 0..keys {
            batch.put(name(number), "");
        }
        store.write(&batch).unwrap();
        let mut watcher = store.watch(..).unwrap();
        assert_eq!(store.delete_range(..), Ok(keys as u64));
        assert!(deletions(&mut watcher) == [Vec::from_iter((0..keys).map(name))]);
    }
}

/// The batch and the transactions also put a key of the range again, and one outside of it.
#[test]
fn an_atomic_deletion_of_any_size_stays_within_the_memory_limit() {
    fn replace(txn: &mut Transaction) -> graven::Result<()> {
        txn.delete_range(KeyRange::prefix("events/"))?;
        txn.put(format!("events/{}", name(7)), "kept")?;
        txn.put("other", "")
    }
    fn commit(mut txn: Transaction) -> graven::Result<()> {
        replace(&mut txn)?;
        txn.commit().map(drop)
    }
    type Deletion = fn(&Store) -> graven::Result<()>;
    let deletions_of_all: [(&str, Deletion); 5] = [
        ("delete_range", |store| {
            assert_eq!(store.delete_range(KeyRange::prefix("events/"))?, KEYS as u64);
            Ok(())
        }),
        ("batch", |store| {
            let mut batch = Batch::new();
            batch.delete_range(KeyRange::prefix("events/")).put(format!("events/{}", name(7)), "kept");
            assert!(store.write_if([Condition::exists("events")], batch.put("other", ""))?.is_some());
            Ok(())
        }),
        ("closure", |store| store.transaction(replace)),
        ("begin", |store| commit(store.begin()?)),
        ("begin_exclusive", |store| commit(store.begin_exclusive()?)),
    ];
    for (call, delete) in deletions_of_all {
        let dir = filled_directory();
        let measured = Measured::open(small(), &dir);
        let store = &measured.store;
        let before = store.revision().unwrap();
        let mut watcher = store.keyspace("events").unwrap().watch(..).unwrap();
        delete(store).unwrap();
        assert_eq!(store.put("later", ""), Ok(before + 2), "{call}");
        assert!(measured.peak_bytes() < MEMORY_BYTES / 2, "{call}: {}", measured.peak_bytes());

        let has_puts = call != "delete_range";
        let deleted = (0..KEYS).filter(|number| !has_puts || *number != 7);
        assert!(deletions(&mut watcher) == [Vec::from_iter(deleted.map(name))], "{call}");
        drop((watcher, measured));

        let view = small().open(&dir).unwrap().view().unwrap();
        assert_eq!(view.count(..), Ok(if has_puts { 5 } else { 3 }), "{call}");
        let kept = view.entry(format!("events/{}", name(7))).unwrap();
        assert_eq!(kept.map(|entry| entry.version), has_puts.then_some(2), "{call}");
    }
}

/// The batch itself is small, but it changes every leaf.
#[test]
fn a_batch_of_scattered_keys_stays_within_the_memory_limit() {
    let dir = filled_directory();
    let measured = Measured::open(small(), &dir);
    let store = &measured.store;
    let mut batch = Batch::new();
    for number in (0..KEYS).rev().step_by(8) {
        batch.put(format!("events/{number:05}"), "new");
    }
    let mut watcher = store.watch(..).unwrap();
    let revision = store.write(batch.delete("events")).unwrap();
    assert_eq!(store.put("later", ""), Ok(revision + 1));
    assert!(measured.peak_bytes() < MEMORY_BYTES / 2, "{}", measured.peak_bytes());

    let events = watcher.recv().unwrap();
    assert_eq!((events.len(), events[0].key()), (batch.len(), &b"events"[..]));
}

/// Runs the writes `0..count` as one group, in that order, and returns their results.
fn in_one_group<T: Send>(store: &Store, count: usize, write: impl Fn(usize) -> T + Sync) -> Vec<T> {
    thread::scope(|scope| {
        let holding_back = store.begin_exclusive().unwrap();
        let mut threads = Vec::new();
        for number in 0..count {
            let write = &write;
            threads.push(scope.spawn(move || write(number)));
            wait_until("the write is queued", || store.member().queued_requests() > number);
        }
        drop(holding_back);
        threads.into_iter().map(|thread| thread.join().unwrap()).collect()
    })
}

/// Each deletion fits into the log, and none has waited for memory.
#[test]
fn the_deletions_of_many_threads_stay_within_the_memory_limit() {
    const THREADS: usize = 16;
    let dir = filled_directory();
    let measured = Measured::open(small(), &dir);
    let events = measured.store.keyspace("events").unwrap();
    let start = |part| name(part * KEYS / THREADS);
    let deleted =
        in_one_group(&measured.store, THREADS, |part| events.delete_range(start(part)..start(part + 1)));
    assert_eq!(deleted, vec![Ok((KEYS / THREADS) as u64); THREADS]);
    assert!(measured.peak_bytes() < MEMORY_BYTES + MEMORY_BYTES / 4, "{}", measured.peak_bytes());
}

#[test]
fn large_batches_keep_their_place_and_their_conditions_among_unsynced_writes() {
    let disk = Disk::new(Image::default());
    let options = |disk: &Disk| workload::options_on(disk).memory_bytes(MEMORY_BYTES).sync_writes(false);
    let (_dir, store) = new_store(&options(&disk));
    let large = test_support::incompressible(MEMORY_BYTES / 2);
    let mut watcher = store.watch(..).unwrap();
    let if_first = |value: &str, key: &str| {
        store.write_if([Condition::value("first", value)], Batch::new().put(key, &large))
    };
    let results = in_one_group(&store, 6, |number| match number {
        0 => store.put("first", "1").map(Some),
        1 => if_first("1", "true"),
        2 => store.put("first", "2").map(Some),
        3 => if_first("1", "false"),
        4 => store
            .write(Batch::new().put("refused", &large).put_with_lease("x", "", LeaseId::new(7).unwrap()))
            .map(Some),
        _ => store.put_with_ttl("token", &large, Duration::from_secs(3600)).map(Some),
    });
    assert_eq!(
        results,
        [Ok(Some(2)), Ok(Some(3)), Ok(Some(4)), Ok(None), Err(Error::LeaseNotFound), Ok(Some(5))]
    );
    for key in ["first", "true", "first", "token"] {
        assert_eq!(watcher.recv().unwrap()[0].key(), key.as_bytes());
    }

    // The last large write has synced all of them.
    let (_dir, recovered) = new_store(&options(&disk.power_cut(0)));
    let keys: Vec<_> = recovered.keys(..).unwrap().map(Result::unwrap).collect();
    assert_eq!(keys, [&b"first"[..], b"token", b"true"]);
    assert_eq!(recovered.lease_keys(recovered.leases().unwrap()[0]), Ok(vec![b"token".to_vec()]));
}

#[test]
fn a_large_deletion_that_fails_changes_nothing() {
    let dir = filled_directory();
    let store = Measured::open(small(), &dir).store;
    let before = store.revision().unwrap();
    let mut batch = Batch::new();
    batch.delete_range(..);
    assert_eq!(store.write_if([Condition::absent("events")], &batch), Ok(None));
    batch.put_with_lease("leased", "", LeaseId::new(7).unwrap());
    assert_eq!(store.write(&batch), Err(Error::LeaseNotFound));
    let in_closure = store.transaction(|_| store.delete_range(..));
    assert!(matches!(in_closure, Err(Error::InvalidArgument { .. })), "{in_closure:?}");

    let mut txn = store.begin().unwrap();
    assert_eq!(txn.contains("new"), Ok(false));
    txn.delete_range(..).unwrap();
    assert_eq!(store.put("new", ""), Ok(before + 1));
    assert_eq!(txn.commit(), Err(Error::Conflict));
    assert_eq!(store.view().unwrap().count(..), Ok(KEYS as u64 + 3));
}

/// Their number alone would allow one entry of the log.
#[test]
fn few_long_keys_are_a_large_deletion() {
    for in_transaction in [false, true] {
        let (dir, store) = new_store(&small().compression(false));
        for number in 0..100 {
            store.put(vec![number; 50_000], "").unwrap();
        }
        store.close().unwrap();
        let measured = Measured::open(small(), &dir);
        if in_transaction {
            measured.store.transaction(|txn| txn.delete_range(..)).unwrap();
        } else {
            measured.store.delete_range(..).unwrap();
        }
        assert_eq!(measured.store.view().unwrap().count(..), Ok(0));
        assert!(measured.peak_bytes() < MEMORY_BYTES / 2, "{in_transaction}: {}", measured.peak_bytes());
    }
}

/// An exclusive transaction must leave the reserve, so it cannot take these deletions.
#[test]
fn large_deletions_and_clearing_continue_on_a_full_disk() {
    type Deletion = fn(&Store, KeyRange) -> graven::Result<()>;
    let deletions: [Deletion; 5] = [
        |store, range| store.delete_range(range).map(drop),
        |store, range| store.write(Batch::new().delete_range(range)).map(drop),
        |store, range| store.transaction(|txn| txn.delete_range(&range)),
        // The deletions of absent keys outgrow the buffer, so the closure writes sorted files.
        |store, range| {
            store.transaction(|txn| {
                txn.delete_range(&range)?;
                (0..2).try_for_each(|number| txn.delete(format!("absent/{number:010000}")))
            })
        },
        |store, range| store.clear_range(range).map(drop),
    ];
    let disk = Disk::new(Image::default());
    let options = |disk: &Disk| workload::options_on(disk).compression(false).memory_bytes(MEMORY_BYTES);
    let (dir, store) = new_store(&options(&disk));
    fill(&store);
    store.close().unwrap();

    let value = test_support::incompressible(20_000);
    for (call, delete) in deletions.into_iter().enumerate() {
        let disk = disk.fork();
        let store =
            options(&disk).member_options(|member| member.buffer_bytes = Some(8 << 10)).open(&dir).unwrap();
        store.put("the first write restores the reserve", "").unwrap();
        store.member().checkpoint().unwrap();
        disk.configure(|behavior| behavior.full = true);
        let error = (0..u32::MAX).find_map(|key| store.put(key.to_be_bytes(), &value).err());
        assert!(matches!(error, Some(Error::NoSpace { .. })), "{error:?}");

        let events = store.keyspace("events").unwrap();
        assert_eq!(delete(&store, events.key_range(..name(800))), Ok(()), "call {call}");
        assert_eq!(events.count(..), Ok(KEYS as u64 - 800), "call {call}");
    }
}
