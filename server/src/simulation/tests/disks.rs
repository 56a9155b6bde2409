//! Disks that are full or slow, or have lost data.

use api::etcdserverpb::DeleteRangeRequest;
use net::front::grpc;

use super::Result;
use crate::simulation::scenario::{Scenario, cluster, cluster_with};

#[test]
fn full_disks_reject_puts_but_serve_reads_and_deletions() -> Result {
    let mut cluster = cluster_with(3, |settings| {
        settings.segment_bytes = 256 << 10;
        settings.memory_bytes = Some(512 << 10);
    });
    cluster.put(1, "key", "value")?;
    (1..=3).for_each(|member| cluster.fill_disk(member));
    let value = "v".repeat(3000);
    let rejection = (0..1000).find_map(|_| cluster.put(cluster.leader(), "large", &value).err());
    assert_eq!(rejection, Some(grpc::NO_SPACE));
    cluster.run_until_idle();
    assert_eq!(cluster.get(cluster.leader(), "key")?.as_deref(), Some("value"));
    cluster.call(cluster.leader(), DeleteRangeRequest { key: "key".into(), ..Default::default() })?;

    (1..=3).for_each(|member| cluster.free_disk(member));
    for member in 1..=3 {
        // A put may still make the leader transfer leadership, and that can fail a forwarded put.
        cluster.run_until_idle();
        cluster.put(member, "large", &value)?;
    }
    Ok(())
}

#[test]
fn a_leader_with_a_slow_disk_transfers_leadership_at_most_once_a_minute() {
    let mut cluster = cluster(2);
    let [slow, other] = cluster.leader_first();
    let leader_after_a_stall = |cluster: &mut Scenario| {
        cluster.world.process(slow).member.disk_stalled();
        cluster.run_until_idle();
        cluster.leader()
    };
    let first_stall = cluster.world.now;
    assert_eq!(leader_after_a_stall(&mut cluster), other);
    cluster.move_leader(slow);
    cluster.run_for(first_stall + 59_000 - cluster.world.now);
    assert_eq!(leader_after_a_stall(&mut cluster), slow);
    assert_eq!(leader_after_a_stall(&mut cluster), other, "more than a minute has passed");
}

#[test]
fn a_follower_that_starts_on_an_old_copy_of_its_files_catches_up() -> Result {
    let mut cluster = cluster(3);
    let [leader, follower, _] = cluster.leader_first();
    let copy = cluster.copy_disk(follower);
    cluster.put(leader, "key", "value")?;
    cluster.run_until_idle();

    cluster.replace_disk(follower, copy);
    cluster.start(follower);
    assert_eq!(cluster.get_local(follower, "key")?, None);
    cluster.run_until_idle();
    assert_eq!(cluster.get_local(follower, "key")?.as_deref(), Some("value"));
    Ok(())
}

/// The vote of the corrupt member could elect a leader that lacks an acknowledged write.
#[test]
fn a_member_under_repair_does_not_vote_even_after_a_crash() -> Result {
    let mut cluster = cluster(3);
    let [leader, corrupt, outdated] = cluster.leader_first();
    cluster.kill(outdated);
    cluster.put(leader, "acknowledged", "by two")?;
    cluster.kill(leader);
    cluster.corrupt_database(corrupt);
    cluster.start(corrupt);
    assert!(cluster.status(corrupt).is_recovering());

    cluster.restart(&[corrupt, outdated]);
    cluster.run_until_idle();
    assert_eq!([corrupt, outdated].map(|member| cluster.status(member).leader()), [0, 0]);

    cluster.start(leader);
    cluster.run_until_idle();
    assert_eq!(cluster.get_local(corrupt, "acknowledged")?.as_deref(), Some("by two"));
    cluster.kill(leader);
    cluster.run_until_idle();
    cluster.put(corrupt, "it votes", "again").map(drop)
}

#[test]
fn a_learner_with_a_corrupt_database_recovers_from_the_only_voter() -> Result {
    let mut cluster = cluster(1);
    cluster.put(1, "key", "value")?;
    let learner = cluster.add_learner();
    cluster.start(learner);
    cluster.run_until_idle();

    cluster.corrupt_database(learner);
    cluster.start(learner);
    assert!(cluster.status(learner).is_recovering());
    cluster.run_until_idle();
    assert!(!cluster.status(learner).is_recovering());
    assert_eq!(cluster.get_local(learner, "key")?.as_deref(), Some("value"));
    Ok(())
}
