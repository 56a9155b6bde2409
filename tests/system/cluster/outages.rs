//! A cluster keeps working without a minority of its members, and recovers when they return.

use anyhow::Result;
use cluster_tests::{Member, Plan, eventually};

mod timed {
    use super::*;

    #[tokio::test]
    #[ignore = "timed: run by .ci/run timed"]
    async fn acknowledged_writes_survive_killing_the_leader_and_then_all_members() -> Result<()> {
        let mut cluster = Plan::of(3).real_timers().on_disk().start().await?;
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
}
