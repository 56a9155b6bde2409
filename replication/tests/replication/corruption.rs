//! A corrupt log accepts no entries, from callers or peers, until it has restarted.

use std::collections::BTreeMap;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use replication::{
    Bootstrap, Driver, InitialMember, MembershipChange, MembershipKind, Message, PeerInbox, ReadGate,
    RejectReason, Snapshot, SpaceEffect, Transport,
};

use crate::support::{self, Journal, LogHealth, Recorder, Response, State, TIMEOUT, Ticket};

struct Callers {
    response: Sender<(u64, Response)>,
    responses: Receiver<(u64, Response)>,
}

impl Callers {
    fn new() -> Callers {
        let (response, responses) = channel();
        Callers { response, responses }
    }

    fn ticket(&self) -> Ticket {
        Ticket { caller: 0, response: self.response.clone() }
    }

    fn response(&self) -> Response {
        self.responses.recv_timeout(TIMEOUT).expect("a response").1
    }

    fn propose(&self, driver: &Driver<Recorder>, what: &'static str) -> Response {
        driver.proposer().propose(Bytes::from(what), self.ticket(), SpaceEffect::Needs).unwrap();
        self.response()
    }
}

fn data(journal: &Mutex<Journal>) -> Vec<Bytes> {
    journal.lock().unwrap().applied.iter().map(|(_, data)| data.clone()).collect()
}

#[test]
fn a_single_member_rejects_proposals_and_membership_changes() {
    let dir = tempfile::tempdir().unwrap();
    let (state, journal) = Recorder::new();
    let health = Arc::clone(&state.health);
    let mut config = support::config(dir.path(), 1);
    config.tick = Duration::from_millis(10);
    let driver = support::start(config, state).unwrap();
    let callers = Callers::new();
    assert!(matches!(callers.propose(&driver, "before"), Response::Applied(_)));
    let changes = journal.lock().unwrap().changes.len();
    health.report_corruption();
    for effect in [SpaceEffect::Needs, SpaceEffect::Frees] {
        driver.proposer().propose(Bytes::from("during"), callers.ticket(), effect).unwrap();
        assert_eq!(callers.response(), Response::Rejected(RejectReason::LogDamaged));
    }
    let change =
        MembershipChange { id: 1, kind: MembershipKind::AddLearner, member_id: 7, context: Bytes::new() };
    driver.proposer().propose_membership(change.clone(), callers.ticket()).unwrap();
    assert_eq!(callers.response(), Response::Rejected(RejectReason::LogDamaged));
    assert!(matches!(driver.reads().read_index(), ReadGate::Now), "reads still work");
    health.report_stored();
    assert!(matches!(callers.propose(&driver, "after"), Response::Applied(_)));
    assert_eq!(data(&journal), ["before", "after"]);
    assert_eq!(journal.lock().unwrap().changes.len(), changes);

    // The same change now succeeds.
    driver.proposer().propose_membership(change, callers.ticket()).unwrap();
    assert!(matches!(callers.response(), Response::Applied(_)));
    driver.stop().unwrap();
    assert!(journal.lock().unwrap().failed.is_none());
}

/// The error names the file and offset, and the log is left unchanged. A restored copy opens and has every entry.
#[test]
fn a_member_killed_before_the_log_restarts_does_not_start_and_locates_the_corruption() {
    let dir = tempfile::tempdir().unwrap();
    let (state, _) = Recorder::new();
    let health = Arc::clone(&state.health);
    let mut config = support::config(dir.path(), 1);
    config.tick = Duration::from_millis(10);
    let driver = support::start(config, state).unwrap();
    let callers = Callers::new();
    for what in ["one", "two", "three"] {
        assert!(matches!(callers.propose(&driver, what), Response::Applied(_)));
    }
    // The scrubber reports the corruption. The test corrupts the file only after the driver has stopped writing.
    health.report_corruption();
    drop(driver);
    let segment = dir.path().join("wal/0000000000000001.wal");
    let intact = std::fs::read(&segment).unwrap();
    let at = intact.windows(3).position(|bytes| bytes == b"two").unwrap();
    let mut corrupted = intact.clone();
    corrupted[at] ^= 0x10;
    std::fs::write(&segment, &corrupted).unwrap();

    let found = support::start(support::config(dir.path(), 2), Recorder::new().0).err().unwrap();
    let replication::Error::Wal(wal::Error::Damaged(damage)) = &found else { panic!("{found}") };
    assert_eq!(damage.path, segment);
    assert!(damage.offset as usize <= at && at - damage.offset as usize <= 512, "{at}: {damage}");
    let message = found.to_string();
    assert!(
        message.contains(segment.to_str().unwrap()) && message.contains(&damage.offset.to_string()),
        "{message}"
    );
    assert!(std::fs::read(&segment).unwrap() == corrupted, "a rejected log was changed");

    std::fs::write(&segment, intact).unwrap();
    let (state, journal) = Recorder::new();
    support::start(support::config(dir.path(), 3), state).unwrap().stop().unwrap();
    assert_eq!(data(&journal), ["one", "two", "three"]);
}

type Inboxes = Arc<Mutex<BTreeMap<u64, PeerInbox<State>>>>;

struct InMemory(Inboxes);

impl Transport<State> for InMemory {
    fn send(&mut self, messages: Vec<Message>) {
        for message in messages {
            let to = self.0.lock().unwrap().get(&message.to).cloned();
            if let Some(inbox) = to {
                inbox.deliver(vec![message]);
            }
        }
    }

    fn send_snapshot(&mut self, to: u64, _: u64, _: Snapshot<State>) {
        panic!("{to} needs no snapshot: the log has its entries");
    }

    fn members(&mut self, _: &[u64]) {}
}

struct Member {
    id: u64,
    driver: Driver<Recorder>,
    journal: Arc<Mutex<Journal>>,
    health: Arc<LogHealth>,
}

fn start(dir: &std::path::Path, id: u64, inboxes: &Inboxes) -> Member {
    let mut config = support::config(&dir.join(id.to_string()), id);
    config.identity.member_id = id;
    config.bootstrap =
        Bootstrap::New((1..=3).map(|id| InitialMember { id, context: Bytes::new() }).collect());
    // Long enough to keep the leader stable on a busy machine.
    config.tick = Duration::from_millis(100);
    let (state, journal) = Recorder::new();
    let health = Arc::clone(&state.health);
    let transport = Box::new(InMemory(Arc::clone(inboxes)));
    let driver = replication::start(config, support::io(), state, transport).unwrap();
    inboxes.lock().unwrap().insert(id, driver.peers().clone());
    Member { id, driver, journal, health }
}

/// Retries until the proposal is applied on this member.
fn propose_until_applied(member: &Member, callers: &Callers, what: &'static str) {
    while !matches!(callers.propose(&member.driver, what), Response::Applied(_)) {}
}

#[test]
fn a_follower_drops_entries_and_the_leader_resends_them() {
    let dir = tempfile::tempdir().unwrap();
    let inboxes = Inboxes::default();
    let members: Vec<Member> = (1..=3).map(|id| start(dir.path(), id, &inboxes)).collect();
    let callers = Callers::new();
    propose_until_applied(&members[0], &callers, "before");
    let leader = members[0].driver.status().leader();
    let (corrupt, others): (Vec<_>, Vec<_>) =
        members.iter().partition(|member| member.id == if leader == 1 { 2 } else { 1 });
    let corrupt = corrupt[0];
    propose_until_applied(corrupt, &callers, "here too");
    corrupt.health.report_corruption();
    let dropped = corrupt.driver.status().messages_dropped();
    // The other two are a quorum, whichever member leads.
    for _ in 0..5 {
        propose_until_applied(others[0], &callers, "during");
    }
    support::wait_until(|| corrupt.driver.status().messages_dropped() > dropped);
    assert!(
        !data(&corrupt.journal).iter().any(|data| data == "during"),
        "nothing was written after the corruption"
    );
    corrupt.health.report_stored();
    propose_until_applied(corrupt, &callers, "after");
    let applied = data(&corrupt.journal);
    assert!(applied.iter().any(|data| data == "during"), "the dropped entries were resent");
    for member in members {
        member.driver.stop().unwrap();
        assert!(member.journal.lock().unwrap().failed.is_none());
    }
}
