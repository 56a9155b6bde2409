//! A defragmentation erases compacted values from a member's database and log, whatever its peers still lack.

use api::etcdserverpb::{CompactionRequest, DefragmentRequest};

use super::Result;
use crate::simulation::scenario::{Scenario, cluster_with};
use crate::simulation::scenario_clients::put_request;

const MARK: &str = "gonegonegone";

fn cluster() -> Scenario {
    cluster_with(3, |settings| {
        settings.catches_up_from_disk = true;
        settings.segment_bytes = 64 << 10;
        settings.erases = true;
    })
}

/// The values are too short to be compressed, so the marks are stored as they are.
fn compact_marks(cluster: &mut Scenario) -> Result {
    let (leader, mut revision) = (cluster.leader(), 0);
    for value in [MARK.repeat(20), "new".to_owned()] {
        for number in 0..40 {
            revision = cluster.put(leader, &format!("key/{number}"), &value)?;
        }
    }
    cluster.call(leader, CompactionRequest { revision, physical: false }).map(drop)
}

fn has_mark(cluster: &Scenario, member: u64) -> bool {
    let disk = cluster.copy_disk(member).fake;
    disk.names().iter().any(|name| String::from_utf8_lossy(&disk.bytes(name)).contains(MARK))
}

#[track_caller]
fn erase(cluster: &mut Scenario, member: u64) -> Result {
    cluster.call(member, DefragmentRequest {})?;
    assert!(!has_mark(cluster, member));
    Ok(())
}

#[test]
fn leader_and_followers_are_erased_and_one_that_lags_catches_up() -> Result {
    let mut cluster = cluster();
    let [leader, follower, lagging] = cluster.leader_first();
    cluster.partition(&[lagging]);
    compact_marks(&mut cluster)?;
    // An idle follower would soon erase by itself.
    cluster.run_for(2000);
    for member in [leader, follower] {
        assert!(has_mark(&cluster, member));
        erase(&mut cluster, member)?;
    }
    cluster.restart(&[leader, follower]);
    cluster.heal();
    cluster.run_until_idle();
    erase(&mut cluster, lagging)?;
    assert_eq!(cluster.get_local(lagging, "key/39")?.as_deref(), Some("new"));
    Ok(())
}

#[test]
fn a_member_without_a_quorum_is_erased_and_keeps_its_uncommitted_entry() -> Result {
    let mut cluster = cluster();
    let [leader, ..] = cluster.leader_first::<3>();
    compact_marks(&mut cluster)?;
    cluster.run_until_idle();
    let last = cluster.status(leader).last_index();
    cluster.partition(&[leader]);
    let put = cluster.send(leader, put_request("key/0", "uncommitted"));
    cluster.run_until("the entry", |cluster| cluster.status(leader).last_index() > last);
    cluster.abandon(put);
    erase(&mut cluster, leader)?;
    cluster.restart(&[leader]);
    assert_eq!(cluster.status(leader).last_index(), last + 1);
    cluster.heal();
    cluster.run_until_idle();
    cluster.put(leader, "key/0", "later").map(drop)
}

#[test]
fn idle_members_erase_by_themselves_and_the_leader_keeps_its_log_for_one_that_lags() -> Result {
    let mut cluster = cluster();
    let [leader, follower, lagging] = cluster.leader_first();
    cluster.partition(&[lagging]);
    compact_marks(&mut cluster)?;
    cluster.run_for(60_000);
    assert_eq!([leader, follower].map(|member| has_mark(&cluster, member)), [true, false]);
    cluster.heal();
    cluster.run_for(60_000);
    assert_eq!([leader, lagging].map(|member| has_mark(&cluster, member)), [false, false]);
    assert_eq!(cluster.get_local(lagging, "key/39")?.as_deref(), Some("new"));
    Ok(())
}
