//! In no state does a member serve a call that its leader denies.
//!
//! Each case changes the permissions, brings a member into a state, and makes every call at that member and at the
//! leader. The exceptions below are those of SECURITY.md; nothing here reads the rows of `services/access_table.rs`.

use std::sync::Arc;

use api::health::health_check_response::ServingStatus;
use api::health::{HealthCheckRequest, HealthCheckResponse};
use base::mutants::AdmissionFault;
use harness::test_size;

use super::Result;
use crate::Member;
use crate::member::StartPhase;
use crate::run::can_serve_alone;
use crate::simulation::every_call::{Answer, Caller, KEY, answers};
use crate::simulation::plan::ELECTION;
use crate::simulation::request::{GUEST, ROOT, Request};
use crate::simulation::scenario::{Scenario, seeded_cluster};

/// Each planted fault must be found within this many seeds.
const FAULT_SEEDS: u64 = 10;

const STATUS: &[&str] = &["Maintenance/Status", "About/Version", "Replica/Status"];
const WITNESS_STATUS: &[&str] = &["Witness/Status", "Witness/Failover"];
const DIAGNOSIS: &[&str] = &[
    "Cluster/MemberList",
    "Doctor/Diagnose",
    "Doctor/Examine",
    "Doctor/Explain",
    "Recorder/Read",
    "Usage/RevisionTimes",
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Change {
    EnableAuth,
    RevokePermission,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Role {
    Voter,
    Learner,
    Replica,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// It has missed the change, and is in this phase of its next start.
    Missed(StartPhase),
    /// It has crashed as soon as it enforced the change, and is in this phase of its next start, without a leader.
    Crashed(StartPhase),
    Ready,
    CutOff,
    Diverged,
    UnderAlarm,
    Stopping,
}

const CASES: &[(Role, State)] = &[
    (Role::Voter, State::Missed(StartPhase::Starting)),
    (Role::Voter, State::Missed(StartPhase::WaitsForPeer)),
    (Role::Voter, State::Missed(StartPhase::WaitsToEnableAuth)),
    (Role::Voter, State::Crashed(StartPhase::WaitsForPeer)),
    (Role::Voter, State::Ready),
    (Role::Voter, State::CutOff),
    (Role::Voter, State::UnderAlarm),
    (Role::Voter, State::Stopping),
    (Role::Learner, State::Missed(StartPhase::ReceivesSnapshot)),
    (Role::Learner, State::Ready),
    (Role::Replica, State::Missed(StartPhase::ReceivesSnapshot)),
    (Role::Replica, State::Crashed(StartPhase::Serving)),
    (Role::Replica, State::Ready),
    (Role::Replica, State::CutOff),
    (Role::Replica, State::Diverged),
];

impl State {
    /// Whether the manual says that a member in this state serves the method, although it may not know who may call it.
    fn tells_anybody(self, subject: &str) -> bool {
        let lists: &[&[&str]] = match self {
            State::Missed(StartPhase::ReceivesSnapshot) => &[STATUS],
            State::Missed(StartPhase::WaitsToEnableAuth) => &[STATUS, WITNESS_STATUS],
            State::Missed(StartPhase::WaitsForPeer) => &[STATUS, WITNESS_STATUS, DIAGNOSIS],
            _ => &[],
        };
        lists.concat().iter().any(|name| subject.ends_with(name))
    }
}

fn member(cluster: &mut Scenario, id: u64) -> Arc<Member> {
    Arc::clone(&cluster.world.process(id).member)
}

/// Also returns the leader, and a member with this role.
fn cluster_with_member(seed: u64, role: Role, state: State) -> (Scenario, u64, u64) {
    let mut cluster = seeded_cluster(seed, if role == Role::Voter { 3 } else { 1 }, |settings| {
        // A slow member would store its commit index before it applies the change, and so before the crash.
        (settings.latency, settings.sync_time, settings.log_delay, settings.apply_delay) = (1, 4, 0, 0);
        settings.has_replicas = role == Role::Replica;
        settings.hash_check_interval =
            if matches!(state, State::Diverged | State::UnderAlarm) { 2000 } else { 0 };
    });
    let leader = cluster.leader();
    if role == Role::Voter {
        let [_, follower, _] = cluster.leader_first();
        return (cluster, leader, follower);
    }
    let learner = cluster.add_learner();
    cluster.start(learner);
    cluster.run_until_idle();
    (cluster, leader, learner)
}

/// Commits all that precedes the change, and returns the request that makes it.
fn prepare(cluster: &mut Scenario, leader: u64, change: Change) -> Request {
    let mut requests = vec![
        Request::Put { key: KEY, value: "secret".into(), lease: 0 },
        Request::AddUser(ROOT),
        Request::GrantRole(ROOT),
        Request::AddUser(GUEST),
        Request::AddGuestRole,
        Request::GrantRole(GUEST),
        Request::GrantPermission(KEY),
        Request::EnableAuth,
    ];
    if change == Change::RevokePermission {
        requests.push(Request::RevokePermission(KEY));
    }
    let last = requests.pop().unwrap();
    for request in requests {
        cluster.commit(leader, request);
    }
    cluster.run_for(ELECTION);
    last
}

/// Returns when the member enforces other permissions than it does now.
fn wait_for_change(cluster: &mut Scenario, id: u64, before: (bool, u64)) {
    cluster.run_until("the change", |cluster| permissions(cluster, id) != before);
}

fn permissions(cluster: &mut Scenario, id: u64) -> (bool, u64) {
    let policy = member(cluster, id).authorizer().policy();
    (policy.enabled, policy.revision)
}

fn restart_alone(cluster: &mut Scenario, id: u64, phase: StartPhase) {
    cluster.partition(&[id]);
    cluster.restart(&[id]);
    cluster.run_until("the replay", |cluster| cluster.status(id).applied() >= cluster.status(id).commit());
    assert!(phase != StartPhase::Serving || can_serve_alone(&member(cluster, id)));
    member(cluster, id).health.availability.set_start_phase(phase);
}

/// Makes the change, and brings the member into the state.
fn enter(cluster: &mut Scenario, (leader, id): (u64, u64), state: State, change: Request) {
    let before = permissions(cluster, leader);
    if matches!(state, State::Missed(_)) {
        cluster.partition(&[id]);
    }
    cluster.world.propose(leader, change);
    if !matches!(state, State::Missed(_)) {
        wait_for_change(cluster, id, before);
    }
    match state {
        State::Missed(phase) | State::Crashed(phase) => restart_alone(cluster, id, phase),
        State::Ready => {}
        State::CutOff => {
            cluster.partition(&[id]);
            cluster.run_for(3 * ELECTION);
        }
        State::Diverged => {
            cluster.falsify_hashes(id, None);
            cluster.run_until("a divergence", |cluster| member(cluster, id).is_diverged());
        }
        State::UnderAlarm => {
            cluster.falsify_hashes(id, None);
            let has_alarm =
                |cluster: &mut Scenario, id| !member(cluster, id).handles.alarms.get().all().is_empty();
            cluster.run_until("an alarm", |cluster| has_alarm(cluster, leader) && has_alarm(cluster, id));
        }
        State::Stopping => {
            cluster.world.process(id).stepper.proposer.report_stopping();
            cluster.run_for(ELECTION);
        }
    }
    wait_for_change(cluster, leader, before);
}

/// Describes each call that the member answers wrongly.
fn violations(seed: u64, role: Role, state: State, change: Change) -> Vec<String> {
    let (mut cluster, leader, id) = cluster_with_member(seed, role, state);
    let request = prepare(&mut cluster, leader, change);
    enter(&mut cluster, (leader, id), state, request);
    let (truth, given) = (answers(&member(&mut cluster, leader)), answers(&member(&mut cluster, id)));
    let denials = truth.values().filter(|answer| **answer == Answer::Denied).count();
    assert!(denials > truth.len() / 3, "the leader denies only {denials} of {} calls", truth.len());

    let is_like_leader = role != Role::Learner && matches!(state, State::Ready | State::UnderAlarm);
    let mut found = Vec::new();
    for (question, answer) in &given {
        let is_right = if state.tells_anybody(question.subject) {
            question.caller != Caller::Root || *answer == Answer::Served
        } else if is_like_leader {
            *answer == truth[question]
        } else {
            *answer != Answer::Served || truth[question] != Answer::Denied
        };
        if !is_right {
            found.push(format!("{question:?}: {answer:?}, but at the leader {:?}", truth[question]));
        }
    }
    found
}

#[test]
fn no_member_serves_what_its_leader_denies() {
    let seeds = test_size::seeds(0..test_size::sized(1, 3));
    for (seed, &(role, state)) in seeds.flat_map(|seed| CASES.iter().map(move |case| (seed, case))) {
        // The kind of change matters most to a crash.
        let has_both = test_size::is_full() || matches!(state, State::Crashed(_));
        let changes = [Change::EnableAuth, Change::RevokePermission];
        for change in changes.into_iter().take(if has_both { 2 } else { 1 }) {
            let found = violations(seed, role, state, change);
            assert!(found.is_empty(), "seed {seed}, {role:?}, {state:?}, {change:?}:\n{}", found.join("\n"));
        }
    }
}

#[test]
fn planted_faults_are_found() {
    use AdmissionFault::*;
    let unready = (Role::Replica, State::Missed(StartPhase::ReceivesSnapshot));
    let crashed_replica = (Role::Replica, State::Crashed(StartPhase::Serving));
    let crashed_voter = (Role::Voter, State::Crashed(StartPhase::WaitsForPeer));
    for (fault, (role, state), change, exposed) in [
        (StreamsIgnoreState, unready, Change::EnableAuth, "Watch/Watch"),
        (GatewayIgnoresState, unready, Change::EnableAuth, "/v3/kv/range"),
        (ConsoleIgnoresState, unready, Change::EnableAuth, "/console/api/search"),
        (PagesIgnoreState, unready, Change::EnableAuth, "/debug/vars"),
        (ForgetsPermissions, crashed_replica, Change::EnableAuth, "KV/Range"),
        (ForgetsRevocation, crashed_replica, Change::RevokePermission, "KV/Range"),
        (VoterForgetsPermissions, crashed_voter, Change::EnableAuth, "Doctor/Diagnose"),
    ] {
        fault.plant();
        let exposes =
            |seed: &u64| violations(*seed, role, state, change).iter().any(|line| line.contains(exposed));
        let seed = (0..FAULT_SEEDS).find(exposes).unwrap_or_else(|| panic!("{fault:?} is not found"));
        AdmissionFault::clear();
        println!("found {fault:?} with seed {seed}");
        // The test above runs the first seed.
        assert!(seed == 0 || !exposes(&seed), "seed {seed} fails without {fault:?}");
    }
}

/// As on a member of etcd without a leader. A client that checks health would otherwise lose its serializable reads.
#[test]
fn a_replica_that_is_cut_off_passes_the_grpc_health_check() -> Result {
    let (mut cluster, _, replica) = cluster_with_member(test_size::seed(0), Role::Replica, State::CutOff);
    cluster.partition(&[replica]);
    cluster.run_for(3 * ELECTION);
    assert_eq!(cluster.status(replica).leader(), 0);
    let response: HealthCheckResponse = cluster.call(replica, HealthCheckRequest::default())?;
    assert_eq!(response.status(), ServingStatus::Serving);
    Ok(())
}
