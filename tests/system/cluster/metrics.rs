//! The metrics that alert operators to an unhealthy cluster.

use std::time::Duration;

use anyhow::{Context, Result};
use cluster_tests::{Member, Plan};
use harness::test_support::{http, until};

pub(super) fn counter(member: &Member, name: &str) -> Result<u64> {
    let page = http::get(member.endpoint(), "/metrics")?.body;
    let value = page.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    Ok(value.with_context(|| format!("no {name}"))?.parse()?)
}

#[tokio::test]
async fn only_existing_peers_have_series() -> Result<()> {
    let cluster = Plan::of(3).flags(&["--strict-reconfig-check=false"]).start().await?;
    let (stays, leaves) = (cluster[1].id().await?, cluster[2].id().await?);
    let page = || anyhow::Ok(http::get(cluster[0].endpoint(), "/metrics")?.body);
    let has_active_peers = |peers: &[u64]| {
        let page = page()?;
        let series: Vec<_> =
            page.lines().filter(|line| line.starts_with("etcd_network_active_peers{")).collect();
        let is_active = |id: &u64| series.iter().any(|line| line.ends_with(&format!("\"{id:x}\"}} 1")));
        Ok(series.len() == peers.len() && peers.iter().all(is_active))
    };
    until("both peers are active", async || has_active_peers(&[stays, leaves])).await?;
    assert!(!page()?.contains("Remote=\"0\"") && !page()?.contains("To=\"0\""));
    cluster.move_leader(0).await?;
    cluster.remove(2).await?;
    until("the removed peer has no series", async || has_active_peers(&[stays])).await
}

mod timed {
    use super::*;

    /// Several heartbeat intervals, but less than an election timeout.
    const STALL: Duration = Duration::from_millis(400);

    #[tokio::test]
    #[ignore = "timed: run by .ci/run timed"]
    async fn a_leader_that_stalls_counts_late_heartbeats() -> Result<()> {
        const LATE: &str = "etcd_server_heartbeat_send_failures_total";
        let mut cluster = Plan::of(2).real_timers().start().await?;
        until("a late heartbeat is counted", async || {
            let leader = cluster.leader().await?;
            let before = counter(&cluster[leader], LATE)?;
            cluster[leader].pause()?;
            tokio::time::sleep(STALL).await;
            cluster[leader].resume()?;
            cluster.put("key", "value").await?;
            let is_logged = cluster[leader].log().contains("leader failed to send out heartbeat on time");
            Ok(counter(&cluster[leader], LATE)? > before && is_logged)
        })
        .await
    }
}
