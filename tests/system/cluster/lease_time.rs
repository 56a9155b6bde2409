//! The leader tracks lease TTLs for all members, and the remaining TTL survives a leader change.

use anyhow::Result;
use api::etcdserverpb::{
    LeaseGrantRequest, LeaseRevokeRequest, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse, PutRequest,
};
use cluster_tests::{Client, Member, Plan};

use super::verdicts::{until, verdict};

async fn grant(client: &Client, ttl: i64) -> Result<i64> {
    Ok(verdict(async || client.lease().lease_grant(LeaseGrantRequest { id: 0, ttl }).await)
        .await??
        .into_inner()
        .id)
}

async fn left(client: &Client, id: i64) -> Result<LeaseTimeToLiveResponse> {
    let request = LeaseTimeToLiveRequest { id, keys: true };
    Ok(verdict(async || client.lease().lease_time_to_live(request).await).await??.into_inner())
}

async fn renew(client: &Client, id: i64) -> Result<i64> {
    Ok(verdict(async || client.keep_alive(id).await).await??)
}

#[tokio::test]
async fn every_member_answers_for_the_leader() -> Result<()> {
    let cluster = Plan::of(3).start().await?;
    let first = cluster[0].client();
    let (short, lease) = (grant(&first, 2).await?, grant(&first, 600).await?);
    verdict(async || first.kv().put(PutRequest { key: "key".into(), lease, ..Default::default() }).await)
        .await??;
    for member in cluster.iter() {
        let client = member.client();
        assert_eq!((renew(&client, lease).await?, renew(&client, 7).await?), (600, 0));
        let found = left(&client, lease).await?;
        assert_eq!((found.granted_ttl, found.keys), (600, vec!["key".into()]));
        assert_eq!(found.header.unwrap_or_default().member_id, member.id().await?);
        assert_eq!(left(&client, 7).await?.ttl, -1);
    }
    until("a lease expires", async || Ok(left(&first, short).await?.granted_ttl == 0)).await
}

#[tokio::test]
async fn a_leader_of_the_past_renews_nothing() -> Result<()> {
    let mut cluster = Plan::of(3).proxied().start().await?;
    let id = grant(&cluster[0].client(), 600).await?;
    let old = cluster.leader().await?;
    let stale = cluster[old].client();
    renew(&stale, id).await?;
    cluster[old].pause()?;
    cluster.network().isolate(&[old]);
    let other = cluster[(old + 1) % 3].client();
    assert_eq!(renew(&other, id).await?, 600, "passed on to the next leader");
    _ = verdict(async || other.lease().lease_revoke(LeaseRevokeRequest { id }).await).await?;
    cluster[old].resume()?;
    let (renewal, deposed) = tokio::join!(renew(&stale, id), async {
        let deposed = until("it steps down", async || Ok(stale.status().await?.leader == 0)).await;
        cluster.network().heal();
        deposed
    });
    assert_eq!(renewal?, 0);
    deposed
}

#[tokio::test]
async fn what_is_left_survives_a_restart_of_all_and_so_does_a_renewal() -> Result<()> {
    const TTL: i64 = 290;
    let mut cluster = Plan::of(3).start().await?;
    let client = cluster[0].client();
    let (renewed, idle) = (grant(&client, TTL).await?, grant(&client, TTL).await?);
    until("a checkpoint is due", async || Ok(left(&client, idle).await?.ttl < TTL - 7)).await?;
    // The two TTLs would be equal if the leader ignored lease checkpoints, or missed that the renewal cleared one.
    until("the idle lease has less left after a restart", async || {
        renew(&cluster[0].client(), renewed).await?;
        cluster.iter_mut().try_for_each(Member::kill)?;
        cluster.start().await?;
        let client = cluster[0].client();
        let before = left(&client, idle).await?.ttl;
        let differs = before + 3 < left(&client, renewed).await?.ttl;
        until("another is due", async || Ok(differs || left(&client, idle).await?.ttl < before - 9)).await?;
        Ok(differs)
    })
    .await
}
