//! A leader serves member 3 from its log on disk, while member 2 lets it commit. The test plays both.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use harness::fake_disk::{Hooked, Operation};
use replication::MessageKind::{Append, AppendResponse, HeartbeatResponse, TimeoutNow, VoteResponse};
use replication::{DiskCatchUp, Message, SnapshotDelivery};

use crate::member::Member;
use crate::peers::{config, message, proposal};
use crate::support::Recorder;

const SEGMENT_BYTES: u64 = 64 << 10;
const MIN_FREE_BYTES: u64 = 1 << 20;

struct Leader {
    member: Member,
    free_bytes: Arc<AtomicU64>,
    /// Counts the reads of the log. They fail while it is `u64::MAX`.
    reads: Arc<AtomicU64>,
    _dir: tempfile::TempDir,
}

fn data(index: u64) -> Bytes {
    format!("{index:01000}").into()
}

fn from_third(message: Message) -> Message {
    Message { from: 3, ..message }
}

impl Leader {
    /// Memory holds 16 entries at most, a segment about 60, and the disk 20 segments, or 5 for a member that is down.
    /// Each maintenance stores the state.
    fn new(serves_returning_followers: bool) -> Leader {
        let mut leader = Leader::before_election(serves_returning_followers);
        leader.member.win_election();
        leader
    }

    fn before_election(serves_returning_followers: bool) -> Leader {
        let dir = tempfile::tempdir().unwrap();
        let mut config = config(dir.path());
        config.wal.segment_bytes = SEGMENT_BYTES;
        config.limits.proposal_bytes = 2000;
        config.limits.batch_bytes = 20_000;
        config.limits.lag_bytes = 18_000;
        let free_bytes = Arc::new(AtomicU64::new(1 << 30));
        let reads = Arc::new(AtomicU64::new(0));
        let measured = Arc::clone(&free_bytes);
        let counted = Arc::clone(&reads);
        let limits = DiskCatchUp {
            max_bytes: 20 * SEGMENT_BYTES,
            max_bytes_if_down: 5 * SEGMENT_BYTES,
            min_free_bytes: MIN_FREE_BYTES,
            serves_returning_followers,
            free_bytes: Arc::new(move || Some(measured.load(Ordering::Relaxed))),
        };
        let io = Hooked::new(move |operation| {
            if operation == Operation::Read {
                let count = counted.try_update(Ordering::Relaxed, Ordering::Relaxed, |it| it.checked_add(1));
                count.map_err(|_| std::io::Error::other("a bad sector"))?;
            }
            Ok(())
        });
        let mut member =
            Member::try_open_with(&config, Arc::new(io), Recorder::default(), Some(limits)).unwrap();
        member.stepper.state().releases = true;
        Leader { member, free_bytes, reads, _dir: dir }
    }

    fn last(&self) -> u64 {
        self.member.stepper.status.last_index()
    }

    /// Commits entries that member 3 does not receive.
    fn write(&mut self, count: u64) {
        let end = self.last() + count;
        while self.last() < end {
            let first = self.last() + 1;
            let index = end.min(self.last() + 10);
            self.member.step_with((first..=index).map(|index| proposal(data(index))));
            self.member.step_with([Message { index, ..message(AppendResponse) }]);
        }
    }

    fn wait(&mut self, ticks: usize) {
        for _ in 0..ticks {
            self.member.run_ticks(1).unwrap();
            self.member.step_with([message(HeartbeatResponse)]);
        }
    }

    fn stop_third(&mut self) {
        self.member.stepper.peers.unreachable(3);
        self.wait(3);
    }

    /// Member 3, whose log ends at `last`, responds until it gets no more entries. Returns those that it has got.
    fn serve_third(&mut self, mut last: u64) -> Range<u64> {
        let first = last + 1;
        self.wait(1);
        let mut responses = vec![from_third(message(HeartbeatResponse))];
        while !responses.is_empty() {
            for append in self.member.step_with(std::mem::take(&mut responses)) {
                if (append.to, append.kind) != (3, Append) {
                    continue;
                }
                let response = from_third(Message { index: append.index, ..message(AppendResponse) });
                if append.index > last {
                    responses.push(Message { reject: true, reject_hint: last, ..response });
                    continue;
                }
                assert_eq!(append.log_term, 2);
                for entry in &append.entries {
                    assert_eq!((entry.term, &entry.data), (2, &data(entry.index)));
                }
                last = last.max(append.index + append.entries.len() as u64);
                responses.push(Message { index: last, ..response });
            }
            responses.retain(|it| it.reject || Some(it.index) > self.member.stepper.status.matched(3));
        }
        first..last + 1
    }

    fn snapshots(&self) -> Vec<u64> {
        self.member.snapshots.try_iter().collect()
    }

    fn segments(&mut self) -> u64 {
        self.wait(2);
        self.member.stepper.status.wal().unwrap().segments
    }

    /// Returns the index of the snapshot.
    fn begin_transfer(&mut self) -> u64 {
        self.stop_third();
        self.write(600);
        assert!(self.segments() <= 2, "the entries exceed the limit for a member that is down");
        assert!(self.serve_third(4).is_empty());
        assert_eq!(self.snapshots(), [self.last()]);
        self.last()
    }

    fn end_transfer(&mut self, index: u64) -> Range<u64> {
        self.member.stepper.peers.snapshot_ended(3, 2, SnapshotDelivery::Arrived);
        self.wait(15);
        self.serve_third(index)
    }
}

#[test]
fn a_follower_that_returns_gets_entries_from_disk() {
    let mut leader = Leader::new(true);
    leader.stop_third();
    leader.write(200);
    assert!(leader.segments() >= 4);
    assert_eq!((leader.serve_third(4), leader.snapshots()), (5..205, vec![]));
    assert!(leader.segments() <= 2, "the log is released once the follower has caught up");
}

/// It may have committed other entries in the same term, and would not compare those that the leader reads from disk.
#[test]
fn a_follower_that_has_acknowledged_nothing_to_this_leader_gets_a_snapshot() {
    let mut leader = Leader::before_election(true);
    leader.member.stepper.state().releases = false;
    leader.member.step_with([Message { term: 1, ..message(TimeoutNow) }]);
    leader.member.step_with([message(VoteResponse)]);
    leader.member.step_with([Message { index: 4, ..message(AppendResponse) }]);
    leader.wait(3);
    leader.write(100);
    assert!(leader.serve_third(4).is_empty() && leader.serve_third(4).is_empty());
    assert_eq!(leader.snapshots(), [104]);
    leader.member.stepper.peers.snapshot_ended(3, 2, SnapshotDelivery::Failed);
    leader.wait(3);
    assert_eq!((leader.serve_third(4), leader.snapshots()), (5..5, vec![104]));

    // The entries on disk are still available to a follower that has acknowledged one.
    leader.member.stepper.peers.snapshot_ended(3, 2, SnapshotDelivery::Failed);
    assert!(leader.serve_third(4).is_empty());
    leader.member.step_with([from_third(Message { index: 4, ..message(AppendResponse) })]);
    assert_eq!((leader.serve_third(4), leader.snapshots()), (5..105, vec![]));
}

#[test]
fn a_follower_that_returns_gets_a_snapshot_if_that_is_configured() {
    let mut leader = Leader::new(false);
    leader.stop_third();
    leader.write(30);
    assert_eq!((leader.serve_third(4), leader.snapshots()), (5..5, vec![34]));
    leader.write(500);
    assert_eq!((leader.end_transfer(34), leader.snapshots()), (35..535, vec![]));
}

#[test]
fn raft_goes_on_while_the_log_is_read() {
    let mut leader = Leader::new(true);
    leader.stop_third();
    leader.write(100);
    let reads = leader.reads.load(Ordering::Relaxed);
    let stepper = &mut leader.member.stepper;
    stepper.peers.deliver(vec![from_third(message(HeartbeatResponse))]);
    stepper.step_raft().unwrap();
    let mut read = stepper.start_write().unwrap().expect("a read");
    assert_eq!(leader.reads.load(Ordering::Relaxed), reads, "only the job reads");

    stepper.peers.deliver(vec![proposal(data(105))]);
    stepper.step().unwrap();
    stepper.peers.deliver(vec![Message { index: 105, ..message(AppendResponse) }]);
    stepper.step().unwrap();
    assert_eq!(stepper.status.applied(), 105);

    read.run();
    assert!(leader.reads.load(Ordering::Relaxed) > reads);
    stepper.finish_write(read).unwrap();
    assert_eq!(leader.serve_third(4), 5..106);
}

#[test]
fn writes_during_a_long_transfer_do_not_make_it_start_over() {
    let mut leader = Leader::new(true);
    let index = leader.begin_transfer();
    for _ in 0..10 {
        leader.write(100);
        leader.wait(50);
    }
    assert_eq!((leader.end_transfer(index), leader.snapshots()), (index + 1..index + 1001, vec![]));
    assert!(leader.segments() <= 2);
}

#[test]
fn a_link_that_is_silent_for_a_while_does_not_make_a_catch_up_start_over() {
    for (silent_ticks, is_kept) in [(600, true), (3100, false)] {
        let mut leader = Leader::new(true);
        let index = leader.begin_transfer();
        leader.write(600);
        leader.member.stepper.peers.snapshot_ended(3, 2, SnapshotDelivery::Arrived);
        leader.member.step_with([from_third(Message { index, ..message(AppendResponse) })]);
        leader.stop_third();
        leader.wait(silent_ticks);
        assert_eq!(leader.serve_third(index).end, index + if is_kept { 601 } else { 1 });
    }
}

#[test]
fn the_log_of_a_transfer_is_bounded() {
    let mut leader = Leader::new(true);
    let index = leader.begin_transfer();
    for _ in 0..15 {
        leader.write(100);
        assert!(leader.segments() <= 22);
    }
    assert!(leader.segments() <= 2);
    assert!(leader.end_transfer(index).is_empty());
    assert_eq!(leader.snapshots(), [leader.last()]);
}

#[test]
fn the_log_of_a_transfer_is_released_before_the_disk_is_full() {
    let low_space: fn(&mut Leader) =
        |it| it.free_bytes.store(MIN_FREE_BYTES + SEGMENT_BYTES, Ordering::Relaxed);
    let no_checkpoint: fn(&mut Leader) = |it| it.member.stepper.state().is_short_of_space = true;
    for fill_disk in [low_space, no_checkpoint] {
        let mut leader = Leader::new(true);
        leader.begin_transfer();
        leader.write(500);
        assert!(leader.segments() >= 8);
        fill_disk(&mut leader);
        assert!(leader.segments() <= 2);
    }
}

#[test]
fn a_follower_gets_a_snapshot_if_the_log_cannot_be_read() {
    let mut leader = Leader::new(true);
    leader.stop_third();
    leader.write(100);
    leader.reads.store(u64::MAX, Ordering::Relaxed);
    assert!(leader.serve_third(4).is_empty() && leader.serve_third(4).is_empty());
    assert_eq!(leader.snapshots(), [104]);
}

#[test]
fn a_leader_with_full_memory_stays_longer_while_it_sends_a_snapshot() {
    let mut leader = Leader::new(true);
    leader.begin_transfer();
    leader.member.stepper.state().is_memory_full = true;
    let ticks = (0..1000).position(|_| {
        leader.member.run_ticks(1).unwrap();
        let mut sent: Vec<Message> = leader.member.sent.try_iter().collect();
        sent.extend(
            leader.member.step_with([message(HeartbeatResponse), from_third(message(HeartbeatResponse))]),
        );
        sent.iter().any(|message| message.kind == TimeoutNow)
    });
    assert!(matches!(ticks, Some(298..=302)), "{ticks:?}");
}
