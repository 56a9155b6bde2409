//! The periodic check and the check of compaction hashes each find a member whose hash differs.

use api::etcdserverpb::{AlarmRequest, AlarmType, CompactionRequest};
use net::front::grpc;

use super::Result;
use crate::simulation::scenario::{Scenario, cluster_with};

fn cluster_with_hash_checks() -> Scenario {
    cluster_with(3, |settings| settings.hash_check_interval = 2000)
}

fn members_with_corrupt_alarm(cluster: &mut Scenario) -> Result<Vec<u64>> {
    let request = AlarmRequest { alarm: AlarmType::Corrupt as i32, ..AlarmRequest::default() };
    Ok(cluster.call(cluster.leader(), request)?.alarms.iter().map(|alarm| alarm.member_id).collect())
}

/// Expects no alarm while the diverged member is down, and an alarm for it once it runs.
fn expect_alarm_after_start(cluster: &mut Scenario, diverged: u64) -> Result {
    cluster.run_until_idle();
    assert_eq!(members_with_corrupt_alarm(cluster)?, [0; 0]);
    cluster.start(diverged);
    cluster.run_until("an alarm", |cluster| cluster.count("task: corruption alarm") > 0);
    assert_eq!(members_with_corrupt_alarm(cluster)?, [diverged]);
    assert_eq!(cluster.put(cluster.leader(), "key", "value"), Err(grpc::CORRUPT));
    Ok(())
}

/// There is no compaction, so the other check has nothing to compare.
#[test]
fn the_periodic_check_raises_an_alarm() -> Result {
    let mut cluster = cluster_with_hash_checks();
    let [leader, _, diverged] = cluster.leader_first();
    cluster.kill(diverged);
    cluster.put(leader, "key", "value")?;
    cluster.falsify_hashes(diverged, None);
    expect_alarm_after_start(&mut cluster, diverged)
}

/// The hashes at the current revision are equal, so the other check finds nothing.
#[test]
fn the_compact_hash_check_raises_an_alarm() -> Result {
    let mut cluster = cluster_with_hash_checks();
    let [leader, _, diverged] = cluster.leader_first();
    cluster.kill(diverged);
    let revision = cluster.put(leader, "key", "compacted")?;
    cluster.put(leader, "key", "current")?;
    cluster.call(leader, CompactionRequest { revision, physical: true })?;
    cluster.falsify_hashes(diverged, Some(revision));
    expect_alarm_after_start(&mut cluster, diverged)
}

/// After the first comparison, the leader asks only for checksums until one differs.
#[test]
fn the_compact_hash_check_finds_a_member_that_diverges_after_a_comparison() -> Result {
    let mut cluster = cluster_with_hash_checks();
    let [leader, _, diverged] = cluster.leader_first();
    for is_diverged in [false, false, true] {
        assert_eq!(members_with_corrupt_alarm(&mut cluster)?, [0; 0]);
        let revision = cluster.put(leader, "key", "compacted")?;
        cluster.put(leader, "key", "current")?;
        if is_diverged {
            cluster.falsify_hashes(diverged, Some(revision));
        }
        cluster.call(leader, CompactionRequest { revision, physical: true })?;
        cluster.run_for(5000);
    }
    assert_eq!(members_with_corrupt_alarm(&mut cluster)?, [diverged]);
    Ok(())
}
