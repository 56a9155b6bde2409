//! Three drivers in one process, each with its own log, connected in memory.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::mpsc::channel;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use replication::{
    Bootstrap, Driver, Entry, EntryKind, InitialMember, Message, MessageKind, PeerInbox, ReadGate,
    RejectReason, Snapshot, SpaceEffect, Transport,
};

use crate::support::{
    self, Callers, Journal, LONG_TICK, Recorder, Response, State, TIMEOUT, config, proposals,
};

type Inboxes = Arc<Mutex<BTreeMap<u64, PeerInbox<State>>>>;

struct InMemory {
    inboxes: Inboxes,
    member_ids: Arc<Mutex<Vec<u64>>>,
}

impl Transport<State> for InMemory {
    fn send(&mut self, messages: Vec<Message>) {
        for message in messages {
            let to = self.inboxes.lock().unwrap().get(&message.to).cloned();
            if let Some(inbox) = to {
                inbox.deliver(vec![message]);
            }
        }
    }

    fn send_snapshot(&mut self, to: u64, _: u64, _: Snapshot<State>) {
        panic!("{to} needs no snapshot: the log has its entries");
    }

    fn members(&mut self, ids: &[u64]) {
        *self.member_ids.lock().unwrap() = ids.to_vec();
    }
}

struct Running {
    id: u64,
    driver: Driver<Recorder>,
    journal: Arc<Mutex<Journal>>,
    member_ids: Arc<Mutex<Vec<u64>>>,
}

fn start(dir: &Path, id: u64, tick: Duration, inboxes: &Inboxes) -> Running {
    let mut config = config(&dir.join(id.to_string()), id);
    config.identity.member_id = id;
    config.bootstrap =
        Bootstrap::New((1..=3).map(|id| InitialMember { id, context: Bytes::new() }).collect());
    config.tick = tick;
    let (state, journal) = Recorder::new();
    let member_ids = Arc::default();
    let transport = InMemory { inboxes: Arc::clone(inboxes), member_ids: Arc::clone(&member_ids) };
    let driver = support::open_and_start(config, support::io(), state, Box::new(transport)).unwrap();
    inboxes.lock().unwrap().insert(id, driver.peers.clone());
    Running { id, driver, journal, member_ids }
}

/// The first member leads, and no timeout can change that.
fn start_without_ticks(dir: &Path) -> [Running; 3] {
    let inboxes = Inboxes::default();
    let members = [1, 2, 3].map(|id| start(dir, id, LONG_TICK, &inboxes));
    let wait_for = |index| {
        harness::test_support::wait_until("all have applied the entry", || {
            members.iter().all(|member| member.driver.status.applied() == index)
        })
    };
    wait_for(3);
    let campaign = Message { from: 2, to: 1, term: 1, ..Message::empty(MessageKind::TimeoutNow) };
    members[0].driver.peers.deliver(vec![campaign]);
    wait_for(4);
    members
}

/// Retries until the proposal is applied. A retried proposal may be in the log twice.
fn propose_until_applied(member: &Running, what: &str) {
    let callers = Callers::new();
    loop {
        callers.propose(&member.driver, 0, what);
        match callers.next() {
            (_, Response::Applied(_)) => return,
            (_, Response::Rejected(_)) => {}
        }
    }
}

fn await_leader(members: &[Running]) -> &Running {
    let mut leader = None;
    harness::test_support::wait_until("a leader", || {
        leader = members.iter().find(|member| member.driver.status.is_leader());
        leader.is_some()
    });
    leader.unwrap()
}

fn read(member: &Running) -> Vec<Bytes> {
    let (done, response) = channel();
    loop {
        if let ReadGate::Wait(wait) = member.driver.reads.read_index() {
            let done = done.clone();
            wait.then(move |index| done.send(index).unwrap());
            if response.recv_timeout(TIMEOUT).expect("a response").is_ok() {
                return proposals(&member.journal);
            }
        } else {
            panic!("with three voters every read needs ReadIndex");
        }
    }
}

/// A member that does not lead in the required term rejects the proposal instead of forwarding it.
fn check_term_bound_proposals_are_not_forwarded(members: &[Running]) {
    let callers = Callers::new();
    for member in members.iter().filter(|member| !member.driver.status.is_leader()) {
        let ticket = callers.ticket(0);
        let term = member.driver.status.term();
        member.driver.proposer.propose_in_term(&b"bound"[..], ticket, SpaceEffect::Needs, term).unwrap();
        assert_eq!(callers.next().1, Response::Rejected(RejectReason::NotLeader));
    }
}

/// A forwarded proposal that the state machine cannot apply does not enter the log.
fn check_unknown_forwarded_proposals_are_dropped(members: &[Running]) {
    let leader = await_leader(members);
    let follower = members.iter().find(|member| member.id != leader.id).unwrap();
    let data = Bytes::from_static(b"unknown x");
    let entry = Entry { index: 0, term: 0, kind: EntryKind::Proposal, data };
    let from = follower.id;
    let to = leader.id;
    let message = Message { from, to, entries: vec![entry], ..Message::empty(MessageKind::Propose) };
    leader.driver.peers.deliver(vec![message]);
    propose_until_applied(leader, "after it");
    assert!(!proposals(&leader.journal).iter().any(|data| data.starts_with(b"unknown")));
}

#[test]
fn every_member_serves_writes_and_reads() {
    let dir = tempfile::tempdir().unwrap();
    let members = start_without_ticks(dir.path());
    for number in 0..30 {
        propose_until_applied(&members[number % 3], &format!("put {number}"));
        let seen = read(&members[(number + 1) % 3]);
        let expected = Bytes::from(format!("put {number}"));
        assert!(seen.contains(&expected), "a read after {number} was acknowledged does not see it");
    }
    assert_eq!(*members[0].member_ids.lock().unwrap(), [1, 2, 3]);
    check_term_bound_proposals_are_not_forwarded(&members);
    check_unknown_forwarded_proposals_are_dropped(&members);
}

/// Holding the journal blocks the leader's apply stage, on a real thread.
#[test]
fn a_leader_commits_and_serves_reads_of_its_followers_while_its_apply_is_blocked() {
    let dir = tempfile::tempdir().unwrap();
    let [leader, followers @ ..] = &start_without_ticks(dir.path());
    propose_until_applied(leader, "before");
    let blocked = leader.journal.lock().unwrap();
    for follower in followers {
        propose_until_applied(follower, "during");
        assert!(read(follower).contains(&Bytes::from("during")));
    }
    assert_eq!(blocked.applied.last().unwrap().1, "before");
    drop(blocked);
    assert!(read(leader).contains(&Bytes::from("during")));
}

mod timed {
    use super::*;

    #[test]
    #[ignore = "timed: run by .ci/run timed"]
    fn the_cluster_elects_a_new_leader_and_the_old_one_catches_up() {
        let dir = tempfile::tempdir().unwrap();
        let inboxes = Inboxes::default();
        let tick = Duration::from_millis(20);
        let mut members: Vec<Running> = (1..=3).map(|id| start(dir.path(), id, tick, &inboxes)).collect();
        members.iter().for_each(|member| propose_until_applied(member, "early"));

        let leader = await_leader(&members).id;
        let gone = members.remove(members.iter().position(|member| member.id == leader).unwrap());
        inboxes.lock().unwrap().remove(&leader);
        gone.driver.stop().unwrap();
        for number in 0..20 {
            propose_until_applied(&members[number % 2], &format!("late {number}"));
        }
        let seen = read(&members[1]);
        assert!(seen.contains(&Bytes::from("early")) && seen.contains(&Bytes::from("late 19")));

        // The old leader restarts with its log and an empty state, and catches up.
        let back = start(dir.path(), leader, tick, &inboxes);
        propose_until_applied(&back, "back");
        let restarted = read(&back);
        let others = read(&members[0]);
        let common = restarted.len().min(others.len());
        assert_eq!(restarted[..common], others[..common], "both logs have the same order");
        assert!(restarted.contains(&Bytes::from("late 0")) && restarted.contains(&Bytes::from("back")));
        for member in members.into_iter().chain([back]) {
            member.driver.stop().unwrap();
        }
    }
}
