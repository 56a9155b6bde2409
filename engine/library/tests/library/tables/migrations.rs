//! Migrations, and the tables that were opened before one.

use std::os::unix::fs::FileExt as _;
use std::time::Duration;

use graven::{Batch, Error, Store, Table, TableDefinition};

use super::recorded_types::assert_wrong_type;
use crate::setup::{Clock, contents, new_store, small};

const CENTS: TableDefinition<u32, u64> = TableDefinition::new("prices");
const PRICES: TableDefinition<u32, f64> = TableDefinition::new("prices");

fn to_prices(store: &Store) -> Table<u32, f64> {
    store.migrate(CENTS, PRICES, |id, cents| Ok::<_, Error>((id, cents as f64 / 100.0))).unwrap()
}

#[test]
fn every_call_of_a_table_from_before_a_migration_fails() {
    let (_dir, store) = new_store(&small());
    let old = store.table(CENTS).unwrap();
    let before = old.put(7, 250).unwrap();
    let earlier_view = store.view().unwrap();
    let mut watcher = old.watch(..).unwrap();
    assert_eq!(old.get(7), Ok(Some(250)));
    let new = to_prices(&store);
    assert_eq!((new.get(7), store.revision()), (Ok(Some(2.5)), Ok(before + 1)));

    let view = store.view().unwrap();
    let txn = store.begin().unwrap();
    let (in_view, in_txn) = (view.table(&old), txn.table(&old));
    let mut batch = Batch::new();
    batch.table(&old).delete(7);
    let results = [
        old.get(7).map(drop),
        old.get(8).map(drop),
        old.contains(7).map(drop),
        old.lease(7).map(drop),
        old.range(..).map(drop),
        old.keys(..).map(drop),
        old.count(..).map(drop),
        old.watch(..).map(drop),
        old.watch_after(.., before).map(drop),
        old.put(7, 1).map(drop),
        old.delete(7).map(drop),
        old.migrate(|id, cents| Ok::<_, Error>((id, cents))).map(drop),
        store.write(&batch).map(drop),
        store.loader().table(&old).put(7, 1),
        in_view.get(7).map(drop),
        in_view.contains(7).map(drop),
        in_view.lease(7).map(drop),
        in_view.range(..).next().unwrap().map(drop),
        in_view.keys(..).next().unwrap().map(drop),
        in_view.count(..).map(drop),
        in_txn.get(7).map(drop),
        in_txn.contains(7).map(drop),
        in_txn.lease(7).map(drop),
        in_txn.range(..).next().unwrap().map(drop),
        in_txn.keys(..).next().unwrap().map(drop),
        in_txn.count(..).map(drop),
        watcher.try_recv().map(drop),
        watcher.try_recv().map(drop),
    ];
    results.into_iter().for_each(assert_wrong_type);
    assert_eq!(watcher.revision(), before);

    // The history has the old types.
    for view in [earlier_view, store.view_at(before).unwrap()] {
        assert_eq!(view.table(&old).get(7), Ok(Some(250)));
        assert_wrong_type(view.table(&new).get(7));
    }
    assert_wrong_type(new.watch_after(.., before - 1).unwrap().recv().unwrap()[0].value());
    // A second call changes nothing.
    assert_eq!((to_prices(&store).get(7), store.revision()), (Ok(Some(2.5)), Ok(before + 1)));
}

#[test]
fn the_history_of_a_table_without_a_record_has_its_old_types() {
    let (_dir, store) = new_store(&small());
    let old = store.table(CENTS).unwrap();
    let before = store.put(old.key(7), 250_u64.to_be_bytes()).unwrap();
    let new = to_prices(&store);
    let view = store.view_at(before).unwrap();
    assert_eq!((new.get(7), view.table(&old).get(7)), (Ok(Some(2.5)), Ok(Some(250))));
    assert_wrong_type(view.table(&new).get(7));
}

#[test]
fn a_chain_of_migrations_runs_once_also_if_it_returns_to_earlier_types() {
    const LABELS: TableDefinition<u32, String> = TableDefinition::new("prices");
    let start = |store: &Store, steps: usize| -> graven::Result<()> {
        to_prices(store);
        if steps >= 2 {
            store.migrate(PRICES, LABELS, |id, price| Ok::<_, Error>((id, format!("{price} EUR"))))?;
        }
        if steps >= 3 {
            store.migrate(LABELS, CENTS, |id, label| Ok::<_, Error>((id, label.len() as u64)))?;
        }
        Ok(())
    };
    let (dir, store) = new_store(&small());
    store.table(CENTS).unwrap().put(7, 250).unwrap();
    drop(store);
    for steps in [1, 2, 2, 3, 3] {
        let store = small().open(&dir).unwrap();
        start(&store, steps).unwrap();
        assert_eq!(store.revision(), Ok(2 + steps as i64));
        match steps {
            1 => assert_eq!(to_prices(&store).get(7), Ok(Some(2.5))),
            2 => assert_eq!(store.table(LABELS).unwrap().get(7), Ok(Some("2.5 EUR".into()))),
            _ => assert_eq!(store.table(CENTS).unwrap().get(7), Ok(Some(7))),
        }
        if steps > 1 {
            assert_wrong_type(to_prices(&store).put(7, 0.0));
        }
    }
    let message = small().open(&dir).unwrap().table(PRICES).unwrap_err().to_string();
    assert!(message.contains("has the types <u32, u64>, not <u32, f64>"), "{message}");
}

#[test]
fn a_feed_continues_through_a_migration_and_misreads_nothing() {
    let (dir, store) = new_store(&small());
    let old = store.table(CENTS).unwrap();
    old.put(1, 100).unwrap();
    drop((old.feed("all", ..).unwrap(), old.feed("some", 2..).unwrap()));
    let before = old.put(2, 200).unwrap();
    let new = old.migrate(|id, cents| Ok::<_, Error>((id + 1, cents as f64 / 100.0))).unwrap();
    new.put(2, 1.5).unwrap();
    store.defragment().unwrap();
    store.close().unwrap();

    let store = small().open(&dir).unwrap();
    let mut feed = store.table(PRICES).unwrap().feed("all", ..).unwrap().with_previous();
    let event = &feed.recv().unwrap()[0];
    assert_wrong_type(event.key());
    assert_wrong_type(event.value());
    assert_wrong_type(event.with_types::<u32, i64>().value());
    assert_eq!(event.with_types::<u32, u64>().value(), Ok(Some(200)));

    let migration = feed.recv().unwrap();
    let [deleted, replaced, added] = &migration[..] else { panic!("{migration:?}") };
    assert_wrong_type(deleted.key());
    assert_wrong_type(replaced.previous());
    assert_wrong_type(replaced.with_types::<u32, u64>().value());
    assert_eq!(deleted.with_types::<u32, u64>().key(), Ok(1));
    assert_eq!(replaced.with_types::<u32, u64>().previous(), Ok(Some(200)));
    assert_eq!((replaced.value(), added.key()), (Ok(Some(1.0)), Ok(3)));
    assert_eq!(feed.recv().unwrap()[0].previous(), Ok(Some(1.0)));

    // With the old types, a feed has the events before the migration.
    let old = Table::<u32, u64>::new(store.keyspace("prices").unwrap());
    let mut feed = old.feed("some", 2..).unwrap();
    assert_eq!(feed.recv().unwrap()[0].value(), Ok(Some(200)));
    assert_wrong_type(feed.recv());
    assert_eq!(feed.revision(), before);
    assert_wrong_type(old.feed("absent", ..));
    assert_eq!(store.stats().unwrap().feeds.len(), 2);
}

#[test]
fn a_watcher_receives_its_events_before_a_migration_also_without_their_history() {
    let endings: [fn(Store); 3] =
        [drop, |store| store.compact(store.revision().unwrap()).unwrap(), |store| store.close().unwrap()];
    for end in endings {
        let (_dir, store) = new_store(&small());
        let old = store.table(CENTS).unwrap();
        old.put(7, 1).unwrap();
        let mut watcher = old.watch(..).unwrap();
        old.put(7, 250).unwrap();
        to_prices(&store).put(7, 0.5).unwrap();
        end(store);
        assert_eq!(watcher.recv().unwrap()[0].value(), Ok(Some(250)));
        assert_wrong_type(watcher.recv());
    }

    // The compaction leaves no trace of the types in between.
    let (_dir, store) = new_store(&small());
    store.table(CENTS).unwrap().put(7, 250).unwrap();
    let mut watcher = store.table(CENTS).unwrap().watch(..).unwrap();
    to_prices(&store).migrate(|id, _| Ok::<_, Error>((id, 0_u64))).unwrap();
    store.compact(store.revision().unwrap()).unwrap();
    assert_wrong_type(watcher.recv());
}

#[test]
fn a_migration_that_fails_changes_nothing() {
    let (_dir, store) = new_store(&small());
    let old = store.table(CENTS).unwrap();
    (0..10).for_each(|id| _ = old.put(id, 0).unwrap());
    let before = (store.revision(), contents(&store));

    let failed = old.migrate(|id, _| if id < 5 { Ok((id, ())) } else { Err(Error::Closed) });
    assert_eq!(failed.unwrap_err(), Error::Closed);
    let merged = old.migrate(|id, _| Ok::<_, Error>((id / 2, ()))).unwrap_err();
    assert!(merged.to_string().ends_with("its 10 entries only 5 different keys"), "{merged}");
    let renamed = store.migrate(CENTS, TableDefinition::new("other"), |id, _| Ok::<_, Error>((id, ())));
    assert!(matches!(renamed, Err(Error::InvalidArgument { .. })));
    let same_types = store.migrate(CENTS, CENTS, |id, cents| Ok::<_, Error>((id, cents + 1)));
    assert!(matches!(same_types, Err(Error::InvalidArgument { .. })));
    assert_eq!((store.revision(), contents(&store)), before);

    store.put(old.key(5), "?").unwrap();
    assert!(matches!(old.migrate(|id, _| Ok((id, ()))), Err(Error::Decode { .. })));
    assert_eq!(old.get(4), Ok(Some(0)));
}

#[test]
fn a_migration_of_any_size_keeps_deadlines_and_leases() {
    for buffer_bytes in [1 << 20, 4 << 10] {
        let clock = Clock::default();
        let options = clock.options().member_options(|member| member.buffer_bytes = Some(buffer_bytes));
        let (_dir, store) = new_store(&options);
        let old = store.table(CENTS).unwrap();
        store.load(|loader| (10..5000).try_for_each(|id| loader.table(&old).put(id, 0))).unwrap();
        let lease = store.grant_lease(Duration::from_secs(10_000)).unwrap();
        old.put_with_ttl(0, 0, Duration::from_secs(100)).unwrap();
        old.put_with_ttl(1, 0, Duration::from_secs(1000)).unwrap();
        old.put_with_lease(2, 0, lease).unwrap();
        clock.advance(600);

        let merged = old.migrate(|id, _| Ok::<_, Error>((id % 4000, ())));
        assert!(matches!(merged, Err(Error::InvalidArgument { .. })));
        // Each new key is that of another old entry.
        let new = old.migrate(|id, _| Ok::<_, Error>((id + 1, id.to_string()))).unwrap();
        assert_eq!((new.count(..), new.count(..10)), (Ok(4992), Ok(2)));
        assert_eq!((new.get(5000), new.lease(3)), (Ok(Some("4999".into())), Ok(Some(lease))));
        clock.advance(600);
        assert_eq!((new.contains(2), new.contains(3)), (Ok(false), Ok(true)));
    }
}

#[test]
fn a_migration_does_not_trust_an_earlier_read() {
    let options = small().compression(false);
    let (dir, store) = new_store(&options);
    let open = |store: &Store| Table::<u8, String>::new(store.keyspace("accounts").unwrap());
    open(&store).put(0, format!("balance=1000{}", ".".repeat(20_000))).unwrap();
    store.close().unwrap();

    let store = options.open(&dir).unwrap();
    let accounts = open(&store);
    accounts.get(0).unwrap();
    let path = dir.path().join("member/db");
    let at = std::fs::read(&path).unwrap().windows(12).position(|bytes| bytes == b"balance=1000").unwrap();
    std::fs::File::options().write(true).open(&path).unwrap().write_all_at(b"9", at as u64 + 8).unwrap();
    let migrated = accounts.migrate(|id, text| Ok((id, text.into_bytes())));
    assert!(matches!(migrated, Err(Error::Corrupt { .. })), "{migrated:?}");

    // Closing a poisoned store unlocks it too.
    assert!(store.close().is_err());
    std::fs::File::options().write(true).open(&path).unwrap().write_all_at(b"1", at as u64 + 8).unwrap();
    assert!(open(&options.open(&dir).unwrap()).get(0).unwrap().unwrap().starts_with("balance=1000"));
}

#[cfg(target_os = "linux")]
fn status_bytes(field: &str) -> usize {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find(|line| line.starts_with(field)).unwrap();
    line.split_whitespace().nth(1).unwrap().parse::<usize>().unwrap() << 10
}

/// The resident memory also counts what the allocator keeps, so this needs a process of its own.
#[cfg(target_os = "linux")]
#[test]
fn typed_reads_and_a_migration_of_compressed_values_need_little_memory() {
    use harness::test_support::{Process, child_argument, child_command};

    const TEXTS: TableDefinition<u32, String> = TableDefinition::new("texts");
    let Some(dir) = child_argument() else {
        // 64 MB, or 600 MB.
        let entries: u32 = harness::test_size::sized(4000, 37_500);
        let (dir, store) = new_store(&small());
        let (texts, text) = (store.table(TEXTS).unwrap(), "some text".repeat(1780));
        store.load(|loader| (0..entries).try_for_each(|id| loader.table(&texts).put(id, &text))).unwrap();
        store.close().unwrap();
        let name = "tables::migrations::typed_reads_and_a_migration_of_compressed_values_need_little_memory";
        let child = Process::spawn(&mut child_command(name, dir.path())).unwrap();
        assert!(child.wait().unwrap().success() && child.log().contains("1 passed"), "{}", child.log());
        return println!("{}", child.log());
    };

    let store = small().open(dir).unwrap();
    let texts = store.table(TEXTS).unwrap();
    let entries = u32::try_from(texts.count(..).unwrap()).unwrap();
    let before = status_bytes("RssAnon:");
    let view = store.view().unwrap();
    assert_eq!(view.table(&texts).range(..).flatten().count(), entries as usize);
    for id in 0..entries {
        assert!(view.table(&texts).get(id).unwrap().is_some() && view.table(&texts).lease(id) == Ok(None));
    }
    assert!(status_bytes("RssAnon:") < before + (8 << 20));
    drop(view);

    let mut peak = 0;
    std::thread::scope(|scope| {
        let migration =
            scope.spawn(|| texts.migrate(|id, text| Ok::<_, Error>((id.to_string(), text.into_bytes()))));
        while !migration.is_finished() {
            peak = peak.max(status_bytes("RssAnon:"));
            std::thread::sleep(Duration::from_millis(2));
        }
        assert_eq!(migration.join().unwrap().unwrap().count(..), Ok(entries.into()));
    });
    println!("the peak was {} MiB, from {} MiB", peak >> 20, before >> 20);
    assert!(peak < before + (28 << 20));
}
