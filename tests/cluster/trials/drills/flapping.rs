//! Faults that must not depose a living leader: one flapping link, reset connections and busy cores.
//!
//! The faults come one at a time, and the bad link is always the same. So a quorum hears the leader throughout.

use std::collections::BTreeMap;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::ensure;
use cluster_tests::Cluster;
use tests::SeededRng;
use tokio::time::sleep;

use crate::program::{Members, close_checked};
use crate::traffic::Traffic;

/// From less than the interval between two dials to three election timeouts.
const FAULT_MILLIS: [u64; 7] = [5, 30, 100, 500, 1000, 1300, 3000];

#[derive(clap::Args)]
pub(crate) struct Options {
    #[command(flatten)]
    members: Members,
    /// Length of the trial
    #[arg(long, default_value_t = 600)]
    seconds: u64,
    /// Number of threads that spin during the fault of busy cores. 0 leaves that fault out
    #[arg(long, default_value_t = 0)]
    busy_threads: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Fault {
    SilentLink,
    SilentToFollower,
    SilentToLeader,
    /// The leader and the follower each report the other as gone.
    RefusedLink,
    ResetConnections,
    /// The proxy in front of the leader closes the connections of all followers.
    ProxyRestart,
    BusyCores,
}

pub(crate) async fn run(options: &Options, rng: &mut SeededRng) -> anyhow::Result<()> {
    use Fault::*;
    let mut faults =
        vec![SilentLink, SilentToFollower, SilentToLeader, RefusedLink, ResetConnections, ProxyRestart];
    faults.extend((options.busy_threads > 0).then_some(BusyCores));
    let cluster = options.members.start().await?;
    let traffic = Traffic::start(&cluster, &options.members.programs, rng, 1);
    traffic.wait_for_writes().await?;
    let link = (cluster.leader().await?, cluster.follower().await?);
    let term = cluster[link.0].client().status().await?.raft_term;
    let (began, mut counts) = (Instant::now(), BTreeMap::<Fault, usize>::new());
    while began.elapsed() < Duration::from_secs(options.seconds) {
        let (fault, length) = (*rng.pick(&faults), Duration::from_millis(*rng.pick(&FAULT_MILLIS)));
        *counts.entry(fault).or_default() += 1;
        begin(fault, length, &cluster, link, options.busy_threads);
        sleep(length).await;
        cluster.network().heal();
        sleep(Duration::from_millis(rng.between(300, 1000).unsigned_abs())).await;
        for member in cluster.iter() {
            let own = member.client().status().await?.raft_term;
            ensure!(
                own == term,
                "VIOLATION: {} has term {own}, not {term}, after {fault:?} of {length:?} at {:.0?}",
                member.name(),
                began.elapsed()
            );
        }
    }
    println!("no change of leader in {:.0?}: {counts:?}", began.elapsed());
    traffic.finish_and_check(&cluster).await?;
    close_checked(cluster)
}

fn begin(fault: Fault, length: Duration, cluster: &Cluster, link: (usize, usize), busy_threads: usize) {
    let (network, (leader, follower)) = (cluster.network(), link);
    let both_ways = [(leader, follower), (follower, leader)];
    match fault {
        Fault::SilentLink => both_ways.into_iter().for_each(|(from, to)| network.cut(from, to)),
        Fault::SilentToFollower => network.cut(leader, follower),
        Fault::SilentToLeader => network.cut(follower, leader),
        Fault::RefusedLink => both_ways.into_iter().for_each(|(from, to)| network.refuse(from, to)),
        Fault::ResetConnections => network.reset(),
        Fault::ProxyRestart => (0..cluster.len()).for_each(|caller| network.refuse(caller, leader)),
        Fault::BusyCores => {
            let end = Instant::now() + length;
            for _ in 0..busy_threads {
                thread::spawn(move || while Instant::now() < end {});
            }
        }
    }
}
