//! A cluster keeps working without a minority of its members, and recovers when they return.

use net::front::grpc;

use super::Result;
use crate::simulation::event_loop::CONNECTION_LOST;
use crate::simulation::scenario::cluster;
use crate::simulation::scenario_clients::put_request;

#[test]
fn a_partitioned_leader_steps_down_and_catches_up_later() -> Result {
    let mut cluster = cluster(3);
    let [leader, follower, _] = cluster.leader_first();
    cluster.put(leader, "key", "old")?;

    cluster.partition(&[leader]);
    cluster.run_until_idle();
    assert_eq!(cluster.status(leader).leader(), 0);
    cluster.put(follower, "key", "new")?;
    assert_eq!(cluster.get_local(leader, "key")?.as_deref(), Some("old"));

    cluster.heal();
    cluster.run_until_idle();
    assert_eq!(cluster.get(leader, "key")?.as_deref(), Some("new"));
    Ok(())
}

#[test]
fn acknowledged_writes_survive_killing_the_leader_and_then_all_members() -> Result {
    let mut cluster = cluster(3);
    let [leader, follower, _] = cluster.leader_first();
    cluster.put(leader, "first", "1")?;
    cluster.kill(leader);
    cluster.run_until_idle();
    cluster.put(follower, "second", "2")?;

    cluster.restart(&[1, 2, 3]);
    cluster.run_until_idle();
    for member in 1..=3 {
        assert_eq!(cluster.get(member, "first")?.as_deref(), Some("1"));
        assert_eq!(cluster.get(member, "second")?.as_deref(), Some("2"));
    }
    Ok(())
}

#[test]
fn only_the_leaders_own_clients_lose_their_writes_when_it_is_killed() -> Result {
    let mut cluster = cluster(3);
    let [leader, follower, _] = cluster.leader_first();
    let direct = cluster.send(leader, put_request("key", "direct"));
    let forwarded = cluster.send(follower, put_request("key", "forwarded"));
    cluster.kill(leader);
    assert_eq!(cluster.wait(direct), Err(CONNECTION_LOST));
    cluster.wait(forwarded)?;
    cluster.run_until_idle();
    assert_eq!(cluster.get(follower, "key")?.as_deref(), Some("forwarded"));
    Ok(())
}

#[test]
fn a_write_that_waits_for_a_leader_is_dropped_when_its_client_leaves() -> Result {
    let mut cluster = cluster(3);
    let [_, follower, _] = cluster.leader_first();
    cluster.partition(&[follower]);
    cluster.run_until_idle();
    let left = cluster.send(follower, put_request("left", ""));
    let stayed = cluster.send(follower, put_request("stayed", ""));
    cluster.abandon(left);

    cluster.heal();
    cluster.wait(stayed)?;
    cluster.run_until_idle();
    assert_eq!(cluster.get(follower, "left")?, None);
    Ok(())
}

#[test]
fn a_write_without_a_quorum_times_out_and_is_never_applied() -> Result {
    let mut cluster = cluster(3);
    let [_, follower, _] = cluster.leader_first();
    cluster.partition(&[follower]);
    cluster.run_until_idle();
    assert_eq!(cluster.put(follower, "key", "value"), Err(grpc::TIMEOUT));

    cluster.heal();
    cluster.run_until_idle();
    assert_eq!(cluster.get(follower, "key")?, None);
    Ok(())
}

#[test]
fn a_scenario_is_deterministic() -> Result {
    let trace = || -> Result<u64> {
        let mut cluster = cluster(3);
        let [leader, follower, _] = cluster.leader_first();
        let lease = cluster.grant(follower, 600)?;
        cluster.keep_alive(follower, lease)?;
        cluster.restart(&[leader]);
        cluster.run_until_idle();
        cluster.put(leader, "key", "value")?;
        Ok(cluster.world.trace)
    };
    assert_eq!(trace()?, trace()?);
    Ok(())
}

#[test]
#[should_panic(expected = "120000 ms without a response")]
fn a_wait_that_cannot_end_fails() {
    let mut cluster = cluster(1);
    cluster.freeze(1);
    _ = cluster.get(1, "key");
}
