//! A member is killed right after a response. `simulation/kills.rs` checks each start after that.

use std::panic::catch_unwind;

use api::etcdserverpb::DeleteRangeRequest;
use base::mutants::ReplicaFault;

use super::Result;
use crate::simulation::plan::{FIRST_REPLICA_SEED, FIRST_WITNESS_SEED, Kind, Settings, TICK};
use crate::simulation::planted_faults::find;
use crate::simulation::scenario::{Scenario, cluster_with};
use crate::simulation::scenario_witness::pair;

const FORGOTTEN: &str = "after a kill";

fn finds(fault: ReplicaFault, scenario: fn() -> Result) -> Result {
    scenario()?;
    fault.plant();
    let result = catch_unwind(scenario);
    ReplicaFault::clear();
    let panic = result.expect_err("the fault is found");
    let why = panic.downcast_ref::<String>().expect("a check has failed");
    assert!(why.contains(FORGOTTEN), "{fault:?} fails another check: {why}");
    Ok(())
}

fn without_delays(settings: &mut Settings) {
    (settings.latency, settings.sync_time, settings.log_delay, settings.apply_delay) = (1, 1, 0, 0);
}

/// Also returns the replica.
fn with_replica() -> (Scenario, u64) {
    let mut cluster = cluster_with(1, |settings| {
        without_delays(settings);
        settings.has_replicas = true;
        settings.write_depth = 1;
    });
    let replica = cluster.add_learner();
    cluster.start(replica);
    cluster.run_until_idle();
    (cluster, replica)
}

/// The member responds to a deletion, is killed at once, and restarts without its peers.
fn keeps_deletion(cluster: &mut Scenario, member: u64) -> Result {
    cluster.put(member, "key", "value")?;
    cluster.run_for(5 * TICK);
    cluster.call(member, DeleteRangeRequest { key: "key".into(), ..Default::default() })?;
    let shown = cluster.status(member).applied();
    cluster.partition(&[member]);

    // The second kill comes before the log has the commit index.
    for _ in 0..2 {
        cluster.kill_process(member);
        cluster.start(member);
        cluster.run_until("the replay", |cluster| cluster.status(member).applied() >= shown);
        assert_eq!(cluster.get_local(member, "key")?, None);
    }

    // Now it has.
    cluster.run_for(5 * TICK);
    cluster.restart(&[member]);
    assert!(cluster.status(member).commit() >= shown, "a later power cut undoes the deletion");
    Ok(())
}

/// The third voter is down, so that both others write the entry before it is committed.
#[test]
fn a_voter_keeps_what_it_has_written_and_shown() -> Result {
    finds(ReplicaFault::ForgetsCommit, || {
        for role in 0..2 {
            let mut cluster = cluster_with(3, without_delays);
            let members: [u64; 3] = cluster.leader_first();
            cluster.kill(members[2]);
            keeps_deletion(&mut cluster, members[role])?;
        }
        Ok(())
    })
}

#[test]
fn a_member_with_a_witness_keeps_what_it_has_shown() -> Result {
    finds(ReplicaFault::ForgetsCommit, || {
        [1, 2].into_iter().try_for_each(|member| keeps_deletion(&mut pair(1), member))
    })
}

#[test]
fn a_replica_keeps_what_it_has_shown() -> Result {
    finds(ReplicaFault::ForgetsCommit, || {
        let (mut cluster, replica) = with_replica();
        keeps_deletion(&mut cluster, replica)
    })
}

#[test]
fn a_replica_with_a_slow_disk_shows_only_what_it_has_written() -> Result {
    finds(ReplicaFault::ShowsUnwritten, || {
        let (mut cluster, replica) = with_replica();
        // The second write cannot start while the first one stalls.
        cluster.world.begin_fault(replica, Kind::StalledDisk, cluster.world.now + 3 * TICK);
        cluster.put(1, "key", "old")?;
        cluster.run_for(TICK);
        cluster.put(replica, "key", "new")?;
        cluster.partition(&[replica]);
        cluster.kill_process(replica);
        cluster.start(replica);
        cluster.run_for(TICK);
        assert_eq!(cluster.get_local(replica, "key")?.as_deref(), Some("new"));
        Ok(())
    })
}

#[test]
fn seeded_runs_find_a_member_that_forgets_its_commit_index() {
    let fault = ReplicaFault::ForgetsCommit;
    for first in [0, FIRST_WITNESS_SEED, FIRST_REPLICA_SEED] {
        assert!(find(fault, || fault.plant(), first, first..first + 8).is_some(), "from seed {first} on");
    }
}
