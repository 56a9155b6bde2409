//! The audit log of a follower. `security/audit_log.rs` tests that of a single member.

use anyhow::Result;
use cluster_tests::Plan;
use harness::test_support::{http, until};
use serde_json::Value;

#[tokio::test]
async fn a_lagging_follower_logs_the_user_of_a_new_token() -> Result<()> {
    let plan = Plan::of(3).proxied().flags(&["--bcrypt-cost=4"]);
    let mut cluster = plan.file_variable("ETCD_AUDIT_LOG_PATH", "audit").start().await?;
    let (leader, lagging) = (cluster.leader().await?, cluster.follower().await?);
    let endpoint = cluster[lagging].endpoint();
    cluster[leader].ctl(&["user", "add", "root:password"]).await?;
    // In the first round the follower does not even know that authentication is on.
    for round in 1..=2 {
        cluster.network().isolate(&[lagging]);
        if round == 1 {
            cluster[leader].ctl(&["auth", "enable"]).await?;
        }
        let root = cluster[leader].client().login("root", "password").await?;
        let client = cluster[lagging].client().as_user_of(&root);
        let put = tokio::spawn(async move { client.put("key", "value").await });
        let counts_put = |line: &str| {
            line.starts_with("grpc_server_started_total")
                && line.contains("\"Put\"")
                && line.ends_with(&format!(" {round}"))
        };
        until("the put arrives", async || Ok(http::get(&endpoint, "/metrics")?.body.lines().any(counts_put)))
            .await?;
        cluster.network().heal();
        put.await??;
    }
    cluster[lagging].terminate().await?;
    let text = std::fs::read_to_string(cluster[lagging].dir().join("audit"))?;
    let puts = text.lines().filter(|line| line.contains("KV/Put"));
    let users = puts.map(|line| serde_json::from_str::<Value>(line).unwrap()["user"].take());
    assert_eq!(Vec::from_iter(users), ["root", "root"], "{text}");
    Ok(())
}
