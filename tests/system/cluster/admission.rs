//! A replica that has crashed, directly and behind a proxy. `server/src/simulation/tests/admission.rs` has all states.

use anyhow::{Result, ensure};
use api::etcdserverpb::watch_request::RequestUnion;
use api::etcdserverpb::{AuthRoleRevokePermissionRequest, RangeRequest, WatchCreateRequest, WatchRequest};
use bytes::Bytes;
use cluster_tests::{Client, Plan, Role, eventually};
use prost::Message as _;
use test_support::{Proxy, server_binary};
use tests::{enable_auth, raw};
use tonic::{Code, Status};

use super::retry::expect_error;

const DENIALS: [&str; 3] = ["user name is empty", "permission denied", "invalid auth token"];
const WRONG_TOKEN: &str = "abcdefghijklmnopqrstuvwx.1";

/// A request for the key `a`, or an empty one.
fn request(path: &str) -> Bytes {
    let key =
        |serializable| RangeRequest { key: "a".into(), serializable, ..Default::default() }.encode_to_vec();
    let create = RequestUnion::CreateRequest(WatchCreateRequest { key: "a".into(), ..Default::default() });
    let request = match path.rsplit('.').next() {
        Some("KV/Range" | "KV/RangeStream") => key(true),
        // The key is the first field of these too.
        Some("KV/Put" | "KV/DeleteRange" | "Keys/History") => key(false),
        Some("Watch/Watch") => WatchRequest { request_union: Some(create) }.encode_to_vec(),
        _ => Vec::new(),
    };
    request.into()
}

/// A watch is denied in its response.
fn is_denial(result: &Result<Bytes, Status>) -> bool {
    let text = match result {
        Ok(response) => String::from_utf8_lossy(response),
        Err(status) => status.message().into(),
    };
    DENIALS.iter().any(|denial| text.contains(denial))
}

#[tokio::test]
async fn a_replica_that_restarts_alone_denies_what_its_leader_denied() -> Result<()> {
    let mut cluster =
        Plan::of(1).flags(&["--strict-reconfig-check=false", "--bcrypt-cost=4"]).start().await?;
    let replica = cluster.join(server_binary(), Role::Replica).await?;
    cluster.put("a", "secret").await?;
    enable_auth(&cluster[0].endpoint()).await?;
    let leader = cluster[0].client();
    let root = leader.login("root", "root").await?;
    let ann = cluster[replica].client().login("ann", "ann").await?;
    let revocation =
        AuthRoleRevokePermissionRequest { role: "ann".into(), key: "a".into(), range_end: "b".into() };
    root.auth().role_revoke_permission(revocation).await?;
    eventually("the replica enforces the revocation", async || {
        ensure!(ann.get_local("a").await.is_err_and(|status| status.code() == Code::PermissionDenied));
        Ok(())
    })
    .await?;
    cluster[replica].kill()?;

    let mut denied = Vec::new();
    let own = admin_api::calls().iter().map(|call| call.path);
    for path in api::METHODS.iter().map(|rpc| rpc.path).chain(own) {
        for token in [None, Some(WRONG_TOKEN), ann.token()] {
            if is_denial(&raw::call(leader.channel(), path, request(path), token).await) {
                denied.push((path, token));
            }
        }
    }
    assert!(denied.len() > 100 && denied.contains(&("/etcdserverpb.KV/Range", ann.token())), "{denied:?}");

    cluster[0].kill()?;
    cluster[replica].start()?;
    let direct = cluster[replica].client();
    let proxy = Proxy::start(server_binary(), "grpc-proxy", &["--endpoints", &cluster[replica].endpoint()])?;
    let proxied = Client::at(proxy.address());
    expect_error("user name is empty", async || proxied.get_local("a").await).await?;
    for (path, token) in denied {
        let result = raw::call(direct.channel(), path, request(path), token).await;
        assert!(is_denial(&result), "{path} with {token:?}: {result:?}");
        // The proxy lists only itself.
        if !path.ends_with("MemberList") {
            let result = raw::call(proxied.channel(), path, request(path), token).await;
            assert!(result.is_err() || is_denial(&result), "{path} with {token:?} at the proxy: {result:?}");
        }
    }
    Ok(())
}
