//! A corrupt log accepts no proposals until it has restarted.

use std::sync::Arc;

use harness::fake_disk::Disk;
use replication::MessageKind::{AppendResponse, Heartbeat};
use replication::{Error, MembershipKind, RejectReason, SpaceEffect};

use crate::member::Member;
use crate::peers::{self, append, message};
use crate::support::{self, Callers, Recorder, Response};

impl Member {
    fn report_corruption(&mut self) {
        self.stepper.state().is_log_corrupt = true;
        self.run_ticks(1).unwrap();
    }

    /// Reports that the state is stored, after which the log restarts.
    fn report_checkpoint(&mut self) {
        self.stepper.state().is_stored = true;
        self.run_ticks(1).unwrap();
        assert!(!self.stepper.state().is_log_corrupt, "the log has restarted");
    }

    fn add_learner(&mut self) -> Response {
        let callers = Callers::new();
        let change = support::change(MembershipKind::AddLearner, 7);
        self.stepper.proposer.propose_membership(change, callers.ticket(0)).unwrap();
        self.run_until_idle().unwrap();
        callers.responses.try_recv().unwrap().1
    }
}

#[test]
fn a_single_member_rejects_proposals_and_membership_changes() {
    let mut member =
        Member::open(&support::fake_disk_config(1), Arc::new(Disk::default()), Recorder::default());
    member.put("before", SpaceEffect::Needs).unwrap();
    member.report_corruption();
    for effect in [SpaceEffect::Needs, SpaceEffect::Frees] {
        assert_eq!(member.put("during", effect), Err(RejectReason::LogDamaged));
    }
    assert_eq!(member.add_learner(), Response::Rejected(RejectReason::LogDamaged));
    assert!(member.can_read_now());

    member.report_checkpoint();
    member.put("after", SpaceEffect::Needs).unwrap();
    assert_eq!(member.proposals(), ["before", "after"]);
    assert_eq!(member.stepper.state().journal.lock().unwrap().changes.len(), 1, "only the bootstrap");
    assert!(matches!(member.add_learner(), Response::Applied(_)));
}

/// Its response has the old index, so the leader sends the entry again.
#[test]
fn a_follower_drops_entries_until_its_log_has_restarted() {
    let dir = tempfile::tempdir().unwrap();
    let mut follower =
        Member::open(&peers::config(dir.path()), Arc::new(Disk::default()), Recorder::default());
    let acknowledged_index = |follower: &mut Member| {
        let [response] = follower.step_with([append(4)]).try_into().unwrap();
        assert_eq!(response.kind, AppendResponse);
        response.index
    };
    follower.step_with([message(Heartbeat)]);
    follower.report_corruption();
    assert_eq!(acknowledged_index(&mut follower), 3);
    assert_eq!(follower.stepper.status.messages_dropped(), 1);
    follower.report_checkpoint();
    assert_eq!(acknowledged_index(&mut follower), 4);
}

/// The error names the file and offset, and the log is left unchanged. A restored copy opens and has every entry.
#[test]
fn a_member_killed_before_the_log_restarts_does_not_start_and_locates_the_corruption() {
    const SEGMENT: &str = "0000000000000001.wal";
    let disk = Disk::default();
    let open = |seed| {
        Member::try_open(&support::fake_disk_config(seed), Arc::new(disk.clone()), Recorder::default())
    };
    let mut member = open(1).unwrap();
    for data in ["one", "two", "three"] {
        member.put(data, SpaceEffect::Needs).unwrap();
    }
    let at = disk.bytes(SEGMENT).windows(3).position(|bytes| bytes == b"two").unwrap();
    disk.flip_bits(SEGMENT, at, 0x10);
    member.report_corruption();
    drop(member);
    let corrupted = disk.bytes(SEGMENT);

    let error = open(2).err().unwrap();
    let Error::Wal(wal::Error::Damaged(corruption)) = &error else { panic!("{error}") };
    assert_eq!(corruption.path, support::fake_disk_config(2).wal_dir.join(SEGMENT));
    assert!((at.saturating_sub(512)..=at).contains(&(corruption.offset as usize)), "{at}: {corruption}");
    let text = error.to_string();
    assert!(text.contains(SEGMENT) && text.contains(&corruption.offset.to_string()), "{text}");
    assert!(disk.bytes(SEGMENT) == corrupted, "a rejected log was changed");

    disk.flip_bits(SEGMENT, at, 0x10);
    assert_eq!(open(3).unwrap().proposals(), ["one", "two", "three"]);
}
