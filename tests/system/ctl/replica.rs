//! What `gravenctl` shows of replicas and learners, and does to them.

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};
use cluster_tests::{Cluster, Member, Plan, Role, eventually};
use harness::test_support::{http, server_binary};
use serde_json::Value;

use super::witness::{ctl, run};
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

/// Runs the command with `--cluster`. Returns stdout, stderr and whether it succeeded.
async fn ask_cluster(endpoint: String, command: &str) -> Result<(String, String, bool)> {
    // `top` waits for all members, as long as the timeout allows.
    let timeout = if command == "top" { "--command-timeout=10s" } else { "--command-timeout=1h" };
    let words = Vec::from_iter(command.split(' ').chain(["--cluster", "--endpoints", &endpoint, timeout]));
    run("gravenctl", &words).await
}

#[tokio::test]
async fn a_replica_that_is_down_is_reported_and_does_not_block_commands_for_the_cluster() -> Result<()> {
    let mut cluster = voter_and_replica(Plan::of(1)).await?;
    let (voter, replica) = (cluster[0].client_url(), cluster[1].client_url());
    cluster[1].pause()?;
    let commands = ["endpoint health", "endpoint status", "endpoint hashkv", "top", "defrag"];
    let running =
        commands.map(|command| (command, tokio::spawn(ask_cluster(cluster[0].endpoint(), command))));
    for (command, output) in running {
        let (stdout, stderr, is_ok) = tokio::time::timeout(Duration::from_secs(120), output).await???;
        assert_eq!(is_ok, command != "defrag", "{command}: {stderr}");
        assert!(stderr.contains(&replica) && !stdout.contains(&replica), "{command}: {stdout}{stderr}");
        assert!(stdout.contains(if command == "top" { "1 of 2" } else { &voter }), "{command}: {stdout}");
    }
    let named = ["endpoint", "health", "--endpoints", &replica, "--command-timeout=100ms"];
    assert!(!run("gravenctl", &named).await?.2);
    Ok(())
}

#[tokio::test]
async fn a_learner_that_awaits_promotion_and_a_voter_that_is_down_fail_the_health_check() -> Result<()> {
    let mut cluster = Plan::of(2).start().await?;
    cluster.move_leader(0).await?;
    let new = cluster.join(server_binary(), Role::Learner).await?;
    cluster.converged().await?;
    let (_, stderr, is_ok) = ctl(&cluster[0], &["endpoint", "health", "--cluster"]).await?;
    assert!(!is_ok && stderr.contains("not supported for learner"), "{stderr}");

    cluster.promote(new).await?;
    cluster[new].kill()?;
    let (endpoint, url) = (cluster[0].endpoint(), cluster[new].client_url());
    let words = ["endpoint", "health", "--cluster", "--endpoints", &endpoint, "--command-timeout=1s"];
    let is_ok = eventually("the voter is reported", async || {
        let (_, stderr, is_ok) = run("gravenctl", &words).await?;
        ensure!(stderr.contains(&format!("{url} is unhealthy")), "{stderr}");
        Ok(is_ok)
    });
    assert!(!is_ok.await?);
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
