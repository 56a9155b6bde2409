//! Measures how long writes are unavailable after the leader is killed.
//!
//! A client of each follower writes continuously, so it has a write in flight at the kill and waits for its response or
//! error. The gap ends when both clients have an acknowledgment for a write sent after the kill.

use std::cell::Cell;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use cluster_tests::{Client, Cluster};
use futures_util::future::try_join_all;
use harness::test_support::TIMEOUT;
use tokio::time::{sleep, timeout};

use crate::program::{Members, close_checked};
use crate::traffic::is_outage;

#[derive(clap::Args)]
pub(crate) struct Options {
    #[command(flatten)]
    members: Members,
    /// Number of kills
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..))]
    kills: u32,
    /// In milliseconds; the heartbeat interval is a tenth of it
    #[arg(long, default_value_t = 1000)]
    election_timeout: u64,
    /// Fails if the 99th percentile exceeds this many election timeouts
    #[arg(long)]
    limit: Option<f64>,
}

pub(crate) async fn run(options: &Options) -> anyhow::Result<()> {
    let election_ms = options.election_timeout;
    let flags =
        [format!("--election-timeout={election_ms}"), format!("--heartbeat-interval={}", election_ms / 10)];
    let mut cluster = options.members.plan()?.flags(&[&flags[0], &flags[1]]).start().await?;
    let mut gaps = Vec::new();
    for _ in 0..options.kills {
        gaps.push(timeout(TIMEOUT, gap(&mut cluster)).await.context("writes do not come back")??);
        cluster.start().await?;
        cluster.converged().await?;
    }
    gaps.sort();
    let [p50, p99, max] = [50, 99, 100].map(|percent| gaps[(gaps.len() * percent).div_ceil(100) - 1]);
    let timeouts = p99.div_duration_f64(Duration::from_millis(election_ms));
    println!(
        "{} kills: gap p50 {p50:.2?}, p99 {p99:.2?} ({timeouts:.2} election timeouts), longest {max:.2?}",
        gaps.len()
    );
    close_checked(cluster)?;
    ensure!(options.limit.is_none_or(|limit| timeouts <= limit), "the gap is over --limit");
    Ok(())
}

async fn gap(cluster: &mut Cluster) -> anyhow::Result<Duration> {
    let leader = cluster.leader().await?;
    let killed = Cell::new(None);
    let followers = cluster.up().into_iter().filter(|n| *n != leader);
    let writers = try_join_all(followers.map(|n| write_through(cluster[n].client(), &killed)));
    let kill = async {
        sleep(Duration::from_millis(100)).await;
        killed.set(Some(Instant::now()));
        cluster[leader].kill()
    };
    let (gaps, ()) = tokio::try_join!(writers, kill)?;
    gaps.into_iter().max().context("no follower is up")
}

async fn write_through(client: Client, killed: &Cell<Option<Instant>>) -> anyhow::Result<Duration> {
    let mut newest = 0;
    loop {
        let killed = killed.get();
        match client.put("key", "value").await {
            Ok(revision) => {
                ensure!(revision > newest, "VIOLATION: revision {revision} follows {newest}");
                newest = revision;
                if let Some(killed) = killed {
                    return Ok(killed.elapsed());
                }
            }
            Err(status) if is_outage(&status) => sleep(Duration::from_millis(5)).await,
            Err(status) => return Err(status.into()),
        }
    }
}
