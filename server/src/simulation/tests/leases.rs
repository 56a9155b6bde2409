//! The leader tracks lease TTLs for all members, and the remaining TTL survives a leader change.

use std::sync::Arc;

use api::etcdserverpb::{
    LeaseGrantRequest, LeaseKeepAliveRequest, LeaseRevokeRequest, LeaseTimeToLiveRequest, PutRequest,
};
use state::cluster::EtcdRelease;
use state::lease::CheckpointMode;

use super::Result;
use crate::simulation::scenario::cluster;
use crate::simulation::scenario_clients::put_request;

const UNKNOWN_LEASE: i64 = 7;

#[test]
fn every_member_forwards_lease_requests_to_the_leader() -> Result {
    let mut cluster = cluster(3);
    let lease = cluster.grant(1, 600)?;
    cluster.call(1, PutRequest { lease, ..put_request("key", "") })?;
    for member in 1..=3 {
        assert_eq!(cluster.keep_alive(member, lease)?, 600);
        assert_eq!(cluster.keep_alive(member, UNKNOWN_LEASE)?, 0);
        let found = cluster.call(member, LeaseTimeToLiveRequest { id: lease, keys: true })?;
        assert_eq!((found.granted_ttl, found.keys), (600, vec!["key".into()]));
        assert_eq!(found.header.unwrap().member_id, member);
        assert_eq!(cluster.time_to_live(member, UNKNOWN_LEASE)?, -1);
    }
    Ok(())
}

#[test]
fn a_lease_lasts_while_a_follower_renews_it_and_then_expires_with_its_keys() -> Result {
    let mut cluster = cluster(3);
    let [_, follower, _] = cluster.leader_first();
    let lease = cluster.grant(follower, 2)?;
    cluster.call(follower, PutRequest { lease, ..put_request("key", "") })?;
    for _ in 0..5 {
        cluster.run_for(1000);
        assert_eq!(cluster.keep_alive(follower, lease)?, 2);
    }
    cluster.run_until_idle();
    assert_eq!(cluster.time_to_live(follower, lease)?, -1);
    assert_eq!(cluster.get(follower, "key")?, None);
    Ok(())
}

#[test]
fn a_deposed_leader_renews_no_lease() -> Result {
    let mut cluster = cluster(3);
    let [deposed, other, _] = cluster.leader_first();
    let id = cluster.grant(deposed, 600)?;
    cluster.keep_alive(deposed, id)?;
    cluster.freeze(deposed);
    cluster.partition(&[deposed]);
    cluster.run_until_idle();
    assert_eq!(cluster.keep_alive(other, id)?, 600, "forwarded to the new leader");
    cluster.call(other, LeaseRevokeRequest { id })?;

    cluster.resume(deposed);
    assert!(cluster.status(deposed).is_leader());
    let renewal = cluster.send(deposed, LeaseKeepAliveRequest { id });
    cluster.run_until("the leader stepping down", |cluster| cluster.status(deposed).leader() == 0);
    assert!(!cluster.has_result(&renewal));
    cluster.heal();
    assert_eq!(cluster.wait(renewal)?.ttl, 0);
    Ok(())
}

#[test]
fn remaining_ttls_and_renewals_survive_a_full_restart() -> Result {
    let mut cluster = cluster(3);
    let renewed = cluster.grant(1, 290)?;
    let unused = cluster.grant(1, 290)?;
    cluster.run_for(60_000);
    cluster.keep_alive(1, renewed)?;

    cluster.restart(&[1, 2, 3]);
    cluster.run_until_idle();
    // The TTLs would be equal if the leader ignored lease checkpoints, or missed that the renewal cleared one.
    let difference = cluster.time_to_live(1, renewed)? - cluster.time_to_live(1, unused)?;
    assert!((50..=62).contains(&difference), "{difference} s");
    Ok(())
}

#[test]
fn a_pass_of_checkpoints_ends_when_a_member_turns_out_to_be_etcd() -> Result {
    const LEASES: usize = 200;
    for release in [None, EtcdRelease::parse("3.7.1")] {
        let mut cluster = cluster(3);
        let [first, leader, _] = cluster.leader_first();
        for ids in Vec::from_iter(1..=LEASES as i64).chunks(32) {
            let grants: Vec<_> =
                ids.iter().map(|&id| cluster.send(first, LeaseGrantRequest { id, ttl: 290 })).collect();
            grants.into_iter().try_for_each(|grant| cluster.wait(grant).map(drop))?;
        }
        // A new leader gives all leases the same deadline, so they are due in the same pass.
        cluster.move_leader(leader);
        let member = Arc::clone(&cluster.world.process(leader).member);
        let proposed = || member.handles.lessor.outdated(CheckpointMode::Cleared).len();
        cluster.run_until("the first entry", |_| proposed() > 0);
        let in_first_entry = proposed();
        assert!(in_first_entry < LEASES);
        member.members().set_release(first, release);
        cluster.run_for(100);
        assert_eq!(
            member.handles.lessor.with_checkpoints().len(),
            if release.is_some() { in_first_entry } else { LEASES }
        );
    }
    Ok(())
}

#[test]
fn a_lease_expires_on_time_in_an_idle_cluster() -> Result {
    for voters in [1, 3] {
        let mut cluster = cluster(voters);
        cluster.run_until_idle();
        let leader = cluster.leader();
        let member = Arc::clone(&cluster.world.process(leader).member);
        // With the longer TTL, the task of expiry rests between the grant and the deadline.
        for ttl in [2, 24] {
            cluster.run_until("an idle leader", |_| member.handles.activity.is_idle());
            cluster.grant(voters, ttl)?;
            let deadline = cluster.world.now + ttl.unsigned_abs() * 1000;
            cluster.run_for(ttl.unsigned_abs() * 1000 - 1000);
            cluster.run_until("the expiry", |_| member.handles.lessor.count() == 0);
            assert!(cluster.world.now.abs_diff(deadline) < 1000, "{} for {deadline}", cluster.world.now);
        }
    }
    Ok(())
}

mod long {
    use super::*;

    /// A new member may be etcd. As the leader, it would renew a lease only for the TTL of its checkpoint.
    #[test]
    #[ignore = "long: run by .ci/run long"]
    fn checkpoints_are_cleared_as_soon_as_a_member_is_added() -> Result {
        // The leader's periodic pass comes once a second, so it cannot cover all of these.
        for delay in [0, 330, 660] {
            let mut cluster = cluster(3);
            let lease = cluster.grant(1, 290)?;
            cluster.run_for(20_000 + delay);
            let leader = cluster.leader();
            let member = Arc::clone(&cluster.world.process(leader).member);
            assert_eq!(member.handles.lessor.with_checkpoints(), [lease]);

            cluster.begin_adding_learner();
            cluster.run_until("the new member", |_| member.members().get().members.len() == 4);
            let added_at = cluster.world.now;
            cluster.run_until("cleared checkpoints", |_| member.handles.lessor.with_checkpoints().is_empty());
            assert!(cluster.world.now - added_at < 300, "after {} ms", cluster.world.now - added_at);
        }
        Ok(())
    }
}
