//! `grpc-proxy` serves nothing that the leader denies, whatever the state of its member.
//!
//! `witness/waiting.rs` and `snapshots.rs` check the members that wait for a peer or a snapshot.
//! `server/src/simulation/tests/admission.rs` has the other routes.

use std::time::Duration;

use anyhow::{Result, ensure};
use api::etcdserverpb::alarm_request::AlarmAction;
use api::etcdserverpb::watch_request::RequestUnion;
use api::etcdserverpb::{
    AlarmRequest, AlarmType, AuthRoleRevokePermissionRequest, RangeRequest, WatchCreateRequest, WatchRequest,
    WatchResponse,
};
use bytes::Bytes;
use cluster_tests::{Client, Member, Plan, Role, eventually};
use harness::test_support::{Proxy, Signal, server_binary, until};
use prost::Message as _;
use tests::{enable_auth, raw};
use tokio::task::JoinSet;
use tokio::time::timeout;
use tonic::Status;

use super::retry::expect_error;

/// The methods that SECURITY.md lists for a member that waits for a snapshot.
pub(super) const STATUS: &[&str] = &["Maintenance/Status", "About/Version", "Replica/Status"];

const FLAGS: &[&str] = &["--strict-reconfig-check=false", "--bcrypt-cost=4"];
/// A call that takes longer waits for a leader or a connection, and counts as not served.
const MAX_WAIT: Duration = Duration::from_secs(1);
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

/// Enables authentication. Returns a client of root, and one of a user whose permission for the key `a` is revoked.
async fn lock_out(leader: &Member) -> Result<(Client, Client)> {
    leader.client().put("a", "secret").await?;
    enable_auth(&leader.endpoint()).await?;
    let root = leader.client().login("root", "root").await?;
    let ann = leader.client().login("ann", "ann").await?;
    let revocation =
        AuthRoleRevokePermissionRequest { role: "ann".into(), key: "a".into(), range_end: "b".into() };
    root.auth().role_revoke_permission(revocation).await?;
    Ok((root, ann))
}

/// The calls that a leader has denied.
pub(super) struct Denials {
    pub(super) root: Client,
    /// Their paths and tokens.
    calls: Vec<(&'static str, Option<String>)>,
}

impl Denials {
    /// Enables authentication, and makes every call.
    pub(super) async fn of(leader: &Member) -> Result<Denials> {
        let (root, ann) = lock_out(leader).await?;
        Ok(Denials::ask(root, &ann).await)
    }

    async fn ask(root: Client, ann: &Client) -> Denials {
        let mut calls = Vec::new();
        let own = server_base::admin_api::calls().iter().map(|call| call.path);
        for path in api::METHODS.iter().map(|rpc| rpc.path).chain(own) {
            for token in [None, Some(WRONG_TOKEN), ann.token()] {
                if is_denial(&raw::call(root.channel(), path, request(path), token).await) {
                    calls.push((path, token.map(str::to_owned)));
                }
            }
        }
        let range = ("/etcdserverpb.KV/Range", ann.token().map(str::to_owned));
        assert!(calls.len() > 100 && calls.contains(&range), "{calls:?}");
        Denials { root, calls }
    }

    /// Fails if the proxy serves one of the calls, other than the methods in `exceptions`.
    pub(super) async fn check(&self, proxy: &Proxy, state: &str, exceptions: &[&str]) -> Result<()> {
        let client = Client::at(proxy.address());
        // Others must not get root's cached response, or share its watcher.
        let as_root = async |path| {
            let mut responses = raw::open(client.channel(), path, request(path), self.root.token()).await?;
            responses.message().await.map(|_| responses)
        };
        let both =
            async { tokio::join!(as_root("/etcdserverpb.KV/Range"), as_root("/etcdserverpb.Watch/Watch")) };
        let _open_calls = timeout(MAX_WAIT, both).await;

        let mut calls = JoinSet::new();
        for (path, token) in self.calls.iter().cloned() {
            // The proxy lists only itself.
            if path.ends_with("MemberList") || exceptions.iter().any(|name| path.ends_with(name)) {
                continue;
            }
            let client = client.clone();
            calls.spawn(async move {
                let call = raw::call(client.channel(), path, request(path), token.as_deref());
                let response = timeout(MAX_WAIT, call).await.ok()?.ok()?;
                is_served(path, &response).then(|| format!("{path} with {token:?}: {response:?}"))
            });
        }
        let served = Vec::from_iter(calls.join_all().await.into_iter().flatten());
        ensure!(served.is_empty(), "the proxy of a member that is {state} serves {served:#?}");
        Ok(())
    }
}

fn is_served(path: &str, response: &[u8]) -> bool {
    !path.ends_with("Watch/Watch") || !WatchResponse::decode(response).unwrap().canceled
}

/// Returns once the proxy reaches the member.
pub(super) async fn proxy_of(member: &Member) -> Result<Proxy> {
    let proxy = Proxy::start(server_binary(), "grpc-proxy", &["--endpoints", &member.endpoint()])?;
    let client = Client::at(proxy.address());
    eventually("the proxy reaches the member", async || {
        let status = client.status().await.map(|_| Bytes::new());
        ensure!(status.is_ok() || is_denial(&status), "{status:?}");
        Ok(())
    })
    .await?;
    Ok(proxy)
}

#[tokio::test]
async fn a_replica_that_restarts_alone_denies_what_its_leader_denied() -> Result<()> {
    let mut cluster = Plan::of(1).flags(FLAGS).start().await?;
    let replica = cluster.join(server_binary(), Role::Replica).await?;
    let (root, ann) = lock_out(&cluster[0]).await?;
    let ann = cluster[replica].client().as_user_of(&ann);
    // A local read may lag behind the leader.
    until("the replica has the revocation", async || Ok(ann.get_local("a").await.is_err())).await?;
    expect_error("permission denied", async || ann.get_local("a").await).await?;
    cluster[replica].kill()?;
    let denials = Denials::ask(root, &ann).await;

    cluster[0].kill()?;
    cluster[replica].start()?;
    let proxy = proxy_of(&cluster[replica]).await?;
    let direct = cluster[replica].client();
    for (path, token) in &denials.calls {
        let result = raw::call(direct.channel(), path, request(path), token.as_deref()).await;
        assert!(is_denial(&result), "{path} with {token:?}: {result:?}");
    }
    denials.check(&proxy, "restarted after a crash", &[]).await
}

#[tokio::test]
async fn the_proxy_of_a_voter_serves_nothing_that_its_leader_denied() -> Result<()> {
    let mut cluster = Plan::of(2).flags(FLAGS).start().await?;
    cluster.move_leader(0).await?;
    let member_id = cluster[0].id().await?;
    let proxies = [proxy_of(&cluster[0]).await?, proxy_of(&cluster[1]).await?];
    let denials = Denials::of(&cluster[0]).await?;
    // A linearizable read also makes the follower catch up.
    let root = Client::at(proxies[1].address()).as_user_of(&denials.root);
    assert_eq!(root.get("a").await?.as_deref(), Some("secret"));
    denials.check(&proxies[1], "ready", &[]).await?;

    let alarm =
        AlarmRequest { action: AlarmAction::Activate.into(), member_id, alarm: AlarmType::Nospace.into() };
    root.maintenance().alarm(alarm).await?;
    denials.check(&proxies[1], "under an alarm", &[]).await?;

    cluster[1].pause()?;
    denials.check(&proxies[0], "cut off", &[]).await?;

    // It tries to transfer its leadership to the paused follower.
    cluster[0].signal(Signal::TERM)?;
    cluster[0].logs("closing etcd server").await?;
    denials.check(&proxies[0], "stopping", &[]).await?;

    cluster[0].kill()?;
    let logged = cluster[0].log().len();
    cluster[0].start()?;
    until("it serves its peers", async || Ok(cluster[0].log()[logged..].contains("now serving peer")))
        .await?;
    denials.check(&proxies[0], "starting", &[]).await
}
