//! What `gravenctl` shows of replicas and learners, and does to them.

use std::fs;
use std::path::Path;

use anyhow::{Result, ensure};
use cluster_tests::{Cluster, Member, Plan, Role, eventually};
use serde_json::Value;
use test_support::{http, server_binary};

use super::witness::ctl;
use crate::docs::{families, replica_metrics};

async fn voter_and_replica(plan: Plan) -> Result<Cluster> {
    let mut cluster = plan.prepare()?;
    cluster.start().await?;
    cluster.join(server_binary(), Role::Replica).await?;
    cluster.put("key", "kept").await?;
    cluster.converged().await?;
    Ok(cluster)
}

async fn json(member: &Member, words: &[&str]) -> Result<Value> {
    Ok(serde_json::from_str(&ctl(member, &[words, &["-w=json"]].concat()).await?.0)?)
}

/// Whether a file below `path` contains the text. A running member may delete files meanwhile.
fn is_stored(path: &Path, text: &str) -> bool {
    match fs::read_dir(path) {
        Ok(entries) => entries.flatten().any(|entry| is_stored(&entry.path(), text)),
        Err(_) => String::from_utf8_lossy(&fs::read(path).unwrap_or_default()).contains(text),
    }
}

#[tokio::test]
async fn the_lag_of_a_replica_is_shown() -> Result<()> {
    let mut cluster = voter_and_replica(Plan::of(1)).await?;
    eventually("the lag is known", async || {
        let status = json(&cluster[1], &["endpoint", "status"]).await?;
        ensure!(status[0]["ReplicaLagMs"].is_u64(), "{status}");
        Ok(())
    })
    .await?;
    let report = json(&cluster[0], &["doctor", "--since=0"]).await?;
    let replica = &report["members"][1];
    assert!(replica["role"] == "replica" && replica["facts"]["replica_lag_ms"].is_u64(), "{report}");
    assert!(report.to_string().contains("no-learner-slot"), "{report}");
    for (format, name) in
        [("-w=table", "REPLICA LAG"), ("-w=fields", "ReplicaLagMs"), ("-w=json", "ReplicaLagMs")]
    {
        assert!(!ctl(&cluster[0], &["endpoint", "status", format]).await?.0.contains(name));
        assert!(ctl(&cluster[0], &["endpoint", "status", "--cluster", format]).await?.0.contains(name));
    }
    assert_eq!(ctl(&cluster[1], &["get", "key"]).await?.1, "");
    let mut served = families(&http::get(cluster[0].endpoint(), "/metrics")?.body);
    served.extend(families(&http::get(cluster[1].endpoint(), "/metrics")?.body));
    served.retain(|name| name.starts_with("graven_replica_") || name.starts_with("graven_learner_lag_"));
    assert_eq!(served, replica_metrics(), "left: the members, right: the manual");

    cluster[0].kill()?;
    let is_noted = |stderr: &str| stderr.contains("the replica's data is up to");
    for stream in ["--stream=false", "--stream=true"] {
        eventually("a read says how old it is", async || {
            let (stdout, stderr, is_ok) =
                ctl(&cluster[1], &["get", "key", "--consistency=s", stream]).await?;
            ensure!(is_ok && stdout == "key\nkept\n" && is_noted(&stderr), "{stdout}{stderr}");
            Ok(())
        })
        .await?;
    }
    let (stdout, stderr, _) = ctl(&cluster[1], &["endpoint", "status"]).await?;
    assert!(is_noted(&stderr) && stdout.ends_with(", false\n"), "{stdout}{stderr}");
    assert!(is_noted(&ctl(&cluster[1], &["defrag"]).await?.1));
    Ok(())
}

#[tokio::test]
async fn replicas_and_learners_are_compared_and_erased() -> Result<()> {
    const SECRET: &str = "q7Zp2Xw9Lk4Vb8Rt";
    let mut cluster = voter_and_replica(Plan::of(1).flags(&["--max-learners=2"])).await?;
    cluster.join(server_binary(), Role::Learner).await?;
    cluster.put("key", SECRET).await?;
    let revision = cluster.put("key", "public").await?;
    cluster.converged().await?;

    let report = json(&cluster[0], &["doctor", "--since=0"]).await?.to_string();
    assert!(!report.contains("data-not-compared") && !report.contains("data-differs"), "{report}");
    for n in 1..3 {
        let metrics = http::get(cluster[n].endpoint(), "/metrics")?.body;
        let is_hash =
            |line: &str| line.contains("\"HashKV\"") && line.contains("\"OK\"") && !line.ends_with(" 0");
        assert!(metrics.lines().any(is_hash) && is_stored(&cluster[n].data_dir(), SECRET), "m{n}");
    }
    assert_eq!(ctl(&cluster[0], &["endpoint", "hashkv", "--cluster"]).await?.0.lines().count(), 3);

    assert!(ctl(&cluster[0], &["compaction", &revision.to_string()]).await?.2);
    cluster.put("other", "value").await?;
    cluster.converged().await?;
    let (_, stderr, is_ok) = ctl(&cluster[0], &["defrag", "--cluster"]).await?;
    assert!(is_ok, "{stderr}");
    assert!((0..3).all(|n| !is_stored(&cluster[n].data_dir(), SECRET)));
    Ok(())
}
