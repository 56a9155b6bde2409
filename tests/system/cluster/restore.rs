//! Clusters that are restored from a snapshot.

use std::path::Path;
use std::process::{Command, Output};

use anyhow::{Result, ensure};
use api::etcdserverpb::{CompactionRequest, DeleteRangeRequest};
use cluster_tests::{Cluster, Member, Plan, Role, eventually};
use harness::test_support::{TestCommand, binary, server_binary};

use super::snapshots::etcd;

/// Restores member `n` with `tools[n]` and starts the cluster. Returns the stderr of the last tool.
pub(super) async fn restore(
    cluster: &mut Cluster,
    tools: &[&Path],
    file: &Path,
    flags: &[&str],
) -> Result<String> {
    cluster.iter_mut().try_for_each(Member::kill)?;
    let (initial, mut stderr) = (cluster.initial_cluster(0..tools.len()), String::new());
    for (member, tool) in cluster.iter_mut().zip(tools) {
        member.wipe()?;
        let mut command = Command::for_test(tool);
        command.args(["snapshot", "restore"]).arg(file).arg("--data-dir").arg(member.data_dir()).args(flags);
        command.args(["--name", &member.name(), "--initial-cluster", &initial]);
        let output = command.args(["--initial-advertise-peer-urls", &member.peer_url()]).output()?;
        stderr = String::from_utf8(output.stderr)?;
        ensure!(output.status.success(), "{stderr}");
    }
    cluster.start().await.map(|()| stderr)
}

/// Waits until a member with `--snapshot-count=1` has checkpointed the entry at `index`.
pub(crate) async fn wait_for_checkpoint(member: &Member, index: u64) -> Result<()> {
    eventually("a checkpoint has the entry", async || {
        let log = member.log();
        let line = log.lines().rfind(|line| line.contains("saved snapshot")).unwrap_or_default();
        ensure!(serde_json::from_str::<serde_json::Value>(line)?["index"].as_u64() >= Some(index), "{line}");
        Ok(())
    })
    .await
}

/// Restores from `file`, which may be relative to the directory of the member's database.
fn restore_beside(member: &Member, file: &Path, target: &Path) -> Result<Output> {
    let mut command = Command::for_test(binary("gravenutl"));
    command.args(["snapshot", "restore", "--skip-hash-check", "--timeout=1ms"]).arg(file);
    Ok(command.arg("--data-dir").arg(target).current_dir(member.data_dir().join("member")).output()?)
}

/// The restore that Kubernetes needs leaves a record in etcd's history that is visible only in hashes.
#[tokio::test]
#[ignore = "needs etcd in GRAVEN_ETCD, and etcdutl beside it"]
async fn beside_etcd_a_bumped_revision_leaves_hashes_equal() -> Result<()> {
    let (etcd, graven, ctl) = (etcd()?, server_binary(), binary("gravenctl"));
    let mut cluster = Plan::mix(&[&etcd, graven]).flags(&["--strict-reconfig-check=false"]).start().await?;
    // Only under etcdutl's name does a restore give etcd's cluster ID.
    let link = cluster.dir().join("etcdutl");
    std::os::unix::fs::symlink(binary("gravenutl"), &link)?;
    let tools = [&*etcd.with_file_name("etcdutl"), &link];
    // After each restore etcd must become the leader, with a cluster version that only it knows.
    cluster[1].set_flag("--election-timeout=20000");
    cluster[1].set_flag("--initial-election-tick-advance=false");
    // From the second round on, the snapshot itself contains such a record.
    for from in [0, 1, 0] {
        cluster.put("key", "saved").await?;
        cluster.converged().await?;
        let file = cluster.dir().join("saved");
        let saved = Command::for_test(&ctl)
            .args(["--dial-timeout=60s", "--endpoints", &cluster[from].endpoint(), "snapshot", "save"])
            .arg(&file)
            .output()?;
        ensure!(saved.status.success(), "{saved:?}");
        // etcd's tool writes to the file, whose checksum ours would then reject.
        let [ours, theirs] =
            [tools[1], tools[0]].map(|tool| Command::for_test(tool).arg("hashkv").arg(&file).output());
        assert_eq!(String::from_utf8(ours?.stdout)?, String::from_utf8(theirs?.stdout)?);
        restore(
            &mut cluster,
            &tools,
            &file,
            &["--skip-hash-check", "--bump-revision=1000", "--mark-compacted"],
        )
        .await?;
        // Without a live key, etcd would compute the hash differently.
        let delete = DeleteRangeRequest { key: "key".into(), ..Default::default() };
        eventually("a deletion", async || Ok(cluster[0].client().kv().delete_range(delete.clone()).await?))
            .await?;
        cluster.converged().await?;
    }
    eventually("a compaction", async || {
        let revision = cluster.put("key", "compacted").await?;
        Ok(cluster[0].client().kv().compact(CompactionRequest { revision, physical: true }).await?)
    })
    .await?;
    for (leader, program) in [(0, graven), (1, &etcd)] {
        cluster.move_leader(leader).await?;
        let new = cluster.join(program, Role::Learner).await?;
        cluster.promote(new).await?;
        cluster.put("key", "joined").await?;
        cluster.converged().await?;
    }
    Ok(())
}

mod long {
    use super::*;

    #[tokio::test]
    #[ignore = "long: run by .ci/run long"]
    async fn a_database_restores_its_last_checkpoint_once_its_member_is_down() -> Result<()> {
        let tool = &*binary("gravenutl");
        let mut cluster = Plan::of(2).flags(&["--snapshot-count=1"]).start().await?;
        let revision = cluster.put("key", "value").await?;
        let index = cluster[cluster.leader().await?].client().status().await?.raft_index;
        wait_for_checkpoint(&cluster[0], index).await?;

        let database = cluster[0].data_dir().join("member/db");
        let [link, copy, target] = ["link", "copy", "restored"].map(|name| cluster.dir().join(name));
        std::os::unix::fs::symlink(&database, &link)?;
        for file in [database.as_path(), link.as_path(), Path::new("db")] {
            let output = restore_beside(&cluster[0], file, &target)?;
            let stderr = String::from_utf8(output.stderr)?;
            assert_eq!(output.status.code(), Some(1), "{stderr}");
            assert!(stderr.contains("is in use by") && stderr.contains("stop the member first"), "{stderr}");
            assert!(!target.exists());
        }
        cluster[0].kill()?;
        let output = restore_beside(&cluster[0], &database, &target)?;
        assert!(output.status.success(), "{output:?}");

        std::fs::copy(&database, &copy)?;
        let stderr = restore(&mut cluster, &[tool, tool], &copy, &["--skip-hash-check"]).await?;
        assert!(stderr.contains("last checkpoint"), "{stderr}");
        assert!(cluster.converged().await? >= revision);
        assert_eq!(cluster[1].client().get_local("key").await?.as_deref(), Some("value"));
        Ok(())
    }
}
