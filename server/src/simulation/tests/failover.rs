//! What clients see when the leader dies, and when only its links fail.

use super::Result;
use crate::simulation::plan::{ELECTION, TICK};
use crate::simulation::scenario::{Scenario, cluster, cluster_with};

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
