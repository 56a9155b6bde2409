//! The other services, the pages, the member list and the stop signal.

use std::os::unix::process::ExitStatusExt;

use anyhow::Result;
use api::etcdserverpb::{LeaseGrantRequest, RangeRequest, SnapshotRequest};
use api::v3lockpb::LockRequest;
use cluster_tests::{Client, eventually};
use harness::test_support::{Port, http, until};
use tonic::Code;

use super::{Setup, Watcher, prefix, start};

async fn snapshot(client: &Client) -> Result<Vec<u8>> {
    let (mut parts, mut file) =
        (client.maintenance().snapshot(SnapshotRequest {}).await?.into_inner(), Vec::new());
    while let Some(part) = parts.message().await? {
        file.extend_from_slice(&part.blob);
    }
    Ok(file)
}

async fn lock(client: Client, lease: i64) -> Result<()> {
    client.lease().lease_grant(LeaseGrantRequest { ttl: 600, id: lease }).await?;
    client.lock().lock(LockRequest { name: "lock".into(), lease }).await?;
    Ok(())
}

async fn member_urls(client: &Client) -> Result<Vec<String>> {
    let mut urls: Vec<_> =
        client.members().await?.into_iter().flat_map(|member| member.client_urls).collect();
    urls.sort();
    Ok(urls)
}

#[tokio::test]
async fn a_client_that_leaves_gives_up_its_place_in_a_lock() -> Result<()> {
    let setup = Setup::start(&[]).await;
    lock(setup.client.clone(), 1).await?;
    let waiting = tokio::spawn(lock(setup.client.clone(), 2));
    for is_queued in [true, false] {
        until("the queue changes", async || Ok(setup.direct.get("lock/2").await?.is_some() == is_queued))
            .await?;
        waiting.abort();
    }
    Ok(())
}

#[tokio::test]
async fn messages_over_the_limits_are_rejected() -> Result<()> {
    let setup = Setup::start(&["--max-send-bytes=1000", "--max-recv-bytes=2000"]).await;
    let rejected = setup.client.put("key", &"v".repeat(1000)).await.unwrap_err();
    assert_eq!(rejected.message(), "trying to send message larger than max (1008 vs. 1000)");
    assert_eq!(setup.client.get("key").await?, None);
    setup.direct.put("key", &"v".repeat(2000)).await?;
    assert_eq!(setup.client.get("key").await.unwrap_err().code(), Code::ResourceExhausted);
    Ok(())
}

#[tokio::test]
async fn the_pages_follow_the_member() -> Result<()> {
    let pages = Port::reserve()?;
    let setup = Setup::start(&[&format!("--metrics-addr=http://{}", pages.address())]).await;
    // A member that asks for credentials is healthy.
    tests::enable_auth(&setup.server.endpoint()).await?;
    for address in [setup.proxy.address(), pages.address()] {
        for (path, text) in [
            ("/health", r#"{"health":"true","reason":""}"#),
            ("/proxy/health", r#"{"health":"true","reason":""}"#),
            ("/metrics", "\netcd_server_has_leader 1\n"),
            ("/proxy/metrics", "\netcd_grpc_proxy_cache_hits_total 0\n"),
        ] {
            until(path, async || Ok(http::get(address, path)?.body.contains(text))).await?;
        }
        assert_eq!(http::get(address, "/version")?.status, 404);
    }
    setup.server.kill()?;
    let health = http::get(pages.address(), "/health")?;
    assert!(
        health.status == 503 && health.body.starts_with(r#"{"health":"false","reason":"GET ERROR:"#),
        "{health:?}"
    );
    assert_eq!(http::get(pages.address(), "/metrics")?.status, 500);
    Ok(())
}

#[tokio::test]
async fn registered_proxies_are_the_member_list_until_they_stop() -> Result<()> {
    let flags = ["--resolver-prefix=proxies", "--resolver-ttl=600"];
    let setup = Setup::start(&flags).await;
    let second = start("grpc-proxy", &setup.server.endpoint(), &flags);
    let mut both = [setup.proxy.address().to_string(), second.address().to_string()];
    both.sort();
    until("both are listed", async || Ok(member_urls(&setup.client).await? == both)).await?;

    let mut watcher = Watcher::open(&Client::at(second.address()), prefix("k")).await?;
    second.signal(harness::test_support::Signal::TERM)?;
    assert_eq!(watcher.next().await.unwrap_err().downcast::<tonic::Status>()?.code(), Code::Unavailable);
    drop(watcher);
    assert_eq!(second.wait()?.signal(), Some(15));
    assert!(second.log().contains("stop listening gRPC proxy client requests"));
    until("one is listed", async || Ok(member_urls(&setup.client).await?.len() == 1)).await
}

mod long {
    use super::*;

    #[tokio::test]
    #[ignore = "long: run by .ci/run long"]
    async fn a_snapshot_passes_whole_and_an_unread_one_delays_no_other_call() -> Result<()> {
        let setup = Setup::start(&["--advertise-client-url="]).await;
        for n in 0..8 {
            setup.client.put(&n.to_string(), &"v".repeat(1 << 20)).await?;
        }
        let _unread = Client::at(setup.proxy.address()).maintenance().snapshot(SnapshotRequest {}).await?;
        let file = snapshot(&setup.client).await?;
        assert!(file.len() > 8 << 20 && file == snapshot(&setup.direct).await?);
        assert_eq!(setup.client.status().await?.leader, setup.direct.status().await?.leader);
        assert_eq!(setup.client.members().await?, setup.direct.members().await?);
        Ok(())
    }

    #[tokio::test]
    #[ignore = "long: run by .ci/run long"]
    async fn a_proxy_renews_its_registration_and_restores_a_lost_one() -> Result<()> {
        let setup = Setup::start(&["--resolver-prefix=proxies", "--resolver-ttl=1"]).await;
        let key =
            RangeRequest { key: format!("proxies/{}", setup.proxy.address()).into(), ..Default::default() };
        let lease = async || {
            let found = setup.direct.kv().range(key.clone()).await?.into_inner().kvs;
            found.first().map(|kv| kv.lease).ok_or(anyhow::anyhow!("not registered"))
        };
        eventually("it registers", &lease).await?;
        until("it renews", async || Ok(setup.member_requests("LeaseKeepAlive") > 0)).await?;
        // On a busy machine the lease may expire first, and the proxy then registers with another one.
        let id = eventually("its lease is revoked", async || {
            let id = lease().await?;
            setup.direct.lease().lease_revoke(api::etcdserverpb::LeaseRevokeRequest { id }).await?;
            Ok(id)
        })
        .await?;
        assert_ne!(eventually("it registers again", &lease).await?, id);
        Ok(())
    }
}
