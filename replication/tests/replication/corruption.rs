//! A corrupt log accepts no proposals until it has restarted.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use replication::{MembershipChange, MembershipKind, ReadGate, RejectReason, SpaceEffect};

use crate::support::{self, Callers, Recorder, Response, proposals};

#[test]
fn a_single_member_rejects_proposals_and_membership_changes() {
    let dir = tempfile::tempdir().unwrap();
    let (state, journal) = Recorder::new();
    let health = Arc::clone(&state.health);
    let mut config = support::config(dir.path(), 1);
    config.tick = Duration::from_millis(10);
    let driver = support::start(config, state).unwrap();
    let callers = Callers::new();
    callers.propose(&driver, 0, "before");
    callers.applied();
    let changes = journal.lock().unwrap().changes.len();
    health.report_corruption();
    for effect in [SpaceEffect::Needs, SpaceEffect::Frees] {
        driver.proposer().propose(Bytes::from("during"), callers.ticket(0), effect).unwrap();
        assert_eq!(callers.next().1, Response::Rejected(RejectReason::LogDamaged));
    }
    let change =
        MembershipChange { id: 1, kind: MembershipKind::AddLearner, member_id: 7, context: Bytes::new() };
    driver.proposer().propose_membership(change.clone(), callers.ticket(0)).unwrap();
    assert_eq!(callers.next().1, Response::Rejected(RejectReason::LogDamaged));
    assert!(matches!(driver.reads().read_index(), ReadGate::Now), "reads still work");
    health.report_stored();
    callers.propose(&driver, 0, "after");
    callers.applied();
    assert_eq!(proposals(&journal), ["before", "after"]);
    assert_eq!(journal.lock().unwrap().changes.len(), changes);

    // The same change now succeeds.
    driver.proposer().propose_membership(change, callers.ticket(0)).unwrap();
    callers.applied();
    driver.stop().unwrap();
    assert!(journal.lock().unwrap().failed.is_none());
}

/// The error names the file and offset, and the log is left unchanged. A restored copy opens and has every entry.
#[test]
fn a_member_killed_before_the_log_restarts_does_not_start_and_locates_the_corruption() {
    let dir = tempfile::tempdir().unwrap();
    let (state, _) = Recorder::new();
    let health = Arc::clone(&state.health);
    let mut config = support::config(dir.path(), 1);
    config.tick = Duration::from_millis(10);
    let driver = support::start(config, state).unwrap();
    let callers = Callers::new();
    for what in ["one", "two", "three"] {
        callers.propose(&driver, 0, what);
        callers.applied();
    }
    // The scrubber reports the corruption. The test corrupts the file only after the driver has stopped writing.
    health.report_corruption();
    drop(driver);
    let segment = dir.path().join("wal/0000000000000001.wal");
    let intact = std::fs::read(&segment).unwrap();
    let at = intact.windows(3).position(|bytes| bytes == b"two").unwrap();
    let mut corrupted = intact.clone();
    corrupted[at] ^= 0x10;
    std::fs::write(&segment, &corrupted).unwrap();

    let found = support::start(support::config(dir.path(), 2), Recorder::new().0).err().unwrap();
    let replication::Error::Wal(wal::Error::Damaged(damage)) = &found else { panic!("{found}") };
    assert_eq!(damage.path, segment);
    assert!(damage.offset as usize <= at && at - damage.offset as usize <= 512, "{at}: {damage}");
    let message = found.to_string();
    assert!(
        message.contains(segment.to_str().unwrap()) && message.contains(&damage.offset.to_string()),
        "{message}"
    );
    assert!(std::fs::read(&segment).unwrap() == corrupted, "a rejected log was changed");

    std::fs::write(&segment, intact).unwrap();
    let (state, journal) = Recorder::new();
    support::start(support::config(dir.path(), 3), state).unwrap().stop().unwrap();
    assert_eq!(proposals(&journal), ["one", "two", "three"]);
}
