//! Short runs of the model test, which must find each of these planted faults.

use std::collections::BTreeSet;

use base::mutants::EngineFault;
use engine::BaseShape;
use harness::test_size::sized;

use super::run::{Run, Shape};
use crate::campaign::plant;

const SHAPE: Shape = Shape {
    keys: 12,
    long: 0.3,
    hot: 0.4,
    compact: 0.05,
    checkpoint: 0.02,
    restart: 0.002,
    check_pinned_views: 0.04,
    large: 0.0,
    earlier_entries: 0,
    base: Some(BaseShape::TINY),
    blind: 0.0,
    leased: 1.0,
    exclusive: 0.0,
    spill: 0.0,
    memory_bytes: None,
    has_directory: false,
    is_scheduled: false,
};
const BLIND: Shape = Shape { blind: 0.5, leased: 0.1, ..SHAPE };
/// A history that is long enough for skip pointers of the second level.
const DEEP: Shape = Shape { keys: 3, hot: 0.9, compact: 0.0, checkpoint: 0.0, restart: 0.0, ..SHAPE };

/// The seeds that find the faults which seed 1 misses.
const KNOWN_SEEDS: [(EngineFault, u64); 3] = [
    (EngineFault::CountDrifts, 10),
    (EngineFault::TailNotInCheckpoint, 10),
    (EngineFault::ContinuedAsAppended, 10),
];

/// The known seed of the fault that is planted in this thread, and then a search.
fn seeds() -> impl Iterator<Item = u64> {
    let known =
        KNOWN_SEEDS.into_iter().find(|(fault, _)| base::mutants::planted_fault() == Some((*fault).into()));
    known.map(|(_, seed)| seed).into_iter().chain(1..40)
}

/// Runs the model test with the fault that is planted in this thread.
pub(crate) fn model() -> Result<(), String> {
    seeds().try_for_each(|seed| {
        println!("seed {seed}");
        Run::new(seed, SHAPE).steps(300)?;
        Run::new(seed, BLIND).steps(300)?;
        if seed < 4 { Run::new(seed, DEEP).steps(400) } else { Ok(()) }
    })
}

fn verdict(fault: EngineFault, shape: Shape, steps: usize) -> Result<(), String> {
    plant(fault);
    seeds().try_for_each(|seed| Run::new(seed, shape).steps(steps))
}

#[test]
fn an_audit_finds_a_deleted_key_that_is_still_attached() {
    plant(EngineFault::LeaseNotDetached);
    let dir = tempfile::tempdir().unwrap();
    let file = engine::OsFile::open(&dir.path().join("db")).unwrap();
    let mut store = engine::Store::open(std::sync::Arc::new(file), engine::Options::default()).unwrap();
    let mut write = store.begin();
    write.put(b"k", b"", 7).unwrap();
    assert_eq!(write.view_current().audit().unwrap(), [""; 0]);
    write.delete(b"k").unwrap();
    assert_eq!(write.view_current().audit().unwrap(), ["1 lease entries, but 0 keys with a lease"]);
    write.finish().unwrap();
}

#[test]
fn a_store_without_bugs_passes() {
    plant(EngineFault::DenseLabels);
    let first_seeds = 1..sized(2, 4);
    for seed in BTreeSet::from_iter(first_seeds.clone().chain(KNOWN_SEEDS.map(|(_, seed)| seed))) {
        assert_eq!(Run::new(seed, SHAPE).steps(300), Ok(()), "seed {seed}");
    }
    for seed in first_seeds {
        assert_eq!(Run::new(seed, DEEP).steps(400), Ok(()), "seed {seed}");
    }
}

#[test]
fn a_compaction_that_drops_a_tombstone_at_its_revision_is_found() {
    assert!(verdict(EngineFault::DropsNewestTombstone, SHAPE, 300).is_err());
}

#[test]
fn a_walk_that_goes_too_far_is_found() {
    assert!(verdict(EngineFault::WalkTooFar, DEEP, 400).is_err());
}

#[test]
fn a_lease_that_keeps_deleted_keys_is_found() {
    assert!(verdict(EngineFault::LeaseNotDetached, SHAPE, 300).is_err());
}

#[test]
fn a_checkpoint_without_the_open_extent_is_found() {
    let stopped = std::panic::catch_unwind(|| verdict(EngineFault::TailNotInCheckpoint, SHAPE, 300));
    assert!(stopped.is_err(), "the tree rejects a checkpoint while a value is open");
}

#[test]
fn pruning_that_loses_a_record_is_found() {
    assert!(verdict(EngineFault::PruningLosesRecord, SHAPE, 300).is_err());
}

#[test]
fn unmarked_repacked_extents_are_found() {
    assert!(verdict(EngineFault::RepackedAsAppended, SHAPE, 300).is_err());
    assert!(verdict(EngineFault::ContinuedAsAppended, SHAPE, 300).is_err());
}

#[test]
fn a_search_that_is_off_by_one_is_found() {
    assert!(verdict(EngineFault::SearchOffByOne, SHAPE, 300).is_err());
}

#[test]
fn a_view_that_sees_more_than_was_published_is_found() {
    assert!(verdict(EngineFault::TailGrowsInView, SHAPE, 300).is_err());
}
