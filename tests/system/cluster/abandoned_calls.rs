//! A write that waits for a leader is dropped when its client leaves.

use anyhow::Result;
use cluster_tests::{Plan, eventually};
use harness::test_support::{http, until};

mod timed {
    use super::*;

    #[tokio::test]
    #[ignore = "timed: run by .ci/run timed"]
    async fn writes_whose_clients_have_left_are_not_proposed() -> Result<()> {
        let cluster = Plan::of(3).real_timers().proxied().start().await?;
        let alone = cluster.follower().await?;
        let (client, endpoint) = (cluster[alone].client(), cluster[alone].endpoint());
        let sum = |pattern: &str| -> Result<f64> {
            let text = http::get(&endpoint, "/metrics")?.body;
            let lines = text.lines().filter(|line| line.starts_with(pattern) && line.contains("\"Put\""));
            Ok(lines.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok()).sum())
        };
        cluster.network().isolate(&[alone]);
        until("the member loses its leader", async || Ok(client.status().await?.leader == 0)).await?;

        let mut gateway = http::Connection::open(&endpoint)?;
        // The key is "json".
        gateway.send(http::request("POST", "/v3/kv/put", &[], r#"{"key":"anNvbg=="}"#))?;
        let grpc = tokio::spawn({
            let client = client.clone();
            async move { client.put("grpc", "").await }
        });
        until("both puts arrive", async || Ok(sum("grpc_server_started_total")? == 2.0)).await?;
        grpc.abort();
        drop(gateway);
        until("both calls end", async || Ok(sum("grpc_server_handled_total")? == 2.0)).await?;

        cluster.network().heal();
        eventually("a later put", async || Ok(client.put("later", "").await?)).await?;
        assert_eq!([client.get_local("grpc").await?, client.get_local("json").await?], [None, None]);
        Ok(())
    }
}
