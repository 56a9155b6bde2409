//! Two members with a witness in each kind of store. `tests/cluster/run witness` has the failures that take a timeout.

mod access;
pub(super) mod bucket;
mod changes;
mod procedures;
mod releases;
mod waiting;

use std::path::Path;

use anyhow::{Context, Result, ensure};
use api::authpb::Permission;
use api::etcdserverpb::{
    AuthEnableRequest, AuthRoleAddRequest, AuthRoleGrantPermissionRequest, AuthUserAddRequest,
    AuthUserGrantRoleRequest,
};
use bucket::{Bucket, Conditions};
use cluster_tests::{Cluster, Member, Plan, eventually};
use harness::test_support::server_binary;
use serde_json::Value;
use tests::dir_contents;

use super::snapshots::etcd;

const KEY: &str = "/sites/shop-17";
const PASSWORD: &str = "password of the shop";
const READ: i32 = 0;
const READ_WRITE: i32 = 2;

async fn status(member: &Member) -> Result<Value> {
    Ok(serde_json::from_str(&member.ctl(&["witness", "status", "-w=json"]).await?)?)
}

async fn wait_for_copies(member: &Member, copies: u64) -> Result<()> {
    eventually(&format!("writes have {copies} copies"), async || {
        let status = status(member).await?;
        ensure!(status["copies"] == copies, "{status}");
        Ok(())
    })
    .await
}

/// Expects `witness add` to fail with all these texts, and to leave the cluster without a witness.
async fn expect_refusal(member: &Member, url: &str, texts: &[&str]) -> Result<()> {
    let reason = member.ctl(&["witness", "add", url]).await.err().context("it was added")?.to_string();
    assert!(texts.iter().all(|text| reason.contains(text)), "{reason}");
    assert_eq!(status(member).await?["url"], "");
    Ok(())
}

/// Adds a witness, kills the follower and then the leader, and removes the witness. `record` reads it from its store.
async fn survives_either_kill(
    pair: &mut Cluster,
    url: &str,
    record: impl AsyncFn() -> Result<Option<String>>,
) -> Result<()> {
    let leader = pair.leader().await?;
    pair[1 - leader].ctl(&["witness", "add", url]).await?;
    wait_for_copies(&pair[leader], 2).await?;
    assert_eq!(status(&pair[leader]).await?["url"], url);
    assert_eq!(pair[leader].client().members().await?.len(), 2);
    let added = record().await?.context("there is no record")?;
    let mut revision = pair[leader].client().put("key", "together").await?;
    assert_eq!(record().await?.as_ref(), Some(&added), "a put has changed the record");

    for victim in [1 - leader, leader] {
        pair[victim].kill()?;
        // No retry, so this write is in flight while the survivor finds out.
        revision += 1;
        assert_eq!(pair[1 - victim].client().put("key", "user data").await?, revision);
        wait_for_copies(&pair[1 - victim], 1).await?;
        assert!(record().await?.is_some_and(|now| now != added && !now.contains("user data")));
        pair.start().await?;
        wait_for_copies(&pair[1 - victim], 2).await?;
        assert_eq!(pair.converged().await?, revision);
    }

    pair[0].ctl(&["witness", "remove"]).await?;
    assert_eq!(status(&pair[0]).await?["url"], "");
    let record: Value = serde_json::from_str(&record().await?.context("there is no record")?)?;
    assert_eq!(record["retired"], true, "{record}");
    pair[1].client().put("key", "without a witness").await?;
    Ok(())
}

/// A hub with mutual TLS, and a user who has only the one key.
async fn start_secure_hub(program: &Path) -> Result<Cluster> {
    let hub = Plan::mix(&[program]).client_tls().flags(&["--bcrypt-cost=4"]).start().await?;
    enable_auth(&hub).await?;
    Ok(hub)
}

async fn enable_auth(hub: &Cluster) -> Result<()> {
    let mut auth = hub[0].client().auth();
    for name in ["root", "shop"] {
        auth.user_add(AuthUserAddRequest {
            name: name.into(),
            password: PASSWORD.into(),
            ..Default::default()
        })
        .await?;
        auth.role_add(AuthRoleAddRequest { name: name.into() }).await?;
        auth.user_grant_role(AuthUserGrantRoleRequest { user: name.into(), role: name.into() }).await?;
    }
    grant(hub, READ_WRITE).await?;
    auth.auth_enable(AuthEnableRequest {}).await?;
    Ok(())
}

async fn grant(hub: &Cluster, perm_type: i32) -> Result<()> {
    let perm = Some(Permission { perm_type, key: KEY.into(), ..Default::default() });
    let request = AuthRoleGrantPermissionRequest { name: "shop".into(), perm };
    hub[0].client().auth().role_grant_permission(request).await?;
    Ok(())
}

async fn survives_with_a_secure_hub(program: &Path) -> Result<()> {
    let hub = start_secure_hub(program).await?;
    let (dir, url) = (hub.dir().display(), format!("{}{KEY}", hub[0].client_url()));
    let password = format!("--witness-password={PASSWORD}");
    let plan = Plan::of(2).flags(&[
        &format!("--witness-cacert={dir}/client-ca.crt"),
        &format!("--witness-cert={dir}/server.crt"),
        &format!("--witness-key={dir}/server.key"),
        "--witness-user=shop",
        &password,
    ]);
    let mut pair = plan.prepare()?;
    pair[1].set_flag("--witness-password=wrong");
    pair.start().await?;
    // The member that receives the request has the right password.
    expect_refusal(&pair[0], &url, &["m1", "authentication failed"]).await?;
    pair[1].terminate().await?;
    pair[1].set_flag(&password);
    pair.start().await?;

    let root = hub[0].client();
    survives_either_kill(&mut pair, &url, async || Ok(root.get(KEY).await?)).await?;
    for member in pair.iter() {
        assert!(!member.log().contains(PASSWORD));
    }
    let files = dir_contents(&pair[0].data_dir());
    assert!(files.values().all(|(_, bytes)| !String::from_utf8_lossy(bytes).contains(PASSWORD)));
    Ok(())
}

async fn start_with_bucket(bucket: &Bucket) -> Result<Cluster> {
    let mut pair = Plan::of(2).prepare()?;
    pair.iter_mut().for_each(|member| member.environment = bucket.environment());
    pair.start().await?;
    Ok(pair)
}

#[tokio::test]
async fn either_member_may_be_killed_with_a_key_in_graven() -> Result<()> {
    survives_with_a_secure_hub(server_binary()).await
}

#[tokio::test]
#[ignore = "needs etcd in GRAVEN_ETCD"]
async fn beside_etcd_either_member_may_be_killed_with_a_key_in_etcd() -> Result<()> {
    survives_with_a_secure_hub(&etcd()?).await
}

mod long {
    use super::*;

    #[tokio::test]
    #[ignore = "long: run by .ci/run long"]
    async fn either_member_may_be_killed_with_an_object_in_a_bucket() -> Result<()> {
        let bucket = Bucket::start(Conditions::Honored)?;
        let mut pair = start_with_bucket(&bucket).await?;
        survives_either_kill(&mut pair, bucket::URL, async || Ok(bucket.contents())).await
    }

    #[tokio::test]
    #[ignore = "long: run by .ci/run long"]
    async fn a_store_that_ignores_conditions_and_the_cluster_itself_are_refused() -> Result<()> {
        let bucket = Bucket::start(Conditions::Ignored)?;
        let pair = start_with_bucket(&bucket).await?;
        expect_refusal(&pair[0], bucket::URL, &["condition"]).await?;
        assert_eq!(bucket.contents(), None);
        expect_refusal(&pair[0], &format!("{}{KEY}", pair[1].client_url()), &["this cluster"]).await?;
        assert_eq!(pair[0].client().get(KEY).await?, None);
        Ok(())
    }
}
