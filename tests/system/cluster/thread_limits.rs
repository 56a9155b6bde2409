//! Members that have only their required threads.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};

use anyhow::{Result, ensure};
use api::etcdserverpb::*;
use cluster_tests::{Client, Plan, Role, eventually};
use harness::test_support::{
    MetricsPage, Process, TestCommand, binary, http, incompressible, member_command, memory_dir,
    server_binary, wrapped,
};

/// With the default flags, as CONFIGURATION.md says.
pub(super) const REQUIRED_THREADS: usize = 20;

const WARNING: &str = "cannot start further threads";

/// Runs a program that may have `threads` threads. No other process counts against the limit.
fn limited(threads: usize, command: &Command) -> Command {
    static CALLS: AtomicU32 = AtomicU32::new(0);
    let user = (1 << 24) + (std::process::id() << 8) + CALLS.fetch_add(1, Ordering::Relaxed);
    // The limit does not hold for root, or with these capabilities.
    let as_root = format!("setpriv --ruid={user} --bounding-set=-sys_resource,-sys_admin");
    let own_user = if rustix::process::getuid().is_root() { &as_root } else { "unshare --user" };
    wrapped(&Vec::from_iter(format!("{own_user} prlimit --nproc={threads}").split(' ')), command)
}

/// Makes each kind of request that needs another thread than its loop, except a login.
async fn use_everything(address: SocketAddr, dir: &Path) -> Result<()> {
    let (client, value) = (Client::at(address), "v".repeat(1 << 20));
    let ctl = |words: &[&str]| -> Result<_> {
        let mut command = Command::for_test(binary("gravenctl"));
        command.args(["--dial-timeout=1m", "--command-timeout=1m", &format!("--endpoints={address}")]);
        Ok(command.current_dir(dir).args(words).output()?)
    };
    let saved = ctl(&["snapshot", "save", "snapshot"])?;
    ensure!(saved.status.success(), "{saved:?}");
    for key in 0..4 {
        client.put(&format!("large/{key}"), &value).await?;
    }
    // The first download stalls on the only thread for them, so the second one asks for another.
    let mut downloads = Client::with_stream_windows(address).maintenance();
    let mut stalled = downloads.snapshot(SnapshotRequest {}).await?.into_inner();
    stalled.message().await?;
    let queued =
        tokio::spawn(
            async move { downloads.snapshot(SnapshotRequest {}).await?.into_inner().message().await },
        );

    let list = RangeRequest { key: "large/0".into(), range_end: "large/2".into(), ..Default::default() };
    let list = async || client.kv().range(list.clone()).await.map(|list| list.into_inner().kvs.len());
    assert_eq!(tokio::try_join!(list(), list(), list())?, (2, 2, 2));
    client.maintenance().hash_kv(HashKvRequest::default()).await?;
    client.maintenance().hash(HashRequest {}).await?;
    assert!(String::from_utf8(ctl(&["du"])?.stdout)?.contains("large/"));
    let report = ctl(&["doctor", "--write-out=json"])?;
    ensure!(serde_json::from_slice::<serde_json::Value>(&report.stdout).is_ok(), "{report:?}");
    let lease = client.lease().lease_grant(LeaseGrantRequest { id: 0, ttl: 3600 }).await?.into_inner().id;
    assert_eq!(client.keep_alive(lease).await?, 3600);
    for probe in ["/health", "/livez", "/readyz"] {
        assert_eq!(http::get(address, probe)?.status, 200, "{probe}");
    }
    eventually("a start has failed", async || {
        ensure!(MetricsPage::get(address)?.value("graven_thread_start_failures_total") > Some(0.0));
        Ok(())
    })
    .await?;
    drop(stalled);
    assert!(queued.await??.is_some());
    let revision = client.put("large/0", "small").await?;
    client.kv().compact(CompactionRequest { revision, physical: true }).await?;
    client.maintenance().defragment(DefragmentRequest {}).await?;
    Ok(())
}

async fn log_in(address: SocketAddr) -> Result<()> {
    tests::enable_auth(&address.to_string()).await?;
    Client::at(address).login("root", "root").await?.put("by", "root").await?;
    Ok(())
}

/// Without the kernel's workers for io_uring.
fn thread_names(pid: u32) -> Result<Vec<String>> {
    let names = fs::read_dir(format!("/proc/{pid}/task"))?
        .flatten()
        .flat_map(|thread| fs::read_to_string(thread.path().join("comm")));
    Ok(names.filter(|name| !name.starts_with("iou-wrk")).collect())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_member_names_the_threads_that_it_needs_and_exactly_those_suffice() -> Result<()> {
    if !limited(1, &Command::new("true")).status().is_ok_and(|status| status.success()) {
        harness::test_size::skip("cannot give a process a user of its own");
        return Ok(());
    }
    let collector = harness::test_support::Port::reserve()?;
    let features = format!(
        "--cores=2 --backup-url=backup --enable-distributed-tracing --distributed-tracing-address={} \
         --enable-log-rotation --log-outputs=stderr,log --audit-log-path=audit",
        collector.address()
    );
    for (flags, needed) in [
        ("--cores=192", REQUIRED_THREADS),
        ("--disk-stall-warning=0s", REQUIRED_THREADS - 1),
        (&features, REQUIRED_THREADS + 4),
    ] {
        let dir = memory_dir();
        let start = |threads| {
            let mut command = limited(threads, &member_command(&dir.path().join("data")));
            command.current_dir(dir.path()).arg("--bcrypt-cost=4").args(flags.split(' '));
            Process::start(command)
        };
        for threads in [1, needed - 1] {
            let mut refused = start(threads);
            let line = refused.line(&format!("the member needs {needed} threads"));
            assert!(line.contains(&format!("RLIMIT_NPROC is {threads} ")), "{line}");
            assert_eq!(refused.exit_code(), 1);
            assert!(!dir.path().join("data").exists());
        }
        let mut member = start(needed);
        let address = member.address();
        if needed >= REQUIRED_THREADS {
            use_everything(address, dir.path()).await?;
        }
        log_in(address).await?;
        harness::test_support::wait_until("the warning", || member.log().contains(WARNING));
        let names = thread_names(member.pid())?;
        assert_eq!(names.len(), needed, "{names:?}");
        member.terminate()?;
        assert!(
            member.log().contains("closed etcd server") && !member.log().contains("panicked"),
            "{}",
            member.log()
        );
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_write_at_the_quota_waits_for_no_long_job() -> Result<()> {
    if !limited(1, &Command::new("true")).status().is_ok_and(|status| status.success()) {
        harness::test_size::skip("cannot give a process a user of its own");
        return Ok(());
    }
    // The compression of this rotated log blocks the only thread for long jobs.
    let dir = memory_dir();
    let rotated = dir.path().join("member-2025-01-01T00-00-00.000.log");
    fs::write(&rotated, "")?;
    rustix::fs::mkfifoat(rustix::fs::CWD, rotated.with_extension("log.gz.new"), rustix::fs::Mode::RWXU)?;
    let mut command = limited(REQUIRED_THREADS, &member_command(&dir.path().join("data")));
    command.current_dir(dir.path()).args([
        "--quota-backend-bytes=4000000",
        "--auto-compaction-before-quota",
        "--enable-log-rotation",
        r#"--log-rotation-config-json={"compress":true}"#,
        "--log-outputs=stderr,member.log",
    ]);
    let mut member = Process::start(command);
    let (client, value) = (Client::at(member.address()), "v".repeat(400_000));
    for _ in 0..14 {
        client.put("key", &value).await?;
    }
    member.line("compacted to stay below the backend quota");
    assert!(rotated.exists());
    member.terminate()?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_waiting_job_gets_a_thread_once_threads_can_start_again() -> Result<()> {
    let dir = memory_dir();
    let failing = dir.path().join("failing");
    let mut command = member_command(&dir.path().join("data"));
    command.env("GRAVEN_TEST_FAIL_THREADS", &failing);
    let mut member = Process::start(command);
    let address = member.address();
    fs::write(&failing, "1")?;
    for key in 0..4 {
        Client::at(address).put(&format!("large/{key}"), &"v".repeat(1 << 20)).await?;
    }

    // The first download stalls on the only thread for them, so the second one waits.
    let mut downloads = Client::with_stream_windows(address).maintenance();
    let mut stalled = downloads.snapshot(SnapshotRequest {}).await?.into_inner();
    stalled.message().await?;
    let mut downloads = Client::at(address).maintenance();
    let waiting =
        tokio::spawn(
            async move { downloads.snapshot(SnapshotRequest {}).await?.into_inner().message().await },
        );
    eventually("the member has the second request", async || {
        let received = ["grpc_server_msg_received_total", r#"grpc_method="Snapshot""#];
        ensure!(MetricsPage::get(address)?.sum(&received) as u64 == 2);
        Ok(())
    })
    .await?;

    fs::write(&failing, "")?;
    assert!(waiting.await??.is_some());
    // The first download was not aborted for its thread.
    while stalled.message().await?.is_some() {}
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn no_work_waits_for_the_snapshot_of_a_slow_peer() -> Result<()> {
    const SPOOLED: &str = "receiving it into a file first";
    let flags = [
        "--snapshot-catchup-entries=1",
        "--snapshot-count=5",
        "--max-learners=2",
        "--strict-reconfig-check=false",
    ];
    // Without compression, the snapshot has etcd's format.
    for compression in ["--compression=true", "--compression=false"] {
        let mut cluster = Plan::of(1).proxied().flags(&flags).flags(&[compression]).prepare()?;
        long::start(&mut cluster, 0).await?;
        cluster[0].ready().await?;
        let client = cluster[0].client();
        // More than the buffers of the connection hold.
        for (n, value) in incompressible(12 << 20).chunks(1 << 20).enumerate() {
            let (key, value) = (n.to_string().into(), value.to_vec().into());
            client.kv().put(PutRequest { key, value, ..Default::default() }).await?;
        }
        long::rest(&cluster).await?;

        let slow = cluster.add(server_binary(), Role::Learner).await?;
        cluster.network().limit_rate(10_000);
        // The snapshot must not begin while the learner can still start threads.
        cluster.network().refuse(0, slow);
        long::start(&mut cluster, slow).await?;
        cluster.network().heal();
        cluster[slow].logs(SPOOLED).await?;
        cluster[slow].pause()?;
        cluster.network().limit_rate(u32::MAX);

        client.maintenance().hash_kv(HashKvRequest::default()).await?;
        let fast = cluster.join(server_binary(), Role::Learner).await?;
        assert!(cluster[fast].log().contains("received and saved database snapshot"));
        cluster[slow].resume()?;
        cluster[slow].ready().await?;
        cluster.converged().await?;
        assert_eq!(cluster[slow].log().matches(SPOOLED).count(), 1, "the transfer has started over");
    }
    Ok(())
}

mod long {
    use cluster_tests::Cluster;

    use super::*;

    /// Starts a member, and then fails every start of a thread in it.
    pub(super) async fn start(cluster: &mut Cluster, n: usize) -> Result<()> {
        let (file, member) = (cluster.dir().join(format!("fail-threads-{n}")), &mut cluster[n]);
        let starts = |log: String| log.matches("configured threads").count();
        let before = starts(member.log());
        fs::write(&file, "")?;
        member.environment = vec![("GRAVEN_TEST_FAIL_THREADS".into(), file.display().to_string())];
        member.start()?;
        harness::test_support::wait_until("the member starts", || starts(member.log()) > before);
        Ok(fs::write(&file, "1")?)
    }

    pub(super) async fn rest(cluster: &Cluster) -> Result<()> {
        for member in cluster.iter() {
            member.ready().await?;
            eventually("only the required threads are left", async || {
                let names = thread_names(member.pid().expect("it runs"))?;
                ensure!(names.len() == REQUIRED_THREADS, "{names:?}");
                Ok(())
            })
            .await?;
        }
        Ok(())
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    #[ignore = "long: run by .ci/run long"]
    async fn a_rested_member_does_everything_while_no_thread_can_start() -> Result<()> {
        let mut cluster = Plan::of(1).flags(&["--bcrypt-cost=4", "--election-timeout=4000"]).prepare()?;
        start(&mut cluster, 0).await?;
        rest(&cluster).await?;
        let (client, address) = (cluster[0].client(), cluster[0].endpoint().parse()?);
        client.lease().lease_grant(LeaseGrantRequest { id: 7, ttl: 1 }).await?;
        use_everything(address, cluster.dir()).await?;
        eventually("the lease expires", async || {
            let leases = client.lease().lease_leases(LeaseLeasesRequest {}).await?.into_inner().leases;
            ensure!(leases.iter().all(|lease| lease.id != 7));
            Ok(())
        })
        .await?;
        log_in(address).await?;
        cluster[0].logs(WARNING).await?;
        cluster[0].terminate().await?;
        cluster[0].logs("closed etcd server").await
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    #[ignore = "long: run by .ci/run long"]
    async fn a_cluster_does_everything_while_no_thread_can_start() -> Result<()> {
        const RECEIVED: &str = "received and saved database snapshot";
        let flags = ["--bcrypt-cost=4", "--snapshot-catchup-entries=5", "--snapshot-count=10"];
        let mut cluster = Plan::of(3).peer_tls().flags(&flags).prepare()?;
        cluster.start().await?;
        for n in 0..3 {
            cluster[n].terminate().await?;
            cluster.put("missed", "by one member").await?;
            start(&mut cluster, n).await?;
            cluster.converged().await?;
        }
        assert!(!cluster[2].log().contains(RECEIVED));
        cluster.move_leader(0).await?;
        rest(&cluster).await?;
        for n in 0..2 {
            use_everything(cluster[n].endpoint().parse()?, cluster.dir()).await?;
        }

        // A leader retains entries for a follower that has just stopped, but not across a restart.
        cluster[2].kill()?;
        for key in 0..40 {
            cluster.put(&key.to_string(), "missed").await?;
        }
        let mut stalled_downloads = Vec::new();
        for n in 0..2 {
            cluster[n].terminate().await?;
            start(&mut cluster, n).await?;
            cluster[n].ready().await?;
            let mut client = Client::with_stream_windows(cluster[n].endpoint().parse()?).maintenance();
            stalled_downloads.push(client.snapshot(SnapshotRequest {}).await?);
        }
        start(&mut cluster, 2).await?;
        cluster.converged().await?;
        assert!(cluster[2].log().contains(RECEIVED));

        let leader = cluster.leader().await?;
        cluster[leader].kill()?;
        log_in(cluster[cluster.leader().await?].endpoint().parse()?).await?;
        assert!(cluster.iter().all(|member| !member.log().contains("panicked")));
        Ok(())
    }
}
