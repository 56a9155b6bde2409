//! Membership changes that depend on a flag or on the connections to the peers.

use anyhow::Result;
use api::etcdserverpb::*;
use cluster_tests::{Plan, Role};
use harness::test_support::{server_binary, until};

use super::retry::expect_error;
use super::snapshots::etcd;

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

mod timed {
    use super::*;

    #[tokio::test]
    #[ignore = "timed: run by .ci/run timed"]
    async fn rejects_a_change_that_would_lose_the_quorum() -> Result<()> {
        let mut cluster = Plan::of(3).real_timers().start().await?;
        let (client, id) = (cluster[0].client(), cluster[0].id().await?);
        // The URL is in use, so no member is added even if the strict reconfiguration check passes.
        let add = MemberAddRequest { peer_urls: vec![cluster[2].peer_url()], is_learner: false };
        expect_error("Peer URLs already exists", async || client.cluster().member_add(add.clone()).await)
            .await?;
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
}
