//! The gRPC proxy while members fail.

use anyhow::Result;
use api::etcdserverpb::watch_request::RequestUnion;
use api::etcdserverpb::{LeaseGrantRequest, WatchRequest};
use cluster_tests::{Client, Plan, eventually};
use harness::test_support::{Port, until};
use tonic::codegen::tokio_stream::{self, StreamExt};

use super::{Setup, Watcher, metric, prefix, reaches, start};

const WATCHERS: &[&str] = &["etcd_debugging_mvcc_watcher_total"];

#[tokio::test]
async fn watches_resume_without_gap_or_duplicate() -> Result<()> {
    let mut cluster = Plan::of(3).real_timers().start().await?;
    // The proxy learns of the other two from the member list.
    let proxy = start("grpc-proxy", &cluster[0].client_url(), &["--endpoints-auto-sync-interval=200ms"]);
    reaches(proxy.address(), "/proxy/metrics", &["graven_proxy_connected_endpoints"], 3).await;
    let client = Client::at(proxy.address());
    let grant = async || Ok(client.lease().lease_grant(LeaseGrantRequest { ttl: 600, id: 0 }).await?);
    let lease = eventually("a lease", grant).await?.into_inner().id;
    let mut watchers =
        [Watcher::open(&client, prefix("k")).await?, Watcher::open(&client, prefix("k")).await?];
    let mut last = 0;
    for is_orderly in [false, true] {
        let serving = async || {
            let serving =
                cluster.up().into_iter().find(|n| metric(cluster[*n].endpoint(), "/metrics", WATCHERS) > 0);
            serving.ok_or(anyhow::anyhow!("no member has a watcher"))
        };
        let serving = eventually("a member serves the watch", serving).await?;
        cluster.put("k", "before").await?;
        if is_orderly {
            cluster[serving].terminate().await?;
        } else {
            // The proxy has not noticed anything while it misses this write.
            cluster[serving].pause()?;
            cluster.put("k", "missed").await?;
            cluster[serving].kill()?;
        }
        for _ in 0..3 {
            last = eventually("a put", async || Ok(client.put("k", "after").await?)).await?;
        }
        until("a renewal", async || Ok(client.keep_alive(lease).await? == 600)).await?;
        cluster.start().await?;
    }
    for watcher in &mut watchers {
        assert_eq!(watcher.revisions_until(last).await?, (2..=last).collect::<Vec<_>>());
    }

    // Without a quorum, a watch that requires a leader ends.
    let create = WatchRequest { request_union: Some(RequestUnion::CreateRequest(prefix("quiet"))) };
    let open = async || {
        let mut request =
            tonic::Request::new(tokio_stream::once(create.clone()).chain(tokio_stream::pending()));
        request.metadata_mut().insert("hasleader", "true".parse()?);
        let mut responses = client.watch().watch(request).await?.into_inner();
        // During an election, the proxy accepts the stream and then ends it.
        assert!(responses.message().await?.unwrap().created);
        Ok(responses)
    };
    let mut responses = eventually("a watch", open).await?;
    cluster[0].kill()?;
    cluster[1].kill()?;
    assert_eq!(responses.message().await.unwrap_err().message(), "etcdserver: no leader");
    Ok(())
}

#[tokio::test]
async fn a_watch_that_requires_a_leader_waits_for_an_endpoint_that_restarts() -> Result<()> {
    let mut setup = Setup::start(&[]).await;
    let create = WatchRequest { request_union: Some(RequestUnion::CreateRequest(prefix("k"))) };
    let mut request = tonic::Request::new(tokio_stream::once(create).chain(tokio_stream::pending()));
    request.metadata_mut().insert("hasleader", "true".parse()?);
    let mut responses = setup.client.watch().watch(request).await?.into_inner();
    assert!(responses.message().await?.unwrap().created);
    setup.server.kill()?;
    setup.server.restart()?;
    eventually("a put", async || Ok(setup.client.put("k", "").await?)).await?;
    let response = tokio::time::timeout(harness::test_support::TIMEOUT, responses.message()).await??.unwrap();
    assert_eq!(response.events[0].kv.as_ref().unwrap().version, 1);
    Ok(())
}

#[tokio::test]
async fn calls_skip_an_endpoint_that_is_down() -> Result<()> {
    let (server, down) = (harness::test_support::Server::start(&[])?, Port::reserve()?);
    let proxy = start("grpc-proxy", &format!("{},{}", down.address(), server.endpoint()), &[]);
    reaches(proxy.address(), "/proxy/metrics", &["graven_proxy_connected_endpoints"], 1).await;
    let client = Client::at(proxy.address());
    for revision in 2..8 {
        assert_eq!(client.put("key", "").await?, revision);
    }
    Ok(())
}

mod timed {
    use super::*;

    #[tokio::test]
    #[ignore = "timed: run by .ci/run timed"]
    async fn pings_are_on_by_default_while_a_call_is_open() -> Result<()> {
        let setup = Setup::start(&["--dial-keepalive-timeout=100ms"]).await;
        let mut watcher = Watcher::open(&setup.client, prefix("k")).await?;
        setup.server.signal(harness::test_support::Signal::STOP)?;
        until("the connection is closed", async || Ok(setup.proxy.log().contains("keepalive ping failed")))
            .await?;
        setup.server.signal(harness::test_support::Signal::CONT)?;
        let revision = setup.direct.put("k", "").await?;
        assert_eq!(watcher.revisions_until(revision).await?, [revision]);
        Ok(())
    }

    #[tokio::test]
    #[ignore = "timed: run by .ci/run timed"]
    async fn pings_find_a_member_that_hangs() -> Result<()> {
        let pings =
            ["--dial-keepalive-time=10s", "--dial-keepalive-timeout=100ms", "--permit-without-stream"];
        let setup = Setup::start(&pings).await;
        setup.server.signal(harness::test_support::Signal::STOP)?;
        until("the connection is closed", async || Ok(setup.proxy.log().contains("keepalive ping failed")))
            .await?;
        setup.server.signal(harness::test_support::Signal::CONT)?;
        eventually("a put", async || Ok(setup.client.put("key", "").await?)).await.map(drop)
    }
}
