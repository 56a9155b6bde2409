//! Puts with a TTL in batches, transactions and loaders, and the end of their leases.

use std::collections::BTreeSet;
use std::time::Duration;

use graven::{Batch, Condition, Error, Store, Table, TableDefinition};
use harness::fake_disk::{Disk, Image};
use harness::test_support::wait_until;

use super::clocks::Clocks;
use super::{HOUR, lease_of};
use crate::setup::{Clock, new_store, small, stored_keys};
use crate::workload;

/// Each puts the keys `rows/N` with a TTL of an hour and N seconds.
const WRITES: [fn(&Store, u64) -> graven::Result<()>; 4] = [
    |store, keys| {
        let rows = store.keyspace("rows")?;
        let mut batch = Batch::new();
        for number in 0..keys {
            batch.keyspace(&rows).put_with_ttl(number.to_string(), value(number), ttl(number));
        }
        // A repeated key makes the store rewrite the batch.
        store.write(batch.put_with_ttl("rows/0", value(0), ttl(0))).map(drop)
    },
    |store, keys| {
        let rows = store.keyspace("rows")?;
        store.transaction(|txn| {
            let mut rows = txn.keyspace(&rows);
            (0..keys).try_for_each(|number| rows.put_with_ttl(number.to_string(), value(number), ttl(number)))
        })
    },
    |store, keys| {
        let mut txn = store.begin_exclusive()?;
        (0..keys).try_for_each(|number| txn.put_with_ttl(key(number), "replaced", ttl(number)))?;
        (0..keys).try_for_each(|number| txn.put_keeping_lease(key(number), value(number)))?;
        txn.commit().map(drop)
    },
    |store, keys| {
        let mut loader = store.loader();
        (0..keys).try_for_each(|number| loader.put_with_ttl(key(number), value(number), ttl(number)))?;
        loader.finish().map(drop)
    },
];

fn key(number: u64) -> String {
    format!("rows/{number}")
}

/// Some are empty.
fn value(number: u64) -> Vec<u8> {
    vec![7; number as usize % 3 * 500]
}

fn ttl(number: u64) -> Duration {
    HOUR + Duration::from_secs(number)
}

/// The larger number of keys makes a batch and a transaction bypass the log.
#[test]
fn every_write_gives_each_ttl_a_lease_which_survives_a_power_cut() {
    for (write, keys) in WRITES.into_iter().flat_map(|write| [(write, 3), (write, 1200)]) {
        let clocks = Clocks::new();
        let options = |disk: &Disk| clocks.add_to(workload::options_on(disk)).memory_bytes(4 << 20);
        let disk = Disk::new(Image::default());
        let (_dir, store) = new_store(&options(&disk));
        write(&store, keys).unwrap();

        clocks.advance(Duration::from_secs(1));
        let (_dir, recovered) = new_store(&options(&disk.power_cut(0)));
        for store in [&store, &recovered] {
            let leases = BTreeSet::from_iter((0..keys).map(|number| lease_of(store, &key(number)).unwrap()));
            assert_eq!((leases.len() as u64, store.member().leases().len() as u64), (keys, keys));
            for number in 0..keys {
                let left = store.time_to_live(lease_of(store, &key(number)).unwrap());
                assert_eq!(left, Ok(ttl(number) - Duration::from_secs(1)));
                assert_eq!(store.get(key(number)), Ok(Some(value(number))));
            }
        }
        clocks.advance(HOUR);
        assert_eq!(
            [&store, &recovered].map(|store| store.view().unwrap().count(..)),
            [Ok(keys - 2), Ok(keys - 2)]
        );
    }
}

/// The larger number of keys makes the write and its expiry bypass the log.
#[test]
fn the_keys_of_one_commit_with_one_ttl_expire_at_one_revision() {
    let writes: [fn(&Store, u64) -> graven::Result<()>; 3] = [
        |store, keys| {
            let mut batch = Batch::new();
            (0..keys).for_each(|number| _ = batch.put_with_ttl(key(number), value(number), HOUR));
            store.write(&batch).map(drop)
        },
        |store, keys| {
            store.transaction(|txn| {
                (0..keys).try_for_each(|number| txn.put_with_ttl(key(number), value(number), HOUR))
            })
        },
        |store, keys| {
            let mut txn = store.begin_exclusive()?;
            (0..keys).try_for_each(|number| txn.put_with_ttl(key(number), value(number), HOUR))?;
            txn.commit().map(drop)
        },
    ];
    for (write, keys) in writes.into_iter().flat_map(|write| [(write, 3), (write, 4000)]) {
        let clock = Clock::default();
        let (_dir, store) = new_store(&clock.options().memory_bytes(4 << 20));
        write(&store, keys).unwrap();
        let written_at = store.revision().unwrap();
        assert_eq!(store.member().leases().len(), 1);

        clock.advance(HOUR.as_secs());
        wait_until("the keys are deleted", || stored_keys(&store) == 0);
        assert_eq!(store.revision(), Ok(written_at + 1));
    }
}

#[test]
fn every_put_of_a_table_has_a_ttl_and_records_the_types() {
    type Put = fn(&Store, &Table<u8, u8>) -> graven::Result<()>;
    let puts: [Put; 4] = [
        |_, table| table.put_with_ttl(1, 2, HOUR).map(drop),
        |store, table| store.transaction(|txn| txn.table(table).put_with_ttl(1, 2, HOUR)),
        |store, table| {
            let mut batch = Batch::new();
            batch.table(table).put_with_ttl(1, 2, HOUR)?;
            store.write(&batch).map(drop)
        },
        |store, table| {
            let mut loader = store.loader();
            loader.table(table).put_with_ttl(1, 2, HOUR)?;
            loader.finish().map(drop)
        },
    ];
    for put in puts {
        let clocks = Clocks::new();
        let (_dir, store) = new_store(&clocks.add_to(small()));
        let table = store.table(TableDefinition::new("table")).unwrap();
        put(&store, &table).unwrap();
        assert_eq!(table.get(1), Ok(Some(2)));
        clocks.advance(HOUR);
        assert_eq!((table.get(1), table.count(..)), (Ok(None), Ok(0)));
        assert!(store.table(TableDefinition::<u8, String>::new("table")).is_err());
    }
}

#[test]
fn a_write_that_fails_grants_no_lease() {
    let (_dir, store) = new_store(&small().member_options(|member| member.buffer_bytes = Some(1000)));
    let is_invalid = |result: graven::Result<()>| matches!(result, Err(Error::InvalidArgument { .. }));
    assert!(is_invalid(store.write(Batch::new().put_with_ttl("k", "", Duration::MAX)).map(drop)));
    assert!(is_invalid(store.transaction(|txn| txn.put_with_ttl("k", "", Duration::MAX))));
    assert!(is_invalid(store.loader().put_with_ttl("k", "", Duration::MAX)));

    let mut batch = Batch::new();
    batch.put_with_ttl("k", "", HOUR);
    assert_eq!(store.write_if([Condition::exists("k")], &batch), Ok(None));
    let unknown = graven::LeaseId::new(7).unwrap();
    assert_eq!(store.write(batch.put_with_lease("l", "", unknown)), Err(Error::LeaseNotFound));
    let large = store.transaction(|txn| {
        txn.put_with_ttl("k", [0; 5000], HOUR)?;
        txn.put_with_lease("l", "", unknown)
    });
    assert_eq!(large, Err(Error::LeaseNotFound));

    store.transaction(|txn| txn.put("commits", [0; 5000])).unwrap();
    assert_eq!((store.member().leases(), stored_keys(&store)), (vec![], 1));
}

#[test]
fn the_leases_of_cleared_keys_end_in_the_background_or_with_the_run() {
    let fill = |store: &Store| WRITES[3](store, 2500).unwrap();
    let (dir, store) = new_store(&small());
    fill(&store);
    let lease = lease_of(&store, "rows/0").unwrap();
    assert_eq!(store.keyspace("rows").unwrap().clear(), Ok(2500));
    assert_eq!(store.put_with_lease("other", "", lease), Err(Error::LeaseNotFound));
    wait_until("no lease is left", || store.member().leases().is_empty());

    fill(&store);
    store.delete_range(..).unwrap();
    drop(store);
    assert!(small().read_only(true).open(&dir).unwrap().member().leases().is_empty());
}

#[test]
fn a_lease_whose_keys_went_before_a_crash_is_not_found_and_ends_at_its_deadline() {
    let disk = Disk::new(Image::default());
    let (_dir, store) = new_store(&workload::options_on(&disk).member_options(|options| options.tick = HOUR));
    store.put_with_ttl("kept", "", 3 * HOUR).unwrap();
    store.put_with_ttl("permanent", "", HOUR).unwrap();
    store.put("permanent", "").unwrap();
    assert_eq!(store.member().leases().len(), 2);

    let clock = Clock::default();
    let (_dir, store) = new_store(&clock.attach(workload::options_on(&disk.power_cut(0))));
    assert_eq!(store.leases().unwrap().len(), 1);
    clock.advance(HOUR.as_secs());
    wait_until("one lease is left", || store.member().leases().len() == 1);
    assert_eq!(stored_keys(&store), 2);
}
