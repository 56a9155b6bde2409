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
    self, Callers, Journal, LogHealth, Recorder, Response, State, TIMEOUT, config, proposals,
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
    health: Arc<LogHealth>,
    member_ids: Arc<Mutex<Vec<u64>>>,
}

fn start(dir: &Path, id: u64, tick: Duration, inboxes: &Inboxes) -> Running {
    let mut config = config(&dir.join(id.to_string()), id);
    config.identity.member_id = id;
    config.bootstrap =
        Bootstrap::New((1..=3).map(|id| InitialMember { id, context: Bytes::new() }).collect());
    config.tick = tick;
    let (state, journal) = Recorder::new();
    let (member_ids, health) = (Arc::default(), Arc::clone(&state.health));
    let transport = InMemory { inboxes: Arc::clone(inboxes), member_ids: Arc::clone(&member_ids) };
    let driver = replication::start(config, support::io(), state, Box::new(transport)).unwrap();
    inboxes.lock().unwrap().insert(id, driver.peers().clone());
    Running { id, driver, journal, health, member_ids }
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
    support::wait_until(|| {
        leader = members.iter().find(|member| member.driver.status().is_leader());
        leader.is_some()
    });
    leader.unwrap()
}

fn read(member: &Running) -> Vec<Bytes> {
    let (done, response) = channel();
    loop {
        if let ReadGate::Wait(wait) = member.driver.reads().read_index() {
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
    for member in members.iter().filter(|member| !member.driver.status().is_leader()) {
        let ticket = callers.ticket(0);
        let term = member.driver.status().term();
        member.driver.proposer().propose_in_term(&b"bound"[..], ticket, SpaceEffect::Needs, term).unwrap();
        let (_, response) = callers.next();
        if !member.driver.status().is_leader() {
            assert_eq!(response, Response::Rejected(RejectReason::NotLeader));
        }
    }
}

/// The response would wait for the peers.
fn check_no_proposal_runs_inline(members: &[Running]) {
    let callers = Callers::new();
    for member in members.iter().cycle().take(300) {
        let (ticket, proposer) = (callers.ticket(0), member.driver.proposer());
        proposer.propose_without_wake(Bytes::from_static(b"alone"), ticket, SpaceEffect::Needs).unwrap();
        assert!(!proposer.run_inline_or_wake(true));
        callers.next();
    }
}

/// A forwarded proposal that the state machine cannot apply does not enter the log.
fn check_unknown_forwarded_proposals_are_dropped(members: &[Running]) {
    let leader = await_leader(members);
    let follower = members.iter().find(|member| member.id != leader.id).unwrap();
    let data = Bytes::from_static(b"unknown x");
    let entry = Entry { index: 0, term: 0, kind: EntryKind::Proposal, data };
    let (from, to) = (follower.id, leader.id);
    let message = Message { from, to, entries: vec![entry], ..Message::empty(MessageKind::Propose) };
    leader.driver.peers().deliver(vec![message]);
    propose_until_applied(leader, "after it");
    assert!(!proposals(&leader.journal).iter().any(|data| data.starts_with(b"unknown")));
}

#[test]
fn every_member_serves_and_the_cluster_survives_a_leader_failure() {
    let dir = tempfile::tempdir().unwrap();
    let (inboxes, tick) = (Inboxes::default(), Duration::from_millis(10));
    let mut members: Vec<Running> = (1..=3).map(|id| start(dir.path(), id, tick, &inboxes)).collect();
    for number in 0..30 {
        propose_until_applied(&members[number % 3], &format!("early {number}"));
        let seen = read(&members[(number + 1) % 3]);
        let expected = Bytes::from(format!("early {number}"));
        assert!(seen.contains(&expected), "a read after {number} was acknowledged does not see it");
    }
    assert_eq!(*members[0].member_ids.lock().unwrap(), [1, 2, 3]);
    check_term_bound_proposals_are_not_forwarded(&members);
    check_no_proposal_runs_inline(&members);
    check_unknown_forwarded_proposals_are_dropped(&members);

    let leader = await_leader(&members).id;
    let gone = members.remove(members.iter().position(|member| member.id == leader).unwrap());
    inboxes.lock().unwrap().remove(&leader);
    gone.driver.stop().unwrap();
    for number in 0..20 {
        propose_until_applied(&members[number % 2], &format!("late {number}"));
    }
    let seen = read(&members[1]);
    assert!(seen.contains(&Bytes::from("early 29")) && seen.contains(&Bytes::from("late 19")));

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

#[test]
fn a_follower_with_a_corrupt_log_drops_entries_and_the_leader_resends_them() {
    let dir = tempfile::tempdir().unwrap();
    // Long enough to keep the leader stable on a busy machine.
    let tick = Duration::from_millis(100);
    let inboxes = Inboxes::default();
    let members: Vec<Running> = (1..=3).map(|id| start(dir.path(), id, tick, &inboxes)).collect();
    propose_until_applied(&members[0], "before");
    let leader = members[0].driver.status().leader();
    let (corrupt, others): (Vec<_>, Vec<_>) =
        members.iter().partition(|member| member.id == if leader == 1 { 2 } else { 1 });
    let corrupt = corrupt[0];
    propose_until_applied(corrupt, "here too");
    corrupt.health.report_corruption();
    let dropped = corrupt.driver.status().messages_dropped();
    // The other two are a quorum, whichever member leads.
    for _ in 0..5 {
        propose_until_applied(others[0], "during");
    }
    support::wait_until(|| corrupt.driver.status().messages_dropped() > dropped);
    assert!(
        !proposals(&corrupt.journal).iter().any(|data| data == "during"),
        "nothing was written after the corruption"
    );
    corrupt.health.report_stored();
    propose_until_applied(corrupt, "after");
    let applied = proposals(&corrupt.journal);
    assert!(applied.iter().any(|data| data == "during"), "the dropped entries were resent");
    for member in members {
        member.driver.stop().unwrap();
        assert!(member.journal.lock().unwrap().failed.is_none());
    }
}

/// Holding the journal blocks the leader's apply stage, on a real thread.
#[test]
fn a_leader_commits_and_serves_reads_of_its_followers_while_its_apply_is_blocked() {
    let dir = tempfile::tempdir().unwrap();
    let (inboxes, tick) = (Inboxes::default(), Duration::from_millis(500));
    let members: Vec<Running> = (1..=3).map(|id| start(dir.path(), id, tick, &inboxes)).collect();
    let first = Message { from: 2, to: 1, term: 1, ..Message::empty(MessageKind::TimeoutNow) };
    support::wait_until(|| members.iter().all(|member| member.driver.status().applied() == 3));
    members[0].driver.peers().deliver(vec![first]);
    propose_until_applied(&members[0], "before");
    let leader = await_leader(&members);
    let term = leader.driver.status().term();
    let blocked = leader.journal.lock().unwrap();
    for follower in members.iter().filter(|member| member.id != leader.id) {
        propose_until_applied(follower, "during");
        assert!(read(follower).contains(&Bytes::from("during")));
    }
    assert_eq!(
        (leader.driver.status().term(), blocked.applied.last().unwrap().1.as_ref()),
        (term, &b"before"[..])
    );
    drop(blocked);
    assert!(read(leader).contains(&Bytes::from("during")));
}
