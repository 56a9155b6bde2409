//! A member that cannot catch up from the log receives a snapshot.

use super::Result;
use crate::simulation::plan::ELECTION;
use crate::simulation::scenario::{Scenario, cluster, cluster_with};

/// Writes more entries than a log retains, over several segments.
pub(super) fn fill(cluster: &mut Scenario) -> Result {
    let value = "v".repeat(2000);
    (0..120).try_for_each(|n| cluster.put(cluster.leader(), &format!("fill/{n}"), &value).map(drop))
}

#[test]
fn a_follower_serves_the_old_state_until_the_snapshot_is_installed() -> Result {
    let mut cluster = cluster(3);
    let [leader, other, lagging] = cluster.leader_first();
    cluster.put(lagging, "key", "old")?;
    cluster.partition(&[lagging]);
    cluster.put(leader, "key", "new")?;
    fill(&mut cluster)?;
    // A leader retains entries for a follower that has just stopped, but not across a restart.
    cluster.restart(&[leader, other]);
    cluster.run_until_idle();

    cluster.heal();
    cluster.run_until("a snapshot", |cluster| {
        let is_installed = cluster.count("snapshots installed") > 0;
        let expected = if is_installed { "new" } else { "old" };
        assert_eq!(cluster.get_local(lagging, "key"), Ok(Some(expected.to_owned())));
        is_installed
    });
    cluster.run_until_idle();
    cluster.move_leader(lagging);
    cluster.put(lagging, "key", "as the leader").map(drop)
}

#[test]
fn a_follower_needs_no_snapshot_while_the_leader_has_its_entries_on_disk() -> Result {
    for catches_up_from_disk in [true, false] {
        let mut cluster = cluster_with(3, |settings| {
            (settings.catches_up_from_disk, settings.segment_bytes) = (catches_up_from_disk, 64 << 10);
        });
        let [leader, _, lagging] = cluster.leader_first();
        cluster.kill(lagging);
        // Until then the leader keeps its entries in memory.
        cluster.run_for(4 * ELECTION);
        let value = "v".repeat(2000);
        (0..80).try_for_each(|n| cluster.put(leader, &format!("key/{n}"), &value).map(drop))?;
        cluster.start(lagging);
        cluster.run_until_idle();
        assert_eq!(cluster.get_local(lagging, "key/79")?, Some(value));
        assert_eq!(cluster.count("snapshots sent") == 0, catches_up_from_disk);
    }
    Ok(())
}

mod long {
    use super::*;

    #[test]
    #[ignore = "long: run by .ci/run long"]
    fn a_learner_that_crashes_while_a_snapshot_arrives_catches_up() -> Result {
        for moment in ["snapshots sent", "snapshots received", "snapshots installed"] {
            let mut cluster = cluster(1);
            fill(&mut cluster)?;
            let learner = cluster.add_learner();
            cluster.start(learner);
            cluster.run_until(moment, |cluster| cluster.count(moment) > 0);
            cluster.restart(&[learner]);
            cluster.run_until_idle();
            cluster.promote(learner);
            cluster.run_until_idle();
            assert!(cluster.get(learner, "fill/119")?.is_some(), "after {moment}");
        }
        Ok(())
    }
}
