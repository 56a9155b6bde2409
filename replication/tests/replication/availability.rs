//! One member of three, stepped by hand: large entries, full disks, lag, canceled proposals and removal.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::channel;

use bytes::Bytes;
use harness::fake_disk::{Disk, Hooked, Operation};
use replication::MessageKind::{
    Append, AppendResponse, Heartbeat, HeartbeatResponse, Propose, TimeoutNow, VoteResponse,
};
use replication::{
    Bootstrap, Config, InitialMember, Lag, MembershipKind, Message, MessageKind, Position, ReadGate,
    RejectReason, SpaceEffect,
};

use crate::member::Member;
use crate::peers::{self, append, entry, message, proposal};
use crate::support::{self, Callers, FREES, Recorder, Response};

const SEGMENT: usize = 256 << 10;
const ELECTION_TICKS: usize = 10;
const ENOSPC: i32 = 28;

fn config(dir: &Path) -> Config {
    let mut config = peers::config(dir);
    config.wal.segment_bytes = SEGMENT as u64;
    config.limits.proposal_bytes = 16 << 10;
    config.limits.batch_bytes = 16 << 10;
    config
}

/// Runs `test` on a follower of member 2, whose log ends at index 3.
fn with_follower(test: impl FnOnce(Member, &Disk)) {
    let dir = tempfile::tempdir().unwrap();
    let disk = Disk::default();
    let mut member = Member::open(&config(dir.path()), Arc::new(disk.clone()), Recorder::default());
    member.step_with([message(Heartbeat)]);
    test(member, &disk);
}

/// Runs `test` on a leader whose log ends at index 4.
fn with_leader(test: impl FnOnce(Member, &Disk)) {
    let dir = tempfile::tempdir().unwrap();
    let disk = Disk::default();
    let mut member = Member::open(&config(dir.path()), Arc::new(disk.clone()), Recorder::default());
    member.win_election();
    test(member, &disk);
}

fn append_of(index: u64, commit: u64, data: impl Into<Bytes>) -> Message {
    Message { commit, entries: entry(index, 2, data), ..append(index) }
}

fn receivers(messages: &[Message], kind: MessageKind) -> Vec<u64> {
    messages.iter().filter(|message| message.kind == kind).map(|message| message.to).collect()
}

/// Both followers respond to a heartbeat, and report this room. `None` is unlimited.
fn rooms(rooms: [Option<u64>; 2]) -> impl Iterator<Item = Message> {
    (2..).zip(rooms).map(|(from, room)| Message {
        from,
        reject_hint: room.map_or(0, |room| room + 1),
        ..message(HeartbeatResponse)
    })
}

fn tick_with(member: &mut Member, messages: impl IntoIterator<Item = Message>) -> Vec<Message> {
    member.stepper.tick().unwrap();
    member.step_with(messages)
}

fn responses(callers: &Callers) -> Vec<(u64, Response)> {
    callers.responses.try_iter().collect()
}

fn propose(member: &Member, callers: &Callers, caller: u64, data: &[u8], effect: SpaceEffect) {
    member.stepper.proposer.propose(data, callers.ticket(caller), effect).unwrap();
}

#[test]
fn a_follower_stores_entries_of_any_size() {
    with_follower(|mut follower, disk| {
        let sizes = [SEGMENT / 2 - 2000, SEGMENT / 2, SEGMENT - 100, 10, 5 * SEGMENT, 5 * SEGMENT, 10];
        let appends = (4..).zip(sizes).map(|(index, bytes)| append_of(index, index, vec![7; bytes]));
        follower.step_with(appends);
        follower.stepper.tick().unwrap();
        follower.stepper.tick().unwrap();
        drop(follower);
        let dir = tempfile::tempdir().unwrap();
        let mut restarted = Member::open(&config(dir.path()), Arc::new(disk.clone()), Recorder::default());
        let applied = support::proposals(&restarted.stepper.state().journal);
        assert_eq!(applied.iter().map(Bytes::len).collect::<Vec<_>>(), sizes);
    });
}

#[test]
fn a_leader_appends_a_forwarded_proposal_that_exceeds_its_own_limits() {
    with_leader(|mut leader, _| {
        leader.step_with([proposal(vec![7; 3 * SEGMENT])]);
        leader.step_with([Message { index: 5, ..message(AppendResponse) }]);
        assert_eq!(leader.stepper.status.applied(), 5);
    });
}

#[test]
fn a_full_follower_keeps_a_reserve_and_rejects_its_callers_once_it_lags() {
    with_follower(|mut follower, disk| {
        disk.configure(|disk| disk.full = true);
        let status = follower.stepper.status.clone();
        let callers = Callers::new();
        let mut next = 4;
        while status.last_index() + 1 == next {
            follower.step_with([append_of(next, next - 1, vec![7; 4000])]);
            next += 1;
        }
        let next = status.last_index() + 1;
        let report = follower.step_with([message(Heartbeat)]).remove(0);
        assert_eq!((report.reject_hint, status.lag()), (1, None), "no room, but all that is committed");
        follower.step_with([append_of(next, next, [FREES, &[7; 8000]].concat())]);
        assert_eq!(status.applied(), next, "the reserve takes an entry that frees space");

        propose(&follower, &callers, 1, b"forwarded", SpaceEffect::Needs);
        assert_eq!(receivers(&follower.step_with([]), Propose), [2]);
        let committed_put = append_of(next + 1, next + 1, vec![7; 4000]);
        follower.step_with([committed_put.clone()]);
        assert_eq!(status.lag(), Some(Lag::DiskFull));
        propose(&follower, &callers, 2, b"not forwarded", SpaceEffect::Frees);
        assert_eq!(follower.step_with([]), []);
        let expected = [(1, RejectReason::LeaderChanged), (2, RejectReason::NoLeader)];
        assert_eq!(responses(&callers), expected.map(|(caller, why)| (caller, Response::Rejected(why))));

        disk.configure(|disk| disk.full = false);
        tick_with(&mut follower, [committed_put]);
        assert_eq!(tick_with(&mut follower, [message(Heartbeat)]).remove(0).reject_hint, 0);
        assert_eq!(status.lag(), None);
    });
}

#[test]
fn a_follower_that_gets_no_entries_lags_after_two_election_timeouts() {
    with_follower(|mut follower, _| {
        let heartbeat = Message { commit: 3, reject_hint: 4, ..message(Heartbeat) };
        follower.step_with([heartbeat.clone()]);
        let ReadGate::Wait(waiter) = follower.stepper.reads.read_index() else { panic!("it follows") };
        let (sender, read) = channel();
        waiter.then(move |index| sender.send(index).unwrap());
        let ticks = (0..100).position(|_| {
            tick_with(&mut follower, [heartbeat.clone()]);
            follower.stepper.status.lag() == Some(Lag::Slow)
        });
        assert_eq!((ticks, read.try_recv()), (Some(2 * ELECTION_TICKS), Ok(Err(RejectReason::NoLeader))));
        follower.step_with([append_of(4, 4, "put")]);
        follower.stepper.tick().unwrap();
        assert_eq!(follower.stepper.status.lag(), None);
    });
}

#[test]
fn a_leader_with_a_full_disk_transfers_to_a_follower_with_room_and_rejects_nothing() {
    with_leader(|mut leader, disk| {
        disk.configure(|disk| disk.full = true);
        let callers = Callers::new();
        let transferee = (5..200).find_map(|index| {
            propose(&leader, &callers, index, &[7; 10_000], SpaceEffect::Needs);
            let mut sent = leader.step_with([]);
            let ack = |from, reject_hint| Message { from, index, reject_hint, ..message(AppendResponse) };
            sent.extend(leader.step_with([ack(3, 0), ack(2, 1 << 20)]));
            receivers(&sent, TimeoutNow).pop()
        });
        assert_eq!(transferee, Some(3));
        assert!(responses(&callers).iter().all(|(_, response)| matches!(response, Response::Applied(_))));
    });
}

#[test]
fn a_leader_with_full_memory_transfers_after_an_election_timeout() {
    with_leader(|mut leader, _| {
        leader.stepper.state().is_memory_full = true;
        let ticks = (0..100)
            .position(|_| !receivers(&tick_with(&mut leader, rooms([None; 2])), TimeoutNow).is_empty());
        assert_eq!(ticks, Some(ELECTION_TICKS - 1));
    });
}

#[test]
fn a_leader_accepts_only_what_a_quorum_has_room_for_and_tells_the_proposer() {
    with_leader(|mut leader, _| {
        let status = leader.stepper.status.clone();
        let callers = Callers::new();
        leader.step_with(rooms([Some(0), Some(3000)]));
        propose(&leader, &callers, 1, &[7; 4000], SpaceEffect::Needs);
        leader.step_with([]);
        assert_eq!(responses(&callers), [(1, Response::Rejected(RejectReason::NoSpace))]);
        propose(&leader, &callers, 2, &[7; 1000], SpaceEffect::Needs);
        leader.step_with([]);
        propose(&leader, &callers, 3, &[7; 4000], SpaceEffect::Frees);
        leader.step_with([]);
        assert_eq!(status.last_index(), 6);

        with_follower(|mut follower, _| {
            let swap = |message| Message { from: 2, to: 1, ..message };
            propose(&follower, &callers, 4, &[7; 1000], SpaceEffect::Needs);
            let rejections = leader.step_with(follower.step_with([]).into_iter().map(swap));
            follower.step_with(rejections.into_iter().map(swap));
            assert_eq!(responses(&callers), [(4, Response::Rejected(RejectReason::NoSpace))]);
            follower.step_with(
                tick_with(&mut leader, []).into_iter().map(|it| swap(Message { commit: 0, ..it })),
            );
            assert!(status.is_out_of_space() && follower.stepper.status.is_out_of_space());
        });

        leader.step_with(rooms([Some(0), None]));
        leader.stepper.tick().unwrap();
        assert!(!status.is_out_of_space());
    });
}

#[test]
fn a_proposal_waits_two_election_timeouts_for_the_space_that_an_earlier_one_frees() {
    for (room, expected) in [
        (None, Response::Applied(Position { index: 6, term: 2 })),
        (Some(0), Response::Rejected(RejectReason::NoSpace)),
    ] {
        with_leader(|mut leader, _| {
            let callers = Callers::new();
            tick_with(&mut leader, rooms([Some(0); 2]));
            propose(&leader, &Callers::new(), 1, b"compaction", SpaceEffect::Frees);
            leader.step_with([]);
            leader.step_with([Message { index: 5, reject_hint: 1, ..message(AppendResponse) }]);
            propose(&leader, &callers, 2, b"put", SpaceEffect::Needs);
            (2..2 * ELECTION_TICKS).for_each(|_| _ = tick_with(&mut leader, rooms([Some(0); 2])));
            tick_with(&mut leader, rooms([room, Some(0)]));
            assert_eq!(responses(&callers), []);
            leader.stepper.tick().unwrap();
            let index = leader.stepper.status.last_index();
            leader.step_with([Message { index, ..message(AppendResponse) }]);
            assert_eq!(responses(&callers), [(2, expected)]);
        });
    }
}

#[test]
fn a_leader_steps_down_if_no_quorum_can_store_its_uncommitted_entries() {
    for (third, expected) in [(None, vec![]), (Some(0), vec![3])] {
        with_leader(|mut leader, _| {
            leader.step_with([proposal("committed"), proposal("uncommitted")]);
            leader.step_with([Message { from: 3, index: 5, ..message(AppendResponse) }]);
            let sent: Vec<_> =
                (0..=ELECTION_TICKS).flat_map(|_| tick_with(&mut leader, rooms([Some(0), third]))).collect();
            assert_eq!(leader.stepper.status.is_leader(), expected.is_empty());
            assert_eq!(receivers(&sent, TimeoutNow), expected);
        });
    }
}

/// A new leader that knows of a full disk waits for its followers' progress before it appends.
#[test]
fn a_leader_forgets_the_full_disk_of_a_removed_member() {
    for (kind, appended) in [(MembershipKind::Update, 0), (MembershipKind::Remove, 1)] {
        with_leader(|mut leader, _| {
            let status = leader.stepper.status.clone();
            let callers = Callers::new();
            leader.step_with(rooms([None, Some(0)]));
            leader.stepper.proposer.propose_membership(support::change(kind, 3), callers.ticket(0)).unwrap();
            leader.step_with([]);
            leader.step_with([Message { index: 5, ..message(AppendResponse) }]);
            leader.step_with([Message { term: 3, ..message(TimeoutNow) }]);
            leader.step_with([Message { term: 4, ..message(VoteResponse) }]);
            assert_eq!((status.is_leader(), status.applied(), status.last_index()), (true, 5, 6));
            propose(&leader, &callers, 1, b"put", SpaceEffect::Needs);
            leader.step_with([]);
            assert_eq!(status.last_index(), 6 + appended, "{kind:?}");
        });
    }
}

#[test]
fn the_only_voter_neither_lags_nor_has_a_successor_while_its_write_is_blocked() {
    for (kind, successor, lag) in
        [(MembershipKind::AddLearner, None, None), (MembershipKind::AddVoter, Some(2), Some(Lag::DiskFull))]
    {
        let dir = tempfile::tempdir().unwrap();
        let is_full = Arc::new(AtomicBool::new(false));
        let fails = Arc::clone(&is_full);
        let io = Hooked::new(move |operation| match operation {
            Operation::WriteDurable if fails.load(Ordering::SeqCst) => {
                Err(std::io::Error::from_raw_os_error(ENOSPC))
            }
            _ => Ok(()),
        });
        let mut config = config(dir.path());
        config.bootstrap = Bootstrap::New(vec![InitialMember { id: 1, context: Bytes::new() }]);
        let mut leader = Member::open(&config, Arc::new(io), Recorder::default());
        let status = leader.stepper.status.clone();
        let callers = Callers::new();
        leader.stepper.proposer.propose_membership(support::change(kind, 2), callers.ticket(0)).unwrap();
        leader.step_with([]);
        let (_, Position { index, term }) = callers.applied();
        tick_with(&mut leader, [Message { index, term, ..message(AppendResponse) }]);
        leader.stepper.tick().unwrap();
        assert_eq!((status.matched(2), status.successor()), (Some(index), successor));

        is_full.store(true, Ordering::SeqCst);
        propose(&leader, &callers, 1, b"put", SpaceEffect::Needs);
        (0..3 * ELECTION_TICKS).for_each(|_| _ = leader.stepper.tick().unwrap());
        assert_eq!((status.lag(), status.applied()), (lag, index));
        if lag.is_none() {
            is_full.store(false, Ordering::SeqCst);
            tick_with(&mut leader, []);
            assert_eq!(responses(&callers), [(1, Response::Applied(Position { index: index + 1, term }))]);
        }
    }
}

#[test]
fn canceled_proposals_are_not_forwarded() {
    let dir = tempfile::tempdir().unwrap();
    let mut member = Member::start(&config(dir.path()));
    let callers = Callers::new();
    let proposer = member.stepper.proposer.clone();
    // Callers 1 to 3 wait for a leader in the driver. The others are still queued, in several batches.
    for caller in 1..=6 {
        propose(&member, &callers, caller, &[caller as u8; 10_000], SpaceEffect::Needs);
        if caller == 3 {
            proposer
                .propose_membership(support::change(MembershipKind::Remove, 3), callers.ticket(7))
                .unwrap();
            member.step_with([]);
            proposer.cancel(1);
            member.step_with([]);
            member.stepper.tick().unwrap();
        }
    }
    [3, 6, 7].into_iter().for_each(|caller| proposer.cancel(caller));
    let sent = member.step_with([message(Heartbeat)]);
    let forwarded =
        sent.iter().filter(|message| message.kind == Propose).flat_map(|message| &message.entries);
    assert_eq!(forwarded.map(|entry| entry.data[0]).collect::<Vec<_>>(), [2, 4, 5]);
    let rejected = [1, 7, 3, 6].map(|caller| (caller, Response::Rejected(RejectReason::NoLeader)));
    assert_eq!(responses(&callers), rejected);
}

#[test]
fn a_leader_transfers_before_its_removal_unless_that_fails() {
    for transfer_succeeds in [true, false] {
        with_leader(|mut leader, _| {
            let ticket = Callers::new().ticket(0);
            leader
                .stepper
                .proposer
                .propose_membership(support::change(MembershipKind::Remove, 1), ticket)
                .unwrap();
            let sent = leader.step_with([]);
            assert_eq!((receivers(&sent, TimeoutNow).len(), receivers(&sent, Append).len()), (1, 0));
            if transfer_succeeds {
                assert_eq!(
                    receivers(&leader.step_with([Message { term: 3, ..message(Heartbeat) }]), Propose),
                    [2]
                );
            } else {
                (0..ELECTION_TICKS).for_each(|_| _ = tick_with(&mut leader, rooms([None; 2])));
                assert_eq!(leader.stepper.status.last_index(), 5);
            }
        });
    }
}

#[test]
fn a_removed_member_rejects_waiting_and_new_callers() {
    with_follower(|mut follower, _| {
        let callers = Callers::new();
        propose(&follower, &callers, 1, b"before", SpaceEffect::Needs);
        follower.step_with([]);
        follower.stepper.proposer.report_removal();
        follower.step_with([]);
        propose(&follower, &callers, 2, b"after", SpaceEffect::Needs);
        assert_eq!(follower.step_with([]), []);
        assert_eq!(
            responses(&callers),
            [1, 2].map(|caller| (caller, Response::Rejected(RejectReason::Stopped)))
        );
    });
}

#[test]
fn a_leader_holds_proposals_while_too_much_is_uncommitted() {
    let dir = tempfile::tempdir().unwrap();
    let callers = Callers::new();
    let mut config = peers::config(dir.path());
    config.wal.segment_bytes = 16 << 20;
    config.limits.proposal_bytes = 2 << 20;
    config.limits.pending_bytes = 2 << 20;
    let mut leader = Member::open(&config, Arc::new(Disk::default()), Recorder::default());
    leader.win_election();
    let status = leader.stepper.status.clone();
    let data = Bytes::from(vec![7; 1 << 20]);
    let mut forward = |step: u64| {
        let before = status.last_index();
        leader.step_with([proposal(data.clone())]);
        leader.stepper.advance_clock(std::time::Duration::from_millis(10 * step));
        leader.step_with([]);
        status.last_index() > before
    };
    assert!((1..100).find(|step| !forward(*step)) > Some(32));
    propose(&leader, &callers, 1, &data, SpaceEffect::Needs);
    leader.stepper.advance_clock(std::time::Duration::from_secs(1));
    leader.step_with([]);
    assert_eq!(responses(&callers), []);
    for _ in 0..3 {
        leader.step_with([Message { index: status.last_index(), ..message(AppendResponse) }]);
    }
    assert!(matches!(responses(&callers)[..], [(1, Response::Applied(_))]));
}
