//! What clients see when the leader dies, and when only its links fail.

use std::panic::catch_unwind;

use base::mutants::{FailoverFault, plant_fault};
use net::front::grpc;

use super::Result;
use crate::simulation::plan::{ELECTION, TICK};
use crate::simulation::scenario::{Scenario, cluster, cluster_with};
use crate::simulation::scenario_clients::{get_request, put_request};

/// The scenario passes, and fails with the fault.
pub(super) fn finds(fault: FailoverFault, scenario: fn() -> Result) -> Result {
    scenario()?;
    plant_fault(Some(fault.into()));
    let result = catch_unwind(scenario);
    plant_fault(None);
    assert!(!matches!(result, Ok(Ok(()))), "{fault:?} is not found");
    Ok(())
}

/// How often the key was put.
fn version(cluster: &mut Scenario, member: u64, key: &str) -> Result<i64> {
    Ok(cluster.call(member, get_request(key))?.kvs.first().map_or(0, |kv| kv.version))
}

fn wait_for_new_leader(cluster: &mut Scenario, old: u64) -> u64 {
    let began = cluster.world.now;
    cluster.run_until("a new leader", |cluster| cluster.world.leader().is_some_and(|leader| leader != old));
    cluster.world.now - began
}

#[test]
fn a_killed_leader_is_replaced_long_before_the_timeout_in_one_election() {
    for voters in [3, 5] {
        let cluster = &mut cluster_with(voters, |settings| settings.latency = 5);
        let leader = cluster.leader();
        let term = cluster.status(leader).term();
        cluster.kill_process(leader);
        assert!(wait_for_new_leader(cluster, leader) < ELECTION / 4);
        assert_eq!(cluster.status(cluster.leader()).term(), term + 1);
    }
}

#[test]
fn a_frozen_leader_is_replaced_right_after_the_timeout_in_one_election() {
    for voters in [3, 5] {
        let cluster = &mut cluster_with(voters, |settings| settings.latency = 5);
        let leader = cluster.leader();
        let term = cluster.status(leader).term();
        cluster.freeze(leader);
        assert!(wait_for_new_leader(cluster, leader) < ELECTION + 2 * TICK);
        assert_eq!(cluster.status(cluster.leader()).term(), term + 1);
    }
}

#[test]
fn a_flapping_link_and_reset_connections_change_no_leader() -> Result {
    let cluster = &mut cluster(3);
    let members @ [leader, flapping, other] = cluster.leader_first();
    let term = cluster.status(leader).term();
    for down in [1, TICK, ELECTION / 2, ELECTION, 3 * ELECTION].repeat(3) {
        let link = [(leader, flapping), (flapping, leader)];
        cluster.world.cut_links(cluster.world.now + down, |from, to| link.contains(&(from, to)));
        cluster.world.deliver_gone(flapping, leader);
        cluster.world.deliver_gone(leader, flapping);
        cluster.put(other, "key", "value")?;
        cluster.run_for(down + 3 * TICK);
        // After a reset, messages are lost and the next dial succeeds.
        for (at, peer) in [(flapping, leader), (other, leader), (leader, flapping), (leader, other)] {
            cluster.world.process(at).stepper.peers.unreachable(peer);
        }
        cluster.run_for(3 * TICK);
    }
    assert_eq!(members.map(|member| cluster.status(member).term()), [term; 3]);
    assert_eq!(cluster.leader(), leader);
    Ok(())
}

#[test]
fn a_lease_gets_its_whole_ttl_after_a_quick_election() -> Result {
    let cluster = &mut cluster(3);
    let [leader, follower, _] = cluster.leader_first();
    let lease = cluster.grant(follower, 5)?;
    cluster.run_for(4000);
    assert_eq!(cluster.keep_alive(follower, lease)?, 5);
    cluster.kill_process(leader);
    cluster.run_for(5000);
    assert!(cluster.time_to_live(follower, lease)? >= 0);
    cluster.run_until_idle();
    assert_eq!(cluster.time_to_live(follower, lease)?, -1);
    Ok(())
}

/// The requests begin in every millisecond around the kill, so it meets them in every phase.
fn requests_around_a_kill() -> Result {
    let cluster = &mut cluster_with(3, |settings| settings.latency = 10);
    let [leader, one, two] = cluster.leader_first();
    let lease = cluster.grant(one, 60)?;
    let (mut puts, mut gets, mut renewals) = (Vec::new(), Vec::new(), Vec::new());
    for time in 0..90 {
        if time == 40 {
            cluster.kill_process(leader);
        }
        let member = [one, two][time % 2];
        puts.push(cluster.send(member, put_request(&time.to_string(), "")));
        gets.push(cluster.send(member, get_request("key")));
        if time % 10 == 9 {
            renewals.push(cluster.send(member, api::etcdserverpb::LeaseKeepAliveRequest { id: lease }));
        }
        cluster.run_for(1);
        assert!(cluster.status(member).expects_leader(), "requests with `require-leader` are accepted");
    }
    puts.into_iter().try_for_each(|put| cluster.wait(put).map(drop))?;
    gets.into_iter().try_for_each(|get| cluster.wait(get).map(drop))?;
    for renewal in renewals {
        assert_eq!(cluster.wait(renewal)?.ttl, 60);
    }
    assert_eq!(cluster.put(one, "last", "")?, 1 + 90 + 1, "each put has made one revision");
    assert!(cluster.status(one).proposals_resent() + cluster.status(two).proposals_resent() > 0);
    Ok(())
}

#[test]
fn requests_in_flight_survive_the_death_of_the_leader_and_are_applied_once() -> Result {
    finds(FailoverFault::ResendsAtNewTerm, requests_around_a_kill)
}

/// The frozen leader finds the proposal when it resumes, together with the news of its successor.
#[test]
fn a_delayed_copy_of_a_resent_write_is_not_applied() -> Result {
    finds(FailoverFault::IgnoresBoundTerm, || {
        let cluster = &mut cluster(3);
        let [leader, follower, _] = cluster.leader_first();
        cluster.freeze(leader);
        cluster.put(follower, "key", "")?;
        cluster.resume(leader);
        cluster.run_until_idle();
        assert_eq!(version(cluster, follower, "key")?, 1);
        Ok(())
    })
}

#[test]
fn a_write_to_a_leader_that_sends_no_notices_is_not_resent() -> Result {
    finds(FailoverFault::ResendsUnbound, || {
        let cluster = &mut cluster(3);
        cluster.world.network.drops_notice_requests = true;
        let [follower, leader, _] = cluster.leader_first();
        cluster.move_leader(leader);
        cluster.run_until_idle();
        cluster.freeze(leader);
        let result = cluster.put(follower, "key", "");
        cluster.resume(leader);
        cluster.run_until_idle();
        assert_eq!(version(cluster, follower, "key")?, 1, "the old leader forwards its copy");
        assert_eq!(result, Err(grpc::TIMEOUT_DUE_TO_LEADER_FAIL));
        Ok(())
    })
}

#[test]
fn a_deposed_leader_resends_its_own_writes_unless_their_clients_have_left() -> Result {
    let cluster = &mut cluster(3);
    let [leader, ..] = cluster.leader_first::<3>();
    cluster.partition(&[leader]);
    let [left, stays] = ["left", "stays"].map(|key| cluster.send(leader, put_request(key, "")));
    cluster.run_for(TICK);
    cluster.abandon(left);
    wait_for_new_leader(cluster, leader);
    cluster.heal();
    cluster.wait(stays)?;
    assert_eq!([version(cluster, leader, "left")?, version(cluster, leader, "stays")?], [0, 1]);
    Ok(())
}

#[test]
fn a_follower_does_not_resend_the_write_of_a_client_that_has_left() -> Result {
    let cluster = &mut cluster(3);
    let [leader, follower, _] = cluster.leader_first();
    cluster.kill(leader);
    let put = cluster.send(follower, put_request("key", ""));
    cluster.run_for(TICK);
    cluster.abandon(put);
    cluster.run_until_idle();
    assert_eq!(version(cluster, follower, "key")?, 0);
    Ok(())
}

#[test]
fn a_member_that_is_cut_off_fails_its_reads_without_waiting_for_an_election() {
    let cluster = &mut cluster(3);
    let [_, follower, _] = cluster.leader_first();
    cluster.partition(&[follower]);
    let get = cluster.send(follower, get_request("key"));
    cluster.run_until("no leader", |cluster| cluster.status(follower).leader() == 0);
    assert!(!cluster.status(follower).expects_leader());
    assert_eq!(cluster.wait(get), Err(grpc::LEADER_CHANGED));
}
