//! Leader transfer, and clients that require a leader.

use anyhow::Result;
use api::etcdserverpb::watch_request::RequestUnion;
use api::etcdserverpb::{WatchCreateRequest, WatchRequest};
use cluster_tests::{Plan, eventually};
use test_support::{TIMEOUT, until};
use tonic::codegen::tokio_stream;

#[tokio::test]
async fn transfers_leadership_on_request_and_on_sigterm() -> Result<()> {
    let mut cluster = Plan::of(3).start().await?;
    until("the leader transfers leadership at shutdown", async || {
        cluster.start().await?;
        let chosen = cluster.follower().await?;
        cluster.move_leader(chosen).await?;
        cluster.put("key", "value").await?;
        let before = cluster[chosen].log().len();
        cluster[chosen].terminate().await?;
        Ok(cluster[chosen].log()[before..].contains("leadership transfer finished"))
    })
    .await
}

#[tokio::test]
async fn a_removed_leader_holds_no_request() -> Result<()> {
    let cluster = Plan::of(3).flags(&["--strict-reconfig-check=false"]).start().await?;
    let leader = cluster.leader().await?;
    let client = cluster[leader].client();
    cluster.remove(leader).await?;
    cluster[leader].logs("the member has been permanently removed from the cluster").await?;
    for error in [client.get("key").await.unwrap_err(), client.put("key", "value").await.unwrap_err()] {
        assert!(
            !error.message().contains("timed out") && error.message() != "etcdserver: no leader",
            "{error}"
        );
    }
    cluster[leader].exited().await?;
    cluster.put("key", "value").await.map(drop)
}

mod timed {
    use super::*;

    #[tokio::test]
    #[ignore = "timed: run by .ci/run timed"]
    async fn a_leader_with_a_slow_disk_transfers_leadership_at_most_once_a_minute() -> Result<()> {
        let begun = std::time::Instant::now();
        let cluster = Plan::of(2).real_timers().flags(&["--disk-stall-warning=1ns"]).start().await?;
        let count = |n: usize, text: &str| cluster[n].log().matches(text).count() as u64;
        until("leadership is transferred and returns", async || {
            cluster.put("key", "value").await?;
            let leader = cluster.leader().await?;
            Ok(count(leader, "handing over leadership: the disk") > 0)
        })
        .await?;
        for _ in 0..20 {
            cluster.put("key", "value").await?;
        }
        assert!(
            (0..2)
                .all(|n| count(n, "handing over leadership: the disk") <= 1 + begun.elapsed().as_secs() / 60)
        );
        Ok(())
    }

    #[tokio::test]
    #[ignore = "timed: run by .ci/run timed"]
    async fn only_streams_that_require_a_leader_end_without_one() -> Result<()> {
        let mut cluster = Plan::of(2).real_timers().start().await?;
        let client = cluster[0].client();
        let watch = async |requires_leader: &str| {
            let create =
                RequestUnion::CreateRequest(WatchCreateRequest { key: "key".into(), ..Default::default() });
            let mut request =
                tonic::Request::new(tokio_stream::once(WatchRequest { request_union: Some(create) }));
            request.metadata_mut().insert("hasleader", requires_leader.parse()?);
            let mut stream = client.watch().watch(request).await?.into_inner();
            stream.message().await?;
            anyhow::Ok(stream)
        };
        let (mut any_stream, mut leader_stream) =
            (watch("false").await?, eventually("a watch", async || watch("true").await).await?);
        cluster[1].pause()?;
        let end = tokio::time::timeout(TIMEOUT, leader_stream.message()).await?;
        assert_eq!(end.unwrap_err().message(), "etcdserver: no leader");
        let rejection = watch("true").await.map(drop).unwrap_err().downcast::<tonic::Status>()?;
        assert_eq!(rejection.message(), "etcdserver: no leader");
        cluster[1].resume()?;
        cluster.put("key", "value").await?;
        assert!(any_stream.message().await?.is_some_and(|response| !response.events.is_empty()));
        Ok(())
    }
}
