//! Clusters of etcd, and mixed ones.

use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use cluster_tests::{Plan, Role};
use harness::test_support::server_binary;

use super::access::enable_authentication;
use super::{expect_first, expect_none, fill, repeat};

const SAMPLE: &str = "--sample=1s";
const MIGRATION: [&str; 2] = ["--before-migration", "--sample=0"];

fn program(name: &str) -> Result<PathBuf> {
    let peers =
        std::env::var_os("GRAVEN_PEERS").context("GRAVEN_PEERS must name the directory of bin/etcd")?;
    Ok(PathBuf::from(peers).join("bin").join(name))
}

#[tokio::test]
#[ignore = "tests/system/doctor/run"]
async fn each_version_from_health_to_no_quorum() -> Result<()> {
    for name in ["etcd", "etcd-3.6.17", "etcd-3.5.36"] {
        let etcd = program(name)?;
        let mut cluster =
            Plan::mix(&[&*etcd; 3]).real_timers().flags(&["--quota-backend-bytes=8000000"]).start().await?;
        repeat(&cluster[0].client(), 20, async |client, round| {
            client.put(&format!("/app/{round}"), "v").await
        });
        let report = expect_none(&cluster, &[0], &[SAMPLE]).await?;
        for member in report["members"].as_array().context("no members")? {
            let facts = &member["facts"];
            assert!(facts["graven_version"].is_null() && facts["sync_p50_us"].is_u64(), "{name}: {report:#}");
        }
        cluster[2].kill()?;
        expect_first(&cluster, &[0], &[SAMPLE], "member-down", &["m2: "]).await?;
        repeat(&cluster[0].client(), 100, async |client, _| {
            client.put("/large", &"x".repeat(1_000_000)).await
        });
        expect_first(&cluster, &[0], &[SAMPLE], "quota-exceeded", &["NOSPACE"]).await?;
        cluster[1].kill()?;
        expect_first(&cluster, &[0], &[SAMPLE], "no-quorum", &["reconnect m1, m2"]).await?;
    }
    Ok(())
}

#[tokio::test]
#[ignore = "tests/system/doctor/run"]
async fn with_authentication_and_without_a_quorum() -> Result<()> {
    let mut cluster = Plan::mix(&[&*program("etcd")?; 3]).real_timers().start().await?;
    enable_authentication(&cluster).await?;
    expect_none(&cluster, &[0], &[SAMPLE, "--user=root:root"]).await?;
    cluster[1..].iter_mut().try_for_each(|member| member.kill())?;
    expect_first(&cluster, &[0], &[SAMPLE, "--user=root:root"], "no-quorum", &["1 of 3 voters"])
        .await
        .map(drop)
}

#[tokio::test]
#[ignore = "tests/system/doctor/run"]
async fn a_mixed_cluster_from_either_kind_of_member() -> Result<()> {
    let etcd = program("etcd")?;
    let cluster = Plan::mix(&[&etcd, &etcd, server_binary()]).real_timers().start().await?;
    fill(&cluster[0].client(), "/app/", 10, 10).await?;
    for asked in [0, 2] {
        let report = expect_first(
            &cluster,
            &[asked],
            &[SAMPLE, "--since=0"],
            "versions-differ",
            &["etcd 3.7", "Graven"],
        )
        .await?;
        assert!(report["findings"][1].is_null(), "{report:#}");
        // Only Graven has a record, whichever member is asked.
        let (past, _) = super::report(&cluster, &[asked], &[SAMPLE, "--since=1h"]).await?;
        let findings = past["findings"].as_array().context("no findings")?;
        let note = findings.iter().find(|one| one["code"] == "no-record").context("no note")?;
        assert!(note["cause"].as_str().is_some_and(|cause| cause.starts_with("m0, m1: ")), "{past:#}");
    }
    Ok(())
}

#[tokio::test]
#[ignore = "tests/system/doctor/run"]
async fn obstacles_to_a_migration() -> Result<()> {
    for (name, flag, code, text) in [
        ("etcd-3.5.1", "--name=m0", "migration-etcd-outdated", "Upgrade etcd to 3.5.36"),
        ("etcd-3.5.36", "--enable-v2=true", "migration-v2", "--enable-v2"),
        ("etcd-3.5.36", "--name=m0", "migration-settings", "--reported-version 3.5"),
        (
            "etcd-3.6.17",
            "--quota-backend-bytes=4000000000",
            "migration-settings",
            "3.6 --quota-backend-bytes 4000000000",
        ),
        ("etcd", "--max-request-bytes=100000000", "migration-flag", "63 MiB"),
        ("etcd", "--unsafe-no-fsync=true", "migration-flag", "--unsafe-no-fsync"),
    ] {
        let cluster = Plan::mix(&[&program(name)?]).real_timers().flags(&[flag]).start().await?;
        expect_first(&cluster, &[0], &MIGRATION, code, &[text]).await?;
        expect_none(&cluster, &[0], &[SAMPLE]).await?;
    }
    Ok(())
}

/// The verdict agrees with what a new member of Graven does.
#[tokio::test]
#[ignore = "tests/system/doctor/run"]
async fn graven_joins_exactly_the_clusters_without_an_obstacle() -> Result<()> {
    let mut current = Plan::mix(&[&program("etcd")?]).real_timers().start().await?;
    expect_none(&current, &[0], &MIGRATION).await?;
    let learner = current.add(server_binary(), Role::Learner).await?;
    current.start().await?;
    expect_first(&current, &[learner], &MIGRATION, "migration-learner", &["m1: "]).await?;

    let mut outdated = Plan::mix(&[&program("etcd-3.5.1")?]).real_timers().start().await?;
    expect_first(&outdated, &[0], &MIGRATION, "migration-etcd-outdated", &[]).await?;
    ensure!(outdated.join(server_binary(), Role::Learner).await.is_err());
    outdated[1].logs("outdated etcd members").await
}
