//! Planted troubles. For each, `doctor` must name the cause as its first finding.

use std::fs;
use std::hash::{BuildHasher, RandomState};
use std::io::Write;
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result, ensure};
use api::etcdserverpb::watch_request::RequestUnion;
use api::etcdserverpb::{MemberUpdateRequest, WatchCreateRequest, WatchRequest};
use cluster_tests::{Cluster, Plan, Role, eventually};
use harness::test_support::{MetricsPage, Port, Process, TestCommand, binary, server_binary};
use net::tls::testing::TestCa;
use rustix::process::{Pid, Resource, Rlimit, prlimit};
use serde_json::Value;
use tonic::codegen::tokio_stream::{self, StreamExt};

use super::{doctor, expect_first, expect_none, fill, hammer, repeat, report};

const QUOTA_OF_8_MB: &str = "--quota-backend-bytes=8000000";

/// Small writes to a few keys, which are no trouble.
fn background_load(cluster: &Cluster, member: usize) {
    let put =
        async |client: cluster_tests::Client, round| client.put(&format!("/app/{}", round % 50), "v").await;
    repeat(&cluster[member].client(), 20, put);
}

/// `graven-layer` below a member's data directory. Drop the member first.
struct FaultyDisk {
    layer: Process,
    dir: tempfile::TempDir,
}

impl FaultyDisk {
    fn mount() -> Result<FaultyDisk> {
        let dir = harness::test_support::memory_dir();
        let paths = ["backing", "mounted"].map(|name| dir.path().join(name));
        paths.iter().try_for_each(fs::create_dir)?;
        let mut layer = Process::spawn(Command::for_test(binary("graven-layer")).arg("mount").args(paths))?;
        layer.wait_for_line("mounted ")?;
        Ok(FaultyDisk { layer, dir })
    }

    /// Starts a cluster whose member 2 uses this disk, and changes a setting of the disk.
    async fn start_cluster(&self, setting: &str) -> Result<Cluster> {
        let mut cluster = Plan::of(3).real_timers().prepare()?;
        cluster[2].set_flag(&format!("--data-dir={}/mounted/data", self.dir.path().display()));
        cluster.start().await?;
        fs::write(self.dir.path().join("mounted/.layer"), setting)?;
        background_load(&cluster, 0);
        Ok(cluster)
    }
}

impl Drop for FaultyDisk {
    fn drop(&mut self) {
        _ = self.layer.terminate();
    }
}

#[tokio::test]
#[ignore = "tests/system/doctor/run"]
async fn slow_disk() -> Result<()> {
    let disk = FaultyDisk::mount()?;
    let cluster = disk.start_cluster("sync-latency 20ms").await?;
    expect_first(&cluster, &[0], &[], "disk-slow", &["m2: "]).await.map(drop)
}

/// The member with the stalled disk is the only endpoint.
#[tokio::test]
#[ignore = "tests/system/doctor/run"]
async fn stalled_disk() -> Result<()> {
    let disk = FaultyDisk::mount()?;
    let cluster = disk.start_cluster("stall 20s/21s").await?;
    expect_first(&cluster, &[2], &[], "disk-stalled", &["m2: ", "has hung"]).await.map(drop)
}

struct SmallDisk(PathBuf);

impl SmallDisk {
    fn mount(dir: &Path) -> Result<SmallDisk> {
        let status =
            Command::new("mount").args(["-t", "tmpfs", "-o", "size=64m", "tmpfs"]).arg(dir).status()?;
        ensure!(status.success(), "cannot mount");
        Ok(SmallDisk(dir.to_owned()))
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        _ = Command::new("umount").arg("--lazy").arg(&self.0).status();
    }
}

#[tokio::test]
#[ignore = "tests/system/doctor/run"]
async fn full_disk() -> Result<()> {
    let mut cluster = Plan::of(3).prepare()?;
    let disk = SmallDisk::mount(&cluster[2].dir())?;
    cluster[2].set_flag(&format!("--data-dir={}/data", disk.0.display()));
    cluster.start().await?;
    let mut other = fs::File::create(disk.0.join("other"))?;
    ensure!(other.write_all(&vec![1; 64 << 20]).is_err(), "the disk is not full");
    fill(&cluster[0].client(), "/app/", 3, 100_000).await?;
    expect_first(&cluster, &[0], &[], "disk-full", &["m2: "]).await.map(drop)
}

/// The disk keeps a few free megabytes.
#[tokio::test]
#[ignore = "tests/system/doctor/run"]
async fn nearly_full_disk_that_rejects_puts() -> Result<()> {
    let mut cluster = Plan::of(1).prepare()?;
    let disk = SmallDisk::mount(&cluster[0].dir())?;
    cluster[0].set_flag(&format!("--data-dir={}/data", disk.0.display()));
    cluster.start().await?;
    let mut other = fs::File::create(disk.0.join("other"))?;
    ensure!(other.write_all(&vec![1; 64 << 20]).is_err(), "the disk is not full");
    other.set_len(other.metadata()?.len() - (2 << 20))?;
    // The values are not compressible.
    repeat(&cluster[0].client(), 1, async |client, round| {
        let hasher = RandomState::new();
        let value: String = (0..10_000).map(|n| format!("{:x}", hasher.hash_one(n))).collect();
        client.put(&format!("/app/{round}"), &value).await
    });
    let texts = ["so requests that add data are rejected"];
    expect_first(&cluster, &[0], &[], "disk-full", &texts).await.map(drop)
}

#[tokio::test]
async fn quota_near() -> Result<()> {
    let cluster = Plan::of(1).flags(&[QUOTA_OF_8_MB]).start().await?;
    fill(&cluster[0].client(), "/app/", 14, 500_000).await?;
    expect_first(&cluster, &[0], &[], "quota-near", &["of its quota of 8.0 MB"]).await.map(drop)
}

#[tokio::test]
async fn quota_exceeded() -> Result<()> {
    let cluster = Plan::of(1).flags(&[QUOTA_OF_8_MB]).start().await?;
    let client = cluster[0].client();
    fill(&client, "/app/", 15, 500_000).await?;
    ensure!(client.put("/app/last", &"x".repeat(1_000_000)).await.is_err());
    expect_first(&cluster, &[0], &[], "quota-exceeded", &["NOSPACE", "alarm disarm"]).await.map(drop)
}

/// The member sees a directory of the test in place of the kernel's cgroups, in which each counter keeps rising.
#[tokio::test]
#[ignore = "tests/system/doctor/run"]
async fn cpu_quota_and_io_limit() -> Result<()> {
    let mut cluster = Plan::of(1).prepare()?;
    let (groups, script) = (cluster[0].dir().join("cgroups"), cluster[0].dir().join("limited"));
    fs::create_dir(&groups)?;
    // Version 2 is mounted there if the machine also has version 1.
    std::os::unix::fs::symlink(".", groups.join("unified"))?;
    fs::write(groups.join("cpu.max"), "50000 100000")?;
    fs::write(groups.join("io.max"), "8:0 wiops=100")?;
    let mount = format!("mount --bind {groups:?} /sys/fs/cgroup; exec \"$@\"");
    let command = format!("exec unshare --mount sh -ec '{mount}' sh {:?} \"$@\"", cluster[0].program);
    fs::write(&script, format!("#!/bin/sh\n{command}\n"))?;
    fs::set_permissions(&script, fs::Permissions::from_mode(0o755))?;
    cluster[0].program = script;
    cluster.start().await?;
    repeat(&cluster[0].client(), 100, move |client, round| {
        for (file, text) in [("cpu.stat", "nr_throttled "), ("io.stat", "8:0 wios=")] {
            _ = fs::write(groups.join("new"), format!("{text}{}", round * 1000));
            _ = fs::rename(groups.join("new"), groups.join(file));
        }
        async move { client.put("key", "value").await }
    });
    eventually("doctor names both limits, and the record has their beginning", async || {
        let (report, _) = report(&cluster, &[0], &["--ignore=member-paused"]).await?;
        for text in ["quota of 0.5 CPUs", "I/O limit of wiops=100 on device 8:0"] {
            let names_it = |one: &Value| {
                one["cause"].as_str().is_some_and(|cause| cause.contains(text))
                    && one["severity"] == "warning"
                    && one["since_ms"].is_number()
            };
            ensure!(report["findings"].as_array().into_iter().flatten().any(names_it), "{report:#}");
        }
        Ok(())
    })
    .await?;
    let page = MetricsPage::get(cluster[0].endpoint())?;
    ensure!(page.value(r#"graven_cgroup_throttled_seconds_total{limit="0.5",resource="cpu"}"#) > Some(0.0));
    Ok(())
}

#[tokio::test]
#[ignore = "tests/system/doctor/run"]
async fn clock_drift() -> Result<()> {
    let mut cluster = Plan::of(3).prepare()?;
    let library = std::env::var("GRAVEN_FAKETIME").context("GRAVEN_FAKETIME must name libfaketimeMT.so.1")?;
    let variables = [("LD_PRELOAD", &*library), ("FAKETIME", "+30"), ("FAKETIME_DONT_FAKE_MONOTONIC", "1")];
    // A static program loads no library.
    if let Some(program) = std::env::var_os("GRAVEN_FAKETIME_PROGRAM") {
        cluster[1].program = program.into();
    }
    cluster[1].environment = variables.map(|(name, value)| (name.into(), value.into())).into();
    cluster.start().await?;
    let report = expect_first(
        &cluster,
        &[0],
        &[],
        "clock-drift",
        &["m1: the clock is 30 s ahead of the other members'"],
    )
    .await?;
    assert!(report["findings"][1]["code"] != "clock-drift");
    Ok(())
}

mod timed {
    use super::*;

    #[tokio::test]
    #[ignore = "timed: run by .ci/run timed"]
    async fn hammering_reader() -> Result<()> {
        let cluster = Plan::of(3).start().await?;
        background_load(&cluster, 0);
        hammer(&cluster[2].client()).await?;
        expect_first(&cluster, &[0], &[], "hammering-reader", &["127.0.0.1", "\"/pods"]).await.map(drop)
    }

    /// Each pause is shorter than the election timeout, so the member stays the leader.
    #[tokio::test]
    #[ignore = "timed: run by .ci/run timed"]
    async fn leader_that_is_frozen_most_of_the_time() -> Result<()> {
        let mut cluster = Plan::of(3).start().await?;
        let leader = cluster.leader().await?;
        // Together they exceed a fifth of the longest window.
        for _ in 0..12 {
            cluster[leader].pause()?;
            tokio::time::sleep(Duration::from_millis(700)).await;
            cluster[leader].resume()?;
            cluster.put("key", "value").await?;
        }
        let texts = [&format!("m{leader}: the process was frozen"), "move-leader"];
        let flags = ["--ignore=data-at-risk,disk-stalled,disk-slow"];
        expect_first(&cluster, &[0], &flags, "member-paused", &texts).await.map(drop)
    }

    #[tokio::test]
    #[ignore = "timed: run by .ci/run timed"]
    async fn runaway_writer() -> Result<()> {
        let cluster = Plan::of(3).flags(&["--quota-backend-bytes=40000000"]).start().await?;
        background_load(&cluster, 0);
        repeat(&cluster[1].client(), 20, async |client, round| {
            client.put(&format!("/events/{round}"), &"x".repeat(20_000)).await
        });
        expect_first(&cluster, &[0], &[], "runaway-writer", &["127.0.0.1", "\"/events/"]).await.map(drop)
    }
}

mod long {
    use super::*;

    #[tokio::test]
    #[ignore = "long: run by .ci/run long"]
    async fn no_compaction() -> Result<()> {
        let cluster = Plan::of(3).flags(&[QUOTA_OF_8_MB]).start().await?;
        for _ in 0..40 {
            fill(&cluster[0].client(), "/app/", 5, 10_000).await?;
        }
        expect_first(
            &cluster,
            &[0],
            &["--ignore=member-paused,cpu-throttled,runaway-writer,fast-growth"],
            "no-compaction",
            &["never compacted", "of 5 keys"],
        )
        .await
        .map(drop)
    }

    #[tokio::test]
    #[ignore = "long: run by .ci/run long"]
    async fn stuck_watcher() -> Result<()> {
        let cluster = Plan::of(3).start().await?;
        let create = WatchCreateRequest { key: "/".into(), range_end: "0".into(), ..Default::default() };
        let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let requests = tokio_stream::once(request).chain(tokio_stream::pending());
        let mut events = cluster[1].client().watch().watch(requests).await?.into_inner();
        events.message().await?;
        fill(&cluster[0].client(), "/large/", 40, 500_000).await?;
        background_load(&cluster, 0);
        expect_first(&cluster, &[0], &[], "stuck-watcher", &["m1: ", "127.0.0.1"]).await.map(drop)
    }

    #[tokio::test]
    #[ignore = "long: run by .ci/run long"]
    async fn network_partition() -> Result<()> {
        let cluster = Plan::of(3).real_timers().proxied().start().await?;
        cluster.network().isolate(&[2]);
        for asked in [0, 2] {
            expect_first(&cluster, &[asked], &[], "network-partition", &["m2 cannot reach m0, m1"]).await?;
        }
        // The records show it too.
        expect_first(&cluster, &[0], &[], "network-partition", &["Since "]).await.map(drop)
    }

    #[tokio::test]
    #[ignore = "long: run by .ci/run long"]
    async fn stale_backup() -> Result<()> {
        let dir = harness::test_support::memory_dir();
        let backup = dir.path().join("backup");
        fs::create_dir(&backup)?;
        let url = format!("--backup-url={}", backup.display());
        let cluster = Plan::of(3).flags(&[&url, "--backup-max-lag=1s"]).start().await?;
        background_load(&cluster, 0);
        eventually("the backup has a state", async || {
            // The test has no second disk.
            let report = expect_first(&cluster, &[0], &[], "backup-at-risk", &[]).await?;
            report["members"][0]["facts"]["backup_age_ms"].as_u64().context("not yet")
        })
        .await?;
        // A file takes the directory's place. The member may create the directory again in between.
        for attempt in 0.. {
            fs::rename(&backup, dir.path().join(attempt.to_string()))?;
            if fs::write(&backup, "").is_ok() {
                break;
            }
        }
        expect_first(&cluster, &[0], &[], "backup-stale", &["--backup-url"]).await.map(drop)
    }

    #[tokio::test]
    #[ignore = "long: run by .ci/run long"]
    async fn leader_that_keeps_changing() -> Result<()> {
        let cluster = Plan::of(3).start().await?;
        eventually("the members have counted the changes", async || {
            cluster.move_leader(cluster.follower().await?).await?;
            ensure!(doctor(&cluster, &[0], &[]).await?.stdout.contains("leader-changes"));
            Ok(())
        })
        .await?;
        expect_first(&cluster, &[0], &[], "leader-changes", &["--election-timeout"]).await.map(drop)
    }

    #[tokio::test]
    #[ignore = "long: run by .ci/run long"]
    async fn stopped_follower() -> Result<()> {
        let mut cluster = Plan::of(3).start().await?;
        let follower = cluster.follower().await?;
        let texts = [&format!("m{follower}: the member is stopped"), "One more failure loses the quorum"];
        cluster[follower].pause()?;
        expect_first(&cluster, &cluster.up()[..1], &[], "member-down", &texts).await?;
        cluster[follower].kill()?;
        let report = expect_first(&cluster, &[follower, cluster.up()[0]], &[], "member-down", &texts).await?;
        assert!(report["members"][follower]["facts"].is_null());
        cluster.start().await?;
        expect_none(&cluster, &[follower], &[]).await.map(drop)
    }

    #[tokio::test]
    #[ignore = "long: run by .ci/run long"]
    async fn member_that_was_added_and_never_started() -> Result<()> {
        let mut cluster = Plan::of(3).start().await?;
        let new = cluster.add(server_binary(), Role::Voter).await?;
        let texts = [&cluster[new].peer_url(), "One more failure", "member remove"];
        expect_first(&cluster, &[0], &[], "member-not-started", &texts).await.map(drop)
    }

    #[tokio::test]
    #[ignore = "long: run by .ci/run long"]
    async fn wrong_peer_url() -> Result<()> {
        let (cluster, unused) = (Plan::of(3).real_timers().start().await?, Port::reserve()?);
        let (follower, wrong) = (cluster.follower().await?, format!("http://{}", unused.address()));
        let request =
            MemberUpdateRequest { id: cluster[follower].id().await?, peer_urls: vec![wrong.clone()] };
        let update = async || {
            Ok(cluster[cluster.leader().await?].client().cluster().member_update(request.clone()).await?)
        };
        eventually("the member list changes", update).await?;
        let remedy = format!("member update {:x} --peer-urls {}", request.id, cluster[follower].peer_url());
        expect_first(&cluster, &[cluster.leader().await?], &[], "wrong-peer-url", &[&wrong, &remedy])
            .await
            .map(drop)
    }

    #[tokio::test]
    #[ignore = "long: run by .ci/run long"]
    async fn client_that_leaks_connections() -> Result<()> {
        let cluster = Plan::of(3).start().await?;
        let pid = cluster[1].pid().and_then(|pid| Pid::from_raw(pid.cast_signed()));
        prlimit(
            Some(pid.context("not running")?),
            Resource::Nofile,
            Rlimit { current: Some(500), maximum: Some(500) },
        )?;
        let connect = |_| {
            let mut stream = TcpStream::connect(cluster[1].endpoint())?;
            stream.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0").map(|()| stream)
        };
        let _leaked: Vec<_> = (0..400).map(connect).collect::<std::io::Result<_>>()?;
        expect_first(&cluster, &[0], &[], "too-many-connections", &["m1: ", "of 500"]).await.map(drop)
    }

    #[tokio::test]
    #[ignore = "long: run by .ci/run long"]
    async fn expiring_certificate() -> Result<()> {
        let (mut cluster, ca) = (Plan::of(3).peer_tls().prepare()?, TestCa::new());
        let dir = cluster.dir().to_owned();
        fs::write(dir.join("ca.crt"), ca.pem())?;
        ca.identity("peer").write(&dir, "peer");
        let expiry = SystemTime::now() + Duration::from_hours(3 * 24);
        ca.identity_with("old", |params| params.not_after = expiry.into()).write(&dir, "old");
        cluster[1].set_flag(&format!("--peer-cert-file={}/old.crt", dir.display()));
        cluster[1].set_flag(&format!("--peer-key-file={}/old.key", dir.display()));
        cluster.start().await?;
        let texts = ["m1: the certificate \"old\"", "old.crt expires in 3 days"];
        expect_first(&cluster, &[0], &[], "certificate-expiring", &texts).await.map(drop)
    }

    /// A member with an empty disk was started without the list of its peers.
    #[tokio::test]
    #[ignore = "long: run by .ci/run long"]
    async fn endpoints_of_two_clusters() -> Result<()> {
        let mut cluster = Plan::of(3).prepare()?;
        let own = format!("--initial-cluster={}", cluster.initial_cluster([0]));
        cluster[0].set_flag(&own);
        cluster.start().await?;
        let text = format!("The endpoint {} belongs to another cluster", cluster[0].endpoint());
        expect_first(&cluster, &[0, 1, 2], &[], "two-clusters", &[&text]).await.map(drop)
    }

    #[tokio::test]
    #[ignore = "long: run by .ci/run long"]
    async fn no_quorum() -> Result<()> {
        let mut cluster = Plan::of(3).real_timers().start().await?;
        cluster[..2].iter_mut().try_for_each(|member| member.kill())?;
        expect_first(&cluster, &[0, 1, 2], &[], "no-quorum", &["1 of 3 voters", "reconnect m0, m1"]).await?;
        cluster[2].kill()?;
        expect_first(&cluster, &[2], &[], "endpoint-unreachable", &["refused"]).await.map(drop)
    }

    /// The backup is in memory or beside the data. The member that is asked has none.
    #[tokio::test]
    #[ignore = "long: run by .ci/run long"]
    async fn backup_whose_volume_is_not_mounted() -> Result<()> {
        let dir = harness::test_support::memory_dir();
        let mut cluster = Plan::of(2).prepare()?;
        cluster[1].set_flag(&format!("--backup-url={}/volume/backup", dir.path().display()));
        cluster[1].set_flag("--backup-max-lag=1h");
        cluster.start().await?;
        cluster.move_leader(1).await?;
        expect_first(&cluster, &[0], &[], "backup-at-risk", &["m1: the backup's directory is on"]).await?;
        cluster[1].logs("mount its volume").await?;
        let page = eventually("the backup has a state", async || {
            let page = harness::test_support::MetricsPage::get(cluster[1].endpoint())?;
            ensure!(page.value("graven_backup_revision") == Some(1.0), "not yet");
            Ok(page)
        })
        .await?;
        assert_eq!([page.sum(&["graven_backup_at_risk"]), page.sum(&["graven_backup_healthy"])], [1.0, 0.0]);
        Ok(())
    }
}
