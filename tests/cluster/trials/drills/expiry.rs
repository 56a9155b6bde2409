//! Many leases expire within one second. Measures how late the last one is revoked, and what that does to puts.

use std::cell::Cell;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use api::etcdserverpb::{LeaseGrantRequest, PutRequest, RangeRequest};
use cluster_tests::{Client, eventually};
use futures_util::future::try_join_all;

use crate::program::{Members, close_checked};

const GRANTING_CLIENTS: i64 = 256;
/// The puts of this period before the expiry are the baseline.
const BASELINE: Duration = Duration::from_secs(3);

#[derive(clap::Args)]
pub(crate) struct Options {
    #[command(flatten)]
    members: Members,
    /// Number of leases, each with one key
    #[arg(long, default_value_t = 50_000)]
    leases: i64,
    /// Seconds from the first grant to the expiry
    #[arg(long, default_value_t = 30)]
    ttl: u64,
    /// Fails if the last lease is revoked more than this many seconds late
    #[arg(long)]
    limit: Option<f64>,
}

pub(crate) async fn run(options: &Options) -> anyhow::Result<()> {
    let cluster = options.members.plan()?.start().await?;
    let leader = &cluster[cluster.leader().await?];
    let (client, writer) = (leader.client(), leader.client());
    let due = Instant::now() + Duration::from_secs(options.ttl);
    let grants = (1..=GRANTING_CLIENTS).map(async |first| {
        for id in (first..=options.leases).step_by(GRANTING_CLIENTS as usize) {
            let left = due.checked_duration_since(Instant::now() + BASELINE);
            let ttl = (left.context("the grants take too long for --ttl")? + BASELINE).as_secs() as i64 + 1;
            client.lease().lease_grant(LeaseGrantRequest { id, ttl }).await?;
            let key = format!("leased/{:02}/{id}", id % 100).into();
            client.kv().put(PutRequest { key, lease: id, ..Default::default() }).await?;
        }
        anyhow::Ok(())
    });
    try_join_all(grants).await?;

    tokio::time::sleep_until((due - BASELINE).into()).await;
    let before = p99_of_puts(&writer, || Instant::now() >= due).await?;
    let ended = Cell::new(None);
    let wait = eventually("all leases are revoked", async || {
        // A hundredth of the keys first, because counting all would delay the puts.
        for range_end in ["leased/01", "leased0"] {
            let (key, range_end) = ("leased/".into(), range_end.into());
            let request = RangeRequest { key, range_end, count_only: true, ..Default::default() };
            let left = client.kv().range(request).await?.into_inner().count;
            ensure!(left == 0, "{left} keys are left");
        }
        ended.set(Some(due.elapsed()));
        Ok(())
    });
    let (during, ()) = tokio::try_join!(p99_of_puts(&writer, || ended.get().is_some()), wait)?;
    // The last lease is due a second after the first.
    let late = ended.get().unwrap_or_default().saturating_sub(Duration::from_secs(1));
    println!(
        "{} leases: the last is revoked {late:.1?} late; p99 of puts {before:.2?} before, {during:.2?} meanwhile",
        options.leases
    );
    close_checked(cluster)?;
    ensure!(options.limit.is_none_or(|limit| late.as_secs_f64() <= limit), "the expiry is over --limit");
    Ok(())
}

async fn p99_of_puts(client: &Client, is_done: impl Fn() -> bool) -> anyhow::Result<Duration> {
    let mut latencies = Vec::new();
    while latencies.is_empty() || !is_done() {
        let started = Instant::now();
        client.put("key", "value").await?;
        latencies.push(started.elapsed());
    }
    latencies.sort();
    Ok(latencies[(latencies.len() * 99).div_ceil(100) - 1])
}
