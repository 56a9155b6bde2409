//! What a leader keeps in memory, and has in flight, for its followers.

use std::collections::VecDeque;

use bytes::Bytes;
use entries::{HardState, Membership, Position};

use super::*;
use crate::node::{InitialState, NodeConfig};
use crate::transport::{Message, MessageKind};

const MIB: u64 = 1 << 20;
const ELECTION_TICKS: u64 = 10;
const IDLE_TICKS: u64 = IDLE_ELECTION_TIMEOUTS * ELECTION_TICKS;

/// Member 1, with 256 MiB of memory. Member 2 acknowledges everything at once, and member 3 does what `third` says.
struct Leader {
    node: Node,
    limits: Limits,
    third: Third,
    /// The last index that was sent to member 3.
    sent_to_third: u64,
    /// The appends that are on their way to member 3.
    link: VecDeque<Message>,
}

#[derive(Clone, Copy, PartialEq)]
enum Third {
    Follows,
    OnlyHeartbeats,
    /// It responds to heartbeats, and its appends are queued in the link.
    BehindLink,
    Down,
}

impl Leader {
    fn new(voters: u64) -> Leader {
        let config = NodeConfig {
            id: 1,
            election_ticks: ELECTION_TICKS as usize,
            seed: 1,
            uncommitted_bytes: u64::MAX,
            committed_bytes: u64::MAX,
        };
        let start = Position { index: 3, term: 1 };
        let state = InitialState {
            before: start,
            entries: Vec::new(),
            hard_state: HardState { term: 1, vote: 0, commit: 3 },
            applied: start,
            membership: Membership { voters: (1..=voters).collect(), ..Membership::default() },
        };
        let node = Node::new(&config, state).unwrap();
        let limits = Limits::for_memory(256 * MIB);
        let mut leader =
            Leader { node, limits, third: Third::Follows, sent_to_third: 0, link: VecDeque::new() };
        leader.tick(3 * ELECTION_TICKS);
        assert!(leader.node.applied_in_term());
        leader
    }

    fn run(&mut self) {
        while let Some(output) = self.node.ready() {
            self.node.persisted(output.number);
            if let Some(entry) = output.committed.last() {
                self.node.applied(entry.index);
            }
            output.send.into_iter().chain(output.send_after).for_each(|message| self.respond(message));
        }
        self.node.trim(&self.limits);
    }

    fn respond(&mut self, request: Message) {
        let last = request.index + request.entries.len() as u64;
        let behavior = if request.to == 3 { self.third } else { Third::Follows };
        if (request.to, request.kind) == (3, MessageKind::Append) {
            self.sent_to_third = last;
        }
        let (kind, index) = match (request.kind, behavior) {
            (_, Third::Down) => return,
            (MessageKind::Heartbeat, _) => (MessageKind::HeartbeatResponse, 0),
            (MessageKind::PreVote | MessageKind::Vote, _) if request.to == 3 => return,
            (MessageKind::PreVote, _) => (MessageKind::PreVoteResponse, 0),
            (MessageKind::Vote, _) => (MessageKind::VoteResponse, 0),
            (MessageKind::Append, Third::BehindLink) => return self.link.push_back(request),
            (MessageKind::Append, Third::Follows) => (MessageKind::AppendResponse, last),
            _ => return,
        };
        let response = Message { from: request.to, to: 1, term: request.term, index, ..Message::empty(kind) };
        self.node.step(response).unwrap();
    }

    fn tick(&mut self, ticks: u64) {
        for _ in 0..ticks {
            self.node.tick();
            self.run();
        }
    }

    /// Proposes and applies about this many mebibytes, in entries of 64 KiB. Returns the last one's data.
    fn write(&mut self, mebibytes: u64) -> Bytes {
        let data = Bytes::from(vec![7; 64 << 10]);
        for _ in 0..16 * mebibytes {
            self.node.stage(data.clone());
            self.node.propose().unwrap();
            self.run();
        }
        data
    }

    /// In mebibytes, rounded up.
    fn kept(&self) -> u64 {
        self.node.log_in_memory().1.div_ceil(MIB)
    }
}

#[test]
fn a_batch_of_proposals_does_not_pass_through_raft() {
    let mut leader = Leader::new(3);
    let first = leader.node.last_index() + 1;
    (0..100).for_each(|number| leader.node.stage(vec![number].into()));
    leader.node.propose().unwrap();
    assert!(leader.node.raft.can_append_to_store(), "raft has copies of the entries");
    let output = leader.node.ready().unwrap();
    let entries = output.persist.entries;
    assert!(entries.iter().map(|entry| (entry.index, entry.data[0])).eq((first..).zip(0..100)));
    assert!(!output.persist.can_wait && leader.node.durable_index() < first);
    assert!(output.send.len() == 2 && output.send.iter().all(|append| append.entries == entries));
    output.send.into_iter().for_each(|append| leader.respond(append));
    leader.node.persisted(output.number);
    assert_eq!(leader.node.ready_from(first + 90).unwrap().committed, entries[90..]);
}

#[test]
fn a_leader_limits_its_uncommitted_proposals() {
    let mut leader = Leader::new(3);
    leader.node.max_uncommitted_bytes = 1000;
    let propose = |leader: &mut Leader, bytes| {
        leader.node.stage(vec![7; bytes].into());
        leader.node.propose().is_ok()
    };
    assert_eq!([600, 401, 400, 1].map(|bytes| propose(&mut leader, bytes)), [true, false, true, false]);
    leader.run();
    assert!(propose(&mut leader, 2000), "the first proposal may have any size");
}

#[test]
fn the_limits_follow_the_memory() {
    let limits = |memory| {
        let limits = Limits::for_memory(memory);
        [limits.catch_up_bytes, limits.lag_bytes, limits.inflight_bytes()].map(|bytes| bytes / MIB)
    };
    assert_eq!([limits(0), limits(256 * MIB), limits(1024 * MIB)], [[2, 8, 1], [8, 32, 4], [32, 128, 16]]);
    assert_eq!(Limits::for_memory(u64::MAX), Limits::default());
    let small = Limits::for_memory(256 * MIB);
    let large = Limits::for_memory(1024 * MIB);
    assert_eq!([large.within_memory(256 * MIB), small.within_memory(1024 * MIB)], [small.clone(), small]);
    let pending = |memory, proposal: usize| {
        Limits::for_memory(memory * MIB).with_proposal_bytes(proposal << 20).pending_bytes >> 20
    };
    assert_eq!([pending(0, 2), pending(256, 2), pending(256, 20), pending(4096, 2)], [8, 32, 60, 256]);
}

#[test]
fn a_burst_of_heartbeat_responses_repeats_a_probe_once_a_tick() {
    let mut leader = Leader::new(3);
    leader.third = Third::Down;
    leader.node.unreachable(3);
    leader.write(1);
    let term = leader.node.term();
    for _ in 0..2 {
        let mut probes = 0;
        for _ in 0..100 {
            let response = Message { from: 3, to: 1, term, ..Message::empty(MessageKind::HeartbeatResponse) };
            leader.sent_to_third = 0;
            leader.node.step(response).unwrap();
            leader.run();
            probes += u32::from(leader.sent_to_third > 0);
        }
        assert_eq!(probes, 1);
        leader.tick(1);
    }
    leader.third = Third::Follows;
    leader.tick(1);
    assert!(leader.node.peers().all(|peer| peer.matched == leader.node.last_index()));
}

#[test]
fn a_sole_member_keeps_no_applied_entry() {
    let mut leader = Leader::new(1);
    assert!(leader.write(1).is_unique());
    assert_eq!(leader.kept(), 0);
}

#[test]
fn a_slow_follower_gets_a_bounded_window_and_never_costs_more_than_the_limit() {
    let mut leader = Leader::new(3);
    let matched = leader.node.last_index();
    leader.third = Third::OnlyHeartbeats;
    let oldest = leader.write(10);
    leader.write(10);
    assert_eq!((leader.kept(), leader.sent_to_third - matched), (21, 4 * 16));
    assert!(oldest.is_unique(), "old entries are packed");
    for _ in 0..20 {
        leader.write(1);
        assert!(leader.kept() <= 32);
    }
    assert_eq!(leader.kept(), 8, "the follower needs a snapshot now");
}

#[test]
fn entries_are_released_when_the_follower_has_caught_up_and_more_when_the_log_is_idle() {
    let mut leader = Leader::new(3);
    leader.third = Third::OnlyHeartbeats;
    leader.write(20);
    leader.third = Third::Follows;
    let index = leader.sent_to_third;
    let term = leader.node.term();
    leader.respond(Message { to: 3, index, term, ..Message::empty(MessageKind::Append) });
    leader.tick(ELECTION_TICKS);
    assert!(leader.node.peers().all(|peer| peer.matched == leader.node.last_index()));
    assert_eq!(leader.kept(), 8);
    leader.tick(IDLE_TICKS);
    assert_eq!(leader.kept(), 1);
    leader.write(10);
    assert_eq!(leader.kept(), 8);
}

#[test]
fn entries_are_released_when_the_follower_is_gone() {
    let mut leader = Leader::new(3);
    leader.third = Third::Down;
    leader.write(20);
    assert_eq!(leader.kept(), 21);
    leader.tick(SILENT_ELECTION_TIMEOUTS * ELECTION_TICKS + 1);
    assert_eq!(leader.kept(), 8);
    leader.tick(IDLE_TICKS);
    assert_eq!(leader.kept(), 1);
}

#[test]
fn an_idle_leader_keeps_the_window_that_spares_a_follower_a_snapshot() {
    let mut leader = Leader::new(3);
    leader.third = Third::Down;
    leader.write(5);
    leader.tick(2 * IDLE_TICKS);
    assert_eq!(leader.kept(), 6);
}

#[test]
fn the_entries_after_a_snapshot_stay_in_memory_only_if_the_disk_does_not_keep_them() {
    for (kept_on_disk, expected) in [(1, 8), (u64::MAX, 21)] {
        let mut leader = Leader::new(3);
        leader.third = Third::Down;
        leader.node.unreachable(3);
        leader.write(40);
        leader.third = Third::OnlyHeartbeats;
        leader.tick(1);
        assert!(leader.node.peers().any(|peer| peer.gets_snapshot));
        leader.node.set_kept_on_disk(kept_on_disk);
        leader.write(20);
        assert_eq!(leader.kept(), expected);
    }
}

/// Entries that were read for another follower would let this one skip the comparison of histories.
#[test]
fn an_unknown_follower_whose_rejection_points_to_the_disk_gets_a_snapshot_at_once() {
    let mut leader = Leader::new(3);
    leader.node.set_first_stored(4);
    leader.third = Third::Down;
    leader.node.unreachable(3);
    leader.write(40);
    let old_term = leader.node.term();
    let last = leader.node.raft.store().last();
    leader
        .node
        .step(Message { from: 2, to: 1, term: old_term + 1, ..Message::empty(MessageKind::Heartbeat) })
        .unwrap();
    leader.tick(3 * ELECTION_TICKS);
    assert!(leader.node.is_leader() && leader.node.first_available() == 4);

    let response =
        Message { from: 3, to: 1, term: leader.node.term(), ..Message::empty(MessageKind::AppendResponse) };
    leader
        .node
        .step(Message { reject: true, index: last, reject_hint: 5, log_term: old_term, ..response })
        .unwrap();
    assert!(leader.node.peers().any(|peer| peer.gets_snapshot));
}

/// Member 3 catches up with 12 MiB over a link that carries 100 kB a tick. Every `period` ticks it is reported as
/// unreachable, and `loses` says whether the queued appends are lost then. Returns the mebibytes that were sent.
fn catch_up_over_slow_link(period: u64, loses: bool) -> u64 {
    let mut leader = Leader::new(3);
    let mut last = leader.node.last_index();
    let term = leader.node.term();
    leader.third = Third::Down;
    leader.node.unreachable(3);
    leader.write(12);
    leader.third = Third::BehindLink;
    let mut credit = 0;
    let mut sent_bytes = 0;
    for tick in 1..2000 {
        leader.tick(1);
        credit = if leader.link.is_empty() { 0 } else { credit + 100_000 };
        while let Some(append) = leader.link.pop_front_if(|append| append.entry_bytes() <= credit) {
            credit -= append.entry_bytes();
            sent_bytes += append.entry_bytes() as u64;
            let reject = append.index > last;
            let end = append.index + append.entries.len() as u64;
            let (index, reject_hint) = if reject { (append.index, last) } else { (end, 0) };
            last = if reject { last } else { last.max(end) };
            let response = Message::empty(MessageKind::AppendResponse);
            leader
                .node
                .step(Message { from: 3, to: 1, term, index, reject, reject_hint, ..response })
                .unwrap();
            leader.run();
        }
        if last == leader.node.last_index() {
            return (sent_bytes + leader.link.iter().map(|it| it.entry_bytes() as u64).sum::<u64>()) / MIB;
        }
        if tick % period == 0 {
            leader.node.unreachable(3);
            leader.link.retain(|_| !loses);
        }
    }
    panic!("member 3 is at {last} of {}", leader.node.last_index());
}

#[test]
fn entries_cross_a_slow_link_once_and_lost_ones_are_sent_again() {
    for (period, loses) in [(u64::MAX, false), (7, false), (25, true)] {
        assert_eq!(catch_up_over_slow_link(period, loses), 12, "every {period} ticks");
    }
}
