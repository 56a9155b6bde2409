//! Short runs of the model test, which must find each of these planted faults.

use mutants::EngineFault;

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
    repack: 0.02,
};
/// A history that is long enough for skip pointers of the second level.
const DEEP: Shape = Shape {
    keys: 3,
    long: 0.3,
    hot: 0.9,
    compact: 0.0,
    checkpoint: 0.0,
    restart: 0.0,
    check_pinned_views: 0.04,
    large: 0.0,
    repack: 0.0,
};

/// Runs the model test with the fault that is planted in this thread.
pub(crate) fn model() -> Result<(), String> {
    (1..40).try_for_each(|seed| {
        Run::new(seed, SHAPE).steps(300)?;
        if seed < 4 { Run::new(seed, DEEP).steps(400) } else { Ok(()) }
    })
}

/// Runs the model test for a few seeds, or for more seeds if there is a fault to find.
fn verdict(fault: Option<EngineFault>, shape: Shape, steps: usize) -> Result<(), String> {
    plant(fault.unwrap_or(EngineFault::DenseLabels));
    (1..if fault.is_some() { 40 } else { 4 }).try_for_each(|seed| Run::new(seed, shape).steps(steps))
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
    assert_eq!(verdict(None, SHAPE, 300), Ok(()));
    assert_eq!(verdict(None, DEEP, 400), Ok(()));
}

#[test]
fn a_compaction_that_drops_a_tombstone_at_its_revision_is_found() {
    let found = verdict(Some(EngineFault::DropsNewestTombstone), SHAPE, 300).unwrap_err();
    assert!(found.contains("record"), "{found}");
}

#[test]
fn a_compaction_that_skips_kept_tombstones_is_found() {
    assert!(verdict(Some(EngineFault::SkipsKeptTombstones), SHAPE, 300).unwrap_err().contains("records"));
}

#[test]
fn a_walk_that_goes_too_far_is_found() {
    assert!(verdict(Some(EngineFault::WalkTooFar), DEEP, 400).is_err());
}

#[test]
fn a_lease_that_keeps_deleted_keys_is_found() {
    assert!(verdict(Some(EngineFault::LeaseNotDetached), SHAPE, 300).is_err());
}

#[test]
fn a_checkpoint_without_the_open_extent_is_found() {
    let stopped = std::panic::catch_unwind(|| verdict(Some(EngineFault::TailNotInCheckpoint), SHAPE, 300));
    assert!(stopped.is_err(), "the tree rejects a checkpoint while a value is open");
}

#[test]
fn a_lost_bitmap_is_found() {
    let found = verdict(Some(EngineFault::BitmapLost), SHAPE, 300).unwrap_err();
    assert!(found.contains("records") || found.contains("audit"), "{found}");
}

#[test]
fn repacking_that_loses_a_record_is_found() {
    assert!(verdict(Some(EngineFault::RepackLosesRecord), SHAPE, 300).is_err());
}

#[test]
fn unmarked_repacked_extents_are_found() {
    assert!(verdict(Some(EngineFault::RepackedAsAppended), SHAPE, 300).is_err());
    assert!(verdict(Some(EngineFault::ContinuedAsAppended), SHAPE, 300).is_err());
}

#[test]
fn a_search_that_is_off_by_one_is_found() {
    assert!(verdict(Some(EngineFault::SearchOffByOne), SHAPE, 300).is_err());
}

#[test]
fn a_view_that_sees_more_than_was_published_is_found() {
    assert!(verdict(Some(EngineFault::TailGrowsInView), SHAPE, 300).is_err());
}
