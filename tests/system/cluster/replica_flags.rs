//! `--replica` where it is refused, and with the flags and files of a member.

use anyhow::{Context, Result};
use cluster_tests::{Member, Plan, Role};
use harness::test_support::{http, server_binary, until};

async fn expect_refusal(member: &mut Member, reason: &str) -> Result<()> {
    member.set_flag("--replica=true");
    member.start()?;
    assert_eq!(member.exited().await?.code(), Some(1));
    assert!(member.log().contains(reason), "{}", member.log());
    member.unset_flag("--replica");
    Ok(())
}

#[tokio::test]
async fn it_is_refused_for_a_founder_a_new_voter_and_a_member_with_a_witness() -> Result<()> {
    let mut cluster = Plan::of(1).prepare()?;
    expect_refusal(&mut cluster[0], "needs an existing cluster").await?;
    assert!(!cluster[0].data_dir().join("member").exists());
    cluster.start().await?;

    let voter = cluster.add(server_binary(), Role::Voter).await?;
    expect_refusal(&mut cluster[voter], "added without --learner").await?;
    assert!(!cluster[voter].data_dir().join("member").exists());
    cluster.start().await?;

    let hub = Plan::of(1).start().await?;
    cluster[voter].ctl(&["witness", "add", &format!("{}/site", hub[0].client_url())]).await?;
    cluster[voter].terminate().await?;
    expect_refusal(&mut cluster[voter], "cannot be combined with a witness").await?;
    cluster.start().await
}

#[tokio::test]
async fn it_creates_no_users_and_keeps_the_age_of_its_data_over_a_restart() -> Result<()> {
    let mut cluster = Plan::of(1).start().await?;
    let (replica, users) = (cluster.add(server_binary(), Role::Learner).await?, cluster.dir().join("users"));
    std::fs::write(&users, r#"{"users":[{"name":"root"}]}"#)?;
    cluster[replica].set_flag(&format!("--users-file={}", users.display()));
    expect_refusal(&mut cluster[replica], "--users-file has no effect on a replica").await?;
    cluster[replica].unset_flag("--users-file");
    cluster[replica].set_flag("--replica=true");
    cluster.start().await?;
    cluster[0].client().put("key", "value").await?;
    until("the age is stored", async || Ok(cluster[replica].data_dir().join("member/replica").exists()))
        .await?;
    cluster[replica].terminate().await?;
    assert!(http::get(cluster[0].endpoint(), "/metrics")?.body.contains("graven_learner_lag_seconds{"));
    cluster[0].kill()?;

    cluster[replica].start()?;
    until("it serves", async || Ok(cluster[replica].client().get_local("key").await.is_ok())).await?;
    let read = http::request("POST", "/v3/kv/range", &[], r#"{"key":"a2V5","serializable":true}"#);
    let response = http::Connection::open(cluster[replica].endpoint())?.exchange(read)?;
    // It has waited two seconds for a leader.
    assert!(response.header("Grpc-Metadata-Graven-Staleness-Ms").context("no age")?.parse::<u64>()? >= 2000);
    Ok(())
}
