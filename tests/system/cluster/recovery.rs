//! Each way to recover a cluster of voters, with real probes and files. `simulation/mistakes/recoveries.rs` combines them.

use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use anyhow::{Context as _, Result, ensure};
use api::etcdserverpb::{RangeRequest, ResponseHeader};
use cluster_tests::{Client, Cluster, Member, Plan, Role};
use harness::test_support::{Server, TestCommand, binary, server_binary};

use super::restore::restore;
use crate::library::restores::check_lost_revisions;

const FLAG: &str = "--force-new-cluster";

async fn header(client: &Client) -> Result<ResponseHeader> {
    client.status().await?.header.context("no header")
}

/// Runs gravenutl under `name`. Each path is the value of a flag.
fn utl(name: &str, words: &[&str], paths: &[(&str, &Path)]) -> Result<()> {
    let mut command = Command::for_test(binary("gravenutl"));
    command.arg0(name).args(words);
    let output =
        paths.iter().fold(&mut command, |command, (flag, path)| command.arg(flag).arg(path)).output()?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}

/// Kills a follower, writes without it, and kills the others. Returns the follower, and its revision.
async fn lose_the_quorum(cluster: &mut Cluster) -> Result<(usize, i64)> {
    cluster.put("key", "old").await?;
    cluster.put("key", "kept").await?;
    let (kept, left) = (cluster.converged().await?, cluster.follower().await?);
    cluster[left].kill()?;
    cluster.put("key", "lost").await?;
    cluster.iter_mut().try_for_each(Member::kill)?;
    Ok((left, kept))
}

/// Repeats the last put in an entry that is not committed. Other members have given its revision to another write.
fn append_uncommitted_put(data_dir: &Path) -> Result<()> {
    let io = Arc::new(wal::OsIo::new());
    let (mut log, found) = wal::Wal::open(&base::files::wal(data_dir), io, wal::Options::default())?;
    let is_put = |entry: &&wal::Entry| entry.data.windows(4).any(|bytes| bytes == b"kept");
    let put = found.entries.iter().rfind(is_put).context("the log lacks the put")?;
    let last = found.entries.last().unwrap_or(put);
    let entries = [wal::Entry { index: last.index + 1, term: last.term, ..put.clone() }];
    let hard_state = found.hard_state.map(|state| wal::HardState { commit: last.index, ..state });
    log.append(&wal::Batch { entries: &entries, hard_state })?;
    log.close()?;
    Ok(())
}

async fn check_recovered(client: &Client, kept: i64) -> Result<()> {
    check_lost_revisions(client, kept).await?;
    for (revision, value) in [(kept - 1, "old"), (0, "kept")] {
        let range = RangeRequest { key: "key".into(), revision, ..Default::default() };
        assert_eq!(client.kv().range(range).await?.into_inner().kvs[0].value, value);
    }
    Ok(())
}

#[tokio::test]
async fn the_flag_is_refused_beside_a_living_cluster() -> Result<()> {
    let mut cluster = Plan::of(3).start().await?;
    let forced = cluster.follower().await?;
    cluster[forced].kill()?;
    cluster[forced].set_flag(FLAG);
    // A refusal must not make the flag look used.
    for _ in 0..2 {
        cluster[forced].start()?;
        assert!(!cluster[forced].exited().await?.success());
    }
    assert!(cluster[forced].log().contains("start it without the flag"));
    cluster[forced].unset_flag(FLAG);
    cluster.start().await?;
    assert_eq!(cluster[forced].client().members().await?.len(), 3);
    Ok(())
}

#[tokio::test]
async fn a_forced_voter_skips_the_lost_revisions_and_then_ignores_its_flag() -> Result<()> {
    let mut cluster = Plan::of(3).start().await?;
    let (left, kept) = lose_the_quorum(&mut cluster).await?;
    cluster[left].set_flag(FLAG);
    cluster[left].start()?;
    cluster[left].ready().await?;
    check_recovered(&cluster[left].client(), kept).await?;

    let new = cluster.join(server_binary(), Role::Learner).await?;
    let revision = cluster.converged().await?;
    cluster[left].kill()?;
    cluster[left].start()?;
    cluster[left].ready().await?;
    assert!(cluster[left].log().contains("ignoring --force-new-cluster"));
    assert_eq!(cluster[left].client().members().await?.len(), 2);
    assert_eq!(cluster.converged().await?, revision);

    // After a start without it, the flag counts again. The sole voter has lost nothing.
    cluster[new].kill()?;
    for flag in ["--force-new-cluster=false", "--force-new-cluster=true"] {
        cluster[left].kill()?;
        cluster[left].set_flag(flag);
        cluster[left].start()?;
        cluster[left].ready().await?;
    }
    assert_eq!(cluster[left].client().members().await?.len(), 1);
    assert_eq!(cluster.put("key", "next").await?, revision + 1);
    Ok(())
}

#[tokio::test]
async fn the_members_of_a_restore_agree_on_a_new_id_and_on_revisions_that_no_restore_has_used() -> Result<()>
{
    let mut cluster = Plan::of(2).start().await?;
    cluster.put("key", "old").await?;
    cluster.put("key", "kept").await?;
    let (kept, file) = (cluster.converged().await?, cluster.dir().join("saved"));
    cluster[0].ctl(&["snapshot", "save", file.to_str().unwrap()]).await?;
    let (old, tool) = (header(&cluster[0].client()).await?, &*binary("gravenutl"));
    let mut seen = cluster.put("key", "lost").await?;
    for member in 0..2 {
        restore(&mut cluster, &[tool, tool], &file, &[]).await?;
        assert!(cluster.converged().await? > seen);
        assert_ne!(header(&cluster[member].client()).await?.cluster_id, old.cluster_id);
        check_recovered(&cluster[member].client(), kept).await?;
        seen = cluster.converged().await?;
    }

    // The bump of etcd's manual is only a minimum.
    restore(&mut cluster, &[tool, tool], &file, &["--bump-revision=1000000000", "--mark-compacted"]).await?;
    assert!((seen + 1..10_i64.pow(14)).contains(&cluster.converged().await?));

    for (name, flags, has_etcds_id) in
        [("gravenutl", &["--bump-revision=0"][..], false), ("etcdutl", &[], true)]
    {
        let words = [&["snapshot", "restore", file.to_str().unwrap()], flags].concat();
        let server =
            Server::start_prepared(server_binary(), &[], |dir| utl(name, &words, &[("--data-dir", dir)]))?;
        let ResponseHeader { revision, cluster_id, .. } =
            header(&Client::at(server.endpoint().parse()?)).await?;
        assert_eq!((revision, cluster_id == 0xcdf8_1819_4e3a_8c32), (kept, has_etcds_id));
    }

    // etcd would not skip.
    let (member, initial) = (&cluster[0], format!("--initial-cluster={}", cluster.initial_cluster(0..2)));
    let (dir, url) =
        (cluster.dir().join("unstarted"), format!("--initial-advertise-peer-urls={}", member.peer_url()));
    let words = ["snapshot", "restore", file.to_str().unwrap(), "--name", &member.name(), &initial, &url];
    utl("gravenutl", &words, &[("--data-dir", &dir)])?;
    let error = utl("gravenutl", &["export", "--in-place"], &[("--data-dir", &dir)]).unwrap_err().to_string();
    assert!(error.contains("just restored"), "{error}");
    Ok(())
}

#[tokio::test]
async fn a_restore_an_import_and_an_export_keep_the_whole_log_and_skip_the_lost_revisions() -> Result<()> {
    let mut cluster = Plan::of(3).start().await?;
    let old_id = header(&cluster[0].client()).await?.cluster_id;
    // Then the database lists the members, and only the log has the keys.
    for member in cluster.iter_mut() {
        member.terminate().await?;
    }
    cluster.start().await?;
    let (left, kept) = lose_the_quorum(&mut cluster).await?;
    let (dir, exported) = (cluster[left].data_dir(), cluster.dir().join("exported"));
    append_uncommitted_put(&dir)?;
    let server = Server::start_prepared(server_binary(), &[], |to| {
        let database = base::files::database(&dir).display().to_string();
        utl("gravenutl", &["snapshot", "restore", "--skip-hash-check", &database], &[("--data-dir", to)])
    })?;
    check_recovered(&Client::at(server.endpoint().parse()?), kept).await?;

    let import = |from: &Path, flags: &[&str]| {
        let words = [&["import"], flags].concat();
        Server::start_prepared(server_binary(), &[], |to| {
            utl("gravenutl", &words, &[("--from", from), ("--data-dir", to)])
        })
    };

    utl("gravenutl", &["export", FLAG], &[("--data-dir", &dir), ("--to", &exported)])?;
    let server = import(&exported, &[])?;
    let client = Client::at(server.endpoint().parse()?);
    let ResponseHeader { cluster_id, revision, .. } = header(&client).await?;
    assert!(cluster_id != old_id && revision > kept + 1000);
    assert_eq!(client.get("key").await?.as_deref(), Some("kept"));
    // etcd knows no lost revisions.
    let range = RangeRequest { key: "key".into(), revision: kept, ..Default::default() };
    assert!(client.kv().range(range).await.unwrap_err().message().contains("compacted"));

    utl("gravenutl", &["export", "--in-place"], &[("--data-dir", &dir)])?;
    let server = import(&dir, &[FLAG])?;
    let client = Client::at(server.endpoint().parse()?);
    assert_ne!(header(&client).await?.cluster_id, old_id);
    check_recovered(&client, kept).await
}

#[tokio::test]
async fn a_flag_that_was_left_waits_for_late_peers() -> Result<()> {
    let mut cluster = Plan::of(1).start().await?;
    cluster[0].kill()?;
    cluster[0].set_flag(FLAG);
    cluster[0].start()?;
    cluster[0].ready().await?;
    let new = cluster.join(server_binary(), Role::Learner).await?;
    cluster.promote(new).await?;
    cluster.converged().await?;
    cluster.iter_mut().try_for_each(Member::kill)?;
    cluster[0].start()?;
    cluster[0].logs("ignoring --force-new-cluster").await?;
    cluster[new].start()?;
    cluster.converged().await?;
    assert_eq!(cluster[0].client().members().await?.len(), 2);
    Ok(())
}

mod long {
    use super::*;

    #[tokio::test]
    #[ignore = "long: run by .ci/run long"]
    async fn the_command_forces_a_voter_and_a_second_recovery_skips_further() -> Result<()> {
        let mut cluster = Plan::of(3).start().await?;
        let (left, kept) = lose_the_quorum(&mut cluster).await?;
        cluster[left].start()?;
        cluster[left].logs("starting etcd server").await?;
        let dir = cluster[left].data_dir();
        cluster_tests::eventually("the member is forced", async || {
            utl("gravenutl", &["force", "--timeout=2m"], &[("--data-dir", &dir)])
        })
        .await?;
        check_recovered(&cluster[left].client(), kept).await?;

        cluster[left].kill()?;
        cluster[left].set_flag(FLAG);
        cluster[left].start()?;
        cluster[left].ready().await?;
        let new = cluster.join(server_binary(), Role::Learner).await?;
        cluster.promote(new).await?;
        cluster.put("key", "again").await?;
        let seen = cluster.converged().await?;
        cluster.iter_mut().try_for_each(Member::kill)?;
        std::fs::remove_file(dir.join("member/force-flag"))?;
        cluster[left].start()?;
        cluster[left].ready().await?;
        check_lost_revisions(&cluster[left].client(), seen).await
    }
}
