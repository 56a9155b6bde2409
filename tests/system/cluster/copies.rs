//! Members that start on copies of data directories.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};
use cluster_tests::{Member, Plan, Role};
use harness::test_support::{MetricsPage, server_binary, until};

/// Replaces `to`.
pub(super) fn copy_directory(from: &Path, to: &Path) -> Result<()> {
    if to.exists() {
        fs::remove_dir_all(to)?;
    }
    ensure!(Command::new("cp").args(["-a", "--sparse=always"]).arg(from).arg(to).status()?.success());
    Ok(())
}

async fn expect_refusal(member: &mut Member, reason: &str) -> Result<()> {
    let before = member.log().len();
    member.start()?;
    assert_eq!(member.exited().await?.code(), Some(1));
    let log = member.log().split_off(before);
    assert!(log.contains(reason), "{log}");
    Ok(())
}

#[tokio::test]
async fn a_copy_of_another_members_directory_is_refused_and_a_member_that_has_moved_is_not() -> Result<()> {
    let mut cluster = Plan::of(3).start().await?;
    cluster.move_leader(0).await?;
    let id = cluster[1].id().await?;
    cluster[1..].iter_mut().try_for_each(Member::kill)?;
    let copy = cluster.prepare_member(server_binary())?;
    for to in [2, copy] {
        copy_directory(&cluster[1].data_dir(), &cluster[to].data_dir())?;
    }
    expect_refusal(&mut cluster[2], &format!("the data directory belongs to member {id:x} (m1)")).await?;

    cluster[1].start()?;
    cluster[1].ready().await?;
    // Until then, the leader would accept the copy.
    until("the leader has reached m1 at its URL", async || {
        let page = MetricsPage::get(cluster[0].endpoint())?;
        Ok(page.sum(&["etcd_network_active_peers", &format!("Remote=\"{id:x}\"")]) == 1.0)
    })
    .await?;
    let running = format!("member {id:x} already runs at {}", cluster[1].peer_url());
    let own_url = format!("--initial-advertise-peer-urls={}", cluster[copy].peer_url());
    // Without the flag, only the peers can tell.
    cluster[copy].unset_flag(&own_url);
    expect_refusal(&mut cluster[copy], &running).await?;
    cluster[copy].set_flag(&own_url);
    expect_refusal(&mut cluster[copy], &running).await?;
    cluster.put("key", "value").await?;

    cluster[1].kill()?;
    copy_directory(&cluster[1].data_dir(), &cluster[copy].data_dir())?;
    cluster[copy].start()?;
    cluster[copy].logs("the cluster lists other peer URLs").await
}

#[tokio::test]
async fn a_replica_on_an_older_copy_stops_without_an_election() -> Result<()> {
    let mut cluster = Plan::of(1).start().await?;
    let replica = cluster.join(server_binary(), Role::Replica).await?;
    cluster[replica].client().put("key", "first").await?;
    cluster[replica].terminate().await?;
    let (data_dir, copy) = (cluster[replica].data_dir(), cluster.dir().join("copy"));
    copy_directory(&data_dir, &copy)?;
    cluster.start().await?;
    for value in ["second", "third"] {
        cluster[replica].client().put("key", value).await?;
    }
    cluster[replica].terminate().await?;
    let term = cluster[0].client().status().await?.raft_term;

    copy_directory(&copy, &data_dir)?;
    for _ in 0..2 {
        expect_refusal(&mut cluster[replica], "has lost its data").await?;
    }
    cluster[0].client().put("key", "fourth").await?;
    assert_eq!(cluster[0].client().status().await?.raft_term, term);
    Ok(())
}
