//! Membership changes follow etcd's rules, whichever member receives the request.

use anyhow::{Context, Result};
use api::etcdserverpb::*;
use cluster_tests::{Client, Plan, Role, eventually};
use test_support::{Port, server_binary};

use super::retry::{expect_error, final_outcome, until};
use super::snapshots::etcd;

#[tokio::test]
async fn a_learner_is_added_restricted_promoted_and_removed() -> Result<()> {
    let mut cluster = Plan::of(2).flags(&["--strict-reconfig-check=false"]).start().await?;
    cluster.put("key", "value").await?;
    let new = cluster.add(server_binary(), Role::Learner).await?;
    let client = cluster[cluster.follower().await?].client();
    let members = final_outcome(async || client.members().await).await??;
    let (voter, learner) =
        (cluster[0].id().await?, members.iter().find(|it| it.is_learner).context("a learner")?.id);
    let port = Port::reserve()?;
    let (taken, free) = (cluster[0].peer_url(), format!("http://{}", port.address()));

    let add = async |url: &str| {
        client.cluster().member_add(MemberAddRequest { peer_urls: vec![url.into()], is_learner: true }).await
    };
    for url in ["", "127.0.0.1:1", "http://127.0.0.1", "http://a b:1", &format!("{free}/path")] {
        expect_error("given member URLs are invalid", async || add(url).await).await?;
    }
    expect_error("Peer URLs already exists", async || add(&taken).await).await?;
    expect_error("too many learner members in cluster", async || add(&free).await).await?;
    let update = async |id, url: &str| {
        client.cluster().member_update(MemberUpdateRequest { id, peer_urls: vec![url.into()] }).await
    };
    expect_error("Peer URLs already exists", async || update(learner, &taken).await).await?;
    expect_error("member not found", async || update(7, &free).await).await?;
    for url in [free, cluster[new].peer_url()] {
        let members = final_outcome(async || update(learner, &url).await).await??.into_inner().members;
        assert!(members.iter().any(|it| it.is_learner && it.peer_urls == [url.as_str()]), "{members:?}");
    }
    let promote = async |id| client.cluster().member_promote(MemberPromoteRequest { id }).await;
    expect_error("can only promote a learner member which is in sync with leader", async || {
        promote(learner).await
    })
    .await?;
    expect_error("member not found", async || promote(7).await).await?;
    let is_no_learner =
        |status: tonic::Status| status.message().ends_with("can only promote a learner member");
    until("a voter is not promoted", async || Ok(promote(voter).await.is_err_and(is_no_learner))).await?;

    cluster.start().await?;
    let own = cluster[new].client();
    assert_eq!(own.get_local("key").await?.as_deref(), Some("value"));
    expect_error("rpc not supported for learner", async || own.get("key").await).await?;
    expect_error("rpc not supported for learner", async || own.put("key", "other").await).await?;
    until("the learner is promoted", async || Ok(promote(learner).await.err().is_none_or(is_no_learner)))
        .await?;
    eventually("the new voter accepts a put", async || Ok(own.put("key", "other").await?)).await?;

    cluster.remove(new).await?;
    cluster[new].exited().await?;
    for id in [learner, 0] {
        expect_error("member not found", async || {
            client.cluster().member_remove(MemberRemoveRequest { id }).await
        })
        .await?;
    }
    Ok(())
}

#[tokio::test]
async fn rejects_a_change_that_would_lose_the_quorum() -> Result<()> {
    let mut cluster = Plan::of(3).start().await?;
    let (client, id) = (cluster[0].client(), cluster[0].id().await?);
    // The URL is in use, so no member is added even if the strict reconfiguration check passes.
    let add = MemberAddRequest { peer_urls: vec![cluster[2].peer_url()], is_learner: false };
    expect_error("Peer URLs already exists", async || client.cluster().member_add(add.clone()).await).await?;
    cluster[2].kill()?;
    let is_unhealthy = |status: tonic::Status| status.message() == "etcdserver: unhealthy cluster";
    until("MemberAdd is rejected", async || {
        Ok(client.cluster().member_add(add.clone()).await.is_err_and(is_unhealthy))
    })
    .await?;
    until("MemberRemove is rejected", async || {
        let outcome = client.cluster().member_remove(MemberRemoveRequest { id }).await;
        assert!(outcome.is_err(), "the member was removed");
        Ok(outcome.is_err_and(is_unhealthy))
    })
    .await?;
    cluster.remove(2).await
}

#[tokio::test]
async fn a_learner_with_auto_promote_becomes_a_voter() -> Result<()> {
    let mut cluster = Plan::of(1).flags(&["--learner-auto-promote=true"]).start().await?;
    let new = cluster.join(server_binary(), Role::Learner).await?;
    until("the learner becomes a voter", async || Ok(!cluster[new].client().status().await?.is_learner)).await
}

#[tokio::test]
#[ignore = "needs etcd in GRAVEN_ETCD"]
async fn beside_etcd_a_learner_promotes_itself() -> Result<()> {
    let mut cluster = Plan::mix(&[&etcd()?]).start().await?;
    let new = cluster.add(server_binary(), Role::Learner).await?;
    cluster[new].set_flag("--learner-auto-promote=true");
    cluster.start().await?;
    until("etcd lists two voters", async || {
        Ok(cluster[0].client().members().await?.iter().filter(|it| !it.is_learner).count() == 2)
    })
    .await?;
    cluster.move_leader(new).await?;
    cluster.put("key", "value").await?;
    cluster.converged().await.map(drop)
}

async fn enable_auth(client: &Client) -> Result<()> {
    let user = AuthUserAddRequest { name: "root".into(), password: "secret".into(), ..Default::default() };
    let grant = AuthUserGrantRoleRequest { user: "root".into(), role: "root".into() };
    // A retried step may be rejected because it is already done. The later login proves that all steps succeeded.
    _ = final_outcome(async || client.auth().user_add(user.clone()).await).await?;
    _ = final_outcome(async || client.auth().user_grant_role(grant.clone()).await).await?;
    _ = final_outcome(async || client.auth().auth_enable(AuthEnableRequest {}).await).await?;
    Ok(())
}

#[tokio::test]
async fn a_lagging_member_accepts_a_new_token_and_rejects_anonymous_clients() -> Result<()> {
    let cluster = Plan::of(3).proxied().flags(&["--bcrypt-cost=4"]).start().await?;
    let behind = cluster.follower().await?;
    let (ahead, anonymous) = (cluster[(behind + 1) % 3].client(), cluster[behind].client());
    cluster.network().isolate(&[behind]);
    enable_auth(&ahead).await?;
    let root =
        anonymous.as_user_of(&eventually("a login", async || ahead.login("root", "secret").await).await?);
    let (put, renewal, read, _) = tokio::join!(
        final_outcome(async || root.put("key", "value").await),
        final_outcome(async || root.keep_alive(7).await),
        expect_error("user name is empty", async || anonymous.get("key").await),
        async {
            // This call uses the same connection, so the calls above have arrived when it returns.
            _ = anonymous.status().await;
            cluster.network().heal();
        }
    );
    put?.and(renewal?)?;
    read?;
    // A forwarded promotion carries the token to the leader.
    expect_error("member not found", async || {
        root.cluster().member_promote(MemberPromoteRequest { id: 7 }).await
    })
    .await
}
