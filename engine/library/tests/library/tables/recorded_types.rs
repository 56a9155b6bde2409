//! Tables that record their types.

use std::borrow::Cow;
use std::fmt::Debug;
use std::ops::ControlFlow;
use std::sync::Barrier;
use std::time::Duration;

use graven::{
    Batch, Condition, Error, Key, KeyRange, Store, Table, TableDefinition, Uuid, Value, ValueError,
};
use harness::test_support;

use super::own_types::UserId;
use crate::setup::{contents, new_store, small};

type Counts = Table<u32, u64>;

const COUNTS: TableDefinition<u32, u64> = TableDefinition::new("counts");
const SIGNED: TableDefinition<u32, i64> = TableDefinition::new("counts");
const NAMED: TableDefinition<String, String> = TableDefinition::new("counts");

#[track_caller]
pub(super) fn assert_wrong_type<T: Debug>(result: graven::Result<T>) {
    assert!(matches!(result, Err(Error::WrongType { .. })), "{result:?}");
}

/// Every way to put a key.
const PUTS: [fn(&Store, &Counts) -> graven::Result<()>; 7] = [
    |_, counts| counts.put(1, 5).map(drop),
    |store, counts| counts.put_with_lease(1, 5, store.grant_lease(Duration::from_secs(1000))?).map(drop),
    |_, counts| counts.put_keeping_lease(1, 5).map(drop),
    |store, counts| store.transaction(|txn| txn.table(counts).put(1, 5)),
    |store, counts| {
        let txn = store.begin_exclusive()?;
        txn.table(counts).put_keeping_lease(1, 5)?;
        txn.commit().map(drop)
    },
    |store, counts| {
        let mut batch = Batch::new();
        batch.table(counts).put(1, 5)?;
        store.write(&batch).map(drop)
    },
    |store, counts| {
        let mut loader = store.loader();
        loader.table(counts).put(1, 5)?;
        loader.finish().map(drop)
    },
];

#[test]
fn each_kind_of_put_records_the_types_at_its_own_revision_and_respects_a_record() {
    let (_dir, store) = new_store(&small());
    for put in PUTS {
        let counts = store.table(COUNTS).unwrap();
        let signed = store.table(SIGNED).unwrap();
        let before = store.revision().unwrap();
        put(&store, &counts).unwrap();
        assert_eq!(store.revision(), Ok(before + 1));
        assert_eq!(counts.get(1), Ok(Some(5)));
        assert_wrong_type(store.table(SIGNED));
        assert_wrong_type(signed.put(2, -1));
        put(&store, &counts).unwrap();

        let revision =
            store.transaction(|txn| txn.table(&signed).record_types()).and_then(|()| store.revision());
        assert_wrong_type(put(&store, &counts));
        assert_eq!(store.revision(), revision);
        store.transaction(|txn| txn.table(&counts).forget_types()).unwrap();
    }
}

#[test]
fn the_record_survives_clearing_reopening_and_a_backup_and_the_error_names_both_types() {
    let (dir, store) = new_store(&small());
    store.table(COUNTS).unwrap().put(1, u64::MAX - 4).unwrap();
    assert_eq!(store.table(COUNTS).unwrap().clear(), Ok(1));
    let backups = test_support::memory_dir();
    store.snapshot(backups.path().join("backup")).unwrap();
    drop(store);

    let restored = small().restore(backups.path().join("backup"), backups.path().join("restored")).unwrap();
    for store in [small().read_only(true).open(&dir).unwrap(), restored] {
        let message = store.table(NAMED).unwrap_err().to_string();
        assert!(
            message.starts_with("the table \"counts\" has the types <u32, u64>, not <String, String>"),
            "{message}"
        );
        assert_wrong_type(Table::<u32, i64>::new(store.keyspace("counts").unwrap()).get(1));
        store.table(COUNTS).unwrap();
    }
}

#[test]
fn a_table_without_a_record_takes_any_types_until_a_put() {
    let (_dir, store) = new_store(&small());
    let counts = store.table(COUNTS).unwrap();
    store.put(counts.key(1), 5_u64.to_be_bytes()).unwrap();
    assert_eq!(counts.get(1), Ok(Some(5)));

    // False conditions and dropped transactions record nothing.
    let mut batch = Batch::new();
    batch.table(&counts).put(2, 0).unwrap();
    assert_eq!(store.write_if([Condition::exists("absent")], &batch), Ok(None));
    store.begin().unwrap().table(&counts).put(2, 0).unwrap();
    // Nor does a write with two types for one table.
    let signed = store.table(SIGNED).unwrap();
    batch.table(&signed).put(3, 0).unwrap();
    assert_wrong_type(store.write(&batch));
    assert_wrong_type(
        store.transaction(|txn| txn.table(&counts).put(2, 0).and_then(|()| txn.table(&signed).put(3, 0))),
    );
    store.table(SIGNED).unwrap();

    counts.put(2, 0).unwrap();
    assert_wrong_type(store.table(NAMED));
    assert_wrong_type(signed.delete(1));
    assert_wrong_type(signed.delete_range(..));
    assert_wrong_type(signed.clear());
    assert_wrong_type(store.transaction(|txn| txn.table(&signed).delete_range(..)));
    assert_eq!(counts.count(..), Ok(2));
}

#[test]
fn no_range_count_condition_or_watch_has_the_record() {
    let (_dir, store) = new_store(&small());
    let mut live = store.watch(..).unwrap().with_previous();
    let counts = store.table(COUNTS).unwrap();
    let recorded = store.transaction(|txn| {
        txn.table(&counts).record_types()?;
        assert_eq!(txn.count(..), Ok(0));
        assert_eq!(txn.range(..).count(), 0);
        Ok::<_, Error>(())
    });
    recorded.unwrap();
    assert!(store.keyspaces().unwrap().is_empty());
    let only_record = [Condition::empty(..), Condition::none_newer_than(.., 1)];
    assert!(store.write_if(&only_record, Batch::new().put("\0", "")).unwrap().is_some());
    assert_eq!(store.write_if([Condition::empty(..)], &Batch::new()), Ok(None));
    store.table(TableDefinition::<u8, ()>::new("other")).unwrap().put(0, ()).unwrap();

    // These keys are below and above the records.
    let keys = [b"\0".to_vec(), b"other/\x14".to_vec()];
    let view = store.view().unwrap();
    let mut txn = store.begin().unwrap();
    assert_eq!(contents(&store).len(), 2);
    assert_eq!(Vec::from_iter(store.keys(..).unwrap().flatten()), keys);
    assert_eq!(Vec::from_iter(txn.keys(..).flatten()), keys);
    assert_eq!([store.range(..).unwrap().rev().count(), view.range(..).rev().count()], [2, 2]);
    let mut scanned = 0;
    let _: ControlFlow<()> = view
        .scan(.., |_| {
            scanned += 1;
            ControlFlow::Continue(())
        })
        .unwrap();
    assert_eq!([scanned, view.count(..).unwrap(), txn.count(..).unwrap()], [2, 2, 2]);
    assert_eq!([view.count(.."\0h"), view.count("\0graven.table-types:d"..)], [Ok(1), Ok(1)]);
    assert_eq!(store.view_at(2).unwrap().count(..), Ok(0));
    assert_eq!(store.keyspaces().unwrap(), ["other"]);
    txn.delete("absent").unwrap();
    txn.commit().unwrap();

    for watcher in [&mut live, &mut store.watch_after(.., 1).unwrap()] {
        for key in &keys {
            let events = watcher.try_recv().unwrap().unwrap();
            assert_eq!(Vec::from_iter(events.iter().map(|event| event.key())), [key]);
        }
        assert!(watcher.try_recv().unwrap().is_none());
    }

    // Only a deletion beyond the table removes its record.
    assert_eq!(store.delete_range(..), Ok(2));
    store.table(SIGNED).unwrap();
}

#[test]
fn a_write_that_empties_the_store_and_then_puts_keeps_the_record() {
    let (_dir, store) = new_store(&small());
    let counts = store.table(COUNTS).unwrap();
    let refill = |txn: &mut graven::Transaction| {
        txn.table(&counts).put(1, 0)?;
        txn.delete_range(..)?;
        txn.table(&counts).put(2, 0)
    };
    store.transaction(refill).unwrap();
    assert_wrong_type(store.table(SIGNED));

    let mut batch = Batch::new();
    batch.delete_range(..).table(&counts).put(3, 0).unwrap();
    store.write(&batch).unwrap();
    assert_wrong_type(store.table(SIGNED));
}

#[test]
fn a_load_that_is_sorted_records_the_types_and_respects_a_record() {
    const ROWS: u32 = 30_000;
    let (_dir, store) = new_store(&small().memory_bytes(4 << 20).sync_writes(false));
    let load = |table: &Counts, step: u32| {
        let mut loader = store.loader();
        (0..ROWS).try_for_each(|id| loader.table(table).put(id * step % ROWS, 0))?;
        Ok(loader)
    };
    let counts = store.table(COUNTS).unwrap();
    load(&counts, 1).and_then(graven::Loader::finish).unwrap();

    // These puts are scattered over the existing keys.
    let unfinished = load(&counts, 7919).unwrap();
    let signed = Table::<u32, i64>::new(counts.keyspace().clone());
    store.transaction(|txn| txn.table(&signed).record_types()).unwrap();
    assert_wrong_type(unfinished.finish());

    store.transaction(|txn| txn.table(&signed).forget_types()).unwrap();
    load(&counts, 7919).and_then(graven::Loader::finish).unwrap();
    assert_wrong_type(store.table(SIGNED));
}

#[test]
fn of_two_first_puts_with_different_types_one_fails() {
    let (_dir, store) = new_store(&small());
    for round in 0..harness::test_size::sized(20, 500) {
        let keyspace = store.keyspace(&format!("t{round}")).unwrap();
        let unsigned = Table::<u8, u8>::new(keyspace.clone());
        let signed = Table::<u8, i8>::new(keyspace.clone());
        let start = Barrier::new(2);
        let results = std::thread::scope(|scope| {
            let other = scope.spawn(|| {
                start.wait();
                unsigned.put(0, 1)
            });
            start.wait();
            [signed.put(1, -1), other.join().unwrap()]
        });
        assert_wrong_type(results.into_iter().collect::<Result<Vec<_>, _>>());
        assert_eq!(keyspace.count(..), Ok(1));
    }
}

#[test]
fn one_transaction_migrates_a_table_that_exceeds_its_buffer() {
    const ROWS: u32 = 2000;
    let (_dir, store) = new_store(&small().member_options(|member| member.buffer_bytes = Some(16 << 10)));
    let old = store.table(COUNTS).unwrap();
    let mut loader = store.loader();
    for id in 0..ROWS {
        loader.table(&old).put(id, u64::from(id) * 2).unwrap();
    }
    let before = loader.finish().unwrap();
    let earlier = store.begin().unwrap();
    earlier.table(&old).put(0, 1).unwrap();

    let new = Table::<String, String>::new(old.keyspace().clone());
    let migrate = || {
        let txn = store.begin_exclusive().unwrap();
        txn.table(&new).record_types().unwrap();
        txn.table(&new).delete_range(..).unwrap();
        for entry in old.range(..).unwrap() {
            let (id, count) = entry.unwrap();
            txn.table(&new).put(format!("id {id}"), count.to_string()).unwrap();
        }
        txn
    };
    drop(migrate());
    assert_eq!(store.table(COUNTS).unwrap().get(7), Ok(Some(14)));
    assert_eq!(migrate().commit(), Ok(before + 1));

    let named = store.table(NAMED).unwrap();
    assert_eq!(named.count(..), Ok(ROWS.into()));
    assert_eq!(named.get("id 7").unwrap().unwrap(), "14");
    assert_wrong_type(store.table(COUNTS));
    assert_wrong_type(old.put(0, 0));
    assert_eq!(earlier.commit(), Err(Error::Conflict));
}

struct Wrapper<'a, T>(&'a [T]);

impl<T> Value for Wrapper<'_, T> {
    fn encode(&self) -> Result<Cow<'_, [u8]>, ValueError> {
        Ok(vec![0; self.0.len()].into())
    }

    fn decode(_: &[u8]) -> Result<Self, ValueError> {
        Ok(Wrapper(&[]))
    }
}

#[test]
fn the_recorded_names_do_not_change() {
    const ID: &str = "crate::tables::own_types::UserId";
    fn names<K: Key, V: Value>(store: &Store) -> String {
        match store.table(TableDefinition::<K, V>::new("counts")) {
            Err(Error::WrongType { given, .. }) => given.into(),
            other => panic!("{other:?}"),
        }
    }

    let (_dir, store) = new_store(&small());
    store.table(COUNTS).unwrap().put(0, 0).unwrap();
    assert_eq!(store.get("\0graven.table-types:counts").unwrap().unwrap(), b"u32\nu64");
    assert_eq!(names::<(bool, (f32,), Option<Uuid>), ()>(&store), "<(bool, (f32,), Option<Uuid>), ()>");
    assert_eq!(names::<[u8; 3], Vec<u8>>(&store), "<[u8; 3], Vec<u8>>");
    assert_eq!(names::<UserId, (UserId, f64)>(&store), format!("<{ID} as u64, ({ID} as u64, f64)>"));
    assert_eq!(
        names::<i8, Wrapper<'_, (String, Vec<UserId>)>>(&store),
        format!("<i8, crate::tables::recorded_types::Wrapper<(String, Vec<{ID}>)>>")
    );
}

#[test]
fn a_record_in_a_read_range_neither_hides_nor_causes_a_conflict() {
    let (_dir, store) = new_store(&small());
    store.table(COUNTS).unwrap().put(1, 5).unwrap();
    store.put("a", "").unwrap();
    let read_and_write = || {
        let mut txn = store.begin().unwrap();
        assert_eq!(txn.keys(.."b").count(), 1);
        txn.put("seen", "a").unwrap();
        txn
    };

    let txn = read_and_write();
    store.delete("a").unwrap();
    assert_eq!(txn.commit(), Err(Error::Conflict));

    store.put("a", "").unwrap();
    let txn = read_and_write();
    store.table(TableDefinition::<u8, ()>::new("other")).unwrap().put(0, ()).unwrap();
    txn.commit().unwrap();
}

#[test]
fn a_deletion_that_has_waited_for_a_migration_fails() {
    const DELETIONS: [fn(&Counts) -> graven::Result<u64>; 4] = [
        |counts| counts.delete(1).map(u64::from),
        |counts| counts.delete_range(..),
        |counts| counts.clear_range(..),
        |counts| counts.clear(),
    ];
    for delete in DELETIONS {
        let (_dir, store) = new_store(&small());
        let counts = store.table(COUNTS).unwrap();
        let signed = store.table(SIGNED).unwrap();
        counts.put(1, 5).unwrap();

        let txn = store.begin_exclusive().unwrap();
        txn.table(&signed).record_types().unwrap();
        std::thread::scope(|scope| {
            let deletion = scope.spawn(|| delete(&counts));
            test_support::wait_until("the deletion waits", || store.member().queued_requests() > 0);
            txn.commit().unwrap();
            assert_wrong_type(deletion.join().unwrap());
        });
        assert_eq!(signed.get(1), Ok(Some(5)));
    }
}

#[test]
fn only_the_deletion_of_the_whole_store_removes_the_records() {
    type Deletion = fn(&Store, KeyRange) -> graven::Result<Option<u64>>;
    const DELETIONS: [Deletion; 4] = [
        |store, range| store.delete_range(range).map(Some),
        |store, range| store.clear_range(range).map(Some),
        |store, range| store.write(Batch::new().delete_range(range)).map(|_| None),
        |store, range| store.transaction(|txn| txn.delete_range(&range)).map(|()| None),
    ];
    let (_dir, store) = new_store(&small());
    for delete in DELETIONS {
        let counts = store.table(COUNTS).unwrap();
        counts.put(1, 5).unwrap();
        // The first key is below the records, and the others are above them.
        let before = store.write(Batch::new().put("\0\0", "").put("\0z", "").put("a", "")).unwrap();
        assert!(matches!(delete(&store, KeyRange::from(.."b")), Ok(None | Some(3))));
        assert_eq!(store.revision(), Ok(before + 1));
        assert_eq!(contents(&store).len(), 1);
        assert_wrong_type(store.table(SIGNED));

        assert!(matches!(delete(&store, KeyRange::prefix([0])), Ok(None | Some(0))));
        assert!(matches!(delete(&store, KeyRange::from("\0\0"..)), Ok(None | Some(1))));
        assert_wrong_type(store.table(SIGNED));

        store.put("\0", "").unwrap();
        assert!(matches!(delete(&store, KeyRange::from(..)), Ok(None | Some(1))));
        store.table(SIGNED).unwrap();
    }
    assert_eq!(Batch::new().delete_range(.."b").len(), 1);
}

#[test]
fn types_that_the_entries_do_not_have_are_not_recorded() {
    let (_dir, store) = new_store(&small());
    let named = store.table(NAMED).unwrap();
    store.write(Batch::new().put(named.key("ada"), "1").put(named.key("bob"), "2")).unwrap();
    assert!(matches!(store.table(COUNTS), Err(Error::Decode { .. })));
    for put in PUTS {
        assert!(matches!(put(&store, &Table::new(named.keyspace().clone())), Err(Error::Decode { .. })));
    }

    // One stray key does not keep the right types out.
    named.keyspace().put([0], "").unwrap();
    store.table(NAMED).unwrap().put("eve", "3").unwrap();
    assert_wrong_type(store.table(COUNTS));
}

#[test]
fn the_first_deletion_records_the_types_of_a_table_of_an_older_store() {
    const DELETIONS: [fn(&Store, &Counts) -> graven::Result<()>; 5] = [
        |_, counts| counts.delete(1).map(drop),
        |_, counts| counts.clear_range(..2).map(drop),
        |store, counts| store.transaction(|txn| txn.table(counts).delete(1)),
        |store, counts| {
            let txn = store.begin()?;
            txn.table(counts).delete_range(..2)?;
            txn.commit().map(drop)
        },
        |store, counts| {
            let mut batch = Batch::new();
            batch.table(counts).delete(1);
            store.write(&batch).map(drop)
        },
    ];
    for delete in DELETIONS {
        let (_dir, store) = new_store(&small());
        let counts = store.table(COUNTS).unwrap();
        store.write(Batch::new().put(counts.key(1), [0; 8]).put(counts.key(2), [0; 8])).unwrap();
        store.table(SIGNED).unwrap();
        delete(&store, &counts).unwrap();
        assert_wrong_type(store.table(SIGNED));
    }
}

mod v1 {
    pub(super) struct User;
}

mod v2 {
    pub(super) struct User;
}

#[test]
fn a_record_of_an_older_store_fits_a_type_of_any_module() {
    type Users<T> = Table<u8, Wrapper<'static, T>>;
    /// It has the name that release 0.6.0 has recorded for both.
    struct Released;
    impl Value for Released {
        fn encode(&self) -> Result<Cow<'_, [u8]>, ValueError> {
            Ok(Cow::Borrowed(&[]))
        }

        fn decode(_: &[u8]) -> Result<Released, ValueError> {
            Ok(Released)
        }

        fn recorded_name() -> String {
            "Wrapper<User>".into()
        }
    }

    let (_dir, store) = new_store(&small());
    let keyspace = store.keyspace("users").unwrap();
    Table::<u8, Released>::new(keyspace.clone()).put(0, Released).unwrap();
    let (first, second) = (Users::<v1::User>::new(keyspace.clone()), Users::<v2::User>::new(keyspace));
    assert!(first.get(0).is_ok() && second.get(0).is_ok());
    first.put(1, Wrapper(&[v1::User])).unwrap();
    second.put(2, Wrapper(&[v2::User])).unwrap();
    assert_eq!((first.count(..), second.count(..)), (Ok(3), Ok(3)));
}

#[test]
fn no_call_puts_or_deletes_a_reserved_key() {
    const KEY: &str = "\0graven.table-types:counts";
    let (_dir, store) = new_store(&small());
    let counts = store.table(COUNTS).unwrap();
    let before = counts.put(1, 5);
    let hour = Duration::from_secs(3600);
    for result in [
        store.put(KEY, "").map(drop),
        store.put_with_ttl(KEY, "", hour).map(drop),
        store.put_keeping_lease(KEY, "").map(drop),
        store.delete(KEY).map(drop),
        store.delete_range(KeyRange::key(KEY)).map(drop),
        store.write(Batch::new().put("a", "").put(KEY, "")).map(drop),
        store.write(Batch::new().put_with_ttl(KEY, "", hour)).map(drop),
        store.write(Batch::new().delete(KEY)).map(drop),
        store.transaction(|txn| txn.put(KEY, "")),
        store.transaction(|txn| txn.delete(KEY)),
        store.begin_exclusive().and_then(|mut txn| txn.put(KEY, "")),
        store.loader().put(KEY, ""),
        store.keyspace(KEY).map(drop),
    ] {
        assert!(matches!(result, Err(Error::InvalidArgument { .. })), "{result:?}");
    }
    assert_eq!((store.revision(), counts.get(1)), (before, Ok(Some(5))));
}

#[cfg(target_os = "linux")]
#[test]
fn the_work_of_a_write_is_linear_in_its_tables() {
    let thread_time =
        || Duration::try_from(rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime)).unwrap();
    let [few, many] = [1000, 16_000].map(|count| {
        let (_dir, store) = new_store(&small());
        let open = |number| Counts::new(store.keyspace(&format!("tenant-{number}")).unwrap());
        let tables = Vec::from_iter((0..count).map(open));
        let began = thread_time();
        store.transaction(|txn| tables.iter().try_for_each(|table| txn.table(table).put(0, 1))).unwrap();
        let mut batch = Batch::new();
        tables.iter().for_each(|table| _ = batch.table(table).put(0, 2).unwrap());
        store.write(&batch).unwrap();
        (thread_time() - began) / count
    });
    assert!(many < 4 * few, "{few:?} and {many:?} for each table");
}
