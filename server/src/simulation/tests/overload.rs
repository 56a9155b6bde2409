//! Writes wait at their bounds, and the probes tell an overload from a stall.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use api::etcdserverpb::{DeleteRangeRequest, PutResponse};
use engine::MemoryPressure::{self, Full, Normal, Overfull};
use net::front::grpc::{self, Services as _};
use net::front::http::{HttpOutcome, HttpRequest};

use super::Result;
use crate::Member;
use crate::config::HttpOptions;
use crate::member::NOT_PROPOSED;
use crate::services::Router;
use crate::simulation::plan::{ELECTION, Kind, Millis};
use crate::simulation::process::MAX_PENDING;
use crate::simulation::scenario::{Scenario, cluster};
use crate::simulation::scenario_clients::{Client, Pending, put_request};

/// Maintenance sets the true level again after `time`.
fn fill_memory(cluster: &mut Scenario, id: u64, level: MemoryPressure, time: Millis) -> Arc<Member> {
    cluster.run_until_idle();
    cluster.world.begin_fault(id, Kind::StuckApply, cluster.world.now + time);
    let member = Arc::clone(&cluster.world.process(id).member);
    member.handles.memory.set(level, false);
    member
}

/// Too large for the reserve of small writes.
fn put(cluster: &mut Scenario, id: u64, key: &str) -> Pending<PutResponse> {
    cluster.send(id, put_request(key, &"v".repeat(4000)))
}

fn revisions(
    cluster: &mut Scenario,
    puts: impl IntoIterator<Item = Pending<PutResponse>>,
) -> Result<Vec<i64>> {
    puts.into_iter().map(|put| Ok(cluster.wait(put)?.header.unwrap().revision)).collect()
}

fn delayed_and_rejected(member: &Member, cause: &str) -> [u64; 2] {
    let metrics = member.metrics();
    [&metrics.writes_delayed_total, &metrics.writes_rejected_total]
        .map(|all| all.with_label_values(&[cause]).get())
}

#[test]
fn writes_wait_for_memory_in_order_and_a_canceled_one_is_never_applied() -> Result {
    for (voters, is_leader) in [(1, true), (3, true), (3, false)] {
        let cluster = &mut cluster(voters);
        let id = if is_leader { cluster.leader() } else { cluster.leader_first::<3>()[1] };
        let member = fill_memory(cluster, id, Full, 1000);
        let [first, canceled, second] = ["a", "canceled", "b"].map(|key| put(cluster, id, key));
        let small = cluster.send(id, put_request("small", ""));
        cluster.run_for(500);
        assert!(member.is_waiting_for_room(first.call()));
        cluster.abandon(canceled);
        member.handles.memory.set(Normal, false);
        let late = put(cluster, id, "c");
        assert_eq!(revisions(cluster, [small, first, second, late])?, [2, 3, 4, 5]);
        assert_eq!(cluster.get(id, "canceled")?, None);
        assert_eq!(delayed_and_rejected(&member, "checkpoint"), [4, 0]);
    }
    Ok(())
}

#[test]
fn writes_wait_for_room_in_the_queue_of_raft() -> Result {
    let cluster = &mut cluster(1);
    cluster.run_until_idle();
    cluster.world.rpcs.keeps_batches_open = true;
    let mut puts = Vec::from_iter((0..2 * MAX_PENDING).map(|_| cluster.send(1, put_request("key", ""))));
    cluster.world.rpcs.keeps_batches_open = false;
    puts.extend((0..2).map(|_| cluster.send(1, put_request("key", ""))));
    assert!(revisions(cluster, puts)?.is_sorted());
    assert_eq!(delayed_and_rejected(&cluster.world.process(1).member, "log"), [MAX_PENDING as u64 + 2, 0]);
    assert_eq!(cluster.status(1).proposals_failed(), 0);
    Ok(())
}

#[test]
fn a_write_that_gives_up_waiting_for_raft_is_one_failed_proposal() -> Result {
    let cluster = &mut cluster(1);
    let member = fill_memory(cluster, 1, Normal, 3000);
    let queued = Vec::from_iter((0..MAX_PENDING).map(|_| cluster.send(1, put_request("key", ""))));
    let client = Client::with_deadline(1, member.now() + Duration::from_secs(2));
    let late = cluster.send(client, put_request("key", ""));
    assert_eq!(cluster.wait(late), Err(grpc::REQUEST_TOO_MANY_REQUESTS));
    revisions(cluster, queued)?;
    cluster.run_until_idle();
    assert_eq!(cluster.status(1).proposals_failed(), 1);
    Ok(())
}

#[test]
fn a_write_without_room_in_time_is_rejected_and_counted_by_its_cause() -> Result {
    for cause in ["checkpoint", "compaction"] {
        let cluster = &mut cluster(1);
        let member = fill_memory(cluster, 1, Full, 9000);
        member.handles.memory.set(Full, cause == "compaction");
        let write = put(cluster, 1, "key");
        cluster.run_for(6000);
        assert!(!cluster.has_result(&write));
        assert_eq!(cluster.wait(write), Err(grpc::REQUEST_TOO_MANY_REQUESTS));
        assert_eq!(delayed_and_rejected(&member, cause), [1, 1]);
        assert_eq!(member.metrics().refused_for_memory_total.get(), 1);
        cluster.run_until_idle();
        assert_eq!(cluster.get(1, "key")?, None);
    }
    Ok(())
}

#[test]
fn the_deadline_of_the_client_sets_how_long_a_write_waits() -> Result {
    // With `Normal`, it is raft's queue that is full.
    for level in [Normal, Overfull] {
        let cluster = &mut cluster(1);
        let member = fill_memory(cluster, 1, level, 20_000);
        (0..MAX_PENDING).for_each(|_| _ = put(cluster, 1, "key"));
        let [short, long] = [2, 30].map(|seconds| {
            let client = Client::with_deadline(1, member.now() + Duration::from_secs(seconds));
            cluster.send(client, put_request("key", ""))
        });
        cluster.run_for(1900);
        assert!(cluster.has_result(&short));
        assert_eq!(cluster.wait(short), Err(grpc::REQUEST_TOO_MANY_REQUESTS));
        if level == Overfull {
            cluster.wait(long)?;
        }
    }
    Ok(())
}

#[test]
fn waiting_writes_have_bounded_memory_and_leave_some_to_deletions() {
    let cluster = &mut cluster(1);
    let member = fill_memory(cluster, 1, Overfull, 9000);
    member.writes.proposer.set_process_memory(64 << 20);
    let rejected = (0..(8 << 20) / 6000)
        .find_map(|_| Some(put(cluster, 1, "key")).filter(|put| cluster.has_result(put)));
    assert_eq!(cluster.wait(rejected.unwrap()), Err(grpc::REQUEST_TOO_MANY_REQUESTS));
    let deletion = cluster.send(1, DeleteRangeRequest { key: vec![1; 4010].into(), ..Default::default() });
    assert!(!cluster.has_result(&deletion));
}

#[test]
fn a_member_that_becomes_unavailable_sends_its_waiting_writes_elsewhere() -> Result {
    let cluster = &mut cluster(3);
    let [_, follower, _] = cluster.leader_first();
    let member = fill_memory(cluster, follower, Full, 9000);
    let write = put(cluster, follower, "key");
    member.on_removed();
    assert_eq!(cluster.wait(write), Err(NOT_PROPOSED));
    assert_eq!(cluster.get(cluster.leader(), "key")?, None);
    Ok(())
}

/// Asks a sole member. Its liveness probes must pass.
fn is_ready(member: &Arc<Member>) -> bool {
    let router = Router::new(Arc::clone(member), HttpOptions::default());
    let passes = |path: &str, query: &str| {
        let request = crate::simulation::tasks::to_http(peers::Request::get(path));
        let outcome = router.http(HttpRequest { query: query.into(), ..request });
        matches!(outcome, HttpOutcome::Ready(response) if response.status == 200)
    };
    assert!(passes("/livez", "") && passes("/health", "serializable=true"));
    assert_eq!(passes("/health", ""), passes("/readyz", ""));
    passes("/readyz", "")
}

#[test]
fn a_member_whose_writes_stay_stopped_is_alive_but_not_ready() {
    let cluster = &mut cluster(1);
    let member = fill_memory(cluster, 1, Full, 30_000);
    for _ in 0..3 {
        member.handles.memory.set(Normal, false);
        member.handles.memory.set(Full, false);
        assert!(is_ready(&member));
        cluster.run_for(4000);
        assert!(is_ready(&member));
    }
    cluster.run_for(2000);
    assert!(!is_ready(&member));
    member.handles.memory.set(Normal, false);
    assert!(is_ready(&member));
}

#[test]
fn the_first_probe_finds_a_rested_member_that_applies_nothing() {
    let cluster = &mut cluster(1);
    let member = fill_memory(cluster, 1, Normal, 9000);
    let monitored = Arc::clone(&member);
    member.tasks.spawn(async move { monitored.monitor_availability().await });
    assert!(is_ready(&member));
    assert_eq!(cluster.put(1, "key", ""), Err(grpc::TIMEOUT));
    assert!(!is_ready(&member));
    cluster.run_until_idle();
    assert!(is_ready(&member));
}

#[test]
fn a_leader_stays_during_a_long_batch_for_as_long_as_that_makes_progress() {
    let cluster = &mut cluster(3);
    cluster.run_until_idle();
    let leader = cluster.leader();
    let steps = cluster.world.process(leader).stepper.state().machine.apply_steps();
    cluster.world.begin_fault(leader, Kind::StuckApply, cluster.world.now + 40 * ELECTION);
    let write = cluster.send(leader, put_request("key", ""));
    cluster.run_for(ELECTION);
    cluster.abandon(write);
    for _ in 0..5 {
        cluster.run_for(4 * ELECTION);
        steps.fetch_add(1, Ordering::Relaxed);
    }
    assert_eq!(cluster.world.leader(), Some(leader));

    cluster.run_for(13 * ELECTION);
    assert!(cluster.world.leader().is_some_and(|next| next != leader));
}

#[test]
fn a_follower_serves_during_a_long_batch_for_as_long_as_that_makes_progress() -> Result {
    let cluster = &mut cluster(3);
    cluster.run_until_idle();
    let [leader, follower, _] = cluster.leader_first();
    let steps = cluster.world.process(follower).stepper.state().machine.apply_steps();
    cluster.world.begin_fault(follower, Kind::StuckApply, cluster.world.now + 40 * ELECTION);
    cluster.call(leader, put_request("key", ""))?;
    for _ in 0..5 {
        cluster.run_for(4 * ELECTION);
        assert_eq!(cluster.status(follower).lag(), None);
        steps.fetch_add(1, Ordering::Relaxed);
    }

    cluster.run_for(14 * ELECTION);
    assert!(cluster.status(follower).lag().is_some());
    Ok(())
}
