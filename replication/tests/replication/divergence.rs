//! A follower whose committed entries are not its leader's. The messages without an extension are those of an etcd leader.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use harness::fake_disk::{Disk, Fault};
use replication::MessageKind::{Append, Heartbeat, ReadRequest, ReadResponse};
use replication::{
    Config, Error, LogOpener, Membership, Message, NoPeers, Position, ReadGate, Snapshot, Stepper,
};

use crate::member::Member;
use crate::peers::{append, config, entry, message};
use crate::support::{self, Recorder};

/// It has restarted with the committed entries 4 to 8 of term 2.
fn follower(dir: &Path) -> Member {
    let mut member = Member::start(&config(dir));
    member.step_with((4..9).map(append));
    member.step_with([Message { commit: 8, ..append(9) }]);
    drop(member);
    Member::start(&config(dir))
}

/// The index of the difference, if the member stops. It must not have responded then.
fn difference(member: &mut Member, messages: Vec<Message>) -> Option<u64> {
    member.stepper.peers.deliver(messages);
    let error = member.run_until_idle().err()?;
    assert_eq!(member.sent.try_iter().count(), 0);
    let Error::Diverged { leader: 2, index } = error else { panic!("{error}") };
    Some(index)
}

fn append_after_5(term: u64, entry_term: u64, data: &'static str) -> Message {
    Message { term, index: 5, log_term: 2, entries: entry(6, entry_term, data), ..message(Append) }
}

#[test]
fn a_follower_stops_at_an_entry_that_contradicts_its_own() {
    for (message, expected) in [
        (append_after_5(3, 2, "put"), None),
        (append_after_5(3, 3, ""), Some(6)),
        (append_after_5(2, 2, "another put"), Some(6)),
        (Message { term: 3, index: 8, log_term: 3, ..message(Append) }, Some(8)),
        (Message { term: 3, index: 20, log_term: 1, ..message(Append) }, Some(20)),
        // Entry 9 is not committed.
        (Message { term: 3, index: 9, log_term: 3, ..message(Append) }, None),
        (Message { index: 9, log_term: 2, reject_hint: 77, ..message(Append) }, Some(9)),
        // A deposed leader, before and after it has committed that entry.
        (Message { term: 1, index: 5, log_term: 1, commit: 3, ..message(Append) }, None),
        (Message { term: 1, index: 5, log_term: 1, commit: 5, ..message(Append) }, Some(5)),
        (Message { term: 3, index: 9, ..message(Heartbeat) }, None),
        (Message { term: 3, index: 8, ..message(Heartbeat) }, Some(8)),
        (Message { index: 4, reject_hint: 7, log_term: 77, ..message(Heartbeat) }, Some(7)),
        // It is malformed.
        (append_after_5(3, 4, ""), None),
    ] {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(difference(&mut follower(dir.path()), vec![message.clone()]), expected, "{message:?}");
    }
}

#[test]
fn an_old_leader_cannot_stop_a_member_that_has_yet_to_apply_its_forcing() {
    let dir = tempfile::tempdir().unwrap();
    drop(follower(dir.path()));
    let config = Config {
        force_new_cluster: Some(Bytes::new()),
        revision_after_forcing: Some(1 << 50),
        ..config(dir.path())
    };
    let mut state = Recorder::default();
    let log = LogOpener::begin(&config, support::io(), state.at).unwrap().replay(&mut state).unwrap();
    let mut stepper = Stepper::new(&config, log, state, Box::new(NoPeers)).unwrap();
    // Forcing has committed entry 9 of term 2, which this leader has replaced.
    stepper.peers.deliver(vec![Message { term: 4, index: 9, log_term: 4, ..message(Append) }]);
    while stepper.step().unwrap() {}
    assert_ne!(stepper.status.leader(), 2);
}

#[test]
fn a_follower_stops_at_a_read_index_below_its_commit_index() {
    for (index, expected) in [(8, None), (7, Some(8))] {
        let dir = tempfile::tempdir().unwrap();
        let mut member = follower(dir.path());
        // A response to an earlier run.
        member.step_with([
            message(Heartbeat),
            Message { entries: entry(0, 0, "old"), ..message(ReadResponse) },
        ]);
        let ReadGate::Wait(read) = member.stepper.reads.read_index() else { panic!("it is a follower") };
        read.then(|_| {});
        let entries = member.step_with([]).remove(0).entries;
        assert_eq!(
            difference(&mut member, vec![Message { index, entries, ..message(ReadResponse) }]),
            expected
        );
    }
}

#[test]
fn a_read_index_is_compared_with_what_was_committed_before_its_request() {
    for (is_committed_first, expected) in [(true, Some(9)), (false, None)] {
        let dir = tempfile::tempdir().unwrap();
        let mut member = follower(dir.path());
        let commit = || Message { commit: 9, ..append(10) };
        member.step_with([if is_committed_first { commit() } else { message(Heartbeat) }]);
        let ReadGate::Wait(read) = member.stepper.reads.read_index() else { panic!("it is a follower") };
        read.then(|_| {});
        let request = member.step_with([]).into_iter().find(|sent| sent.kind == ReadRequest).unwrap();
        member.step_with([commit()]);
        let response = Message { index: 8, entries: request.entries, ..message(ReadResponse) };
        assert_eq!(difference(&mut member, vec![response]), expected);
    }
}

#[test]
fn other_keys_stop_a_follower_only_in_a_valid_snapshot_of_a_current_leader() {
    let members = |voters: &[u64]| Membership { voters: voters.to_vec(), learners: Vec::new() }.encode();
    for (from, term, at_term, conf_state, expected) in [
        (2, 2, 2, members(&[1, 2, 3]), None),
        (2, 3, 4, members(&[1, 2, 3]), None),
        (0, 3, 3, members(&[1, 2, 3]), None),
        (2, 3, 3, members(&[2, 3]), None),
        (2, 3, 3, members(&[1, 2, 3]), Some(8)),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let mut member = follower(dir.path());
        member.step_with([Message { term: 3, ..message(Heartbeat) }]);
        let snapshot = Snapshot { at: Position { index: 20, term: at_term }, conf_state, state: Vec::new() };
        member.stepper.peers.snapshot_diverged(from, term, snapshot, 8);
        assert_eq!(difference(&mut member, Vec::new()), expected, "{from} {term} {at_term}");
    }
}

#[test]
fn a_follower_that_stopped_at_a_snapshot_starts_only_as_a_forced_cluster() {
    let dir = tempfile::tempdir().unwrap();
    let mut member = follower(dir.path());
    let at = Position { index: 7, term: 3 };
    let conf_state = member.stepper.state().conf_state.clone();
    member.stepper.peers.snapshot_received(2, 3, Snapshot { at, conf_state, state: Vec::new() });
    assert_eq!(difference(&mut member, Vec::new()), Some(7));
    drop(member);

    let refused = Member::try_open(&config(dir.path()), support::io(), Recorder::default()).err();
    assert!(matches!(refused, Some(Error::MarkedDiverged { marker }) if marker.exists()));
    drop(Member::start(&Config { force_new_cluster: Some(Bytes::new()), ..config(dir.path()) }));
    assert_eq!(Member::start(&config(dir.path())).proposals().len(), 6);
}

/// The leader of term 5 has committed an entry of term 3, in whose place the leader of term 4 still has its own.
#[test]
fn after_a_crash_in_an_installation_a_deposed_leader_causes_no_divergence() {
    let dir = tempfile::tempdir().unwrap();
    let Config { identity, bootstrap, .. } = config(dir.path());
    let config = Config { identity, bootstrap, ..support::fake_disk_config(1) };
    let at = Position { index: 20, term: 3 };
    let mut crashes_with_new_state = 0;
    for operation in 0.. {
        let disk = Disk::default();
        let mut member = Member::open(&config, Arc::new(disk.clone()), Recorder::default());
        member.step_with([append(4)]);
        let conf_state = member.stepper.state().conf_state.clone();
        let snapshot = Snapshot { at, conf_state: conf_state.clone(), state: Vec::new() };
        member.stepper.peers.snapshot_received(2, 5, snapshot);
        disk.stop_at(operation, Fault::Eio);
        let has_crashed = member.run_until_idle().is_err();
        if member.stepper.state().at == at {
            let io = Arc::new(Disk::new(disk.durable_image()));
            let mut member = Member::open(&config, io, Recorder::from(at, conf_state));
            let deposed = Message { from: 3, term: 4, index: 20, log_term: 4, commit: 4, ..message(Append) };
            assert_eq!(difference(&mut member, vec![deposed]), None, "operation {operation}");
            assert_eq!(member.stepper.status.term(), 5, "operation {operation}");
            crashes_with_new_state += u32::from(has_crashed);
        }
        if !has_crashed {
            break;
        }
    }
    assert!(crashes_with_new_state > 0);
}
