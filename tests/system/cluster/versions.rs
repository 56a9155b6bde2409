//! The cluster version rises with the oldest member, and falls with a downgrade. Outdated peers prevent a start.

use std::fs;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use anyhow::{Context, Result};
use api::etcdserverpb::DowngradeRequest;
use api::etcdserverpb::downgrade_request::DowngradeAction::{self, Cancel, Enable, Validate};
use cluster_tests::{Cluster, Member, Plan, Role, eventually};
use harness::test_support::{server_binary, until};
use net::front::http::HttpResponse;
use net::front::loops::{Listener, Protocols, Security};
use peers::{DialOptions, PageServer};
use tests::dir_contents;
use tonic::Status;

use super::retry::{expect_error, final_outcome};
use super::snapshots::etcd;

async fn downgrade(cluster: &Cluster, action: DowngradeAction, version: &str) -> Result<String, Status> {
    let request = DowngradeRequest { action: action as i32, version: version.into() };
    Ok(cluster[0].client().maintenance().downgrade(request).await?.into_inner().version)
}

/// Waits until all members report this storage version and this downgrade target.
async fn wait_for_version(cluster: &Cluster, version: &str, target: &str) -> Result<()> {
    for member in cluster.iter() {
        until(&format!("version {version} with target {target:?}"), async || {
            let status = member.client().status().await?;
            Ok(status.storage_version == version
                && status.downgrade_info.unwrap_or_default().target_version == target)
        })
        .await?;
    }
    Ok(())
}

async fn restart(cluster: &mut Cluster, n: usize, version: &str) -> Result<()> {
    cluster[n].terminate().await?;
    cluster[n].set_flag(&format!("--reported-version={version}"));
    cluster.start().await
}

/// The follower receives the request, so one binary proposes the downgrade and the other changes the cluster version.
async fn downgrade_beside_etcd(programs: [&Path; 2]) -> Result<()> {
    let cluster = Plan::mix(&programs).start().await?;
    let mut oldest = u32::MAX;
    for member in cluster.iter() {
        let version = final_outcome(async || member.client().status().await).await??.version;
        oldest = oldest.min(version.split('.').nth(1).context("no minor version")?.parse()?);
    }
    assert!(oldest > 5, "there is no downgrade below 3.5");
    let (current, target) = (format!("3.{oldest}.0"), format!("3.{}.0", oldest - 1));
    wait_for_version(&cluster, &current, "").await?;
    cluster.move_leader(1).await?;
    // The storage version does not prove that the cluster version has been decided.
    let validated =
        eventually("a valid target", async || Ok(downgrade(&cluster, Validate, &target).await?)).await?;
    assert_eq!(validated, format!("3.{oldest}"));
    expect_error("invalid downgrade target version", async || downgrade(&cluster, Validate, &current).await)
        .await?;
    for (action, version, pending) in [(Enable, &target, target.as_str()), (Cancel, &current, "")] {
        cluster.move_leader(1).await?;
        // The response proves little: an election may drop a call, and a retry may be rejected.
        until(&format!("{action:?} takes effect"), async || {
            _ = downgrade(&cluster, action, pending).await;
            let status = cluster[0].client().status().await?;
            Ok(status.downgrade_info.unwrap_or_default().target_version == pending)
        })
        .await?;
        wait_for_version(&cluster, version, pending).await?;
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs etcd 3.6 or later in GRAVEN_ETCD"]
async fn beside_etcd_a_downgrade_is_enabled_and_canceled_under_either_leader() -> Result<()> {
    let (etcd, graven) = (&*etcd()?, server_binary());
    downgrade_beside_etcd([graven, etcd]).await.context("with etcd as leader")?;
    downgrade_beside_etcd([etcd, graven]).await.context("with Graven as leader")
}

#[tokio::test]
#[ignore = "needs etcd in GRAVEN_ETCD, and etcd-3.5.1 beside it"]
async fn an_outdated_etcd_is_joined_only_with_a_flag() -> Result<()> {
    let outdated = etcd()?.with_file_name("etcd-3.5.1");
    let founded = Plan::mix(&[&outdated, server_binary()]).prepare()?;
    let mut joined = Plan::mix(&[&outdated]).start().await?;
    joined.add(server_binary(), Role::Learner).await?;
    for mut cluster in [founded, joined] {
        if !cluster[0].is_running() {
            cluster[0].start()?;
        }
        eventually("the new member exits", async || {
            // It also exits if etcd has not decided the cluster version yet.
            if !cluster[1].is_running() {
                cluster[1].start()?;
            }
            let status = cluster[1].exited().await?;
            let is_named = cluster[1].log().contains("runs etcd 3.5.1 and needs 3.5.36");
            (status.code() == Some(1) && is_named).then_some(()).context("not because of the release")
        })
        .await?;
        cluster[1].set_flag("--allow-outdated-etcd=true");
        cluster.start().await?;
        cluster[1].logs("an outdated etcd member applies some requests").await?;
        cluster.close();
    }
    Ok(())
}

async fn wait_for_release_file(member: &Member) -> Result<PathBuf> {
    let file = member.data_dir().join("member/release");
    eventually("the member records its release", async || Ok(fs::metadata(&file)?)).await?;
    Ok(file)
}

/// Stops the member, and leaves its directory as an earlier release does.
async fn stop_for_upgrade(member: &mut Member) -> Result<()> {
    let file = wait_for_release_file(member).await?;
    member.terminate().await?;
    Ok(fs::remove_file(file)?)
}

#[tokio::test]
async fn only_an_older_graven_that_responds_prevents_the_first_start_of_this_release() -> Result<()> {
    let mut cluster = Plan::of(3).start().await?;
    let header = cluster[0].client().status().await?.header.context("no header")?;
    cluster.add(server_binary(), Role::Learner).await?;
    cluster[2].terminate().await?;

    // What the third member says about itself: its cluster, and its release unless it is etcd.
    let third = Arc::new(Mutex::new((header.cluster_id, Some("0.6.0"))));
    let (url, stated) = (cluster[2].peer_url(), Arc::clone(&third));
    let socket = TcpListener::bind(url.trim_start_matches("http://"))?.into();
    let listener = Listener { socket, serves: Protocols::HTTP, security: Security::Plain };
    let client = peers::Client::start(DialOptions::default())?;
    let pages = PageServer::start(&client, vec![listener], move |path| {
        let (cluster_id, release) = *stated.lock().unwrap();
        let mut page = match path {
            "/version" => HttpResponse::json(r#"{"etcdserver":"3.7.1","etcdcluster":"3.7.0"}"#.to_owned()),
            _ => HttpResponse::not_found(),
        };
        page.headers.push(("X-Etcd-Cluster-ID", format!("{cluster_id:x}")));
        page.headers.extend(release.map(|release| ("X-Graven-Version", release.to_owned())));
        page
    });
    let expect_refusal = async |member: &mut Member| {
        let before = dir_contents(&member.data_dir());
        member.start()?;
        assert_eq!(member.exited().await?.code(), Some(1));
        member.logs(&format!("{url} runs Graven 0.6. Install 0.7.0 on all members first")).await?;
        assert!(dir_contents(&member.data_dir()) == before, "the directory has changed");
        anyhow::Ok(())
    };
    fs::create_dir(cluster[3].data_dir())?;
    expect_refusal(&mut cluster[3]).await.context("a new member")?;
    stop_for_upgrade(&mut cluster[0]).await?;
    expect_refusal(&mut cluster[0]).await.context("a member with data")?;

    for peer in
        [(header.cluster_id, Some("0.7.0")), (header.cluster_id, None), (!header.cluster_id, Some("0.6.0"))]
    {
        *third.lock().unwrap() = peer;
        cluster[0].start()?;
        cluster[0].ready().await.with_context(|| format!("beside {peer:?}"))?;
        stop_for_upgrade(&mut cluster[0]).await?;
    }
    cluster[0].start()?;
    wait_for_release_file(&cluster[0]).await?;

    *third.lock().unwrap() = (header.cluster_id, Some("0.6.0"));
    cluster[0].terminate().await?;
    cluster[0].start()?;
    cluster[0].ready().await.context("a restart after the older member has come back")?;

    drop(pages);
    drop(client);
    for n in [0, 1] {
        stop_for_upgrade(&mut cluster[n]).await?;
    }
    for n in [0, 1] {
        cluster[n].start()?;
    }
    cluster[0].ready().await.context("after a stop of all members")
}

fn format_of(member: &Member) -> Result<String> {
    let marker = fs::read_to_string(member.data_dir().join("member/GRAVEN"))?;
    Ok(marker.lines().nth(1).context("no second line")?.to_owned())
}

#[tokio::test]
async fn a_member_raises_an_earlier_format_without_waiting_for_its_peers() -> Result<()> {
    let mut cluster = Plan::of(3).flags(&["--compression=false"]).prepare()?;
    for n in [0, 1] {
        cluster[n].start()?;
    }
    cluster[0].ready().await?;
    assert_eq!(format_of(&cluster[0])?, "format 6");

    cluster[0].terminate().await?;
    fs::write(cluster[0].data_dir().join("member/GRAVEN"), "graven data directory\nformat 2\n")?;
    cluster[0].start()?;
    cluster[0].ready().await?;
    assert_eq!(format_of(&cluster[0])?, "format 6");
    Ok(())
}

mod long {
    use super::*;

    #[tokio::test]
    #[ignore = "long: run by .ci/run long"]
    async fn the_reported_version_holds_the_cluster_back_and_ends_a_downgrade() -> Result<()> {
        let mut cluster = Plan::of(2).flags(&["--downgrade-check-time=200ms"]).prepare()?;
        cluster[1].set_flag("--reported-version=3.6");
        cluster.start().await?;
        wait_for_version(&cluster, "3.6.0", "").await?;
        restart(&mut cluster, 1, "3.7").await?;
        wait_for_version(&cluster, "3.7.0", "").await?;
        _ = final_outcome(async || downgrade(&cluster, Enable, "3.6").await).await?;
        for n in 0..2 {
            wait_for_version(&cluster, "3.6.0", "3.6.0").await?;
            restart(&mut cluster, n, "3.6").await?;
        }
        wait_for_version(&cluster, "3.6.0", "").await?;
        assert!(restart(&mut cluster, 1, "3.5").await.is_err());
        cluster[1].logs("server version is lower than determined cluster version").await
    }
}
