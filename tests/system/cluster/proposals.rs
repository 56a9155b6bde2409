//! Only the validated part of a request enters the log.

use anyhow::{Context, Result};
use api::etcdserverpb::request_op::Request::RequestPut;
use api::etcdserverpb::*;
use cluster_tests::Plan;
use prost::Message;

use super::retry::{expect_error, final_outcome};

/// An entry that contained the unknown field would exceed `--max-request-bytes`.
#[tokio::test]
async fn unknown_fields_are_not_proposed() -> Result<()> {
    let cluster = Plan::of(1).flags(&["--max-request-bytes=4096"]).start().await?;
    let client = cluster[0].client();
    let mut unknown = Vec::new();
    prost::encoding::bytes::encode(15, &vec![0; 8192], &mut unknown);
    let put = PutRequest { key: "key".into(), ..Default::default() };
    let success = vec![RequestOp { request: Some(RequestPut(put.clone())) }];
    let delete = DeleteRangeRequest { key: "key".into(), ..Default::default() };
    for (path, request) in [
        ("/etcdserverpb.KV/Put", put.encode_to_vec()),
        ("/etcdserverpb.KV/Txn", TxnRequest { success, ..Default::default() }.encode_to_vec()),
        ("/etcdserverpb.KV/DeleteRange", delete.encode_to_vec()),
        ("/etcdserverpb.KV/Compact", CompactionRequest { revision: 2, physical: false }.encode_to_vec()),
        ("/etcdserverpb.Lease/LeaseGrant", LeaseGrantRequest { id: 1, ttl: 3600 }.encode_to_vec()),
        ("/etcdserverpb.Lease/LeaseRevoke", LeaseRevokeRequest { id: 1 }.encode_to_vec()),
        ("/etcdserverpb.Maintenance/Alarm", Vec::new()),
        ("/etcdserverpb.Auth/RoleList", Vec::new()),
    ] {
        let request = [&request[..], &unknown].concat();
        let call = async || tests::raw::call(client.channel(), path, request.clone().into(), None).await;
        // A retry after a timeout may fail for another reason.
        let error = final_outcome(call).await.context(path)?.err();
        assert!(error.is_none_or(|status| !status.message().contains("too large")), "{path}");
    }
    Ok(())
}

#[tokio::test]
async fn a_name_that_is_too_long_for_etcd_is_not_proposed() -> Result<()> {
    let cluster = Plan::of(1).start().await?;
    let (client, name) = (cluster[0].client(), "n".repeat((32 << 10) + 1));
    let user = AuthUserAddRequest { name: name.clone(), ..Default::default() };
    let role = AuthRoleAddRequest { name };
    let before = client.status().await?.raft_index;
    // Repeated, so that an entry of the member's own does not matter.
    for _ in 0..10 {
        expect_error("request is too large", async || client.auth().user_add(user.clone()).await).await?;
        expect_error("request is too large", async || client.auth().role_add(role.clone()).await).await?;
    }
    assert!(client.status().await?.raft_index < before + 10);
    Ok(())
}
