//! The load of the tests with crashes and faults, and the check of what it leaves.
//!
//! Each writer takes numbered steps. A step is one batch, and the writer's keys follow from the number of its last step.
//! So the check finds a lost step, a partial batch, and a step that nobody took.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use base::mutants;
use base::thresholds::inherited;
use graven::{Batch, Condition, Error, KeyRange, LeaseId, Options, Revision, Store, Transaction, View};
use harness::fake_disk::Disk;
use harness::test_size::variable;

const WRITERS: u64 = 4;
/// The keys that a writer overwrites and deletes.
const SLOTS: u64 = 5;
/// One step in this many is an exclusive transaction, which begins with this many ascending puts.
const STEPS_PER_EXCLUSIVE: u64 = 8;
const ASCENDING_PUTS: u64 = 12;
const LEASED: &str = "leased/";

/// Multiplies the number of trials.
pub(crate) fn scale() -> u64 {
    variable("GRAVEN_CRASH_SCALE").unwrap_or(1)
}

/// Short segments and frequent checkpoints, so that a short load rotates and releases the log.
pub(crate) fn options() -> Options {
    Options::new().compression(true).member_options(|member| {
        member.wal.segment_bytes = 256 << 10;
        member.wal.fill = wal::Fill::Allocate;
        member.checkpoints.dirty_bytes = 64 << 10;
        member.tick = Duration::from_millis(5);
    })
}

pub(crate) fn options_on(disk: &Disk) -> Options {
    options().member_options(|member| {
        member.wal_io = Arc::new(disk.clone());
        member.database = Some(Arc::new(disk.database()));
    })
}

/// Lets a short load meet deltas and folds of the sorted base.
pub(crate) fn with_tiny_base(options: Options) -> Options {
    options.member_options(|member| member.base_shape = engine::BaseShape::TINY)
}

/// What a writer has been told, and one thing that it is about to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Record {
    /// At this revision the writer's last step has this number.
    Step {
        writer: u64,
        step: u64,
        revision: Revision,
    },
    /// The lease has its two keys.
    Leased(i64),
    Revoking(i64),
    Revoked(i64),
    Compacted(Revision),
}

impl Record {
    /// Reads the `Debug` form.
    pub(crate) fn parse(line: &str) -> Option<Record> {
        let words = line.split(|c: char| !c.is_ascii_digit() && c != '-');
        let numbers: Vec<i64> = words.filter_map(|word| word.parse().ok()).collect();
        Some(match (line.split([' ', '(']).next()?, &numbers[..]) {
            ("Step", &[writer, step, revision]) => {
                Record::Step { writer: writer as u64, step: step as u64, revision }
            }
            ("Leased", &[lease]) => Record::Leased(lease),
            ("Revoking", &[lease]) => Record::Revoking(lease),
            ("Revoked", &[lease]) => Record::Revoked(lease),
            ("Compacted", &[revision]) => Record::Compacted(revision),
            _ => return None,
        })
    }
}

/// Lets each writer take `steps` more steps on a thread of its own, or fail. Returns the errors.
pub(crate) fn run(store: &Store, steps: u64, record: &(dyn Fn(Record) + Sync)) -> Vec<Error> {
    let fault = mutants::planted_fault();
    thread::scope(|scope| {
        let spawn = |writer| {
            scope.spawn(inherited(move || {
                mutants::plant_fault(fault);
                write(store, writer, steps, record)
            }))
        };
        let writers: Vec<_> = (0..WRITERS).map(spawn).collect();
        writers.into_iter().filter_map(|writer| writer.join().expect("no writer panics").err()).collect()
    })
}

/// Lets one writer take `steps` more steps on this thread.
pub(crate) fn write(store: &Store, writer: u64, steps: u64, record: &dyn Fn(Record)) -> Result<(), Error> {
    let (last, revision) = store.view().and_then(|view| Ok((last_step(&view, writer)?, view.revision())))?;
    // What a read has returned must stay, like a write.
    record(Record::Step { writer, step: last, revision });
    for step in last + 1..=last.saturating_add(steps) {
        let mut batch = Batch::new();
        for (key, value) in changes(writer, step) {
            match value {
                Some(value) => batch.put(key, value),
                None => batch.delete(key),
            };
        }
        let revision = match step % 4 {
            0 if step.is_multiple_of(STEPS_PER_EXCLUSIVE) => {
                let mut txn = store.begin_exclusive()?;
                write_step(&mut txn, writer, step)?;
                txn.commit()?
            }
            0 => store.write(&batch)?,
            2 => write_in_transaction(store, writer, step)?,
            _ => {
                store.write_if([Condition::absent(step_key(writer, step))], &batch)?.expect("the step is new")
            }
        };
        record(Record::Step { writer, step, revision });
        match (step + writer) % 12 {
            1 | 7 => use_lease(store, step % 3 > 0, record)?,
            4 if revision > 20 => {
                store.compact(revision - 20)?;
                record(Record::Compacted(revision - 20));
            }
            10 if writer == 0 => store.defragment()?,
            _ => {}
        }
    }
    Ok(())
}

/// It reads the keys of all writers, so it often has a conflict, and then reads writes that are not durable yet.
fn write_in_transaction(store: &Store, writer: u64, step: u64) -> Result<Revision, Error> {
    store.transaction(|txn| {
        (0..WRITERS).try_for_each(|other| txn.get(format!("{other}/slot/0")).map(drop))?;
        write_step(txn, writer, step)
    })?;
    Ok(store.view()?.entry(step_key(writer, step))?.expect("it is committed").mod_revision)
}

fn write_step(txn: &mut Transaction, writer: u64, step: u64) -> Result<(), Error> {
    changes(writer, step).into_iter().try_for_each(|(key, value)| match value {
        Some(value) => txn.put(key, value),
        None => txn.delete(key),
    })
}

fn use_lease(store: &Store, revokes: bool, record: &dyn Fn(Record)) -> Result<(), Error> {
    let lease = store.grant_lease(Duration::from_secs(24 * 3600))?;
    let [first, second] = leased_keys(lease);
    store.write(Batch::new().put_with_lease(first, "", lease).put_with_lease(second, "", lease))?;
    record(Record::Leased(lease.get()));
    if revokes {
        record(Record::Revoking(lease.get()));
        store.revoke_lease(lease)?;
        record(Record::Revoked(lease.get()));
    }
    Ok(())
}

fn leased_keys(lease: LeaseId) -> [Vec<u8>; 2] {
    ["a", "b"].map(|name| format!("{LEASED}{lease}/{name}").into_bytes())
}

/// No later step changes this key.
fn step_key(writer: u64, step: u64) -> Vec<u8> {
    format!("{writer}/step/{step:08}").into_bytes()
}

/// The puts and the deletion of a step. Some values need several pages.
fn changes(writer: u64, step: u64) -> Vec<(Vec<u8>, Option<Vec<u8>>)> {
    let slot = |offset| format!("{writer}/slot/{}", (step + offset) % SLOTS).into_bytes();
    let value = |times: u64| Some(format!("{writer}:{step:08};").repeat(times as usize).into_bytes());
    let puts = if step.is_multiple_of(STEPS_PER_EXCLUSIVE) { ASCENDING_PUTS } else { 0 };
    let ascending =
        (0..puts).map(|number| (format!("{writer}/ascending/{number:02}").into_bytes(), value(4)));
    let others = [
        (step_key(writer, step), value(1)),
        (slot(0), value(step * 331 % 900)),
        (slot(1), value(3)),
        (slot(3), None),
    ];
    ascending.chain(others).collect()
}

fn last_step(view: &View, writer: u64) -> Result<u64, Error> {
    view.count(KeyRange::prefix(format!("{writer}/step/")))
}

/// Asserts that the keys of a writer are those after `last`.
fn check_keys(view: &View, writer: u64, last: u64) {
    let mut expected = BTreeMap::new();
    for (key, value) in (1..=last).flat_map(|step| changes(writer, step)) {
        match value {
            Some(value) => expected.insert(key, value),
            None => expected.remove(&key),
        };
    }
    let found = view.prefix(format!("{writer}/")).map(|entry| entry.expect("the store is readable"));
    assert!(
        found
            .map(|entry| (entry.key, entry.value))
            .eq(expected.iter().map(|(key, value)| (&key[..], value[..].into()))),
        "at revision {}, writer {writer} does not have the keys of step {last}",
        view.revision()
    );
}

/// Asserts that the store has all that was acknowledged, and at most one more step of each writer. Returns the records
/// for what it has found.
pub(crate) fn check(store: &Store, records: &[Record]) -> Result<Vec<Record>, Error> {
    let view = store.view()?;
    let oldest = store.oldest_revision()?;
    let mut acknowledged = [0; WRITERS as usize];
    for record in records {
        match *record {
            Record::Step { writer, step, revision } => {
                assert!(revision <= view.revision(), "lost {record:?}: the revision is {}", view.revision());
                acknowledged[writer as usize] = step.max(acknowledged[writer as usize]);
                // The retention may compact meanwhile.
                match store.view_at(revision) {
                    Err(Error::Compacted { oldest, .. }) => assert!(revision < oldest),
                    view => check_keys(&view?, writer, step),
                }
            }
            Record::Compacted(revision) => assert!(revision <= oldest, "lost {record:?}"),
            _ => {}
        }
    }
    check_leases(store, records)?;
    let mut found = vec![Record::Compacted(oldest)];
    for (writer, acknowledged) in (0..).zip(acknowledged) {
        let step = last_step(&view, writer)?;
        assert!(step >= acknowledged, "lost step {acknowledged} of writer {writer}, who is at {step}");
        assert!(step <= acknowledged + 1, "writer {writer} is at step {step}, and never took it");
        check_keys(&view, writer, step);
        found.push(Record::Step { writer, step, revision: view.revision() });
    }
    Ok(found)
}

/// Asserts that the database of a closed store is consistent.
pub(crate) fn check_database(disk: &Disk) {
    assert_eq!(engine::check(&disk.database()).unwrap().findings, []);
    assert_eq!(engine::audit(Arc::new(disk.database())).unwrap(), [""; 0]);
}

fn check_leases(store: &Store, records: &[Record]) -> Result<(), Error> {
    let mut existing = BTreeSet::new();
    let mut with_keys = BTreeSet::new();
    let mut keys = 0;
    for lease in store.leases()? {
        let attached = store.lease_keys(lease)?;
        existing.insert(lease.get());
        if !attached.is_empty() {
            assert_eq!(attached, leased_keys(lease), "a batch was applied in part");
            with_keys.insert(lease.get());
            keys += 2;
        }
    }
    assert_eq!(store.view()?.count(KeyRange::prefix(LEASED))?, keys, "a key has outlived its lease");
    let mut kept = BTreeSet::new();
    for record in records {
        match *record {
            Record::Leased(lease) => _ = kept.insert(lease),
            Record::Revoking(lease) => _ = kept.remove(&lease),
            Record::Revoked(lease) => assert!(!existing.contains(&lease), "lost {record:?}"),
            _ => {}
        }
    }
    assert!(kept.is_subset(&with_keys), "lost the leases {:?}", kept.difference(&with_keys));
    Ok(())
}

#[test]
fn the_check_finds_planted_losses() {
    let run_briefly = || {
        let dir = harness::test_support::memory_dir();
        let records = std::sync::Mutex::new(Vec::new());
        let store = options().open(&dir).unwrap();
        assert_eq!(run(&store, 12, &|record| records.lock().unwrap().push(record)), []);
        (store, records.into_inner().unwrap(), dir)
    };
    let plants: [fn(&Store); 4] = [
        |store| assert!(store.delete(step_key(1, 12)).unwrap()),
        |store| _ = store.put("2/slot/0", "of another step").unwrap(),
        |store| assert!(store.delete_range(KeyRange::prefix(LEASED)).unwrap() > 0),
        |store| store.leases().unwrap().into_iter().for_each(|lease| _ = store.revoke_lease(lease).unwrap()),
    ];
    for (number, plant) in plants.into_iter().enumerate() {
        let (store, records, _dir) = run_briefly();
        assert!(records.iter().all(|record| Record::parse(&format!("{record:?}")) == Some(*record)));
        check(&store, &records).unwrap();
        plant(&store);
        let checked = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| check(&store, &records)));
        assert!(checked.is_err(), "loss {number} was not found");
    }
}
