//! Members whose data or settings differ, and settings that endanger the data.

use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};
use api::etcdserverpb::CompactionRequest;
use cluster_tests::{Cluster, Plan};
use harness::test_support::{TestCommand, binary};

use super::{expect_first, expect_none};

fn run(command: &mut Command) -> Result<()> {
    let output = command.env_reset().output()?;
    ensure!(output.status.success(), "{output:?}");
    Ok(())
}

/// Saves a store in which one key has had these values.
async fn save_snapshot(values: &[&str], file: &Path) -> Result<()> {
    let source = Plan::of(1).start().await?;
    for value in values {
        source.put("key", value).await?;
    }
    let flags = ["--dial-timeout=2m", "--endpoints", &source[0].endpoint()];
    run(Command::for_test(binary("gravenctl")).args(flags).args(["snapshot", "save"]).arg(file))
}

/// Three members, of which the last is restored from a snapshot with these values instead of only `one`.
async fn restored_with(values: &[&str]) -> Result<Cluster> {
    let mut cluster = Plan::of(3).prepare()?;
    let [right, wrong] = ["right.db", "wrong.db"].map(|name| cluster.dir().join(name));
    save_snapshot(&["one"], &right).await?;
    save_snapshot(values, &wrong).await?;
    for (member, file) in cluster.iter().zip([&right, &right, &wrong]) {
        // Only under this name does another revision give the same cluster ID.
        run(Command::for_test(binary("gravenutl"))
            .arg0("etcdutl")
            .args(["snapshot", "restore", "--name", &member.name(), "--data-dir"])
            .args([&member.data_dir(), file])
            .args(["--initial-cluster", &cluster.initial_cluster(0..3)])
            .args(["--initial-advertise-peer-urls", &member.peer_url()]))?;
    }
    cluster.start().await?;
    Ok(cluster)
}

#[tokio::test]
async fn force_new_cluster_left_on_and_data_in_memory() -> Result<()> {
    let dir = tempfile::tempdir_in("/dev/shm")?;
    let mut cluster = Plan::of(1).flags(&["--force-new-cluster=true"]).prepare()?;
    cluster[0].set_flag(&format!("--data-dir={}", dir.path().display()));
    cluster.start().await?;
    expect_first(&cluster, &[0], &[], "force-new-cluster", &["m0: "]).await?;
    let flags = ["--ignore=member-paused,cpu-throttled,force-new-cluster"];
    expect_first(&cluster, &[0], &flags, "data-at-risk", &["m0: ", "tmpfs"]).await.map(drop)
}

mod long {
    use super::*;

    #[tokio::test]
    #[ignore = "long: run by .ci/run long"]
    async fn follower_with_a_short_election_timeout() -> Result<()> {
        let mut cluster = Plan::of(3).start().await?;
        let follower = cluster.follower().await?;
        cluster[follower].kill()?;
        cluster[follower].set_flag("--heartbeat-interval=10");
        cluster[follower].set_flag("--election-timeout=50");
        cluster[follower].start()?;
        let (asked, name) = ([(follower + 1) % 3], format!("m{follower}: "));
        let ignore = "--ignore=member-paused,cpu-throttled,member-lagging";
        expect_first(&cluster, &asked, &[ignore], "leader-contact-lost", &[&name]).await?;
        let flags = [ignore, "--ignore=leader-contact-lost"];
        expect_first(&cluster, &asked, &flags, "settings-differ", &[&name, "--election-timeout differs"])
            .await
            .map(drop)
    }

    #[tokio::test]
    #[ignore = "long: run by .ci/run long"]
    async fn member_with_another_value() -> Result<()> {
        let cluster = restored_with(&["two"]).await?;
        let texts = ["m2: the members have different data: the hash at revision 2"];
        expect_first(&cluster, &[0], &[], "data-differs", &texts).await?;
        cluster[0].client().kv().compact(CompactionRequest { revision: 2, physical: true }).await?;
        expect_first(&cluster, &[0], &[], "data-differs", &texts).await?;
        expect_none(&cluster, &[0], &["--compare-data=false"]).await.map(drop)
    }

    #[tokio::test]
    #[ignore = "long: run by .ci/run long"]
    async fn member_from_a_later_snapshot() -> Result<()> {
        let cluster = restored_with(&["one", "two"]).await?;
        expect_first(&cluster, &[0], &[], "data-differs", &["m2: ", "2 on m0, m1; 3 on m2"]).await.map(drop)
    }
}
