//! `--backup-url` with several members: the leader writes the backup, and the next leader continues it.

use std::process::Command;

use anyhow::{Result, ensure};
use cluster_tests::{Cluster, Member, Plan, eventually};
use harness::test_support::{TestCommand, binary};
use serde_json::Value;

use super::metrics::counter;

pub(super) fn restore(flags: &[&str]) -> Result<Vec<u8>> {
    let output = Command::for_test(binary("gravenutl")).arg("restore").args(flags).output()?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(output.stdout)
}

/// Writes a value, and waits until the backup contains it and consists of this many histories without a gap.
///
/// It also waits until all members have seen that, because only such a member continues the history as the next leader.
pub(super) async fn backed_up(cluster: &Cluster, url: &str, value: &str, histories: usize) -> Result<i64> {
    let revision = cluster.put("key", value).await?;
    eventually("the backup has the write", async || {
        let rows: Vec<Value> = serde_json::from_slice(&restore(&[url, "--list", "-w=json"])?)?;
        let has_it = rows.iter().any(|row| row["to"]["revision"].as_i64() >= Some(revision));
        ensure!(rows.len() == histories && has_it, "{rows:?}");
        for n in cluster.up() {
            let seen = counter(&cluster[n], "graven_backup_revision")?;
            ensure!(i64::try_from(seen)? >= revision, "m{n} has seen the backup up to revision {seen}");
        }
        Ok(revision)
    })
    .await
}

#[tokio::test]
async fn a_restart_keeps_the_history_and_a_forced_cluster_begins_another() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let url = format!("--backup-url={}", dir.path().display());
    let mut cluster = Plan::of(1).flags(&[&url, "--backup-max-lag=1s"]).prepare()?;
    let mut before = 0;
    for value in ["first", "restarted"] {
        cluster.start().await?;
        before = backed_up(&cluster, &url, value, 1).await?;
        cluster[0].terminate().await?;
    }
    cluster[0].set_flag("--force-new-cluster=true");
    cluster.start().await?;
    let after = cluster.put("key", "forced").await?;
    eventually("only a new history has the write", async || {
        let mut rows: Vec<Value> = serde_json::from_slice(&restore(&[&url, "--list", "-w=json"])?)?;
        rows.sort_by_key(|row| row["to"]["revision"].as_i64());
        let ends: Vec<_> = rows.iter().filter_map(|row| row["to"]["revision"].as_i64()).collect();
        ensure!(ends == [before, after] && rows[0]["history"] != rows[1]["history"], "{rows:?}");
        Ok(())
    })
    .await
}

mod timed {
    use super::*;

    #[tokio::test]
    #[ignore = "timed: run by .ci/run timed"]
    async fn new_leaders_continue_the_history_and_a_restored_cluster_begins_another() -> Result<()> {
        let dir = tempfile::tempdir()?;
        let url = format!("--backup-url={}", dir.path().display());
        let mut cluster = Plan::of(3).real_timers().flags(&[&url, "--backup-max-lag=1s"]).start().await?;
        backed_up(&cluster, &url, "first", 1).await?;

        let paused = cluster.leader().await?;
        let revision = cluster.put("key", "just before the pause").await?;
        cluster[paused].pause()?;
        backed_up(&cluster, &url, "second", 1).await?;
        // The resumed member still considers itself the leader.
        cluster[paused].resume()?;
        cluster.converged().await?;
        let killed = cluster.leader().await?;
        cluster[killed].kill()?;
        backed_up(&cluster, &url, "third", 1).await?;

        cluster.iter_mut().try_for_each(Member::kill)?;
        let initial = format!("--initial-cluster={}", cluster.initial_cluster(0..3));
        for member in cluster.iter_mut() {
            member.wipe()?;
            restore(&[
                &url,
                &initial,
                &format!("--to-revision={revision}"),
                &format!("--name={}", member.name()),
                &format!("--data-dir={}", member.data_dir().display()),
                &format!("--initial-advertise-peer-urls={}", member.peer_url()),
            ])?;
        }
        cluster.start().await?;
        assert!(cluster.converged().await? > revision + 1_000_000_000);
        assert_eq!(cluster[0].client().get_local("key").await?.as_deref(), Some("just before the pause"));
        backed_up(&cluster, &url, "anew", 2).await.map(drop)
    }
}
