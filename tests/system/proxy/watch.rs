//! Coalesced watches.

use anyhow::Result;
use api::etcdserverpb::watch_request::RequestUnion;
use api::etcdserverpb::{
    AuthRoleRevokePermissionRequest, DeleteRangeRequest, WatchCancelRequest, WatchCreateRequest,
    WatchProgressRequest,
};
use cluster_tests::Client;
use harness::test_support::Server;

use super::{Setup, Watcher, prefix, start};

#[tokio::test]
async fn the_member_serves_one_watcher_for_many_clients() -> Result<()> {
    let setup = Setup::start(&[]).await;
    let first = setup.client.put("k1", "").await?;
    let mut watchers = Vec::new();
    for n in 0..20 {
        // From now, from the past, from the past without events, and from the future.
        let start_revision = [0, first, first + 1, first + 3][n % 4];
        let create = WatchCreateRequest { start_revision, ..prefix("k") };
        watchers.push(Watcher::open(&Client::at(setup.proxy.address()), create).await?);
        if n == 0 {
            setup.client.put("other", "").await?;
        }
    }
    setup.member_has_watchers(1).await;
    assert_eq!(setup.proxy_metric("watchers_coalescing_total"), 19);
    let (second, third) = (setup.direct.put("k2", "").await?, setup.direct.put("k3", "").await?);
    for (n, watcher) in watchers.iter_mut().enumerate() {
        assert_eq!(
            watcher.revisions_until(third).await?,
            [first, second, third][[1, 0, 1, 2][n % 4]..],
            "{n}"
        );
    }

    // A watcher of the future does not block the progress requests of other clients.
    let _future =
        Watcher::open(&setup.client, WatchCreateRequest { start_revision: 1000, ..prefix("f") }).await?;
    let latest = setup.direct.put("other", "").await?;
    watchers[0].send(RequestUnion::ProgressRequest(WatchProgressRequest {}));
    while watchers[0].next().await?.header.unwrap().revision != latest {
        watchers[0].send(RequestUnion::ProgressRequest(WatchProgressRequest {}));
    }

    watchers[1].send(RequestUnion::CancelRequest(WatchCancelRequest { watch_id: 0 }));
    assert!(watchers[1].next().await?.canceled);
    drop(watchers);
    setup.member_has_watchers(1).await;
    Ok(())
}

#[tokio::test]
async fn only_watchers_that_ask_get_periodic_progress() -> Result<()> {
    let server = Server::start(&["--watch-progress-notify-interval=100ms"])?;
    let proxy = super::start("grpc-proxy", &server.endpoint(), &[]);
    let client = Client::at(proxy.address());
    let mut silent = Watcher::open(&client, prefix("k")).await?;
    let mut notified =
        Watcher::open(&client, WatchCreateRequest { progress_notify: true, ..prefix("k") }).await?;
    let progress = notified.next().await?;
    assert_eq!((progress.watch_id, progress.events.len(), progress.canceled), (0, 0, false));
    client.put("k", "").await?;
    assert_eq!(silent.next().await?.events.len(), 1);
    Ok(())
}

#[tokio::test]
async fn a_large_revision_is_split_only_for_watchers_that_ask() -> Result<()> {
    let setup = Setup::start(&[]).await;
    for key in ["k1", "k2", "k3"] {
        setup.direct.put(key, &"v".repeat(1 << 20)).await?;
    }
    let create = WatchCreateRequest { prev_kv: true, ..prefix("k") };
    let mut whole = Watcher::open(&setup.client, create.clone()).await?;
    let mut split =
        Watcher::open(&Client::at(setup.proxy.address()), WatchCreateRequest { fragment: true, ..create })
            .await?;
    setup
        .direct
        .kv()
        .delete_range(DeleteRangeRequest { key: "k".into(), range_end: "l".into(), prev_kv: false })
        .await?;
    assert_eq!(whole.next().await?.events.len(), 3);
    for has_more in [true, true, false] {
        let response = split.next().await?;
        assert_eq!((response.events.len(), response.fragment), (1, has_more));
    }
    Ok(())
}

#[tokio::test]
async fn a_revision_beyond_the_budget_of_the_member_arrives_whole() -> Result<()> {
    let server = Server::start(&["--response-memory-bytes=16777216"])?;
    let proxy = start("grpc-proxy", &server.endpoint(), &[]);
    let direct = Client::at(server.endpoint().parse()?);
    let value = "v".repeat(1_400_000);
    for number in 0..13 {
        direct.put(&format!("k{number}"), &value).await?;
    }
    let create = WatchCreateRequest { prev_kv: true, ..prefix("k") };
    let mut watcher = Watcher::open(&Client::at(proxy.address()), create).await?;
    let deletion = DeleteRangeRequest { key: "k".into(), range_end: "l".into(), prev_kv: false };
    direct.kv().delete_range(deletion).await?;
    let last = direct.put("k", "").await?;
    let previous = watcher.next().await?.events.into_iter().filter_map(|event| event.prev_kv);
    assert_eq!(previous.filter(|kv| kv.value == value).count(), 13);
    assert_eq!(watcher.revisions_until(last).await?, [last]);
    Ok(())
}

#[tokio::test]
async fn users_do_not_share_watchers() -> Result<()> {
    let setup = Setup::start(&[]).await;
    tests::enable_auth(&setup.server.endpoint()).await?;
    let (root, ann) = (setup.client.login("root", "root").await?, setup.client.login("ann", "ann").await?);
    let _secret = Watcher::open(&root, prefix("secret")).await?;
    for (client, reason) in [(&ann, "permission denied"), (&setup.client, "user name is empty")] {
        let rejection = Watcher::open(client, prefix("secret")).await?.created;
        assert!(rejection.canceled && rejection.cancel_reason.contains(reason), "{rejection:?}");
    }

    let mut of_root = Watcher::open(&root, prefix("a")).await?;
    let mut of_ann = [Watcher::open(&ann, prefix("a")).await?, Watcher::open(&ann, prefix("a")).await?];
    setup.member_has_watchers(3).await;
    let revoke =
        AuthRoleRevokePermissionRequest { role: "ann".into(), key: "a".into(), range_end: "b".into() };
    setup.direct.as_user_of(&root).auth().role_revoke_permission(revoke).await?;
    assert!(Watcher::open(&ann, prefix("a")).await?.created.canceled);
    let revision = root.put("a", "").await?;
    assert_eq!(of_root.revisions_until(revision).await?, [revision]);
    for watcher in &mut of_ann {
        let response = watcher.next().await?;
        assert!(
            response.events.is_empty() && response.cancel_reason.contains("permission denied"),
            "{response:?}"
        );
        assert!((1..=revision).contains(&response.compact_revision), "{response:?}");
    }
    Ok(())
}

mod long {
    use super::*;

    #[tokio::test]
    #[ignore = "long: run by .ci/run long"]
    async fn a_slow_watcher_is_paused_and_then_catches_up() -> Result<()> {
        let setup = Setup::start(&[]).await;
        let mut slow = Watcher::open(&Client::at(setup.proxy.address()), prefix("k")).await?;
        let mut fast = Watcher::open(&setup.client, prefix("k")).await?;
        let (value, mut written) = ("v".repeat(1 << 20), Vec::new());
        for _ in 0..40 {
            let revision = setup.direct.put("k", &value).await?;
            assert_eq!(fast.revisions_until(revision).await?, [revision]);
            written.push(revision);
        }
        // Once paused it costs nothing more: the proxy holds only what was queued by then.
        assert_eq!(setup.proxy_metric("graven_proxy_watcher_pauses_total"), 1);
        assert!(setup.proxy_metric("events_coalescing_total") < 16);
        assert_eq!(slow.revisions_until(written[39]).await?, written);
        setup.member_has_watchers(1).await;
        Ok(())
    }
}
