//! A disk that fails poisons the store, and a full one rejects writes. Neither loses an acknowledged write.

use std::path::Path;
use std::sync::Mutex;

use fake_disk::{Disk, Fault, Image};
use graven::{Error, Store};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use test_size::sized;
use test_support::{TIMEOUT, memory_dir, poll};

use crate::workload::{self, Record};

const STEPS: u64 = 24;

fn run(store: &Store, steps: u64, records: &mut Vec<Record>) -> Vec<Error> {
    let records = Mutex::new(records);
    workload::run(store, steps, &|record| records.lock().unwrap().push(record))
}

fn check_on(disk: &Disk, dir: &Path, records: &[Record]) -> Vec<Record> {
    let store = workload::options_on(disk).open(dir).unwrap();
    workload::check(&store, records).unwrap()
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
    let faults = [Fault::Eio, Fault::Torn, Fault::LosesData, Fault::Short, Fault::Interrupted, Fault::Enospc];
    let trials = sized(12, 36) * workload::scale();
    let mut poisoned = 0;
    for seed in test_size::seeds(0..trials) {
        let fault = faults[seed as usize % faults.len()];
        let number = ChaCha8Rng::seed_from_u64(seed).random_range(0..healthy.operations());
        println!("seed {seed}: {fault:?} at operation {number}");
        let disk = Disk::new(Image::default());
        let dir = memory_dir();
        let mut records = Vec::new();
        disk.fail_at(number, fault);
        poisoned += u64::from(run_with_fault(&disk, dir.path(), &mut records));
        println!("failed: {:?}", disk.trace().get(number as usize));

        check_on(&disk.power_cut(seed), dir.path(), &records);
        // The page cache may have data that the device lacks. What a reopened store shows must survive a power cut.
        let reopened = disk.fork();
        let store = workload::options_on(&reopened).open(&dir).unwrap();
        records.extend(workload::check(&store, &records).unwrap());
        let cut = reopened.power_cut(seed);
        drop(store);
        check_on(&cut, dir.path(), &records);
    }
    if test_size::has_usual_seeds() {
        assert!(poisoned >= trials / 6, "only {poisoned} of {trials} faults poisoned the store");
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
        assert!(errors.iter().all(|error| matches!(error, Error::NoSpace { .. })), "{errors:?}");
        assert!(errors[0].to_string().contains(dir.path().to_str().unwrap()), "{}", errors[0]);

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
