//! Followers forward lease requests to the leader's peer port.

use anyhow::Result;
use api::etcdserverpb::{LeaseGrantRequest, LeaseTimeToLiveRequest};
use cluster_tests::Plan;

use super::retry::final_outcome;

#[tokio::test]
async fn every_member_forwards_lease_requests_to_the_leader() -> Result<()> {
    let cluster = Plan::of(3).start().await?;
    let grant = LeaseGrantRequest { id: 0, ttl: 600 };
    let id =
        final_outcome(async || cluster[0].client().lease().lease_grant(grant).await).await??.get_ref().id;
    for member in cluster.iter() {
        let client = member.client();
        assert_eq!(final_outcome(async || client.keep_alive(id).await).await??, 600);
        let request = LeaseTimeToLiveRequest { id, keys: false };
        let found = final_outcome(async || client.lease().lease_time_to_live(request).await).await??;
        assert_eq!(found.get_ref().granted_ttl, 600);
    }
    Ok(())
}
