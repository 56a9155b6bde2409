//! One member of three, turn by turn; the test plays its peers.

#![allow(clippy::unwrap_used, reason = "a test that fails says so by panicking")]

#[path = "../../wal/tests/support/hooked.rs"]
mod hooked;
mod support;

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};

use bytes::Bytes;
use hooked::Hooked;
use replication::MessageKind::{
    Append, AppendResponse, Heartbeat, HeartbeatResponse, Propose, ReadRequest, ReadResponse, TimeoutNow,
    Vote, VoteResponse,
};
use replication::{
    Bootstrap, Config, Entry, EntryKind, InitialMember, Membership, MembershipChange, MembershipKind,
    Message, MessageKind, Opening, Position, ReadGate, Snapshot, Stepper, Transport,
};
use support::{Recorder, State};

struct Wire(Sender<Message>);

impl Transport<State> for Wire {
    fn send(&mut self, messages: Vec<Message>) {
        messages.into_iter().for_each(|message| self.0.send(message).unwrap());
    }

    fn send_snapshot(&mut self, to: u64, _: u64, _: Snapshot<State>) {
        panic!("the entries that {to} lacks are kept");
    }

    fn members(&mut self, _: &[u64]) {}
}

struct Member {
    stepper: Stepper<Recorder>,
    sent: Receiver<Message>,
}

fn config(dir: &Path) -> Config {
    let mut config = support::config(dir, 1);
    config.identity.member_id = 1;
    config.bootstrap =
        Bootstrap::New((1..=3).map(|id| InitialMember { id, context: Bytes::new() }).collect());
    (config.wal.upkeep, config.limits.catch_up_entries) = (wal::Upkeep::Inline, 5);
    config
}

/// From member 2, in term 2.
fn message(kind: MessageKind) -> Message {
    Message { from: 2, to: 1, term: 2, ..Message::empty(kind) }
}

fn entry(index: u64, term: u64, data: impl Into<Bytes>) -> Vec<Entry> {
    vec![Entry { index, term, kind: EntryKind::Proposal, data: data.into() }]
}

fn proposal(data: impl Into<Bytes>) -> Message {
    Message { term: 0, entries: entry(0, 0, data), ..message(Propose) }
}

/// Of the entry at an index from 4 on.
fn append(index: u64) -> Message {
    let log_term = if index == 4 { 1 } else { 2 };
    Message { index: index - 1, log_term, entries: entry(index, 2, "put"), ..message(Append) }
}

fn gist(messages: &[Message]) -> Vec<(MessageKind, u64)> {
    messages.iter().map(|message| (message.kind, message.index)).collect()
}

impl Member {
    fn over(config: &Config, io: Arc<dyn wal::Io>, mut state: Recorder) -> Member {
        let log = Opening::begin(config, io, state.at).unwrap().replay(&mut state).unwrap();
        let (wire, sent) = channel();
        let mut member =
            Member { stepper: Stepper::new(config, log, state, Box::new(Wire(wire))).unwrap(), sent };
        member.hears([]);
        member
    }

    fn start(config: &Config) -> Member {
        Member::over(config, support::io(), Recorder::default())
    }

    /// Of term 2, with everything up to index 4 acknowledged by both peers.
    fn leader(config: &Config) -> Member {
        let mut member = Member::start(config);
        member.hears([Message { term: 1, ..message(TimeoutNow) }]);
        member.hears([message(VoteResponse)]);
        member.hears([2, 3].map(|from| Message { from, index: 4, ..message(AppendResponse) }));
        member
    }

    /// What it sends then.
    fn hears(&mut self, messages: impl IntoIterator<Item = Message>) -> Vec<Message> {
        assert_eq!(self.stepper.peers.deliver(messages.into_iter().collect()), 0);
        while self.stepper.turn().unwrap() {}
        self.sent.try_iter().collect()
    }
}

#[test]
fn what_comes_together_is_written_and_answered_together() {
    let dir = tempfile::tempdir().unwrap();
    let mut follower = Member::start(&config(&dir.path().join("follower")));
    assert_eq!(gist(&follower.hears((4..104).map(append))), [(AppendResponse, 103)]);
    follower.stepper.tick().unwrap();
    assert_eq!(follower.stepper.status.wal().unwrap().batches, 2, "the members, and these");

    let mut leader = Member::leader(&config(&dir.path().join("leader")));
    let sent = leader.hears((0..100).map(|_| proposal("put")));
    assert_eq!(sent.iter().map(|message| message.entries.len()).collect::<Vec<_>>(), [100, 100]);
}

#[test]
fn a_hand_over_that_comes_too_late_leaves_the_new_leader_alone() {
    let dir = tempfile::tempdir().unwrap();
    let mut former = Member::leader(&config(dir.path()));
    former.stepper.proposer.transfer_leader(3);
    let sent = former.hears([Message { term: 3, ..message(Heartbeat) }]);
    assert_eq!(gist(&sent), [(HeartbeatResponse, 0)]);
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
    let (mut leader, large) = (Member::leader(&config(dir.path())), proposal(vec![7; 1 << 20]));
    let to_third =
        |sent: Vec<Message>| sent.iter().filter(|it| it.to == 3).map(|it| it.entries.len()).sum::<usize>();
    let mut sent = 0;
    for index in 5..35 {
        sent += to_third(leader.hears([large.clone()]));
        sent += to_third(leader.hears([Message { index, ..message(AppendResponse) }]));
    }
    assert_eq!((leader.stepper.status.applied(), sent), (34, 16));
    assert_eq!((leader.stepper.status.matched(3), leader.stepper.status.successor()), (Some(4), Some(2)));
    assert_eq!(to_third(leader.hears([Message { from: 3, index: 20, ..message(AppendResponse) }])), 14);
}

#[test]
fn a_follower_without_memory_follows_and_takes_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let mut member = Member::start(&config(dir.path()));
    member.stepper.state().is_full = true;
    assert_eq!(gist(&member.hears([append(4)])), [(AppendResponse, 3)]);
    assert_eq!(member.stepper.status.leader(), 2);
    member.stepper.state().is_full = false;
    assert_eq!(gist(&member.hears([append(4)])), [(AppendResponse, 4)]);
}

/// As after a disk has lost the writes that replaced them.
#[test]
fn a_heartbeat_commits_no_tail_of_an_earlier_leader() {
    let dir = tempfile::tempdir().unwrap();
    let mut member = Member::start(&config(dir.path()));
    member.hears((4..10).map(append));
    member.hears([Message { from: 3, term: 3, commit: 6, ..message(Heartbeat) }]);
    assert_eq!(member.stepper.status.commit(), 3);
    member.hears([Message { from: 3, term: 3, commit: 10, ..message(Heartbeat) }]);
    assert!(member.stepper.status.is_recovering());
}

/// etcd's followers ask again under the same context.
#[test]
fn each_question_of_a_follower_needs_a_confirmation_of_its_own() {
    let dir = tempfile::tempdir().unwrap();
    let mut leader = Member::leader(&config(dir.path()));
    let question = Message { kind: ReadRequest, ..proposal("12345678") };
    let confirmation =
        Message { context: leader.hears([question.clone()]).remove(0).context, ..message(HeartbeatResponse) };
    let answer =
        Message { from: 1, to: 2, index: 4, entries: question.entries.clone(), ..message(ReadResponse) };
    assert_eq!(leader.hears([confirmation.clone()]), [answer]);
    leader.hears([question]);
    assert_eq!(leader.hears([confirmation]), []);
}

#[test]
fn a_crash_at_any_step_of_an_installation_leaves_the_old_member_or_the_new_one() {
    // Within a tail that it replaces, and beyond the log.
    for at in [5, 50].map(|index| Position { index, term: 3 }) {
        let steps = (0..100).position(|operations| installs_within(operations, at));
        assert!(steps > Some(5), "{steps:?}");
    }
}

fn installs_within(operations: i64, at: Position) -> bool {
    let (dir, left) = (tempfile::tempdir().unwrap(), Arc::new(AtomicI64::new(i64::MAX)));
    let (mut config, counted) = (config(dir.path()), Arc::clone(&left));
    (config.wal.segment_bytes, config.limits.proposal_bytes, config.limits.batch_bytes) =
        (64 << 10, 1000, 1000);
    let io = Hooked::new(move |_| match counted.fetch_sub(1, Ordering::Relaxed) {
        1.. => Ok(()),
        _ => Err(std::io::Error::other("no power")),
    });
    let mut member = Member::over(&config, Arc::new(io), Recorder::default());
    member.hears((4..10).map(append));
    let conf_state = member.stepper.state().conf_state.clone();
    member.stepper.peers.snapshot_received(
        3,
        3,
        Snapshot { at, conf_state: conf_state.clone(), state: Vec::new() },
    );
    left.store(operations, Ordering::Relaxed);
    let is_done = member.stepper.turn().is_ok();
    assert_eq!(member.sent.try_recv().ok().map(|answer| answer.index), is_done.then_some(at.index));
    let stored = member.stepper.state().at;
    drop(member);
    for _ in 0..2 {
        let status =
            Member::over(&config, support::io(), Recorder::from(stored, conf_state.clone())).stepper.status;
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
    let mut asked = member.hears([vote.clone(), append(4), Message { commit: 7, ..message(Heartbeat) }]);
    assert_eq!(gist(&asked), [(ReadRequest, 0)]);
    let fence = member.hears([Message { entries: asked.remove(0).entries, ..message(ReadResponse) }]);
    assert_eq!(gist(&fence), [(TimeoutNow, 0)]);

    let (term, conf_state) =
        (fence[0].term + 1, Membership { voters: vec![1, 2, 3], learners: Vec::new() }.encode());
    let snapshot = Snapshot { at: Position { index: 7, term: 2 }, conf_state, state: Vec::new() };
    member.stepper.peers.snapshot_received(2, term, snapshot);
    assert_eq!(gist(&member.hears([vote.clone()])), [(AppendResponse, 7)]);
    assert!(member.stepper.status.is_recovering());
    member.hears([Message { term, commit: 8, entries: entry(8, term, ""), ..append(8) }]);
    assert_eq!(gist(&member.hears([vote])), [(VoteResponse, 0)]);
}

/// The leader may have acknowledged them.
#[test]
fn a_forced_cluster_keeps_entries_not_known_to_be_committed() {
    let dir = tempfile::tempdir().unwrap();
    Member::start(&config(dir.path())).hears((4..10).map(append));
    for _ in 0..2 {
        let mut member =
            Member::start(&Config { force_new_cluster: Some(Bytes::new()), ..config(dir.path()) });
        assert!(member.stepper.status.is_leader());
        let state = member.stepper.state();
        assert_eq!(Membership::decode(&state.conf_state).unwrap().members(), [1]);
        assert_eq!(state.journal.lock().unwrap().applied.len(), 6);
    }
}

/// The last other member may have shown entries that come after its removal.
#[test]
fn a_member_left_alone_reads_at_once_only_when_it_has_applied_all() {
    let dir = tempfile::tempdir().unwrap();
    let mut config = config(dir.path());
    // One entry a turn.
    config.limits.committed_bytes_per_turn = 1;
    let mut leader = Member::leader(&config);
    let (answer, _answers) = channel();
    let ticket = || support::Ticket { caller: 0, answer: answer.clone() };
    let removal = |member_id| MembershipChange {
        id: 0,
        kind: MembershipKind::Remove,
        member_id,
        context: Bytes::new(),
    };
    leader.stepper.proposer.propose_membership(removal(3), ticket()).unwrap();
    leader.hears([]);
    leader.hears([Message { index: 5, ..message(AppendResponse) }]);
    leader.stepper.proposer.propose_membership(removal(2), ticket()).unwrap();
    leader.hears([]);
    leader.stepper.proposer.propose(Bytes::from("put"), ticket(), replication::Room::Needs).unwrap();
    leader.hears([]);
    assert_eq!(leader.stepper.peers.deliver(vec![Message { index: 7, ..message(AppendResponse) }]), 0);
    for expected in [(6, false), (7, true)] {
        leader.stepper.turn().unwrap();
        let at_once = matches!(leader.stepper.reads.read_index(), ReadGate::Now);
        assert_eq!((leader.stepper.status.applied(), at_once), expected);
    }
}
