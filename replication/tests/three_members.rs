//! Three drivers in one process, each with its own log; messages go from queue to queue.

#![allow(clippy::unwrap_used, reason = "a test that fails says so by panicking")]

mod support;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::mpsc::channel;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use replication::{
    Bootstrap, Driver, Entry, EntryKind, InitialMember, Message, MessageKind, Peers, ReadGate, Refused, Room,
    Snapshot, Transport,
};
use support::{Answer, Journal, Recorder, State, Ticket, config};

const LOST: Duration = Duration::from_secs(60);

type Inboxes = Arc<Mutex<BTreeMap<u64, Peers<State>>>>;

struct InMemory {
    inboxes: Inboxes,
    told: Arc<Mutex<Vec<u64>>>,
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
        panic!("{to} lags by less than is kept");
    }

    fn members(&mut self, ids: &[u64]) {
        *self.told.lock().unwrap() = ids.to_vec();
    }
}

struct Running {
    id: u64,
    driver: Driver<Recorder>,
    journal: Arc<Mutex<Journal>>,
    told: Arc<Mutex<Vec<u64>>>,
}

fn start(dir: &Path, id: u64, inboxes: &Inboxes) -> Running {
    let mut config = config(&dir.join(id.to_string()), id);
    config.identity.member_id = id;
    config.bootstrap =
        Bootstrap::New((1..=3).map(|id| InitialMember { id, context: Bytes::new() }).collect());
    config.tick = Duration::from_millis(10);
    let (state, journal) = Recorder::new();
    let told = Arc::default();
    let transport = InMemory { inboxes: Arc::clone(inboxes), told: Arc::clone(&told) };
    let driver = replication::start(config, support::io(), state, Box::new(transport)).unwrap();
    inboxes.lock().unwrap().insert(id, driver.peers().clone());
    Running { id, driver, journal, told }
}

/// Proposes until it is applied: what is refused may come twice in the log, what is applied is there.
fn insist(member: &Running, what: &str) {
    let (answer, answers) = channel();
    loop {
        let ticket = Ticket { caller: 0, answer: answer.clone() };
        member.driver.proposer().propose(Bytes::from(what.to_owned()), ticket, Room::Needs).unwrap();
        match answers.recv_timeout(LOST).expect("an answer") {
            (_, Answer::Applied(_)) => return,
            (_, Answer::Refused(_)) => {}
        }
    }
}

fn proposals(journal: &Mutex<Journal>) -> Vec<Bytes> {
    journal.lock().unwrap().applied.iter().map(|(_, data)| data.clone()).collect()
}

/// A linearizable read through this member: what its state shows then.
fn read(member: &Running) -> Vec<Bytes> {
    let (done, answer) = channel();
    loop {
        if let ReadGate::Wait(wait) = member.driver.reads().read_index() {
            let done = done.clone();
            wait.then(move |index| done.send(index).unwrap());
            if answer.recv_timeout(LOST).expect("an answer").is_ok() {
                return proposals(&member.journal);
            }
        } else {
            panic!("no member may read alone where three vote");
        }
    }
}

/// Whoever does not lead in that term refuses, and the others never hear of it.
fn bound_to_a_term_nothing_is_passed_on(members: &[Running]) {
    let (answer, answers) = channel();
    for member in members.iter().filter(|member| !member.driver.status().is_leader()) {
        let ticket = Ticket { caller: 0, answer: answer.clone() };
        let term = member.driver.status().term();
        member.driver.proposer().propose_in_term(&b"bound"[..], ticket, Room::Needs, term).unwrap();
        let (_, answer) = answers.recv_timeout(LOST).expect("an answer");
        if !member.driver.status().is_leader() {
            assert_eq!(answer, Answer::Refused(Refused::NotLeader));
        }
    }
}

/// What peers are sent leaves on the driver's thread.
fn no_caller_works_for_the_driver(members: &[Running]) {
    let (answer, answers) = channel();
    for member in members.iter().cycle().take(300) {
        let (ticket, proposer) = (Ticket { caller: 0, answer: answer.clone() }, member.driver.proposer());
        proposer.propose_alone(Bytes::from_static(b"alone"), ticket, Room::Needs).unwrap();
        assert!(!proposer.settle(true));
        answers.recv_timeout(LOST).expect("an answer");
    }
}

/// A proposal that a follower passes on, and that no state machine here can apply, does not enter the log.
fn what_nobody_knows_is_not_taken_from_peers(members: &[Running]) {
    let leader = members.iter().find(|member| member.driver.status().is_leader()).unwrap();
    let follower = members.iter().find(|member| member.id != leader.id).unwrap();
    let data = Bytes::from_static(b"unknown x");
    let entry = Entry { index: 0, term: 0, kind: EntryKind::Proposal, data };
    let (from, to) = (follower.id, leader.id);
    let message = Message { from, to, entries: vec![entry], ..Message::empty(MessageKind::Propose) };
    leader.driver.peers().deliver(vec![message]);
    insist(leader, "after it");
    assert!(!proposals(&leader.journal).iter().any(|data| data.starts_with(b"unknown")));
}

#[test]
fn three_members_serve_from_anywhere_and_survive_the_leader() {
    let dir = tempfile::tempdir().unwrap();
    let inboxes = Inboxes::default();
    let mut members: Vec<Running> = (1..=3).map(|id| start(dir.path(), id, &inboxes)).collect();
    for number in 0..30 {
        insist(&members[number % 3], &format!("early {number}"));
        let seen = read(&members[(number + 1) % 3]);
        let expected = Bytes::from(format!("early {number}"));
        assert!(seen.contains(&expected), "a read after {number} was acknowledged does not see it");
    }
    assert_eq!(*members[0].told.lock().unwrap(), [1, 2, 3]);
    bound_to_a_term_nothing_is_passed_on(&members);
    no_caller_works_for_the_driver(&members);
    what_nobody_knows_is_not_taken_from_peers(&members);

    let leader = members[0].driver.status().leader();
    let gone = members.remove(members.iter().position(|member| member.id == leader).unwrap());
    inboxes.lock().unwrap().remove(&leader);
    gone.driver.stop().unwrap();
    for number in 0..20 {
        insist(&members[number % 2], &format!("late {number}"));
    }
    let seen = read(&members[1]);
    assert!(seen.contains(&Bytes::from("early 29")) && seen.contains(&Bytes::from("late 19")));

    // It comes back with its log and an empty state, and gets to where the others are.
    let back = start(dir.path(), leader, &inboxes);
    insist(&back, "back");
    let there = read(&back);
    let others = read(&members[0]);
    let common = there.len().min(others.len());
    assert_eq!(there[..common], others[..common], "the same in the same order");
    assert!(there.contains(&Bytes::from("late 0")) && there.contains(&Bytes::from("back")));
    for member in members.into_iter().chain([back]) {
        member.driver.stop().unwrap();
    }
}
