//! Cluster bootstrap: discovery, rejected configurations, and a member that waits for a quorum.

use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use cluster_tests::{Cluster, Member, Plan, Role, eventually};
use harness::test_support::{Port, TestCommand, binary, http, server_binary, until};
use net::tls::testing::TestCa;

const READY: &str = "ready to serve client requests";
const WIPED: &str = "has already been bootstrapped";

pub(crate) fn etcd() -> Result<PathBuf> {
    Ok(Path::new(&std::env::var_os("GRAVEN_PEERS").context("GRAVEN_PEERS is not set")?).join("bin/etcd"))
}

/// Starts the member with these flags and expects it to exit with this error.
pub(super) async fn expect_start_failure(member: &mut Member, flags: &[&str], error: &str) -> Result<()> {
    flags.iter().for_each(|flag| member.set_flag(flag));
    let before = member.log().len();
    member.start()?;
    let status = member.exited().await?;
    ensure!(
        status.code() == Some(1) && member.log()[before..].contains(error),
        "{status}, without the error {error:?}"
    );
    Ok(())
}

/// Checks that all members have the same data and list each other by name.
async fn check_cluster(cluster: &Cluster) -> Result<()> {
    cluster.put("key", "value").await?;
    cluster.converged().await?;
    let listed = eventually("a list", async || Ok(cluster[0].client().members().await?)).await?;
    let mut names: Vec<_> = listed.into_iter().map(|member| member.name).collect();
    names.sort();
    assert_eq!(names, cluster.iter().map(Member::name).collect::<Vec<_>>());
    Ok(())
}

fn without_initial_cluster(plan: Plan) -> Result<Cluster> {
    let mut cluster = plan.prepare()?;
    cluster.iter_mut().for_each(|member| member.unset_flag("--initial-cluster"));
    Ok(cluster)
}

#[tokio::test]
#[ignore = "needs etcd: a step of tests/compat/run"]
async fn a_mixed_cluster_bootstraps_through_a_graven_or_etcd_discovery_service() -> Result<()> {
    let (graven, etcd) = (server_binary(), &etcd()?);
    bootstrap_by_discovery(etcd, Plan::mix(&[graven, graven, etcd])).await?;
    bootstrap_by_discovery(graven, Plan::mix(&[graven, etcd, etcd])).await
}

/// Bootstraps a cluster through a discovery service with TLS, a password, and one endpoint that is down.
async fn bootstrap_by_discovery(service: &Path, plan: Plan) -> Result<()> {
    let (mut service, secure, unused_port) =
        (Plan::mix(&[service]).prepare()?, Port::reserve()?, Port::reserve()?);
    let (ca, dir) = (TestCa::new(), service.dir().display().to_string());
    std::fs::write(service.dir().join("ca.crt"), ca.pem())?;
    ca.identity("service").write(service.dir(), "service");
    let listen = format!("--listen-client-urls={},https://{}", service[0].client_url(), secure.address());
    for flag in [listen, format!("--cert-file={dir}/service.crt"), format!("--key-file={dir}/service.key")] {
        service[0].set_flag(&flag);
    }
    service[0].set_flag("--bcrypt-cost=4");
    service.start().await?;
    service.put("/_etcd/registry/three/_config/size", "3").await?;
    service.put("/_etcd/registry/bad/_config/size", "many").await?;
    service.put("/_etcd/registry/garbled/_config/size", "2").await?;
    service.put("/_etcd/registry/garbled/members/1", "other=nonsense").await?;
    for words in ["user add root:secret", "auth enable"] {
        let mut ctl = std::process::Command::for_test(binary("gravenctl"));
        ctl.args(["--dial-timeout=60s", "--command-timeout=60s", "--endpoints", &service[0].endpoint()])
            .args(words.split(' '));
        ensure!(ctl.output()?.status.success(), "{words}");
    }
    let mut cluster = without_initial_cluster(plan.flags(&[
        &format!("--discovery-endpoints=https://{},https://{}", unused_port.address(), secure.address()),
        &format!("--discovery-cacert={dir}/ca.crt"),
        "--discovery-dial-timeout=30s",
        "--discovery-token=three",
        "--discovery-user=root",
        "--discovery-password=secret",
    ]))?;
    // A member that restarts while it waits keeps its registration.
    cluster[0].start()?;
    cluster[0].logs("waiting for peers from discovery service").await?;
    cluster[0].terminate().await?;
    cluster.start().await?;
    check_cluster(&cluster).await?;

    let late = cluster.prepare_member(server_binary())?;
    let late = &mut cluster[late];
    expect_start_failure(late, &[], "failed to join discovery cluster (discovery: cluster is full)").await?;
    expect_start_failure(late, &["--discovery-token=none"], "discovery: size key not found").await?;
    expect_start_failure(late, &["--discovery-token=bad"], "discovery: size key is bad").await?;
    expect_start_failure(late, &["--discovery-token=garbled"], "discovery: invalid peer URL").await?;
    expect_start_failure(late, &["--discovery-password=wrong"], "authentication failed").await?;
    expect_start_failure(late, &[&format!("--discovery-cacert={dir}/none")], "--discovery-cacert").await
}

mod long {
    use super::*;

    #[tokio::test]
    #[ignore = "long: run by .ci/run long"]
    async fn without_a_quorum_a_member_handles_probes_and_signals_and_remembers_its_cluster() -> Result<()> {
        let (mut cluster, probes) = (Plan::of(3).peer_tls().prepare()?, Port::reserve()?);
        cluster[0].set_flag(&format!("--listen-metrics-urls=http://{}", probes.address()));
        cluster[0].start()?;
        cluster[0].logs("serving metrics").await?;
        for (path, status) in [("/livez", 200), ("/metrics", 200), ("/health", 503), ("/readyz", 503)] {
            assert_eq!(http::get(probes.address(), path)?.status, status, "{path}");
        }
        assert_eq!(cluster[0].terminate().await?.signal(), Some(15));
        assert!(!cluster[0].log().contains(READY));

        cluster[0].unset_flag("--initial-cluster");
        // The order of the list may differ between members.
        let reversed = format!("--initial-cluster={}", cluster.initial_cluster([2, 1, 0]));
        cluster[1].set_flag(&reversed);
        cluster.start().await?;
        check_cluster(&cluster).await
    }

    #[tokio::test]
    #[ignore = "long: run by .ci/run long"]
    async fn a_wiped_member_does_not_elect_a_leader_that_lacks_acknowledged_writes() -> Result<()> {
        let mut cluster = Plan::of(3).start().await?;
        check_cluster(&cluster).await?;
        cluster[1].kill()?;
        cluster.put("acknowledged", "by m0 and m2").await?;
        cluster[2].wipe()?;
        expect_start_failure(&mut cluster[2], &["--initial-cluster-state=existing"], WIPED).await?;
        expect_start_failure(&mut cluster[2], &["--initial-cluster-state=new"], WIPED).await?;

        // No peer is up to reject the member, so it creates a WAL.
        cluster[0].kill()?;
        cluster[2].wipe()?;
        let before = cluster[2].log().len();
        cluster[2].start()?;
        let waits = async || cluster[2].log()[before..].find("serving peer traffic").context("not yet");
        eventually("the member waits for peers", waits).await?;
        cluster[1].start()?;
        assert_eq!(cluster[2].exited().await?.code(), Some(1));
        expect_start_failure(&mut cluster[2], &[], WIPED).await?;

        cluster[0].start()?;
        let read = eventually("a read", async || Ok(cluster[1].client().get("acknowledged").await?)).await?;
        assert_eq!(read.as_deref(), Some("by m0 and m2"));
        Ok(())
    }

    #[tokio::test]
    #[ignore = "long: run by .ci/run long"]
    async fn bootstraps_by_dns_with_peer_auto_tls() -> Result<()> {
        let flags = [
            "--discovery-srv=a.example",
            "--peer-cert-file=",
            "--peer-key-file=",
            "--peer-trusted-ca-file=",
            "--peer-client-cert-auth=false",
            "--peer-auto-tls=true",
        ];
        let mut cluster = without_initial_cluster(Plan::of(3).peer_tls().flags(&flags))?;
        let mut records = Vec::new();
        for member in cluster.iter() {
            let port = member.peer_url().rsplit(':').next().unwrap_or_default().parse()?;
            records.push(("_etcd-server-ssl._tcp.a.example", 0, port, "127.0.0.1"));
        }
        let resolver = format!("--discovery-srv-resolver={}", net::discovery::testing::name_server(&records));
        cluster.iter_mut().for_each(|member| member.set_flag(&resolver));
        cluster.start().await?;
        check_cluster(&cluster).await?;

        let stranger = cluster.prepare_member(server_binary())?;
        expect_start_failure(&mut cluster[stranger], &[&resolver], "cannot find local etcd member").await?;
        assert!(!cluster[stranger].data_dir().exists());
        expect_start_failure(&mut cluster[stranger], &["--discovery-srv-name=west"], "no such host").await
    }

    #[tokio::test]
    #[ignore = "long: run by .ci/run long"]
    async fn a_member_joins_as_it_was_added_and_never_after_its_removal() -> Result<()> {
        let mut cluster = Plan::of(1).flags(&["--strict-reconfig-check=false"]).start().await?;
        until("the cluster has a version", async || {
            Ok(cluster[0].client().status().await?.storage_version == "3.7.0")
        })
        .await?;
        cluster.add(server_binary(), Role::Learner).await?;
        let unused_port = Port::reserve()?;
        let right = format!("--initial-cluster={}", cluster.initial_cluster([0, 1]));
        let elsewhere = format!("http://{}", unused_port.address());
        let (longer, moved) =
            (format!("{right},m2={elsewhere}"), right.replace(&cluster[1].peer_url(), &elsewhere));
        let new = &mut cluster[1];
        expect_start_failure(new, &["--initial-cluster-state=new"], "was added to the running cluster")
            .await?;
        // On a busy machine the member may have created its WAL before the rejection arrived.
        new.wipe()?;
        let unknown = format!("{moved},m2=unix://gone:1");
        expect_start_failure(new, &[&unknown, "--initial-cluster-state=existing"], "member count is unequal")
            .await?;
        expect_start_failure(new, &[&moved], "PeerURLs: no match found for existing member").await?;
        // From here on the list has a member that has left the cluster.
        expect_start_failure(
            new,
            &[&longer, "--reported-version=3.6"],
            "incompatible with current running cluster",
        )
        .await?;
        expect_start_failure(
            new,
            &["--reported-version=3.7", "--max-learners=0"],
            "too many learner members",
        )
        .await?;
        assert!(!new.data_dir().exists());
        new.unset_flag("--max-learners");
        cluster.start().await?;
        check_cluster(&cluster).await?;

        cluster.promote(1).await?;
        cluster.move_leader(1).await?;
        let client = cluster[1].client();
        cluster.remove(1).await?;
        cluster[1].logs("the member has been permanently removed from the cluster").await?;
        // Until it exits, the member rejects requests at once.
        for error in [client.get("key").await.unwrap_err(), client.put("key", "value").await.unwrap_err()] {
            assert!(
                !error.message().contains("timed out") && error.message() != "etcdserver: no leader",
                "{error}"
            );
        }
        assert!(cluster[1].exited().await?.success());
        cluster[1].start()?;
        assert!(cluster[1].exited().await?.success());
        let log = cluster[1].log();
        assert_eq!(
            [READY, "data-dir used by this member must be removed"].map(|text| log.matches(text).count()),
            [1, 2]
        );
        cluster.put("key", "value").await.map(drop)
    }

    #[tokio::test]
    #[ignore = "long: run by .ci/run long"]
    async fn members_dial_with_a_separate_certificate_that_is_checked_at_the_start() -> Result<()> {
        let mut cluster = Plan::of(2).peer_tls().prepare()?;
        let (ca, dir) = (TestCa::new(), cluster.dir().display().to_string());
        std::fs::write(cluster.dir().join("ca.crt"), ca.pem())?;
        // The listening certificate is only for servers, so a member that dials with it is rejected.
        let usages = vec![rcgen::ExtendedKeyUsagePurpose::ServerAuth];
        ca.identity_with("peer", |params| params.extended_key_usages = usages).write(cluster.dir(), "peer");
        ca.identity("dialer").write(cluster.dir(), "dialer");
        let certificate = |name: &str| format!("--peer-client-cert-file={dir}/{name}.crt");
        let key = format!("--peer-client-key-file={dir}/dialer.key");
        for name in ["missing", "peer"] {
            let error = "--peer-client-cert-file and --peer-client-key-file";
            expect_start_failure(&mut cluster[0], &[&certificate(name), &key], error).await?;
            assert!(!cluster[0].data_dir().exists());
        }
        for member in cluster.iter_mut() {
            member.set_flag(&certificate("dialer"));
            member.set_flag(&key);
        }
        cluster.start().await?;
        check_cluster(&cluster).await
    }

    #[tokio::test]
    #[ignore = "long: run by .ci/run long"]
    async fn force_new_cluster_works_on_a_surviving_learner() -> Result<()> {
        let mut cluster = Plan::of(1).start().await?;
        cluster.join(server_binary(), Role::Learner).await?;
        check_cluster(&cluster).await?;
        cluster[0].wipe()?;
        for (flag, revision) in [("--force-new-cluster=true", 3), ("--force-new-cluster=false", 4)] {
            cluster[1].kill()?;
            cluster[1].set_flag(flag);
            cluster[1].start()?;
            assert!(cluster.put("after", flag).await? >= revision);
            assert_eq!(cluster[1].client().members().await?.len(), 1);
        }
        Ok(())
    }
}
