//! The driver with a real log in a temporary directory.

use std::collections::HashSet;
use std::sync::mpsc::channel;
use std::thread;

use bytes::Bytes;
use replication::{Driver, Error, MembershipKind, Position, ReadGate, RejectReason, SpaceEffect};

use crate::support::{
    self, Callers, IDENTITY, Recorder, Response, TIMEOUT, change, config, proposals, start,
};

fn propose(driver: &Driver<Recorder>, caller: u64, callers: &Callers) {
    callers.propose(driver, caller, format!("proposal {caller}"));
}

#[test]
fn a_new_member_leads_at_once_and_knows_its_members() {
    let dir = tempfile::tempdir().unwrap();
    let (state, journal) = Recorder::new();
    let driver = start(config(dir.path(), 1), state).unwrap();
    let callers = Callers::new();
    propose(&driver, 1, &callers);
    let (_, at) = callers.applied();
    assert_eq!(
        at,
        Position { index: 3, term: 2 },
        "one membership entry at term 1, the leader's empty entry at term 2"
    );
    let status = driver.status.clone();
    assert!(status.is_leader());
    assert_eq!((status.term(), status.leader(), status.leader_changes()), (2, IDENTITY.member_id, 1));
    driver.stop().unwrap();
    assert_eq!((status.commit(), status.applied(), status.proposals_pending()), (3, 3, 0));
    let journal = journal.lock().unwrap();
    assert_eq!(journal.changes[0].0, Position { index: 1, term: 1 });
    assert_eq!(journal.changes[0].1.context, "me");
    assert_eq!(journal.empty, [Position { index: 2, term: 2 }]);
    assert!(journal.leaderships.last().unwrap().is_leader);
}

#[test]
fn many_callers_are_applied_exactly_once_and_in_their_order() {
    const CALLERS: u64 = 8;
    const EACH: u64 = 200;
    let dir = tempfile::tempdir().unwrap();
    let (state, journal) = Recorder::new();
    let driver = start(config(dir.path(), 2), state).unwrap();
    thread::scope(|scope| {
        for caller in 0..CALLERS {
            let driver = &driver;
            scope.spawn(move || {
                let callers = Callers::new();
                // Half of the callers wait for each response; the others pipeline.
                for number in 0..EACH {
                    callers.propose(driver, number, format!("{caller}/{number}"));
                    if caller % 2 == 0 {
                        assert_eq!(callers.applied().0, number);
                    }
                }
                if caller % 2 == 1 {
                    (0..EACH).for_each(|number| assert_eq!(callers.applied().0, number));
                }
            });
        }
    });
    let status = driver.status.clone();
    driver.stop().unwrap();
    let all = proposals(&journal);
    assert_eq!(all.len() as u64, CALLERS * EACH);
    for caller in 0..CALLERS {
        let prefix = format!("{caller}/");
        let own = all
            .iter()
            .filter_map(|p| str::from_utf8(p).unwrap().strip_prefix(&prefix))
            .map(|n| n.parse::<u64>().unwrap());
        assert!(own.eq(0..EACH), "caller {caller}");
    }
    let positions: HashSet<u64> = journal.lock().unwrap().applied.iter().map(|(at, _)| at.index).collect();
    assert_eq!(positions.len(), all.len(), "one entry per proposal");
    let wal = status.wal().unwrap();
    assert!(wal.entries > CALLERS * EACH && wal.batches < CALLERS * EACH, "entries share writes: {wal:?}");
}

/// The response would wait for them.
#[test]
fn no_proposal_runs_inline_if_there_are_peers() {
    let dir = tempfile::tempdir().unwrap();
    let (state, _) = Recorder::new();
    let driver = start(config(dir.path(), 61), state).unwrap();
    let callers = Callers::new();
    driver.proposer.propose_membership(change(MembershipKind::AddLearner, 9), callers.ticket(0)).unwrap();
    callers.applied();
    for caller in 1..300 {
        driver
            .proposer
            .try_propose(&b"proposal"[..], callers.ticket(caller), SpaceEffect::Needs, false)
            .unwrap();
        assert!(!driver.proposer.run_inline_or_wake(true));
        assert_eq!(callers.applied().0, caller);
    }
    driver.stop().unwrap();
}

/// A learner may apply and serve an entry before the only voter does.
#[test]
fn reads_need_read_index_if_there_is_a_learner() {
    let dir = tempfile::tempdir().unwrap();
    let driver = start(config(dir.path(), 62), Recorder::new().0).unwrap();
    let callers = Callers::new();
    for (kind, at_once) in [(MembershipKind::AddLearner, false), (MembershipKind::Remove, true)] {
        driver.proposer.propose_membership(change(kind, 9), callers.ticket(0)).unwrap();
        callers.applied();
        propose(&driver, 1, &callers);
        callers.applied();
        assert_eq!(matches!(driver.reads.read_index(), ReadGate::Now), at_once, "after {kind:?}");
    }
    driver.stop().unwrap();
}

/// Runs a member, applies `count` proposals, and returns its state.
fn fill(config: replication::Config, state: Recorder, count: u64) -> Recorder {
    let driver = start(config, state).unwrap();
    let callers = Callers::new();
    for caller in 0..count {
        propose(&driver, caller, &callers);
        callers.applied();
    }
    driver.stop().unwrap()
}

#[test]
fn a_restart_replays_exactly_the_entries_after_the_applied_index() {
    let dir = tempfile::tempdir().unwrap();
    let (state, journal) = Recorder::new();
    let end = fill(config(dir.path(), 3), state, 10);
    let whole = journal.lock().unwrap().clone();
    let seen = proposals(&journal);

    for (kept, (at, _)) in whole.applied.iter().enumerate() {
        let (mut state, journal) = Recorder::new();
        state.at = *at;
        state.conf_state = end.conf_state.clone();
        let driver = start(config(dir.path(), 100 + kept as u64), state).unwrap();
        let callers = Callers::new();
        propose(&driver, 0, &callers);
        callers.applied();
        driver.stop().unwrap();
        let replayed = proposals(&journal);
        assert_eq!(replayed[..seen.len() - kept - 1], seen[kept + 1..], "state at {at:?}");
    }
}

#[test]
fn a_restart_with_nothing_new_replays_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let state = fill(config(dir.path(), 4), Recorder::new().0, 5);
    let (mut again, journal) = Recorder::new();
    again.at = state.at;
    again.conf_state = state.conf_state;
    start(config(dir.path(), 5), again).unwrap().stop().unwrap();
    let journal = journal.lock().unwrap();
    assert!(journal.applied.is_empty() && journal.changes.is_empty());
    assert!(journal.empty.len() <= 1, "only a new leader's first entry: {:?}", journal.empty);
}

#[test]
fn dropping_the_driver_loses_no_acknowledged_proposal() {
    let dir = tempfile::tempdir().unwrap();
    let mut acknowledged = HashSet::new();
    for round in 0..5 {
        let driver = start(config(dir.path(), 10 + round), Recorder::new().0).unwrap();
        let callers = Callers::new();
        (round * 1000..round * 1000 + 300).for_each(|caller| propose(&driver, caller, &callers));
        for _ in 0..100 {
            acknowledged.insert(callers.applied().0);
        }
        drop(driver);
        acknowledged.extend(callers.responses.try_iter().map(|(caller, _)| caller));
    }
    let (state, journal) = Recorder::new();
    start(config(dir.path(), 20), state).unwrap().stop().unwrap();
    let all = proposals(&journal);
    let unique: HashSet<&Bytes> = all.iter().collect();
    assert_eq!(unique.len(), all.len(), "nothing is applied twice");
    for caller in acknowledged {
        assert!(unique.contains(&Bytes::from(format!("proposal {caller}"))), "{caller} was acknowledged");
    }
}

#[test]
fn stop_completes_every_queued_proposal() {
    let dir = tempfile::tempdir().unwrap();
    let (state, journal) = Recorder::new();
    let driver = start(config(dir.path(), 6), state).unwrap();
    let proposer = driver.proposer.clone();
    let callers = Callers::new();
    (0..500).for_each(|caller| propose(&driver, caller, &callers));
    driver.stop().unwrap();
    let ticket = callers.ticket(500);
    let rejected = proposer.propose(Bytes::new(), ticket, SpaceEffect::Needs).unwrap_err();
    assert_eq!(rejected.why, RejectReason::Stopped);
    drop(rejected);
    let responses: Vec<_> = callers.responses.try_iter().collect();
    assert_eq!(responses.len(), 500);
    assert!(responses.iter().all(|(_, response)| matches!(response, Response::Applied(_))));
    assert_eq!(proposals(&journal).len(), 500);
}

#[test]
fn a_single_member_reads_without_read_index_and_sees_acknowledged_writes() {
    let dir = tempfile::tempdir().unwrap();
    let (state, journal) = Recorder::new();
    let driver = start(config(dir.path(), 7), state).unwrap();
    // A waiting read completes even if the member is not yet the leader.
    let (done, response) = channel();
    match driver.reads.read_index() {
        ReadGate::Now => {}
        ReadGate::Wait(wait) => {
            wait.then(move |index| done.send(index).unwrap());
            assert!(
                response.recv_timeout(TIMEOUT).unwrap().unwrap() >= 2,
                "not before the first entry of its term"
            );
        }
    }
    let callers = Callers::new();
    for caller in 0..200 {
        propose(&driver, caller, &callers);
        callers.applied();
        assert!(matches!(driver.reads.read_index(), ReadGate::Now));
        assert_eq!(journal.lock().unwrap().applied.len() as u64, caller + 1);
    }
    let reads = driver.reads.clone();
    driver.stop().unwrap();
    let ReadGate::Wait(wait) = reads.read_index() else { panic!("no local reads after a stop") };
    let (done, response) = channel();
    wait.then(move |index| done.send(index).unwrap());
    assert_eq!(response.recv_timeout(TIMEOUT).unwrap(), Err(RejectReason::Stopped));
}

#[test]
fn large_pending_proposals_leave_room_for_small_ones() {
    let dir = tempfile::tempdir().unwrap();
    let (state, journal) = Recorder::new();
    let mut config = config(dir.path(), 8);
    config.limits.proposal_bytes = 20_000;
    config.limits.pending_bytes = 60_000;
    let driver = start(config, state).unwrap();
    let callers = Callers::new();
    let try_propose = |bytes: usize| {
        let data = Bytes::from(vec![0; bytes]);
        let ticket = callers.ticket(0);
        driver.proposer.propose(data, ticket, SpaceEffect::Needs).map_err(|rejected| rejected.why)
    };
    // Responses need the journal's lock, so holding it keeps proposals pending.
    let held = journal.lock().unwrap();
    let rejected = (0..10).find_map(|_| try_propose(20_000).err());
    let small = try_propose(100);
    drop(held);
    assert_eq!((rejected, small), (Some(RejectReason::TooMany), Ok(())));
}

#[test]
fn proposals_beyond_the_limits_are_rejected_at_once() {
    let dir = tempfile::tempdir().unwrap();
    let (state, journal) = Recorder::new();
    let mut config = config(dir.path(), 8);
    config.limits.proposal_bytes = 1000;
    config.limits.pending_bytes = 3000;
    let driver = start(config, state).unwrap();
    let callers = Callers::new();
    let try_propose = |bytes: usize| {
        let data = Bytes::from(vec![0; bytes]);
        let ticket = callers.ticket(0);
        driver.proposer.propose(data, ticket, SpaceEffect::Needs).map_err(|rejected| rejected.why)
    };
    assert_eq!(try_propose(1001), Err(RejectReason::TooLarge));
    // Responses need the journal's lock, so holding it keeps proposals pending.
    let held = journal.lock().unwrap();
    let rejected = (0..10).find_map(|_| try_propose(1000).err());
    assert_eq!(rejected, Some(RejectReason::TooMany));
    drop(held);
    for _ in 0..3 {
        callers.applied();
    }
    // The reservation is released before the response is sent.
    assert_eq!(try_propose(1000), Ok(()));
    callers.applied();
    let status = driver.status.clone();
    driver.stop().unwrap();
    assert_eq!((status.proposals_pending(), status.proposals_failed()), (0, 2));
}

/// The log has exactly the accepted proposals, one per entry.
#[test]
fn unknown_proposals_never_enter_the_log() {
    let dir = tempfile::tempdir().unwrap();
    let config = config(dir.path(), 11);
    let driver = start(config.clone(), Recorder::new().0).unwrap();
    let callers = Callers::new();
    let proposals: [&[u8]; 5] = [b"one", b"unknown two", b"three", b"", b"five"];
    for (caller, proposal) in proposals.into_iter().enumerate() {
        callers.propose(&driver, caller as u64, proposal);
    }
    let mut rejected: Vec<u64> = Vec::new();
    for _ in proposals {
        match callers.next() {
            (caller, Response::Rejected(RejectReason::Unknown)) => rejected.push(caller),
            (_, response) => assert!(matches!(response, Response::Applied(_)), "{response:?}"),
        }
    }
    assert_eq!(rejected, [1, 3]);
    let status = driver.status.clone();
    driver.stop().unwrap();
    assert_eq!((status.proposals_pending(), status.proposals_failed()), (0, 2));
    let (_, recovered) = wal::Wal::open(&config.wal_dir, support::io(), config.wal).unwrap();
    // Skip the membership entry and the leader's empty entry.
    let logged: Vec<&[u8]> = recovered.entries[2..].iter().map(|entry| &entry.data[..]).collect();
    assert_eq!(logged, [&b"one"[..], b"three", b"five"]);
}

#[test]
fn a_term_bound_proposal_is_applied_only_in_that_term() {
    let dir = tempfile::tempdir().unwrap();
    let (state, journal) = Recorder::new();
    let driver = start(config(dir.path(), 12), state).unwrap();
    let callers = Callers::new();
    propose(&driver, 0, &callers);
    let term = callers.applied().1.term;
    for (caller, term) in [(1, term - 1), (2, term), (3, term + 1)] {
        let proposal = Bytes::from(format!("proposal {caller}"));
        let ticket = callers.ticket(caller);
        driver.proposer.propose_in_term(proposal, ticket, SpaceEffect::Frees, term).unwrap();
        match callers.next() {
            (_, Response::Applied(at)) => assert_eq!((caller, at.term), (2, term)),
            (_, response) => {
                assert_eq!((caller != 2, response), (true, Response::Rejected(RejectReason::NotLeader)))
            }
        }
    }
    driver.stop().unwrap();
    assert_eq!(proposals(&journal), ["proposal 0", "proposal 2"]);
}

#[test]
fn proposals_larger_than_a_batch_are_applied_in_order() {
    let dir = tempfile::tempdir().unwrap();
    let (state, journal) = Recorder::new();
    let mut config = config(dir.path(), 9);
    config.limits.batch_bytes = 1000;
    let driver = start(config, state).unwrap();
    let callers = Callers::new();
    let sizes = [10, 2000, 10, 400, 400, 400, 1 << 20, 1, 1];
    for (caller, size) in sizes.into_iter().enumerate() {
        callers.propose(&driver, caller as u64, vec![caller as u8; size]);
    }
    for caller in 0..sizes.len() as u64 {
        assert_eq!(callers.applied().0, caller);
    }
    driver.stop().unwrap();
    let journal = journal.lock().unwrap();
    assert!(journal.applied.iter().map(|(_, data)| data.len()).eq(sizes));
}

#[test]
fn a_learner_can_be_added_and_removed_and_the_change_survives() {
    let dir = tempfile::tempdir().unwrap();
    let (state, journal) = Recorder::new();
    let driver = start(config(dir.path(), 30), state).unwrap();
    let callers = Callers::new();
    let kinds = [MembershipKind::AddLearner, MembershipKind::Update, MembershipKind::Remove];
    // Proposed together, they run one at a time.
    for kind in kinds {
        driver.proposer.propose_membership(change(kind, 77), callers.ticket(0)).unwrap();
    }
    let positions: Vec<Position> = kinds.iter().map(|_| callers.applied().1).collect();
    assert!(positions.is_sorted());
    let after_first = {
        let journal = journal.lock().unwrap();
        assert!(journal.changes.iter().skip(1).map(|(_, change)| change.kind).eq(kinds));
        journal.changes[1].0
    };
    driver.stop().unwrap();

    // Restart from a state that includes the learner, so that the removal is replayed.
    let (mut state, journal) = Recorder::new();
    state.at = after_first;
    let membership = replication::Membership { voters: vec![IDENTITY.member_id], learners: vec![77] };
    state.conf_state = membership.encode();
    let end = start(config(dir.path(), 31), state).unwrap().stop().unwrap();
    assert_eq!(journal.lock().unwrap().changes.len(), 2);
    let membership = replication::Membership::decode(&end.conf_state).unwrap();
    assert_eq!((membership.voters, membership.learners), (vec![IDENTITY.member_id], vec![]));
}

#[test]
fn rejects_a_log_that_does_not_match_the_state() {
    let dir = tempfile::tempdir().unwrap();
    let state = fill(config(dir.path(), 40), Recorder::new().0, 5);
    let try_start = |at: Position, change: &dyn Fn(&mut replication::Config)| {
        let mut config = config(dir.path(), 41);
        change(&mut config);
        let (mut recorder, _) = Recorder::new();
        recorder.at = at;
        recorder.conf_state = state.conf_state.clone();
        start(config, recorder).map(drop).unwrap_err()
    };
    let ahead = Position { index: state.at.index + 100, term: state.at.term };
    assert!(
        matches!(try_start(ahead, &|_| {}), Error::LogBehindState { applied, .. } if applied == ahead.index)
    );
    let other_term = Position { index: state.at.index, term: state.at.term + 1 };
    assert!(matches!(try_start(other_term, &|_| {}), Error::TermMismatch { .. }));
    let foreign = |config: &mut replication::Config| config.identity.cluster_id += 1;
    assert!(matches!(try_start(state.at, &foreign), Error::ForeignLog { found_cluster: 0xc1, .. }));
    let missing = |config: &mut replication::Config| config.wal_dir.set_file_name("elsewhere");
    assert!(matches!(try_start(state.at, &missing), Error::LogBehindState { last: 0, .. }));
    assert!(!dir.path().join("elsewhere").exists(), "no log is created for a state that has lost its own");
    let invalid: [&dyn Fn(&mut replication::Config); 3] =
        [&|config| config.election_ticks = 1, &|config| config.limits.pending = 0, &|config| {
            config.wal.segment_bytes = 2 * config.limits.batch_bytes as u64
        }];
    for invalid in invalid {
        assert!(matches!(try_start(state.at, invalid), Error::Config(_)));
        // The configuration is validated before the log is opened.
        assert!(matches!(try_start(ahead, invalid), Error::Config(_)));
    }
}

#[test]
fn released_entries_are_neither_replayed_nor_needed() {
    let dir = tempfile::tempdir().unwrap();
    let small = |seed| {
        let mut config = config(dir.path(), seed);
        config.wal.segment_bytes = 64 << 10;
        config.limits.proposal_bytes = 8 << 10;
        config.limits.batch_bytes = 8 << 10;
        config
    };
    let mut state = Recorder::default();
    state.releases = true;
    let driver = start(small(50), state).unwrap();
    let callers = Callers::new();
    for caller in 0..100 {
        callers.propose(&driver, caller, vec![1; 8 << 10]);
        callers.applied();
    }
    let end = driver.stop().unwrap();

    let behind = start(small(51), Recorder::new().0).map(drop).unwrap_err();
    assert!(matches!(behind, Error::StateBehindLog { applied: 0, first } if first > 50), "{behind}");
    let (mut state, journal) = Recorder::new();
    state.at = end.at;
    state.conf_state = end.conf_state;
    let again = fill(small(52), state, 1);
    assert_eq!(proposals(&journal), ["proposal 0"]);
    assert!(again.at > end.at);
}
