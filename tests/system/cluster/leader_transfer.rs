//! Leader transfer, and clients that require a leader.

use anyhow::Result;
use api::etcdserverpb::watch_request::RequestUnion;
use api::etcdserverpb::{WatchCreateRequest, WatchRequest};
use cluster_tests::{Plan, eventually};
use harness::test_support::{TIMEOUT, until};
use tonic::codegen::tokio_stream;

mod timed {
    use super::*;

    #[tokio::test]
    #[ignore = "timed: run by .ci/run timed"]
    async fn transfers_leadership_on_request_on_sigterm_and_on_a_slow_disk() -> Result<()> {
        let mut cluster = Plan::of(3).real_timers().start().await?;
        until("the leader transfers leadership at shutdown", async || {
            cluster.start().await?;
            let chosen = cluster.follower().await?;
            cluster.move_leader(chosen).await?;
            cluster.put("key", "value").await?;
            let before = cluster[chosen].log().len();
            cluster[chosen].terminate().await?;
            Ok(cluster[chosen].log()[before..].contains("leadership transfer finished"))
        })
        .await?;

        cluster[0].kill()?;
        cluster[0].set_flag("--disk-stall-warning=1ns");
        cluster.start().await?;
        until("the leader with the slow disk transfers leadership", async || {
            cluster.move_leader(0).await?;
            cluster.put("key", "value").await?;
            Ok(cluster[0].log().contains("handing over leadership: the disk"))
        })
        .await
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
