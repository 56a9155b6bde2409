//! Coalesced keep-alives.

use anyhow::Result;
use api::etcdserverpb::{LeaseGrantRequest, LeaseKeepAliveRequest, LeaseRevokeRequest, PutRequest};
use cluster_tests::Client;
use tokio::task::JoinSet;
use tonic::Code;
use tonic::codegen::tokio_stream;

use super::Setup;

async fn grant(client: &Client, id: i64) -> Result<()> {
    Ok(client.lease().lease_grant(LeaseGrantRequest { ttl: 600 + id, id }).await.map(drop)?)
}

/// Sends all requests on one stream, and returns the TTLs.
async fn renew(client: Client, leases: Vec<i64>) -> Result<Vec<i64>, tonic::Status> {
    let requests = tokio_stream::iter(leases.into_iter().map(|id| LeaseKeepAliveRequest { id }));
    let (mut responses, mut ttls) =
        (client.lease().lease_keep_alive(requests).await?.into_inner(), Vec::new());
    while let Some(response) = responses.message().await? {
        ttls.push(response.ttl);
    }
    Ok(ttls)
}

#[tokio::test]
async fn streams_share_the_renewals_of_a_lease() -> Result<()> {
    let setup = Setup::start(&[]).await;
    grant(&setup.client, 1).await?;
    grant(&setup.client, 2).await?;
    let streams: JoinSet<_> = (0..50).map(|_| renew(setup.client.clone(), vec![1, 2, 3, 1])).collect();
    for ttls in streams.join_all().await {
        assert_eq!(ttls?, [601, 602, 0, 601]);
    }
    let renewals = setup.member_requests("LeaseKeepAlive");
    assert!(renewals < 100, "{renewals} renewals for 200 requests");

    // No response comes from an earlier renewal.
    setup.direct.lease().lease_revoke(LeaseRevokeRequest { id: 1 }).await?;
    assert_eq!(setup.client.keep_alive(1).await?, 0);
    Ok(())
}

#[tokio::test]
async fn a_denied_renewal_ends_only_its_own_stream() -> Result<()> {
    let setup = Setup::start(&[]).await;
    grant(&setup.client, 1).await?;
    grant(&setup.client, 2).await?;
    setup.client.kv().put(PutRequest { key: "secret".into(), lease: 2, ..Default::default() }).await?;
    tests::enable_auth(&setup.server.endpoint()).await?;
    let (root, ann) = (setup.client.login("root", "root").await?, setup.client.login("ann", "ann").await?);
    let (allowed, denied, of_root) =
        tokio::join!(renew(ann.clone(), vec![1; 50]), renew(ann, vec![2]), renew(root, vec![2]));
    assert_eq!(
        (allowed?, denied.unwrap_err().code(), of_root?),
        (vec![601; 50], Code::PermissionDenied, vec![602])
    );
    Ok(())
}
