//! The operator's other procedures on a cluster with a witness: each works, or says to remove the witness first.

use std::process::Command;

use anyhow::{Context, Result, ensure};
use cluster_tests::{Cluster, Member, Plan, Role, eventually};
use harness::test_support::{TestCommand, binary, memory_dir, server_binary};
use serde_json::Value;
use tests::dir_contents;

use super::super::snapshots::etcd;
use super::super::{backups, restore};
use super::{KEY, expect_refusal, status, wait_for_copies};

const REMOVE_FIRST: &str = "witness remove";

/// Returns the hub, and two members with a witness in it.
async fn start(flags: &[&str]) -> Result<(Cluster, Cluster)> {
    let (hub, pair) = (Plan::of(1).start().await?, Plan::of(2).flags(flags).start().await?);
    pair[0].ctl(&["witness", "add", &url(&hub)]).await?;
    wait_for_copies(&pair[0], 2).await?;
    Ok((hub, pair))
}

fn url(hub: &Cluster) -> String {
    format!("{}{KEY}", hub[0].client_url())
}

async fn expect_restored_without_witness(pair: &Cluster, value: &str) -> Result<()> {
    for member in pair.iter() {
        assert_eq!(member.client().get("key").await?.as_deref(), Some(value));
        assert_eq!(status(member).await?["url"], "");
    }
    Ok(())
}

/// Replaces the data of both members, and starts them without a backup. `source` begins with the backup's URL.
async fn restore_backup(pair: &mut Cluster, source: &[&str]) -> Result<()> {
    let initial = format!("--initial-cluster={}", pair.initial_cluster(0..2));
    pair.iter_mut().try_for_each(Member::kill)?;
    let rows: Vec<Value> = serde_json::from_slice(&backups::restore(&[source[0], "--list", "-w=json"])?)?;
    let newest = rows.iter().max_by_key(|row| row["to"]["revision"].as_i64()).context("no history")?;
    let time = format!("--to-time={}", newest["to"]["time"].as_str().context("no time")?);
    for member in pair.iter_mut() {
        member.wipe()?;
        member.unset_flag("--backup-url");
        member.unset_flag("--backup-max-lag");
        let name = format!("--name={}", member.name());
        let data_dir = format!("--data-dir={}", member.data_dir().display());
        let peer_urls = format!("--initial-advertise-peer-urls={}", member.peer_url());
        backups::restore(&[source, &[initial.as_str(), &time, &name, &data_dir, &peer_urls]].concat())?;
    }
    pair.start().await
}

fn export_in_place(member: &Member) -> Result<()> {
    let mut command = Command::for_test(binary("gravenutl"));
    let output = command.args(["export", "--in-place", "--data-dir"]).arg(member.data_dir()).output()?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}

#[tokio::test]
#[ignore = "needs etcd in GRAVEN_ETCD"]
async fn beside_etcd_the_way_back_needs_the_witness_removed_and_no_new_one_is_added() -> Result<()> {
    let (hub, mut pair) = start(&[]).await?;
    pair[1].terminate().await?;
    pair.put("key", "written alone").await?;
    let files = dir_contents(&pair[1].data_dir());
    let reason = export_in_place(&pair[1]).err().context("a member with a witness was exported")?;
    assert!(reason.to_string().contains(REMOVE_FIRST), "{reason}");
    assert!(dir_contents(&pair[1].data_dir()) == files);
    pair.start().await?;
    wait_for_copies(&pair[0], 2).await?;
    pair[0].ctl(&["witness", "remove"]).await?;

    for n in [1, 0] {
        pair.converged().await?;
        pair[n].terminate().await?;
        export_in_place(&pair[n])?;
        pair[n].program = etcd()?;
        pair.start().await?;
        pair.put("other", "value").await?;
        pair.converged().await?;
        assert_eq!(pair[n].client().get_local("key").await?.as_deref(), Some("written alone"));
        assert_eq!(pair[n].client().members().await?.len(), 2);
        if n == 1 {
            for leader in [0, 1] {
                pair.move_leader(leader).await?;
                expect_refusal(&pair[0], &url(&hub), &["m1", "etcd"]).await?;
            }
        }
    }
    Ok(())
}

mod long {
    use super::*;

    #[tokio::test]
    #[ignore = "long: run by .ci/run long"]
    async fn a_restore_from_the_backup_or_a_snapshot_leaves_the_witness_out() -> Result<()> {
        let dir = memory_dir();
        let backup = format!("--backup-url={}", dir.path().display());
        let (hub, mut pair) = start(&[&backup, "--backup-max-lag=1s"]).await?;
        let (snapshot, record) = (pair.dir().join("snapshot"), hub[0].client().get(KEY).await?);
        pair.put("key", "in the snapshot").await?;
        pair.converged().await?;
        pair[0].ctl(&["snapshot", "save", snapshot.to_str().unwrap()]).await?;
        backups::backed_up(&pair, &backup, "in the backup", 1).await?;

        // Neither member may find the other one gone.
        pair.iter_mut().try_for_each(Member::pause)?;
        restore_backup(&mut pair, &[&backup]).await?;
        expect_restored_without_witness(&pair, "in the backup").await?;

        let tool = &*binary("gravenutl");
        restore::restore(&mut pair, &[tool, tool], &snapshot, &[]).await?;
        expect_restored_without_witness(&pair, "in the snapshot").await?;
        assert_eq!(hub[0].client().get(KEY).await?, record);
        Ok(())
    }

    #[tokio::test]
    #[ignore = "long: run by .ci/run long"]
    async fn a_forced_member_begins_another_history_and_the_old_one_keeps_the_lost_write() -> Result<()> {
        let dir = memory_dir();
        let backup = format!("--backup-url={}", dir.path().display());
        let (_hub, mut pair) = start(&[&backup, "--backup-max-lag=1s"]).await?;
        let leader = pair.leader().await?;
        backups::backed_up(&pair, &backup, "kept", 1).await?;
        pair[1 - leader].kill()?;
        let lost = backups::backed_up(&pair, &backup, "lost", 1).await?;
        pair[leader].kill()?;

        // `gravenutl witness force` makes the member write this marker and restart.
        std::fs::write(pair[1 - leader].data_dir().join("member/force"), "")?;
        pair[1 - leader].start()?;
        let forced = pair.put("other", "forced").await?;
        let history = eventually("only a new history has the write", async || {
            let mut rows: Vec<Value> =
                serde_json::from_slice(&backups::restore(&[&backup, "--list", "-w=json"])?)?;
            rows.sort_by_key(|row| row["to"]["revision"].as_i64());
            let ends: Vec<_> = rows.iter().filter_map(|row| row["to"]["revision"].as_i64()).collect();
            ensure!(ends == [lost, forced] && rows[0]["history"] != rows[1]["history"], "{rows:?}");
            Ok(format!("--history={}", rows[1]["history"].as_str().context("no name")?))
        })
        .await?;
        restore_backup(&mut pair, &[&backup, &history]).await?;
        assert!(pair.converged().await? > forced);
        expect_restored_without_witness(&pair, "kept").await
    }

    #[tokio::test]
    #[ignore = "long: run by .ci/run long"]
    async fn a_third_member_joins_only_without_the_witness() -> Result<()> {
        let (hub, mut cluster) = start(&["--strict-reconfig-check=false"]).await?;
        let third = cluster.prepare_member(server_binary())?;
        let peer_urls = format!("--peer-urls={}", cluster[third].peer_url());
        for role in ["--learner=true", "--learner=false"] {
            let result = cluster[0].ctl(&["member", "add", "m2", &peer_urls, role]).await;
            let reason = result.err().context("a third member was added")?.to_string();
            assert!(reason.contains(REMOVE_FIRST), "{reason}");
        }
        cluster[0].ctl(&["witness", "remove"]).await?;
        cluster.join(server_binary(), Role::Voter).await?;
        cluster.put("key", "of three").await?;
        cluster.converged().await?;
        expect_refusal(&cluster[0], &url(&hub), &["two"]).await
    }
}
