//! A member that cannot catch up from the log receives a snapshot, with Graven or etcd on either side.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};
use api::authpb::UserAddOptions;
use api::etcdserverpb::*;
use cluster_tests::{Cluster, Plan, Role, eventually};
use harness::test_support::{TestCommand, binary, server_binary};

const SHORT_LOG: &[&str] =
    &["--snapshot-catchup-entries=5", "--snapshot-count=10", "--strict-reconfig-check=false"];

/// Graven and etcd both log this.
const RECEIVED: &str = "received and saved database snapshot";

pub(crate) fn etcd() -> Result<PathBuf> {
    Ok(std::env::var_os("GRAVEN_ETCD").context("GRAVEN_ETCD is not set")?.into())
}

async fn fill(cluster: &Cluster, keys: usize, value_bytes: usize) -> Result<()> {
    let (leader, value) = (cluster[cluster.leader().await?].client(), "v".repeat(value_bytes));
    for key in (0..keys).map(|n| format!("fill/{n}")) {
        eventually("a put", async || Ok(leader.put(&key, &value).await?)).await?;
    }
    Ok(())
}

/// Changes every bucket. A failed call may have taken effect, so each step verifies the effect instead.
async fn change_everything(cluster: &mut Cluster) -> Result<()> {
    let gone = cluster.add(server_binary(), Role::Learner).await?;
    cluster.remove(gone).await?;
    let client = cluster[0].client();
    eventually("a lease, a user and a compaction", async || {
        let _ = client.lease().lease_grant(LeaseGrantRequest { id: 7, ttl: 3600 }).await;
        client.kv().put(PutRequest { key: "leased".into(), lease: 7, ..Default::default() }).await?;
        let options = Some(UserAddOptions { no_password: true });
        let _ = client
            .auth()
            .user_add(AuthUserAddRequest { name: "ann".into(), options, ..Default::default() })
            .await;
        client.auth().user_get(AuthUserGetRequest { name: "ann".into() }).await?;
        client.put("deleted", "1").await?;
        let revision = client.put("deleted", "2").await?;
        client.kv().delete_range(DeleteRangeRequest { key: "deleted".into(), ..Default::default() }).await?;
        Ok(client.kv().compact(CompactionRequest { revision, physical: true }).await?)
    })
    .await?;
    fill(cluster, 120, 1024).await
}

/// Restarts members 0 and 1. A leader retains entries for a follower that has just stopped, but not across a restart.
async fn shorten_logs(cluster: &mut Cluster) -> Result<()> {
    for n in 0..2 {
        cluster[n].kill()?;
        cluster[n].start()?;
    }
    cluster.put("after", "the restarts").await.map(drop)
}

/// Member 2 misses more entries than the log retains, receives a snapshot, keeps it across a crash, and becomes the
/// leader.
async fn catch_up(cluster: &mut Cluster) -> Result<()> {
    cluster.move_leader(0).await?;
    cluster[2].kill()?;
    change_everything(cluster).await?;
    shorten_logs(cluster).await?;
    for _ in 0..2 {
        cluster[2].kill()?;
        cluster[2].start()?;
        cluster[2].ready().await?;
        cluster.converged().await?;
    }
    assert!(cluster[2].log().contains(RECEIVED));
    cluster.move_leader(2).await?;
    let client = cluster[2].client();
    eventually("the member has the whole state", async || {
        client.auth().user_get(AuthUserGetRequest { name: "ann".into() }).await?;
        ensure!(client.members().await? == cluster[0].client().members().await?);
        let lease = client.lease().lease_time_to_live(LeaseTimeToLiveRequest { id: 7, keys: true }).await?;
        ensure!(lease.get_ref().keys == ["leased"]);
        Ok(())
    })
    .await
}

#[tokio::test]
async fn a_lagging_follower_deletes_a_partial_snapshot_and_catches_up_by_another() -> Result<()> {
    let mut cluster = Plan::of(3).flags(SHORT_LOG).peer_tls().start().await?;
    let partial = cluster[2].data_dir().join("member/incoming/99");
    fs::create_dir_all(&partial)?;
    catch_up(&mut cluster).await?;
    assert!(!partial.exists());
    assert!(has_sent(&cluster, "stored") && !has_sent(&cluster, "bbolt"));
    Ok(())
}

fn has_sent(cluster: &Cluster, form: &str) -> bool {
    cluster.iter().any(|member| member.log().contains(&format!("\"form\":\"{form}\"")))
}

#[tokio::test]
#[ignore = "needs etcd in GRAVEN_ETCD"]
async fn beside_etcd_snapshots_go_both_ways() -> Result<()> {
    let (etcd, graven) = (&*etcd()?, server_binary());
    let is_old = Command::for_test(etcd).arg("--version").output()?.stdout.starts_with(b"etcd Version: 3.5.");
    for programs in [[etcd, etcd, graven], [graven, graven, etcd]] {
        let mut cluster = Plan::mix(&programs).flags(SHORT_LOG).peer_tls().prepare()?;
        for member in cluster.iter_mut().filter(|member| is_old && member.program == etcd) {
            member.unset_flag("--snapshot-catchup-entries");
            member.set_flag("--experimental-snapshot-catchup-entries=5");
        }
        cluster.start().await?;
        catch_up(&mut cluster).await?;
    }
    Ok(())
}

/// Runs a gravenutl command on a data directory. Returns its exit code and its JSON report.
fn run_gravenutl(command: &str, data_dir: &Path) -> Result<(Option<i32>, serde_json::Value)> {
    let output =
        Command::for_test(binary("gravenutl")).args([command, "--write-out=json"]).arg(data_dir).output()?;
    Ok((output.status.code(), serde_json::from_slice(&output.stdout)?))
}

/// A log of the first format has many requests in one entry, which would crash etcd.
#[tokio::test]
#[ignore = "needs etcd in GRAVEN_ETCD, and zstd"]
async fn beside_etcd_a_member_with_the_first_log_format_adds_a_learner() -> Result<()> {
    for name in ["young", "killed"] {
        let mut cluster = Plan::of(1).prepare()?;
        let archive =
            Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("compat/formats/5a968d9/{name}.tar.zst"));
        fs::create_dir_all(cluster[0].data_dir())?;
        let mut unpack = Command::new("tar");
        unpack
            .args(["--zstd", "--strip-components=1", "-xf"])
            .arg(archive)
            .current_dir(cluster[0].data_dir());
        ensure!(unpack.status()?.success());
        cluster.start().await?;
        let moved =
            MemberUpdateRequest { id: cluster[0].id().await?, peer_urls: vec![cluster[0].peer_url()] };
        eventually("its new peer URL", async || {
            Ok(cluster[0].client().cluster().member_update(moved.clone()).await?)
        })
        .await?;
        let learner = cluster.join(&etcd()?, Role::Learner).await?;
        cluster[learner].logs(RECEIVED).await?;
        cluster.promote(learner).await?;
        cluster.put("after", "the upgrade").await?;
        cluster.converged().await?;
    }
    Ok(())
}

mod long {
    use super::*;
    use crate::cluster::admission;

    #[tokio::test]
    #[ignore = "long: run by .ci/run long"]
    async fn with_default_flags_a_follower_that_returns_catches_up_from_the_log_on_disk() -> Result<()> {
        let mut cluster = Plan::of(3).on_disk().start().await?;
        let (leader, follower) = (cluster.leader().await?, cluster.follower().await?);
        cluster.put("before", "the stop").await?;
        cluster.converged().await?;
        // Memory keeps 64 MiB of entries, and more until the follower has missed three heartbeats. A fast
        // machine may finish the first attempt before then.
        for mebibytes in [70, 400] {
            cluster[follower].terminate().await?;
            fill(&cluster, mebibytes, 1 << 20).await?;
            cluster[follower].start()?;
            cluster[follower].ready().await?;
            cluster.converged().await?;
            assert!(!cluster[follower].log().contains(RECEIVED));
            if cluster[leader].log().contains("sending a follower entries from the log on disk") {
                return Ok(());
            }
        }
        bail!("the leader has not read its log");
    }

    #[tokio::test]
    #[ignore = "long: run by .ci/run long"]
    async fn check_honors_the_marker_files_in_the_wal_directory() -> Result<()> {
        let small = ["--wal-segment-bytes=1048576", "--max-request-bytes=65536"];
        let mut cluster = Plan::of(3).flags(SHORT_LOG).flags(&small).start().await?;
        let (data, old) = (cluster[2].data_dir(), cluster.dir().join("old-log"));
        let log = data.join("member/wal");
        cluster[2].terminate().await?;
        ensure!(Command::new("cp").arg("-a").args([&log, &old]).status()?.success());
        fill(&cluster, 120, 1024).await?;
        // After a restart the leader retains no entries for the stopped member.
        cluster[0].terminate().await?;
        cluster[1].terminate().await?;
        cluster.start().await?;
        cluster.converged().await?;
        cluster[2].logs("installed snapshot").await?;
        cluster[2].terminate().await?;

        // The new database with the old WAL, as a crash during the installation leaves them.
        fs::remove_dir_all(&log)?;
        fs::rename(&old, &log)?;
        let (_, report) = run_gravenutl("inspect", &data)?;
        let metas = report["database"]["metas"].as_array().context("no meta pages")?;
        let newest = metas.iter().max_by_key(|meta| meta["generation"].as_u64()).context("no meta page")?;
        let installing = format!("installing-{}-{}", newest["applied_index"], newest["applied_term"]);
        for (marker, expected) in [
            ("installing-1-1", 1),
            (installing.as_str(), 0),
            ("recovering", 0),
            ("wiped", 1),
            ("diverged", 1),
        ] {
            fs::write(log.join(marker), "")?;
            let (code, report) = run_gravenutl("check", &data)?;
            assert_eq!(code, Some(expected), "{marker}: {report}");
            assert!(report["findings"].to_string().contains(marker), "{marker}: {report}");
        }
        let mut export = Command::for_test(binary("gravenutl"));
        export.args(["export", "--data-dir"]).arg(&data).arg("--to").arg(cluster.dir().join("out"));
        let output = export.output()?;
        assert!(String::from_utf8_lossy(&output.stderr).contains("has lost data"), "{output:?}");
        Ok(())
    }

    #[tokio::test]
    #[ignore = "long: run by .ci/run long"]
    async fn a_follower_without_compression_gets_a_snapshot_in_etcds_format() -> Result<()> {
        let mut cluster = Plan::of(3).flags(SHORT_LOG).prepare()?;
        cluster[2].set_flag("--compression=false");
        cluster.start().await?;
        catch_up(&mut cluster).await?;
        assert!(has_sent(&cluster, "bbolt") && !has_sent(&cluster, "stored"));
        Ok(())
    }

    /// The leader cannot dial the learner, and the test begins a snapshot in its place.
    #[tokio::test]
    #[ignore = "long: run by .ci/run long"]
    async fn a_learner_that_receives_a_snapshot_serves_only_its_status() -> Result<()> {
        let mut cluster = Plan::of(1).flags(SHORT_LOG).proxied().start().await?;
        fill(&cluster, 30, 1).await?;
        let learner = cluster.add(server_binary(), Role::Learner).await?;
        let client = cluster[0].client();
        let header = client.status().await?.header.context("no header")?;
        let (from, to) = (
            header.member_id,
            client.members().await?.iter().find(|it| it.is_learner).context("not added")?.id,
        );
        cluster.network().refuse(0, learner);
        cluster[learner].start()?;
        cluster[learner].logs("peer became active").await?;

        // `MsgSnap`, with a snapshot at index 99 of term 1 whose only voter is member 1.
        let mut head = vec![0x08, 7, 0x4a, 10, 0x12, 8, 0x0a, 2, 0x08, 1, 0x10, 99, 0x18, 1];
        for (tag, number) in [(2, to), (3, from), (4, header.raft_term)] {
            prost::encoding::uint64::encode(tag, &number, &mut head);
        }
        let url = cluster[learner].flag("--listen-peer-urls").context("no listener")?;
        let mut transfer = harness::test_support::http::Connection::open(url.trim_start_matches("http://"))?;
        let request = format!(
            "POST /raft/snapshot HTTP/1.1\r\nX-Server-From: {from:x}\r\nX-Server-Version: 3.7.1\r\n\
             X-Etcd-Cluster-ID: {:x}\r\nContent-Length: 99999\r\n\r\n",
            header.cluster_id
        );
        transfer.send([request.as_bytes(), &(head.len() as u64).to_be_bytes(), &head, &[0; 100]].concat())?;

        let client = cluster[learner].client();
        let status = eventually("the learner responds", async || Ok(client.status().await?)).await?;
        assert!(status.is_learner && status.errors.concat().contains("learner is not ready"), "{status:?}");
        assert!(client.get_local("fill/0").await.unwrap_err().message().contains("learner is not ready"));
        assert!(
            client.put("key", "value").await.unwrap_err().message().contains("not supported for learner")
        );
        let findings = cluster[learner].ctl(&["doctor"]).await.unwrap_err().to_string();
        assert!(findings.contains("CRITICAL snapshot-transfer"), "{findings}");

        let denials = admission::Denials::of(&cluster[0]).await?;
        let proxy = admission::proxy_of(&cluster[learner]).await?;
        denials.check(&proxy, "receiving a snapshot", admission::STATUS).await?;
        denials.root.auth().auth_disable(AuthDisableRequest {}).await?;

        drop(transfer);
        cluster.network().heal();
        cluster[learner].ready().await?;
        assert_eq!(client.get_local("fill/0").await?.as_deref(), Some("v"));
        Ok(())
    }
}
