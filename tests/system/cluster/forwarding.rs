//! A follower forwards some requests to the leader's peer port.

use anyhow::Result;
use api::etcdserverpb::*;
use cluster_tests::{Plan, eventually};

use super::retry::{expect_error, final_outcome};

#[tokio::test]
async fn a_follower_forwards_lease_requests_and_a_promotion_with_its_token() -> Result<()> {
    let cluster = Plan::of(2).flags(&["--bcrypt-cost=4"]).start().await?;
    let client = cluster[cluster.follower().await?].client();
    let grant = LeaseGrantRequest { id: 0, ttl: 600 };
    let id = final_outcome(async || client.lease().lease_grant(grant).await).await??.get_ref().id;
    assert_eq!(final_outcome(async || client.keep_alive(id).await).await??, 600);
    let request = LeaseTimeToLiveRequest { id, keys: false };
    let found = final_outcome(async || client.lease().lease_time_to_live(request).await).await??;
    assert_eq!(found.get_ref().granted_ttl, 600);

    let user = AuthUserAddRequest { name: "root".into(), password: "secret".into(), ..Default::default() };
    let grant = AuthUserGrantRoleRequest { user: "root".into(), role: "root".into() };
    // A retried step may be rejected because it is already done. The login proves that all steps succeeded.
    _ = final_outcome(async || client.auth().user_add(user.clone()).await).await?;
    _ = final_outcome(async || client.auth().user_grant_role(grant.clone()).await).await?;
    _ = final_outcome(async || client.auth().auth_enable(AuthEnableRequest {}).await).await?;
    let root = eventually("a login", async || client.login("root", "secret").await).await?;
    // The leader checks the token before it looks for the member.
    expect_error("member not found", async || {
        root.cluster().member_promote(MemberPromoteRequest { id: 7 }).await
    })
    .await
}

mod timed {
    use std::time::Duration;

    use tokio::task::JoinSet;

    use super::*;

    /// Longer than `--raft-read-timeout`, so the leader closes the streams that it reads.
    const PAUSE: Duration = Duration::from_millis(5500);

    #[tokio::test]
    #[ignore = "timed: run by .ci/run timed"]
    async fn puts_that_wait_at_a_paused_follower_are_applied_when_it_resumes() -> Result<()> {
        let mut cluster = Plan::of(3).start().await?;
        let follower = cluster.follower().await?;
        let client = cluster[follower].client();
        let before = client.put("key", "before").await?;
        cluster[follower].pause()?;
        let mut puts = JoinSet::new();
        for client in vec![client; 32] {
            puts.spawn(async move { client.put("key", "value").await });
        }
        tokio::time::sleep(PAUSE).await;
        cluster[follower].resume()?;
        puts.join_all().await.into_iter().collect::<Result<Vec<_>, _>>()?;
        assert_eq!(cluster.converged().await?, before + 32);
        Ok(())
    }
}
