//! One member of three, stepped by hand. The test plays its peers.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use bytes::Bytes;
use harness::fake_disk::Hooked;
use replication::MessageKind::{
    Append, AppendResponse, Heartbeat, HeartbeatResponse, Propose, ReadRequest, ReadResponse, TimeoutNow,
    Vote, VoteResponse,
};
use replication::{
    Bootstrap, Config, Entry, EntryKind, InitialMember, Membership, MembershipKind, Message, MessageKind,
    Position, ReadGate, Snapshot,
};

use crate::member::Member;
use crate::support::{self, Callers, Recorder};

pub(crate) fn config(dir: &Path) -> Config {
    let mut config = support::config(dir, 1);
    config.identity.member_id = 1;
    config.bootstrap =
        Bootstrap::New((1..=3).map(|id| InitialMember { id, context: Bytes::new() }).collect());
    config.wal.upkeep = wal::Maintenance::Inline;
    config.limits.catch_up_entries = 5;
    config
}

/// From member 2, in term 2.
pub(crate) fn message(kind: MessageKind) -> Message {
    Message { from: 2, to: 1, term: 2, ..Message::empty(kind) }
}

pub(crate) fn entry(index: u64, term: u64, data: impl Into<Bytes>) -> Vec<Entry> {
    vec![Entry { index, term, kind: EntryKind::Proposal, data: data.into() }]
}

pub(crate) fn proposal(data: impl Into<Bytes>) -> Message {
    Message { term: 0, entries: entry(0, 0, data), ..message(Propose) }
}

/// An append of the entry at `index`, which is at least 4.
pub(crate) fn append(index: u64) -> Message {
    let log_term = if index == 4 { 1 } else { 2 };
    Message { index: index - 1, log_term, entries: entry(index, 2, "put"), ..message(Append) }
}

fn kinds_and_indexes(messages: &[Message]) -> Vec<(MessageKind, u64)> {
    messages.iter().map(|message| (message.kind, message.index)).collect()
}

impl Member {
    fn leader(config: &Config) -> Member {
        let mut member = Member::start(config);
        member.win_election();
        member
    }

    /// Becomes the leader of term 2. Both peers acknowledge index 4.
    pub(crate) fn win_election(&mut self) {
        self.step_with([Message { term: 1, ..message(TimeoutNow) }]);
        self.step_with([message(VoteResponse)]);
        self.step_with([2, 3].map(|from| Message { from, index: 4, ..message(AppendResponse) }));
    }
}

#[test]
fn messages_that_arrive_together_share_one_write_and_one_response() {
    let dir = tempfile::tempdir().unwrap();
    let mut follower = Member::start(&config(&dir.path().join("follower")));
    assert_eq!(kinds_and_indexes(&follower.step_with((4..104).map(append))), [(AppendResponse, 103)]);
    follower.stepper.tick().unwrap();
    assert_eq!(
        follower.stepper.status.wal().unwrap().batches,
        2,
        "one write for the bootstrap, one for these"
    );

    let mut leader = Member::leader(&config(&dir.path().join("leader")));
    let sent = leader.step_with((0..100).map(|_| proposal("put")));
    assert_eq!(sent.iter().map(|message| message.entries.len()).collect::<Vec<_>>(), [100, 100]);
}

#[test]
fn a_late_leader_transfer_is_not_forwarded_to_the_new_leader() {
    let dir = tempfile::tempdir().unwrap();
    let mut old_leader = Member::leader(&config(dir.path()));
    old_leader.stepper.proposer.transfer_leader(3);
    let sent = old_leader.step_with([Message { term: 3, ..message(Heartbeat) }]);
    assert_eq!(kinds_and_indexes(&sent), [(HeartbeatResponse, 0)]);
}

#[test]
fn the_inbox_is_bounded() {
    let dir = tempfile::tempdir().unwrap();
    let member = Member::start(&config(dir.path()));
    assert_eq!(member.stepper.peers.deliver(vec![proposal(vec![7; 1 << 20]); 100]), 36);
}

#[test]
fn a_follower_that_lags_gets_a_bounded_amount_and_then_the_rest() {
    let dir = tempfile::tempdir().unwrap();
    let mut leader = Member::leader(&config(dir.path()));
    let large = proposal(vec![7; 1 << 20]);
    let to_third =
        |sent: Vec<Message>| sent.iter().filter(|it| it.to == 3).map(|it| it.entries.len()).sum::<usize>();
    let mut sent = 0;
    for index in 5..35 {
        sent += to_third(leader.step_with([large.clone()]));
        sent += to_third(leader.step_with([Message { index, ..message(AppendResponse) }]));
    }
    assert_eq!((leader.stepper.status.applied(), sent), (34, 16));
    assert_eq!((leader.stepper.status.matched(3), leader.stepper.status.successor()), (Some(4), Some(2)));
    assert_eq!(to_third(leader.step_with([Message { from: 3, index: 20, ..message(AppendResponse) }])), 14);
}

#[test]
fn a_follower_with_full_memory_follows_but_accepts_no_entries() {
    let dir = tempfile::tempdir().unwrap();
    let mut member = Member::start(&config(dir.path()));
    member.stepper.state().is_memory_full = true;
    assert_eq!(kinds_and_indexes(&member.step_with([append(4)])), [(AppendResponse, 3)]);
    assert_eq!(member.stepper.status.leader(), 2);
    member.stepper.state().is_memory_full = false;
    assert_eq!(kinds_and_indexes(&member.step_with([append(4)])), [(AppendResponse, 4)]);
}

#[test]
fn a_follower_that_catches_up_lets_entries_wait_for_memory_for_a_while() {
    let dir = tempfile::tempdir().unwrap();
    let mut member = Member::start(&config(dir.path()));
    let large = |index| Message { commit: 99, entries: entry(index, 2, vec![7; 20_000]), ..append(index) };
    member.stepper.state().is_memory_full = true;
    assert_eq!(kinds_and_indexes(&member.step_with([large(4), large(5)])), []);
    member.stepper.state().is_memory_full = false;
    member.run_ticks(1).unwrap();
    assert_eq!(member.stepper.status.applied(), 5);

    member.stepper.state().is_memory_full = true;
    member.step_with([large(6)]);
    let dropped_after = (0..100).position(|_| {
        member.run_ticks(1).unwrap();
        let mut sent: Vec<_> = member.sent.try_iter().collect();
        sent.extend(member.step_with([message(Heartbeat)]));
        sent.iter().any(|sent| sent.kind == AppendResponse)
    });
    assert_eq!((dropped_after, member.stepper.status.applied()), (Some(29), 5));
}

/// Such a tail remains if the disk loses the writes that replaced it.
#[test]
fn a_heartbeat_commits_no_tail_of_an_earlier_leader() {
    let dir = tempfile::tempdir().unwrap();
    let mut member = Member::start(&config(dir.path()));
    member.step_with((4..10).map(append));
    member.step_with([Message { from: 3, term: 3, commit: 6, ..message(Heartbeat) }]);
    assert_eq!(member.stepper.status.commit(), 3);
    member.step_with([Message { from: 3, term: 3, commit: 10, ..message(Heartbeat) }]);
    assert!(member.stepper.status.is_recovering());
}

/// etcd's followers retry with the same context.
#[test]
fn each_read_index_request_of_a_follower_needs_its_own_confirmation() {
    let dir = tempfile::tempdir().unwrap();
    let mut leader = Member::leader(&config(dir.path()));
    let request = Message { kind: ReadRequest, ..proposal("12345678") };
    let confirmation = Message {
        context: leader.step_with([request.clone()]).remove(0).context,
        ..message(HeartbeatResponse)
    };
    let response =
        Message { from: 1, to: 2, index: 4, entries: request.entries.clone(), ..message(ReadResponse) };
    assert_eq!(leader.step_with([confirmation.clone()]), [response]);
    leader.step_with([request]);
    assert_eq!(leader.step_with([confirmation]), []);
}

#[test]
fn a_crash_during_snapshot_installation_leaves_the_old_or_the_new_state() {
    // One position is inside a tail that the snapshot replaces, and one is beyond the log.
    for at in [5, 50].map(|index| Position { index, term: 3 }) {
        let steps = (0..100).position(|operations| installs_within(operations, at));
        assert!(steps > Some(5), "{steps:?}");
    }
}

fn installs_within(operations: i64, at: Position) -> bool {
    let dir = tempfile::tempdir().unwrap();
    let left = Arc::new(AtomicI64::new(i64::MAX));
    let mut config = config(dir.path());
    let counted = Arc::clone(&left);
    config.wal.segment_bytes = 64 << 10;
    config.limits.proposal_bytes = 1000;
    config.limits.batch_bytes = 1000;
    let io = Hooked::new(move |_| match counted.fetch_sub(1, Ordering::Relaxed) {
        1.. => Ok(()),
        _ => Err(std::io::Error::other("no power")),
    });
    let mut member = Member::open(&config, Arc::new(io), Recorder::default());
    member.step_with((4..10).map(append));
    let conf_state = member.stepper.state().conf_state.clone();
    member.stepper.peers.snapshot_received(
        3,
        3,
        Snapshot { at, conf_state: conf_state.clone(), state: Vec::new() },
    );
    left.store(operations, Ordering::Relaxed);
    let is_done = member.stepper.step().is_ok();
    assert_eq!(member.sent.try_recv().ok().map(|response| response.index), is_done.then_some(at.index));
    let stored = member.stepper.state().at;
    drop(member);
    for _ in 0..2 {
        let status =
            Member::open(&config, support::io(), Recorder::from(stored, conf_state.clone())).stepper.status;
        assert_eq!((status.last_index(), status.term()), if stored == at { (at.index, 3) } else { (9, 2) });
    }
    is_done
}

#[test]
fn a_recovering_member_trusts_only_a_leader_elected_without_it() {
    let dir = tempfile::tempdir().unwrap();
    drop(Member::start(&Config { bootstrap: Bootstrap::Recover, ..config(dir.path()) }));
    let mut member = Member::start(&config(dir.path()));
    let vote = Message { term: 900, log_term: 899, context: "CampaignTransfer".into(), ..message(Vote) };
    let mut requests =
        member.step_with([vote.clone(), append(4), Message { commit: 7, ..message(Heartbeat) }]);
    assert_eq!(kinds_and_indexes(&requests), [(ReadRequest, 0)]);
    let fence = member.step_with([Message { entries: requests.remove(0).entries, ..message(ReadResponse) }]);
    assert_eq!(kinds_and_indexes(&fence), [(TimeoutNow, 0)]);

    let term = fence[0].term + 1;
    let conf_state = Membership { voters: vec![1, 2, 3], learners: Vec::new() }.encode();
    let snapshot = Snapshot { at: Position { index: 7, term: 2 }, conf_state, state: Vec::new() };
    member.stepper.peers.snapshot_received(2, term, snapshot);
    assert_eq!(kinds_and_indexes(&member.step_with([vote.clone()])), [(AppendResponse, 7)]);
    assert!(member.stepper.status.is_recovering());
    member.step_with([Message { term, commit: 8, entries: entry(8, term, ""), ..append(8) }]);
    assert_eq!(kinds_and_indexes(&member.step_with([vote])), [(VoteResponse, 0)]);
}

/// The leader may have acknowledged them.
#[test]
fn a_forced_cluster_keeps_entries_not_known_to_be_committed() {
    let dir = tempfile::tempdir().unwrap();
    Member::start(&config(dir.path())).step_with((4..10).map(append));
    for _ in 0..2 {
        let mut member =
            Member::start(&Config { force_new_cluster: Some(Bytes::new()), ..config(dir.path()) });
        assert!(member.stepper.status.is_leader());
        let state = member.stepper.state();
        assert_eq!(Membership::decode(&state.conf_state).unwrap().members(), [1]);
        assert_eq!(state.journal.lock().unwrap().applied.len(), 6);
    }
}

/// The member just removed may have served entries that follow its removal.
#[test]
fn the_last_member_skips_read_index_only_after_applying_all_committed_entries() {
    let dir = tempfile::tempdir().unwrap();
    let mut config = config(dir.path());
    // One entry per batch.
    config.limits.committed_bytes_per_turn = 1;
    let mut leader = Member::leader(&config);
    let callers = Callers::new();
    let ticket = || callers.ticket(0);
    let removal = |id| support::change(MembershipKind::Remove, id);
    leader.stepper.proposer.propose_membership(removal(3), ticket()).unwrap();
    leader.step_with([]);
    leader.step_with([Message { index: 5, ..message(AppendResponse) }]);
    leader.stepper.proposer.propose_membership(removal(2), ticket()).unwrap();
    leader.step_with([]);
    leader.stepper.proposer.propose(Bytes::from("put"), ticket(), replication::SpaceEffect::Needs).unwrap();
    leader.step_with([]);
    assert_eq!(leader.stepper.peers.deliver(vec![Message { index: 7, ..message(AppendResponse) }]), 0);
    for expected in [(6, false), (7, true)] {
        leader.stepper.step().unwrap();
        let at_once = matches!(leader.stepper.reads.read_index(), ReadGate::Now);
        assert_eq!((leader.stepper.status.applied(), at_once), expected);
    }
}
