//! `gravenctl doctor` on real processes: planted troubles, healthy clusters, authentication and etcd.
//!
//! The ignored tests take a minute, or need mounts, libfaketime or etcd. `tests/system/doctor/run` runs all.

mod access;
mod clients;
mod differences;
mod etcd;
mod healthy;
mod past;
mod troubles;

use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use api::etcdserverpb::RangeRequest;
use cluster_tests::{Client, Cluster, eventually};
use harness::test_support::{TestCommand, binary};
use serde_json::Value;

#[derive(Debug)]
struct Output {
    stdout: String,
    stderr: String,
    code: i32,
}

/// Runs `gravenctl doctor` with the endpoints of these members.
async fn doctor(cluster: &Cluster, members: &[usize], flags: &[&str]) -> Result<Output> {
    let endpoints: Vec<_> = members.iter().map(|n| cluster[*n].endpoint()).collect();
    let mut command = Command::for_test(binary("gravenctl"));
    command.env_reset().args(["doctor", "--endpoints", &endpoints.join(",")]).args(flags);
    // The harness keeps the data in memory, and the machine may be busy.
    if !flags.iter().any(|flag| flag.starts_with("--ignore")) {
        command.arg("--ignore=data-at-risk,member-paused,cpu-throttled");
    }
    let output = tokio::task::spawn_blocking(move || command.output()).await??;
    let (stdout, stderr) = (String::from_utf8(output.stdout)?, String::from_utf8(output.stderr)?);
    Ok(Output { stdout, stderr, code: output.status.code().context("killed")? })
}

/// The JSON report and the exit code.
async fn report(cluster: &Cluster, members: &[usize], flags: &[&str]) -> Result<(Value, i32)> {
    let output = doctor(cluster, members, &[flags, &["-w=json"]].concat()).await?;
    Ok((serde_json::from_str(&output.stdout).with_context(|| format!("{output:?}"))?, output.code))
}

/// Waits until the first finding has this code and contains these texts, and checks the exit code. Returns the report.
async fn expect_first(
    cluster: &Cluster,
    members: &[usize],
    flags: &[&str],
    code: &str,
    texts: &[&str],
) -> Result<Value> {
    let (report, exit_code) = eventually(&format!("doctor names {code} first"), async || {
        let (report, exit_code) = report(cluster, members, flags).await?;
        let first = &report["findings"][0];
        let sentences = ["cause", "remedy"].map(|part| first[part].as_str().unwrap_or_default()).join(" ");
        ensure!(first["code"] == code && texts.iter().all(|text| sentences.contains(text)), "{report:#}");
        Ok((report, exit_code))
    })
    .await?;
    println!("{:#}", report["findings"]);
    let severity =
        ["note", "warning", "critical"].iter().position(|name| report["findings"][0]["severity"] == *name);
    assert_eq!(severity, usize::try_from(exit_code).ok());
    Ok(report)
}

/// Waits until there is no finding about the present. Returns the report.
async fn expect_none(cluster: &Cluster, members: &[usize], flags: &[&str]) -> Result<Value> {
    eventually("doctor finds nothing", async || {
        let (report, exit_code) = report(cluster, members, &[flags, &["--since=0"]].concat()).await?;
        ensure!(report["findings"] == Value::Array(Vec::new()) && exit_code == 0, "{report:#}");
        Ok(report)
    })
    .await
}

/// Repeats a request until the test ends, with a pause in milliseconds. Errors are ignored.
fn repeat<F: Future<Output: Send> + Send>(
    client: &Client,
    pause: u64,
    request: impl Fn(Client, u64) -> F + Send + 'static,
) {
    let client = client.clone();
    tokio::spawn(async move {
        for round in 0..u64::MAX {
            request(client.clone(), round).await;
            tokio::time::sleep(Duration::from_millis(pause)).await;
        }
    });
}

/// Puts this many keys `PREFIX0`, `PREFIX1` and so on, with values of `bytes`.
async fn fill(client: &Client, prefix: &str, keys: usize, bytes: usize) -> Result<()> {
    for n in 0..keys {
        eventually("a put", async || Ok(client.put(&format!("{prefix}{n}"), &"x".repeat(bytes)).await?))
            .await?;
    }
    Ok(())
}

/// Lists 2 MB under `/pods/` again and again.
async fn hammer(client: &Client) -> Result<()> {
    fill(client, "/pods/", 20, 100_000).await?;
    repeat(client, 20, async |client, _| {
        client
            .kv()
            .range(RangeRequest { key: "/pods/".into(), range_end: "/pods0".into(), ..Default::default() })
            .await
    });
    Ok(())
}
