//! Two members and a witness, stepped by hand. Messages and requests take no time.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, channel};

use base::mutants::WitnessFault;
use bytes::Bytes;
use harness::fake_disk::Disk;
use replication::witness::{self, Decision, Operation, Outcome, WitnessRecord, witness_id};
use replication::{
    Bootstrap, InitialMember, LogWrite, MembershipKind, Message, MessageKind, Position, ReadGate,
    RejectReason, SpaceEffect, Status,
};

use crate::member::Member;
use crate::support::{self, Callers, Recorder, Response};

const WITNESS: u64 = witness_id(1);
const ELECTION_TICKS: usize = 10;

/// Positions in `Pair::machines`. The member IDs are one higher.
const LEADER: usize = 0;
const FOLLOWER: usize = 1;

#[derive(Default)]
struct Machine {
    disk: Disk,
    member: Option<Member>,
    starts: u64,
    is_frozen: bool,
    is_cut_from_witness: bool,
    is_disk_stalled: bool,
    stalled_write: Option<LogWrite>,
    delays_go_alone: bool,
    delayed: Vec<witness::Request>,
}

struct Pair {
    machines: [Machine; 2],
    is_link_cut: bool,
    record: WitnessRecord,
    is_revoked: bool,
    is_read_only: bool,
    writes: usize,
    callers: Callers,
    puts: u64,
}

impl Pair {
    /// `LEADER` leads, and is not alone.
    fn new() -> Pair {
        let machines = Default::default();
        let record = WitnessRecord::default();
        let callers = Callers::new();
        let mut pair = Pair {
            machines,
            is_link_cut: false,
            record,
            is_revoked: false,
            is_read_only: false,
            writes: 0,
            callers,
            puts: 0,
        };
        pair.start(LEADER);
        pair.start(FOLLOWER);
        pair.member(LEADER)
            .stepper
            .peers
            .deliver(vec![Message { term: 1, ..crate::peers::message(MessageKind::TimeoutNow) }]);
        pair.ticks(3);
        assert!(pair.status(LEADER).is_leader() && pair.record.alone == 0);
        pair.writes = 0;
        pair
    }

    fn start(&mut self, at: usize) {
        let machine = &mut self.machines[at];
        machine.starts += 1;
        let mut config = support::fake_disk_config(2 * machine.starts + at as u64);
        config.identity.member_id = at as u64 + 1;
        config.tick = std::time::Duration::from_millis(100);
        config.bootstrap =
            Bootstrap::New([1, 2, WITNESS].map(|id| InitialMember { id, context: Bytes::new() }).into());
        machine.member = Some(Member::open(&config, Arc::new(machine.disk.clone()), Recorder::default()));
    }

    fn member(&mut self, at: usize) -> &mut Member {
        self.machines[at].member.as_mut().unwrap()
    }

    fn status(&mut self, at: usize) -> Status {
        self.member(at).stepper.status.clone()
    }

    fn kill(&mut self, at: usize) {
        self.machines[at].member = None;
        self.machines[1 - at].member.iter().for_each(|peer| peer.stepper.peers.gone(at as u64 + 1));
    }

    /// Returns whether the member has sent anything.
    fn step(&mut self, at: usize) -> bool {
        let machine = &mut self.machines[at];
        let Some(member) = machine.member.as_mut().filter(|_| !machine.is_frozen) else { return false };
        if machine.is_disk_stalled {
            while member.stepper.step_raft().unwrap() | member.stepper.step_apply().unwrap() {}
            member.stepper.step_raft().unwrap();
            machine.stalled_write =
                machine.stalled_write.take().or_else(|| member.stepper.start_write().unwrap());
        } else {
            if let Some(mut write) = machine.stalled_write.take() {
                write.run();
                member.stepper.finish_write(write).unwrap();
            }
            member.run_until_idle().unwrap();
        }
        let messages: Vec<_> = member.sent.try_iter().collect();
        let requests: Vec<_> = member.requests.try_iter().collect();
        let mut has_sent = !messages.is_empty();
        machine.delayed.extend(requests);
        let may_run = |request: &mut witness::Request| {
            !machine.delays_go_alone || !matches!(request.operation, Operation::GoAlone { .. })
        };
        for request in machine.delayed.extract_if(.., may_run) {
            has_sent = true;
            let outcome = match self.record.decide(at as u64 + 1, request.operation) {
                _ if machine.is_cut_from_witness => Outcome::Failed,
                _ if self.is_revoked => Outcome::Revoked,
                Decision::Refuse => Outcome::Refused(self.record),
                Decision::Grant => Outcome::Granted(self.record),
                Decision::Write(_) if self.is_read_only => Outcome::Failed,
                Decision::Write(record) => {
                    self.record = record;
                    self.writes += 1;
                    Outcome::Granted(record)
                }
            };
            member.stepper.peers.witness_responded(witness::Response { id: request.id, outcome });
        }
        assert!(messages.iter().all(|message| message.to == 2 - at as u64), "{messages:?}");
        let peer = &self.machines[1 - at];
        if let Some(peer) = peer.member.as_ref().filter(|_| !self.is_link_cut && !peer.is_frozen) {
            peer.stepper.peers.deliver(messages);
        }
        has_sent
    }

    fn settle(&mut self) {
        while self.step(LEADER) | self.step(FOLLOWER) {}
    }

    fn ticks(&mut self, count: usize) {
        for _ in 0..count {
            self.settle();
            let running = self.machines.iter_mut().filter(|machine| !machine.is_frozen);
            running
                .flat_map(|machine| &mut machine.member)
                .for_each(|member| _ = member.stepper.tick_raft().unwrap());
            self.settle();
        }
    }

    fn propose(&mut self, at: usize, bytes: usize) {
        self.puts += 1;
        let data = [&self.puts.to_le_bytes()[..], &vec![7; bytes]].concat();
        let ticket = self.callers.ticket(0);
        self.member(at).stepper.proposer.propose(&data[..], ticket, SpaceEffect::Needs).unwrap();
    }

    fn read(&mut self, at: usize) -> Receiver<Result<u64, RejectReason>> {
        let ReadGate::Wait(waiter) = self.member(at).stepper.reads.read_index() else {
            panic!("it has a peer")
        };
        let (sender, result) = channel();
        waiter.then(move |index| _ = sender.send(index));
        result
    }

    /// The next response, and the ticks until then. `None` after four election timeouts.
    fn response(&mut self) -> Option<(Response, usize)> {
        self.settle();
        (0..4 * ELECTION_TICKS).find_map(|ticks| {
            let response = self.callers.responses.try_recv().ok();
            self.ticks(response.is_none().into());
            Some((response?.1, ticks))
        })
    }

    fn ticks_until_applied(&mut self) -> usize {
        match self.response() {
            Some((Response::Applied(_), ticks)) => ticks,
            other => panic!("{other:?}"),
        }
    }

    fn put(&mut self, at: usize) -> usize {
        self.propose(at, 0);
        self.ticks_until_applied()
    }

    fn change(&mut self, at: usize, kind: MembershipKind, id: u64) {
        let ticket = self.callers.ticket(0);
        self.member(at).stepper.proposer.propose_membership(support::change(kind, id), ticket).unwrap();
    }

    /// Both members have applied every put once, and either may take over.
    fn assert_together(&mut self) {
        self.ticks(4 * ELECTION_TICKS);
        let applied = self.member(LEADER).proposals();
        assert_eq!((applied.len() as u64, &applied), (self.puts, &self.member(FOLLOWER).proposals()));
        assert_eq!(self.record.alone, 0);
        assert!(!self.status(LEADER).witness().is_alone && !self.status(FOLLOWER).witness().is_alone);
    }
}

#[test]
fn a_healthy_pair_writes_nothing_to_the_witness_and_does_not_need_it() {
    let mut pair = Pair::new();
    for round in 0..12 * ELECTION_TICKS {
        pair.machines.iter_mut().for_each(|machine| machine.is_cut_from_witness = round > 6 * ELECTION_TICKS);
        assert_eq!(pair.put(round % 2), 0);
        pair.ticks(1);
    }
    assert_eq!(pair.writes, 0);
    assert_eq!(pair.status(LEADER).peers().iter().map(|peer| peer.id).collect::<Vec<_>>(), [2]);
    pair.member(LEADER).stepper.proposer.transfer_leader(WITNESS);
    assert_eq!(pair.put(LEADER), 0, "no transfer holds it up");
}

#[test]
fn requests_in_flight_at_the_survivor_succeed_once() {
    type Fault = fn(&mut Pair, usize);
    let faults: [(&str, Fault, [usize; 2]); 4] = [
        ("killed", Pair::kill, [0, 0]),
        ("frozen", |pair, at| pair.machines[at].is_frozen = true, [10, 5]),
        (
            "cut off",
            |pair, at| {
                pair.is_link_cut = true;
                pair.machines[at].is_cut_from_witness = true;
            },
            [10, 5],
        ),
        ("stalled", |pair, at| pair.machines[at].is_disk_stalled = true, [17, 6]),
    ];
    for (name, fail, max_ticks) in faults {
        for (failed, survivor) in [(LEADER, FOLLOWER), (FOLLOWER, LEADER)] {
            let mut pair = Pair::new();
            pair.put(survivor);
            pair.propose(survivor, 0);
            let read = pair.read(survivor);
            fail(&mut pair, failed);
            let ticks = pair.ticks_until_applied();
            assert!(ticks <= max_ticks[failed], "{name} {failed}: {ticks} ticks");
            assert!(read.try_recv().unwrap().is_ok(), "{name} {failed}");
            assert!(pair.status(survivor).witness().is_alone && pair.record.alone == survivor as u64 + 1);
            pair.ticks(3 * ELECTION_TICKS);
            assert_eq!(pair.put(survivor), 0, "{name} {failed}");

            let machine = &mut pair.machines[failed];
            machine.is_frozen = false;
            machine.is_cut_from_witness = false;
            machine.is_disk_stalled = false;
            pair.is_link_cut = false;
            if pair.machines[failed].member.is_none() {
                pair.start(failed);
            }
            pair.assert_together();
            assert_eq!(pair.status(survivor).witness().times_alone, 1, "{name} {failed}");
        }
    }
}

#[test]
fn the_leader_continues_if_only_the_link_fails_and_then_needs_no_witness() {
    let mut pair = Pair::new();
    pair.is_link_cut = true;
    assert_eq!(pair.put(LEADER), ELECTION_TICKS / 2);
    pair.machines[LEADER].is_cut_from_witness = true;
    pair.ticks(10 * ELECTION_TICKS);
    let read = pair.read(LEADER);
    assert_eq!(pair.put(LEADER), 0);
    assert!(read.try_recv().unwrap().is_ok() && pair.status(FOLLOWER).witness().is_locked_out);
    assert_eq!((pair.status(FOLLOWER).term(), pair.writes), (2, 1));
}

#[test]
fn a_full_disk_at_either_member_fails_no_request_at_the_other() {
    for (full, other) in [(LEADER, FOLLOWER), (FOLLOWER, LEADER)] {
        let mut pair = Pair::new();
        pair.machines[full].disk.configure(|disk| disk.full = true);
        for _ in 0..200 {
            pair.propose(other, 7000);
            pair.ticks_until_applied();
        }
        assert_eq!(pair.record.alone, other as u64 + 1);
        pair.machines[full].disk.configure(|disk| disk.full = false);
        pair.assert_together();
    }
}

#[test]
fn the_member_that_lacks_writes_is_refused_until_the_other_is_back() {
    let mut pair = Pair::new();
    pair.kill(FOLLOWER);
    pair.put(LEADER);
    assert_eq!(pair.status(LEADER).witness().alone_from_index, pair.status(LEADER).commit());
    pair.kill(LEADER);
    pair.start(FOLLOWER);
    pair.ticks(5 * ELECTION_TICKS);
    assert!(pair.status(FOLLOWER).leader() == 0 && pair.status(FOLLOWER).witness().is_locked_out);
    pair.is_link_cut = true;
    pair.start(LEADER);
    pair.put(LEADER);
    assert_eq!(pair.status(LEADER).witness().alone_from_index, 1, "it no longer knows what the peer has");
    pair.is_link_cut = false;
    pair.assert_together();
}

#[test]
fn a_peer_that_stalls_again_and_again_causes_ever_fewer_writes() {
    let mut pair = Pair::new();
    for tick in 0..60 * ELECTION_TICKS {
        pair.machines[FOLLOWER].is_disk_stalled = tick % 20 < 8;
        pair.propose(LEADER, 0);
        pair.ticks(1);
    }
    assert!((3..=7).contains(&pair.writes), "{} writes for 30 stalls", pair.writes);
    pair.assert_together();
}

#[test]
fn a_leader_repairs_a_late_write_and_steps_down_for_a_later_term() {
    let mut pair = Pair::new();
    pair.record.alone = 1;
    pair.ticks(5 * ELECTION_TICKS);
    assert_eq!((pair.record.alone, pair.writes), (0, 1));
    pair.record.term = 9;
    pair.record.vote = 7;
    pair.ticks(8 * ELECTION_TICKS);
    assert!(pair.status(LEADER).term() > 9 && pair.put(LEADER) == 0);
}

#[test]
fn a_new_leader_waits_for_a_store_that_delays_its_second_write() {
    let mut pair = Pair::new();
    pair.machines[FOLLOWER].delays_go_alone = true;
    pair.kill(LEADER);
    let read = pair.read(FOLLOWER);
    pair.ticks(2 * ELECTION_TICKS);
    assert!(read.try_recv().is_err(), "no read completes before the write");
    pair.machines[FOLLOWER].delays_go_alone = false;
    assert_eq!((pair.put(FOLLOWER), pair.status(FOLLOWER).term()), (0, 3));
}

#[test]
fn a_peer_takes_over_although_the_write_of_its_return_has_failed() {
    let mut pair = Pair::new();
    pair.kill(FOLLOWER);
    pair.put(LEADER);
    pair.is_read_only = true;
    pair.start(FOLLOWER);
    pair.ticks(ELECTION_TICKS);
    assert!(pair.status(LEADER).witness().is_unsettled);
    pair.ticks(2 * ELECTION_TICKS);
    pair.kill(LEADER);
    pair.is_read_only = false;
    pair.put(FOLLOWER);
}

#[test]
fn a_candidate_continues_from_the_term_of_the_record() {
    let mut pair = Pair::new();
    pair.record.term = 9;
    pair.kill(LEADER);
    assert_eq!((pair.put(FOLLOWER), pair.record.term), (0, 10));
}

#[test]
fn a_leader_that_is_alone_is_elected_again_at_once_when_its_peer_has_a_later_term() {
    let mut pair = Pair::new();
    pair.kill(FOLLOWER);
    pair.put(LEADER);
    let response = Message { term: 3, ..crate::peers::message(MessageKind::AppendResponse) };
    pair.member(LEADER).stepper.peers.deliver(vec![response]);
    assert_eq!((pair.put(LEADER), pair.record.term), (0, 4));
}

#[test]
fn a_revoked_record_ends_the_commits_of_a_leader_that_is_alone() {
    let mut pair = Pair::new();
    pair.kill(FOLLOWER);
    pair.put(LEADER);
    pair.is_revoked = true;
    pair.ticks(5 * ELECTION_TICKS);
    pair.propose(LEADER, 0);
    assert!(!matches!(pair.response(), Some((Response::Applied(_), _))));
}

#[test]
fn a_member_that_has_lost_entries_recovers_from_its_peer() {
    let mut pair = Pair::new();
    let backup = pair.machines[FOLLOWER].disk.fork();
    pair.put(LEADER);
    pair.kill(FOLLOWER);
    pair.machines[FOLLOWER].disk = backup;
    pair.start(FOLLOWER);
    pair.assert_together();
    assert!(pair.record.term > 64 && !pair.status(FOLLOWER).is_recovering());
}

#[test]
fn a_leader_that_is_alone_starts_no_election_while_the_witness_is_unreachable() {
    let mut pair = Pair::new();
    pair.kill(FOLLOWER);
    pair.put(LEADER);
    pair.machines[LEADER].is_cut_from_witness = true;
    pair.ticks(5 * ELECTION_TICKS);
    let fence = Message { term: 66, ..crate::peers::message(MessageKind::TimeoutNow) };
    pair.member(LEADER).stepper.peers.deliver(vec![fence]);
    assert_eq!(pair.put(LEADER), 0);
}

#[test]
fn the_last_member_continues_beside_the_witness_and_without_it() {
    let mut pair = Pair::new();
    pair.change(FOLLOWER, MembershipKind::Remove, 1);
    pair.ticks_until_applied();
    pair.kill(LEADER);
    assert_eq!((pair.put(FOLLOWER), pair.record.alone), (0, 2));
    pair.change(FOLLOWER, MembershipKind::Remove, WITNESS);
    pair.ticks_until_applied();
    assert!(pair.put(FOLLOWER) == 0 && pair.member(FOLLOWER).can_read_now());
    assert_eq!(pair.status(FOLLOWER).witness().witness, 0);
}

#[test]
fn no_message_is_accepted_from_the_witness() {
    let mut pair = Pair::new();
    pair.is_link_cut = true;
    pair.propose(LEADER, 0);
    pair.settle();
    let index = pair.status(LEADER).last_index();
    pair.member(LEADER).step_with([Message {
        from: WITNESS,
        index,
        ..crate::peers::message(MessageKind::AppendResponse)
    }]);
    assert_eq!(pair.status(LEADER).commit(), index - 1);
}

/// `holds` is true, and false with the fault.
fn assert_rule(fault: WitnessFault, holds: fn() -> bool) {
    assert!(holds(), "{fault:?} is broken");
    fault.plant();
    let is_found = !holds();
    WitnessFault::clear();
    assert!(is_found, "{fault:?} is not found");
}

#[test]
fn a_leader_that_stops_or_is_removed_does_not_lock_out_its_peer() {
    assert_rule(WitnessFault::NoAloneWhileStopping, || {
        let mut pair = Pair::new();
        pair.member(LEADER).stepper.proposer.report_stopping();
        pair.kill(FOLLOWER);
        pair.ticks(ELECTION_TICKS);
        pair.record.alone == 0
    });
    assert_rule(WitnessFault::NoAloneWhenRemoved, || {
        let mut pair = Pair::new();
        pair.is_link_cut = true;
        pair.member(LEADER).stepper.peers.unreachable(2);
        pair.change(LEADER, MembershipKind::Remove, 1);
        pair.ticks(ELECTION_TICKS - 1);
        pair.record.alone == 0
    });
    assert_rule(WitnessFault::RemoveSelfAfterReturn, || {
        let mut pair = Pair::new();
        pair.kill(FOLLOWER);
        pair.settle();
        pair.change(LEADER, MembershipKind::Remove, 1);
        pair.response() == Some((Response::Rejected(RejectReason::NoLeader), 0))
    });
}

#[test]
fn a_return_does_not_lower_the_mark_of_a_write_with_an_unknown_outcome() {
    for (is_peer_behind, returns) in [(false, 1), (true, 0)] {
        let mut pair = Pair::new();
        pair.is_link_cut = is_peer_behind;
        pair.is_read_only = true;
        pair.propose(LEADER, 0);
        pair.settle();
        pair.kill(FOLLOWER);
        pair.settle();
        pair.member(LEADER).stepper.proposer.report_stopping();
        pair.settle();
        pair.is_read_only = false;
        pair.ticks(ELECTION_TICKS / 2);
        assert_eq!((pair.writes, pair.record.alone), (returns, 0));
    }
}

#[test]
fn nothing_counts_for_the_witness_before_it_is_durable() {
    assert_rule(WitnessFault::VoteAfterDurableTerm, || {
        let mut pair = Pair::new();
        pair.machines[FOLLOWER].is_disk_stalled = true;
        pair.kill(LEADER);
        pair.settle();
        pair.writes == 0
    });
    assert_rule(WitnessFault::MarkInOwnTerm, || {
        let mut pair = Pair::new();
        pair.kill(LEADER);
        pair.settle();
        (pair.record.alone, pair.record.mark.term) == (2, pair.record.term)
    });
    // The peer's acknowledgment and the witness's would be a quorum without the leader.
    assert_rule(WitnessFault::AloneAcksDurable, || {
        let mut pair = Pair::new();
        pair.member(LEADER).stepper.peers.gone(2);
        pair.settle();
        pair.machines[LEADER].is_disk_stalled = true;
        pair.propose(LEADER, 0);
        pair.settle();
        pair.status(LEADER).commit() < pair.status(LEADER).last_index()
    });
}

#[test]
fn a_return_waits_for_the_peer_and_ignores_late_responses() {
    assert_rule(WitnessFault::ReturnWaitsForPeer, || {
        let mut pair = Pair::new();
        pair.machines[FOLLOWER].is_disk_stalled = true;
        pair.put(LEADER);
        (0..ELECTION_TICKS).all(|_| {
            pair.ticks(1);
            pair.writes == 1
        })
    });
    // The write of the return may have succeeded.
    assert_rule(WitnessFault::ReturnStopsAcksFirst, || {
        let mut pair = Pair::new();
        pair.member(LEADER).stepper.peers.gone(2);
        pair.settle();
        pair.is_read_only = true;
        pair.ticks(ELECTION_TICKS);
        pair.is_link_cut = true;
        pair.propose(LEADER, 0);
        pair.settle();
        pair.callers.responses.try_recv().is_err()
    });
    assert_rule(WitnessFault::LatestRequestOnly, || {
        let mut pair = Pair::new();
        pair.member(LEADER).stepper.peers.gone(2);
        pair.settle();
        let outcome = Outcome::Granted(pair.record);
        pair.assert_together();
        pair.member(LEADER).stepper.peers.witness_responded(witness::Response { id: 2, outcome });
        pair.settle();
        !pair.status(LEADER).witness().is_alone
    });
}

#[test]
fn the_record_grants_only_what_its_rules_allow() {
    const MARK: Position = Position { index: 20, term: 5 };
    const RECORD: WitnessRecord = WitnessRecord { term: 5, vote: 1, alone: 1, mark: MARK };
    fn refuses(member: u64, term: u64, last: Position) -> bool {
        RECORD.decide(member, Operation::Vote { term, last }) == Decision::Refuse
    }
    assert!(!refuses(1, 6, MARK) && !refuses(2, 7, Position { index: 19, term: 6 }));
    assert_rule(WitnessFault::WitnessVotesOnce, || refuses(1, 5, MARK));
    assert_rule(WitnessFault::VoteNeedsMark, || refuses(1, 6, Position { index: 21, term: 4 }));
    assert_rule(WitnessFault::VoteNeedsAlone, || refuses(2, 6, Position { index: 21, term: 5 }));
    assert_rule(WitnessFault::AloneAlwaysWrites, || {
        RECORD.decide(1, Operation::GoAlone { term: 5, mark: MARK }) == Decision::Write(RECORD)
    });
    assert_rule(WitnessFault::AloneYieldsToLaterTerm, || {
        RECORD.decide(2, Operation::Return { term: 4, mark: MARK }) == Decision::Refuse
    });
}
