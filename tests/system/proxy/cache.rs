//! The cache of serializable reads.

use anyhow::Result;
use api::etcdserverpb::request_op::Request;
use api::etcdserverpb::{
    AuthRoleRevokePermissionRequest, DeleteRangeRequest, LeaseGrantRequest, LeaseRevokeRequest, PutRequest,
    RequestOp, TxnRequest,
};
use cluster_tests::eventually;
use tonic::Code;

use super::Setup;

const NEVER_EXPIRES: &str = "--cache-max-age=1h";

#[tokio::test]
async fn repeated_serializable_reads_reach_the_member_once() -> Result<()> {
    let setup = Setup::start(&[NEVER_EXPIRES]).await;
    setup.client.put("key", "1").await?;
    for _ in 0..20 {
        assert_eq!(setup.client.get_local("key").await?.unwrap(), "1");
        setup.client.put("other", "").await?;
    }
    assert_eq!((setup.member_requests("Range"), setup.proxy_metric("cache_hits_total")), (1, 19));

    // Only a linearizable read sees a write that bypasses the proxy, and later reads do not go back.
    setup.direct.put("key", "2").await?;
    assert_eq!(setup.client.get_local("key").await?.unwrap(), "1");
    assert_eq!(setup.client.get("key").await?.unwrap(), "2");
    assert_eq!(setup.client.get_local("key").await?.unwrap(), "2");
    Ok(())
}

#[tokio::test]
async fn every_kind_of_write_invalidates() -> Result<()> {
    let Setup { client, proxy: _proxy, server: _server, .. } =
        Setup::start(&[NEVER_EXPIRES, "--namespace=n/"]).await;
    assert_eq!(client.get_local("key").await?, None);
    client.put("key", "put").await?;
    assert_eq!(client.get_local("key").await?.unwrap(), "put");

    client
        .kv()
        .delete_range(DeleteRangeRequest { key: "a".into(), range_end: "\0".into(), prev_kv: false })
        .await?;
    assert_eq!(client.get_local("key").await?, None);

    let lease = client.lease().lease_grant(LeaseGrantRequest { ttl: 600, id: 0 }).await?.into_inner().id;
    let put = Request::RequestPut(PutRequest {
        key: "key".into(),
        value: "txn".into(),
        lease,
        ..Default::default()
    });
    let txn =
        |request| TxnRequest { success: vec![RequestOp { request: Some(request) }], ..Default::default() };
    client.kv().txn(txn(Request::RequestTxn(txn(put)))).await?;
    assert_eq!(client.get_local("key").await?.unwrap(), "txn");

    client.lease().lease_revoke(LeaseRevokeRequest { id: lease }).await?;
    assert_eq!(client.get_local("key").await?, None);
    Ok(())
}

#[tokio::test]
async fn a_write_that_bypasses_the_proxy_appears_after_the_maximum_age() -> Result<()> {
    let setup = Setup::start(&["--cache-max-age=200ms"]).await;
    assert_eq!(setup.client.get_local("key").await?, None);
    setup.direct.put("key", "1").await?;
    eventually("the entry expires", async || {
        setup.client.get_local("key").await?.ok_or(anyhow::anyhow!("cached"))
    })
    .await
    .map(drop)
}

#[tokio::test]
async fn a_cached_read_is_served_only_to_its_user_and_only_while_permitted() -> Result<()> {
    let setup = Setup::start(&[NEVER_EXPIRES]).await;
    setup.client.put("secret", "1").await?;
    assert!(setup.client.get_local("secret").await?.is_some());
    tests::enable_auth(&setup.proxy.address().to_string()).await?;
    let (root, ann) = (setup.client.login("root", "root").await?, setup.client.login("ann", "ann").await?);
    let before = setup.member_requests("Range");
    for _ in 0..3 {
        assert!(root.get_local("secret").await?.is_some());
    }
    assert_eq!(setup.member_requests("Range"), before + 1);
    assert_eq!(ann.get_local("secret").await.unwrap_err().code(), Code::PermissionDenied);
    assert_eq!(
        setup.client.get_local("secret").await.unwrap_err().message(),
        "etcdserver: user name is empty"
    );

    assert_eq!(ann.get_local("a").await?, None);
    let revoke =
        AuthRoleRevokePermissionRequest { role: "ann".into(), key: "a".into(), range_end: "b".into() };
    root.auth().role_revoke_permission(revoke).await?;
    assert_eq!(ann.get_local("a").await.unwrap_err().code(), Code::PermissionDenied);
    Ok(())
}
