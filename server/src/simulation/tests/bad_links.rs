//! A member behind a link that is slow, bursty, or silent for a while catches up, and gets little twice.

use harness::test_size::sized;
use rand::RngExt as _;

use super::Result;
use crate::simulation::plan::ELECTION;
use crate::simulation::scenario::{Scenario, cluster_with};
use crate::simulation::slow_link::SlowLink;

const KEYS: u64 = 100;
const VALUE_BYTES: u64 = 2000;

type Connect = fn(u64) -> SlowLink;

/// Each needs about 20 election timeouts for the keys. At the quick size, each is in one of the tests.
const LINKS: [(&str, Connect); 3] = [
    ("slow", |member| SlowLink::new(member, 10, 0, ELECTION)),
    ("bursty", |member| SlowLink::new(member, 100, 9 * ELECTION / 10, ELECTION)),
    ("silent", |member| SlowLink::new(member, 50, 8 * ELECTION, 10 * ELECTION)),
];

fn fill(cluster: &mut Scenario) -> Result {
    (0..KEYS).try_for_each(|n| {
        let value: String = (0..VALUE_BYTES).map(|_| cluster.world.rng.random_range('!'..='~')).collect();
        cluster.put(cluster.leader(), &format!("fill/{n}"), &value).map(drop)
    })
}

/// Puts go on until the member behind the link has one of them. Returns the number of snapshots that it was sent.
fn catch_up(cluster: &mut Scenario, name: &str, link: SlowLink) -> Result<u64> {
    let (member, leader) = (link.member, cluster.leader());
    let (term, snapshots) = (cluster.status(leader).term(), cluster.count("snapshots sent"));
    (cluster.world.network.distance, cluster.world.network.slow_link) = (5, Some(link));
    cluster.start(member);
    let (began, missed) = (cluster.world.now, cluster.status(leader).commit());
    while cluster.status(member).applied() <= missed {
        assert!(cluster.world.now < began + 120 * ELECTION, "{name}: {}", cluster.world.describe());
        cluster.put(leader, "meanwhile", "")?;
        cluster.run_for(2 * ELECTION);
    }
    assert!(cluster.world.now > began + 10 * ELECTION, "{name}: the link did not delay the member");
    assert!(cluster.get_local(member, &format!("fill/{}", KEYS - 1))?.is_some());
    assert_eq!(cluster.status(leader).term(), term, "{name}: there was an election");
    // In etcd's format each value takes a page.
    let sent = cluster.world.network.slow_link.as_ref().unwrap().queued_bytes;
    assert!(sent < 3 * KEYS * VALUE_BYTES, "{name}: {sent} bytes were sent");
    Ok(cluster.count("snapshots sent") - snapshots)
}

#[test]
fn a_follower_catches_up_from_the_log() -> Result {
    for (name, link) in LINKS.into_iter().skip(sized(2, 0)) {
        // A follower takes at most half a segment of one append.
        let cluster = &mut cluster_with(3, |settings| {
            (settings.catch_up_entries, settings.segment_bytes) = (1000, 1 << 20);
        });
        let [.., lagging] = cluster.leader_first::<3>();
        cluster.kill(lagging);
        fill(cluster)?;
        assert_eq!(catch_up(cluster, name, link(lagging))?, 0, "{name}");
    }
    Ok(())
}

mod long {
    use super::*;

    #[test]
    #[ignore = "long: run by .ci/run long"]
    fn a_new_member_needs_one_snapshot() -> Result {
        for (name, link) in LINKS.into_iter().take(sized(2, 3)) {
            let cluster = &mut cluster_with(1, |settings| settings.catches_up_from_disk = true);
            fill(cluster)?;
            let learner = cluster.add_learner();
            assert_eq!(catch_up(cluster, name, link(learner))?, 1, "{name}");
        }
        Ok(())
    }
}
