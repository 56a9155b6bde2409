//! A cluster keeps working without a minority of its members, and recovers when they return.

use anyhow::Result;
use cluster_tests::{Member, Plan, eventually};

use super::retry::until;

#[tokio::test]
async fn acknowledged_writes_survive_killing_the_leader_and_then_all_members() -> Result<()> {
    let mut cluster = Plan::of(3).start().await?;
    cluster.put("first", "1").await?;
    let leader = cluster.leader().await?;
    cluster[leader].kill()?;
    cluster.put("second", "2").await?;
    cluster.iter_mut().try_for_each(Member::kill)?;
    cluster.start().await?;
    for client in cluster.iter().map(Member::client) {
        for (key, value) in [("first", "1"), ("second", "2")] {
            assert_eq!(
                eventually("a read", async || Ok(client.get(key).await?)).await?.as_deref(),
                Some(value)
            );
        }
    }
    cluster.converged().await?;
    Ok(())
}

#[tokio::test]
async fn a_partitioned_leader_steps_down_and_catches_up_later() -> Result<()> {
    let cluster = Plan::of(3).proxied().peer_tls().start().await?;
    cluster.put("key", "old").await?;
    cluster.converged().await?;
    let leader = cluster.leader().await?;
    let client = cluster[leader].client();
    cluster.network().isolate(&[leader]);
    until("the leader steps down", async || Ok(client.status().await?.leader == 0)).await?;
    cluster.put("key", "new").await?;
    assert_eq!(client.get_local("key").await?.as_deref(), Some("old"));
    cluster.network().heal();
    assert_eq!(eventually("a read", async || Ok(client.get("key").await?)).await?.as_deref(), Some("new"));
    Ok(())
}
