//! The metrics that alert operators to an unhealthy cluster.

use std::time::Duration;

use anyhow::{Context, Result};
use cluster_tests::{Member, Plan};
use test_support::http;

use super::retry::until;

/// Several heartbeat intervals, but less than an election timeout.
const STALL: Duration = Duration::from_millis(400);

fn counter(member: &Member, name: &str) -> Result<u64> {
    let page = http::get(member.endpoint(), "/metrics")?.body;
    let value = page.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    Ok(value.with_context(|| format!("no {name}"))?.parse()?)
}

#[tokio::test]
async fn a_leader_that_stalls_counts_late_heartbeats() -> Result<()> {
    const LATE: &str = "etcd_server_heartbeat_send_failures_total";
    let mut cluster = Plan::of(2).start().await?;
    until("a late heartbeat is counted", async || {
        let leader = cluster.leader().await?;
        let before = counter(&cluster[leader], LATE)?;
        cluster[leader].pause()?;
        tokio::time::sleep(STALL).await;
        cluster[leader].resume()?;
        cluster.put("key", "value").await?;
        Ok(counter(&cluster[leader], LATE)? > before)
    })
    .await
}

#[tokio::test]
async fn a_read_without_a_quorum_counts_as_slow_and_as_failed() -> Result<()> {
    const SLOW: &str = "etcd_server_slow_read_indexes_total";
    const FAILED: &str = "etcd_server_read_indexes_failed_total";
    let mut cluster = Plan::of(2).start().await?;
    let (slow, failed) = (counter(&cluster[0], SLOW)?, counter(&cluster[0], FAILED)?);
    cluster[1].kill()?;
    until("both are counted", async || {
        assert!(cluster[0].client().get("key").await.is_err());
        Ok(counter(&cluster[0], SLOW)? > slow && counter(&cluster[0], FAILED)? > failed)
    })
    .await
}
