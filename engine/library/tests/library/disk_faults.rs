//! A disk that fails poisons the store, and a full one rejects writes. Neither loses an acknowledged write.

use std::cell::RefCell;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use base::mutants::CommitFault;
use graven::{Error, Store};
use harness::fake_disk::{DATABASE, Disk, Fault, Image, Op};
use harness::test_size;
use harness::test_size::sized;
use harness::test_support::{TIMEOUT, memory_dir, poll};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use crate::workload::{self, Record};

const STEPS: u64 = 24;
/// After this many steps, a single writer has made every kind of call.
const SINGLE_WRITER_STEPS: u64 = 16;
const FAULTS: [Fault; 6] =
    [Fault::Eio, Fault::Torn, Fault::LosesData, Fault::Short, Fault::Interrupted, Fault::Enospc];

fn run(store: &Store, steps: u64, records: &mut Vec<Record>) -> Vec<Error> {
    let records = Mutex::new(records);
    workload::run(store, steps, &|record| records.lock().unwrap().push(record))
}

/// Runs only the writer that also defragments.
fn run_one_writer(store: &Store, steps: u64, records: &mut Vec<Record>) -> Result<(), Error> {
    let records = RefCell::new(records);
    workload::write(store, 0, steps, &|record| records.borrow_mut().push(record))
}

fn check_on(disk: &Disk, dir: &Path, records: &[Record]) {
    let store = workload::options_on(disk).open(dir).unwrap();
    workload::check(&store, records).unwrap();
    store.close().unwrap();
    workload::check_database(disk);
}

/// Checks the store after a power cut, and after a restart without one, from which it must continue.
fn check_recovery(disk: &Disk, dir: &Path, mut records: Vec<Record>, seed: u64) {
    check_on(&Disk::new(disk.durable_image()), dir, &records);
    check_on(&disk.power_cut(seed), dir, &records);

    // The page cache may have data that the device lacks. What a reopened store shows must survive a power cut.
    let reopened = disk.fork();
    let store = workload::options_on(&reopened).open(dir).unwrap();
    records.extend(workload::check(&store, &records).unwrap());
    let shown = records.len();
    let cut_after_opening = reopened.power_cut(seed);
    run_one_writer(&store, 2, &mut records).unwrap();
    let cut_after_writing = reopened.power_cut(seed);
    store.close().unwrap();
    check_on(&cut_after_opening, dir, &records[..shown]);
    check_on(&cut_after_writing, dir, &records);
}

/// Asserts that every call returns this error, which names a file.
pub(crate) fn assert_poisoned(store: Store, dir: &Path, error: &Error) {
    assert!(error.to_string().contains(dir.to_str().unwrap()), "{error}");
    assert_eq!(store.put("later", "").as_ref(), Err(error));
    assert_eq!(store.get("later").as_ref(), Err(error));
    assert_eq!(store.view().err().as_ref(), Some(error));
    assert_eq!(store.watch(..).err().as_ref(), Some(error));
    assert_eq!(store.grant_lease(TIMEOUT).as_ref(), Err(error));
    assert_eq!(store.close().as_ref(), Err(error));
}

/// Runs the load until it ends or fails. Returns whether the store was poisoned.
fn run_with_fault(disk: &Disk, dir: &Path, records: &mut Vec<Record>) -> bool {
    let store = match workload::options_on(disk).open(dir) {
        Ok(store) => store,
        Err(error) => {
            assert!(matches!(error, Error::Io { .. } | Error::NoSpace { .. }), "{error:?}");
            return false;
        }
    };
    let watcher = store.watch("no key"..="no key");
    let errors = run(&store, STEPS, records);
    assert!(
        errors.iter().all(|error| matches!(error, Error::Io { .. } | Error::NoSpace { .. })),
        "{errors:?}"
    );
    let Some(error) = errors.iter().find(|error| matches!(error, Error::Io { .. })) else { return false };
    assert_eq!(watcher.and_then(|mut watcher| watcher.recv_timeout(TIMEOUT)).err().as_ref(), Some(error));
    assert_poisoned(store, dir, error);
    true
}

#[test]
fn a_failed_operation_poisons_the_store_and_loses_nothing() {
    let healthy = Disk::new(Image::default());
    assert!(!run_with_fault(&healthy, memory_dir().path(), &mut Vec::new()));
    let trials = sized(12, 36) * workload::scale();
    let mut poisoned = 0;
    for seed in test_size::seeds(0..trials) {
        let fault = FAULTS[seed as usize % FAULTS.len()];
        let number = ChaCha8Rng::seed_from_u64(seed).random_range(0..healthy.operations());
        println!("seed {seed}: {fault:?} at operation {number}");
        let disk = Disk::new(Image::default());
        let dir = memory_dir();
        let mut records = Vec::new();
        disk.fail_at(number, fault);
        poisoned += u64::from(run_with_fault(&disk, dir.path(), &mut records));
        println!("failed: {:?}", disk.trace().get(number as usize));
        check_recovery(&disk, dir.path(), records, seed);
    }
    if test_size::has_usual_seeds() {
        assert!(poisoned >= trials / 6, "only {poisoned} of {trials} faults poisoned the store");
    }
}

/// A kind of operation that changes the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    DatabaseWrite,
    DatabaseSync,
    DatabaseLength,
    LogWrite,
    LogSync,
    LogLength,
    Create,
    Rename,
    Remove,
    DirectorySync,
}

impl Kind {
    const ALL: [Kind; 10] = [
        Kind::DatabaseWrite,
        Kind::DatabaseSync,
        Kind::DatabaseLength,
        Kind::LogWrite,
        Kind::LogSync,
        Kind::LogLength,
        Kind::Create,
        Kind::Rename,
        Kind::Remove,
        Kind::DirectorySync,
    ];

    fn of(op: &Op) -> Option<Kind> {
        Some(match op {
            Op::Write { file: DATABASE, .. } => Kind::DatabaseWrite,
            Op::Sync { file: DATABASE } => Kind::DatabaseSync,
            Op::SetLen { file: DATABASE, .. } => Kind::DatabaseLength,
            Op::Write { .. } | Op::WriteDurable { .. } => Kind::LogWrite,
            Op::Sync { .. } => Kind::LogSync,
            Op::SetLen { .. } => Kind::LogLength,
            Op::Create { .. } => Kind::Create,
            Op::Rename { .. } => Kind::Rename,
            Op::Remove { .. } => Kind::Remove,
            Op::SyncDir => Kind::DirectorySync,
            _ => return None,
        })
    }
}

/// The disk on which a run begins, and what was acknowledged before.
#[derive(Default)]
struct Start {
    disk: Disk,
    records: Vec<Record>,
}

impl Start {
    fn after_kill() -> Start {
        let disk = Disk::default();
        let dir = memory_dir();
        let mut records = Vec::new();
        let store = workload::options_on(&disk).open(&dir).unwrap();
        run_one_writer(&store, SINGLE_WRITER_STEPS, &mut records).unwrap();
        Start { disk: disk.fork(), records }
    }
}

/// Opens the store, writes, and closes it. It tries again after a lack of space.
fn open_write_and_close(disk: &Disk, dir: &Path, records: &mut Vec<Record>) -> Result<(), Error> {
    let options = workload::options_on(disk);
    let store = match options.open(dir) {
        Err(Error::NoSpace { .. }) => options.open(dir)?,
        opened => opened?,
    };
    for _ in 0..SINGLE_WRITER_STEPS {
        // A rejected defragmentation is not repeated: after a failed removal, it fails until the next opening.
        let written = poll(|| match run_one_writer(&store, 1, records) {
            Err(Error::NoSpace { .. }) => None,
            written => Some(written),
        });
        if let Err(error) = written.expect("writes succeed again") {
            assert_poisoned(store, dir, &error);
            return Err(error);
        }
    }
    store.close()
}

/// Fails the operation with this number among those of its kind. Returns false if the run has too few of them.
///
/// Each kind has its own numbers, because the threads of the log and of the database run in any order.
#[expect(clippy::print_stdout, reason = "a failed test shows its operation")]
fn fail_operation(start: &Start, kind: Kind, number: usize, fault: Fault) -> bool {
    println!("{fault:?} at {kind:?} {number}");
    let disk = start.disk.fork();
    disk.configure(|behavior| {
        behavior.write_then_sync = true;
        behavior.blocking_writes = true;
    });
    let count = Arc::new(AtomicUsize::new(0));
    let hook_count = Arc::clone(&count);
    disk.set_hook(move |op| {
        let is_chosen = Kind::of(op) == Some(kind) && hook_count.fetch_add(1, Ordering::SeqCst) == number;
        is_chosen.then_some(fault)
    });

    let dir = memory_dir();
    let mut records = start.records.clone();
    let result = open_write_and_close(&disk, dir.path(), &mut records);
    if count.load(Ordering::SeqCst) <= number {
        assert_eq!(result, Ok(()));
        return false;
    }

    // The log may postpone its work on spare segments, so only the database must report each failure.
    let is_fatal = kind == Kind::DatabaseSync || (kind == Kind::DatabaseWrite && fault != Fault::Enospc);
    match result {
        Ok(()) => assert!(!is_fatal, "no call has reported the failure"),
        Err(error) => assert!(matches!(error, Error::Io { .. }), "{error:?}"),
    }
    check_recovery(&disk, dir.path(), records, number as u64);
    true
}

/// The quick size fails only some operations of each kind. Each fails in one way, and in a campaign in all three.
fn fail_every_operation(start: &Start) {
    let faults = [Fault::Eio, Fault::Enospc, Fault::Torn];
    for round in 0..faults.len().min(workload::scale() as usize) {
        for kind in Kind::ALL {
            for number in (0..).step_by(sized(19, 1)) {
                let fault = faults[(round + kind as usize + number) % faults.len()];
                if !fail_operation(start, kind, number, fault) {
                    assert!(number > 0, "the run has no {kind:?}");
                    break;
                }
            }
        }
    }
}

#[test]
fn a_failure_at_every_operation_of_a_new_store_loses_nothing() {
    fail_every_operation(&Start::default());
}

#[test]
fn a_failure_at_every_operation_after_a_kill_loses_nothing() {
    fail_every_operation(&Start::after_kill());
}

#[test]
#[should_panic(expected = "lost ")]
fn an_ignored_failure_of_the_log_is_found() {
    CommitFault::IgnoresFailedAppend.plant();
    let mut number = 0;
    while fail_operation(&Start::default(), Kind::LogWrite, number, Fault::Eio) {
        number += 1;
    }
}

#[test]
fn a_full_disk_rejects_writes_until_there_is_space() {
    for seed in test_size::seeds(0..sized(1, 2) * workload::scale()) {
        println!("seed {seed}");
        let disk = Disk::new(Image::default());
        let dir = memory_dir();
        let mut records = Vec::new();
        let store = workload::options_on(&disk).open(&dir).unwrap();
        assert_eq!(run(&store, seed % 50 * 7, &mut records), []);
        disk.configure(|behavior| behavior.full = true);
        let errors = run(&store, u64::MAX, &mut records);
        assert!(!errors.is_empty());
        for error in &errors {
            match error {
                Error::NoSpace { path, .. } => assert!(path.starts_with(dir.path()), "{error}"),
                // Only the deletion of one key always has room, and a lease has two.
                Error::Rejected { reason, .. } => {
                    assert!(reason.contains("too full to end a lease"), "{error}")
                }
                _ => panic!("{error:?}"),
            }
        }

        let number_of = |record: &Record| match *record {
            Record::Step { writer, step, .. } => Some((writer, step)),
            _ => None,
        };
        for found in workload::check(&store, &records).unwrap().iter().filter_map(number_of) {
            assert!(
                records.iter().filter_map(number_of).any(|step| step == found),
                "a rejected step was applied"
            );
        }
        check_on(&disk.power_cut(seed), memory_dir().path(), &records);

        disk.configure(|behavior| behavior.full = false);
        poll(|| run(&store, STEPS, &mut records).is_empty().then_some(())).expect("writes succeed again");
        let cut = disk.power_cut(seed);
        store.close().unwrap();
        check_on(&cut, dir.path(), &records);
    }
}
