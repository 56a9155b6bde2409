//! Members that are far apart: a follower commits before the leader does.

use api::etcdserverpb::{LeaseGrantRequest, LeaseTimeToLiveRequest};
use base::mutants::FailoverFault;

use super::Result;
use super::failover::finds;
use crate::simulation::plan::{ELECTION, Kind, Millis};
use crate::simulation::scenario::{Scenario, cluster_with};
use crate::simulation::scenario_clients::{Rpc, get_request, put_request};

const ONE_WAY: Millis = 30;

fn distant_cluster() -> Scenario {
    let mut cluster = cluster_with(3, |settings| {
        (settings.latency, settings.log_delay, settings.apply_delay) = (1, 0, 0);
    });
    cluster.world.network.distance = ONE_WAY;
    cluster.run_for(12 * ELECTION);
    cluster
}

/// Has a follower acknowledge a request that the leader cannot commit for half an election timeout: that follower's
/// acknowledgment is lost, and the other's disk hangs. Returns the leader, the follower and the other.
fn acknowledge_first(cluster: &mut Scenario, request: impl Rpc) -> Result<[u64; 3]> {
    let members @ [leader, follower, other] = cluster.leader_first();
    let until = cluster.world.now + ELECTION / 2;
    cluster.world.begin_fault(other, Kind::StalledDisk, until);
    let pending = cluster.send(follower, request);
    cluster.run_for(ONE_WAY);
    cluster.world.cut_links(until, |from, to| (from, to) == (follower, leader));
    cluster.wait(pending)?;
    assert!(cluster.status(leader).commit() < cluster.status(follower).applied());
    Ok(members)
}

#[test]
fn a_put_takes_one_round_trip_at_every_member() -> Result {
    let cluster = &mut distant_cluster();
    for member in cluster.leader_first::<3>() {
        let began = cluster.world.now;
        cluster.put(member, "key", "")?;
        assert!(cluster.world.now - began < 3 * ONE_WAY, "{} ms at {member}", cluster.world.now - began);
    }
    Ok(())
}

#[test]
fn reads_see_a_write_that_the_leader_has_not_committed() -> Result {
    fn read_at<const MEMBER: usize>() -> Result {
        let cluster = &mut distant_cluster();
        let members = acknowledge_first(cluster, put_request("key", "new"))?;
        assert_eq!(cluster.get(members[MEMBER], "key")?.as_deref(), Some("new"));
        Ok(())
    }
    finds(FailoverFault::ReadIgnoresAnnounced, read_at::<0>)?;
    finds(FailoverFault::ReadIgnoresAnnounced, read_at::<2>)
}

#[test]
fn the_leader_knows_a_lease_whose_grant_it_has_not_committed() -> Result {
    finds(FailoverFault::ReadIgnoresAnnounced, || {
        let cluster = &mut distant_cluster();
        let [leader, ..] = acknowledge_first(cluster, LeaseGrantRequest { id: 7, ttl: 60 })?;
        let time_to_live = cluster.send(leader, LeaseTimeToLiveRequest { id: 7, keys: false });
        assert_eq!(cluster.keep_alive(leader, 7)?, 60);
        assert!(cluster.wait(time_to_live)?.ttl > 0);
        Ok(())
    })
}

#[test]
fn a_write_that_the_leader_has_not_committed_survives_its_death() -> Result {
    let cluster = &mut distant_cluster();
    let [leader, _, other] = acknowledge_first(cluster, put_request("key", "new"))?;
    cluster.kill_process(leader);
    cluster.run_until_idle();
    assert_eq!(cluster.get(other, "key")?.as_deref(), Some("new"));
    Ok(())
}

/// The entries up to the read index are lost with the leader, and the new leader's log is shorter.
#[test]
fn a_read_whose_index_never_commits_asks_the_next_leader() -> Result {
    let cluster = &mut distant_cluster();
    let [leader, follower, _] = cluster.leader_first();
    cluster.world.network.drops_appends = true;
    let _puts = ["a", "b", "c"].map(|key| cluster.send(leader, put_request(key, "")));
    cluster.run_for(ONE_WAY);
    let get = cluster.send(follower, get_request("a"));
    cluster.run_for(3 * ONE_WAY);
    assert!(!cluster.has_result(&get));
    cluster.kill_process(leader);
    cluster.world.network.drops_appends = false;
    assert_eq!(cluster.wait(get)?.kvs, []);
    Ok(())
}
