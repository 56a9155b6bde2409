//! The leader tracks lease TTLs for all members, and the remaining TTL survives a leader change.

use anyhow::Result;
use api::etcdserverpb::{
    LeaseGrantRequest, LeaseRevokeRequest, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse, PutRequest,
};
use cluster_tests::{Client, Member, Plan};

use super::retry::{final_outcome, until};

async fn grant(client: &Client, ttl: i64) -> Result<i64> {
    Ok(final_outcome(async || client.lease().lease_grant(LeaseGrantRequest { id: 0, ttl }).await)
        .await??
        .into_inner()
        .id)
}

async fn time_to_live(client: &Client, id: i64) -> Result<LeaseTimeToLiveResponse> {
    let request = LeaseTimeToLiveRequest { id, keys: true };
    Ok(final_outcome(async || client.lease().lease_time_to_live(request).await).await??.into_inner())
}

async fn renew(client: &Client, id: i64) -> Result<i64> {
    Ok(final_outcome(async || client.keep_alive(id).await).await??)
}

#[tokio::test]
async fn every_member_forwards_lease_requests_to_the_leader() -> Result<()> {
    let cluster = Plan::of(3).start().await?;
    let first = cluster[0].client();
    let (short, lease) = (grant(&first, 2).await?, grant(&first, 600).await?);
    final_outcome(async || {
        first.kv().put(PutRequest { key: "key".into(), lease, ..Default::default() }).await
    })
    .await??;
    for member in cluster.iter() {
        let client = member.client();
        assert_eq!((renew(&client, lease).await?, renew(&client, 7).await?), (600, 0));
        let found = time_to_live(&client, lease).await?;
        assert_eq!((found.granted_ttl, found.keys), (600, vec!["key".into()]));
        assert_eq!(found.header.unwrap_or_default().member_id, member.id().await?);
        assert_eq!(time_to_live(&client, 7).await?.ttl, -1);
    }
    until("a lease expires", async || Ok(time_to_live(&first, short).await?.granted_ttl == 0)).await
}

#[tokio::test]
async fn a_deposed_leader_renews_no_lease() -> Result<()> {
    let mut cluster = Plan::of(3).proxied().start().await?;
    let id = grant(&cluster[0].client(), 600).await?;
    let old = cluster.leader().await?;
    let stale = cluster[old].client();
    renew(&stale, id).await?;
    cluster[old].pause()?;
    cluster.network().isolate(&[old]);
    let other = cluster[(old + 1) % 3].client();
    assert_eq!(renew(&other, id).await?, 600, "forwarded to the new leader");
    _ = final_outcome(async || other.lease().lease_revoke(LeaseRevokeRequest { id }).await).await?;
    cluster[old].resume()?;
    let (renewal, deposed) = tokio::join!(renew(&stale, id), async {
        let deposed = until("the leader steps down", async || Ok(stale.status().await?.leader == 0)).await;
        cluster.network().heal();
        deposed
    });
    assert_eq!(renewal?, 0);
    deposed
}

#[tokio::test]
async fn remaining_ttls_and_renewals_survive_a_full_restart() -> Result<()> {
    const TTL: i64 = 290;
    let mut cluster = Plan::of(3).start().await?;
    let client = cluster[0].client();
    let (renewed, idle) = (grant(&client, TTL).await?, grant(&client, TTL).await?);
    until("a checkpoint is due", async || Ok(time_to_live(&client, idle).await?.ttl < TTL - 7)).await?;
    // The two TTLs would be equal if the leader ignored lease checkpoints, or missed that the renewal cleared one.
    until("the idle lease has a lower TTL after a restart", async || {
        renew(&cluster[0].client(), renewed).await?;
        cluster.iter_mut().try_for_each(Member::kill)?;
        cluster.start().await?;
        let client = cluster[0].client();
        let before = time_to_live(&client, idle).await?.ttl;
        let differs = before + 3 < time_to_live(&client, renewed).await?.ttl;
        until("another checkpoint is due", async || {
            Ok(differs || time_to_live(&client, idle).await?.ttl < before - 9)
        })
        .await?;
        Ok(differs)
    })
    .await
}
