//! Authorization: every method with every identity, and the bypasses that etcd once had.

use std::time::{Duration, Instant};

use api::etcdserverpb::auth_client::AuthClient;
use api::etcdserverpb::kv_client::KvClient;
use api::etcdserverpb::lease_client::LeaseClient;
use api::etcdserverpb::request_op::Request as Op;
use api::etcdserverpb::watch_client::WatchClient;
use api::etcdserverpb::watch_request::RequestUnion;
use api::etcdserverpb::*;
use api::v3electionpb::{LeaderKey, LeaderRequest, ResignRequest};
use api::v3lockpb::LockRequest;
use bytes::{Bytes, BytesMut};
use harness::test_support::memory_dir;
use http::HeaderValue;
use net::front::grpc::{
    Call, CallTimer, Code, Frame, INVALID_AUTH_TOKEN, Metadata, Method, Outcome, PERMISSION_DENIED, Services,
    Status, USER_EMPTY,
};
use net::front::testing::{FakeStreamClient, call};
use prost::Message;
use tonic::codegen::tokio_stream;

use super::member::{Running, error_of, get, put, run};
use super::users::{Users, by, denied};
use crate::services::Router;

const READ: i32 = 0;
const WRITE: i32 = 1;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Requirement {
    /// Not even a valid token.
    Nothing,
    /// No token, or a valid one.
    Guest,
    /// Any authenticated user.
    Identity,
    /// Read or write permission on the keys.
    Reading,
    Writing,
    ReadingAndWriting,
    Root,
}

/// etcd's rules.
pub(crate) const REQUIREMENTS: &[(Method, Requirement)] = &[
    (Method::Range, Requirement::Reading),
    (Method::Put, Requirement::Writing),
    (Method::Txn, Requirement::Writing),
    (Method::DeleteRange, Requirement::Writing),
    (Method::RangeStream, Requirement::Reading),
    (Method::Compact, Requirement::Root),
    (Method::Watch, Requirement::Reading),
    (Method::LeaseGrant, Requirement::Identity),
    (Method::LeaseRevoke, Requirement::Writing),
    (Method::LeaseKeepAlive, Requirement::Writing),
    (Method::LeaseTimeToLive, Requirement::Reading),
    (Method::LeaseLeases, Requirement::Reading),
    (Method::MemberAdd, Requirement::Root),
    (Method::MemberRemove, Requirement::Root),
    (Method::MemberUpdate, Requirement::Root),
    (Method::MemberList, Requirement::Identity),
    (Method::MemberPromote, Requirement::Root),
    (Method::Alarm, Requirement::Identity),
    (Method::Status, Requirement::Identity),
    (Method::Defragment, Requirement::Root),
    (Method::Hash, Requirement::Root),
    (Method::HashKv, Requirement::Root),
    (Method::Snapshot, Requirement::Root),
    (Method::MoveLeader, Requirement::Root),
    (Method::Downgrade, Requirement::Root),
    (Method::AuthEnable, Requirement::Root),
    (Method::AuthStatus, Requirement::Guest),
    (Method::Authenticate, Requirement::Nothing),
    (Method::UserAdd, Requirement::Root),
    (Method::UserGet, Requirement::Root),
    (Method::UserList, Requirement::Root),
    (Method::UserDelete, Requirement::Root),
    (Method::UserChangePassword, Requirement::Root),
    (Method::UserGrantRole, Requirement::Root),
    (Method::UserRevokeRole, Requirement::Root),
    (Method::RoleAdd, Requirement::Root),
    (Method::RoleGet, Requirement::Root),
    (Method::RoleList, Requirement::Root),
    (Method::RoleDelete, Requirement::Root),
    (Method::RoleGrantPermission, Requirement::Root),
    (Method::RoleRevokePermission, Requirement::Root),
    (Method::Lock, Requirement::ReadingAndWriting),
    (Method::Unlock, Requirement::Writing),
    (Method::Campaign, Requirement::ReadingAndWriting),
    (Method::Proclaim, Requirement::ReadingAndWriting),
    (Method::Leader, Requirement::Reading),
    (Method::Observe, Requirement::Reading),
    (Method::Resign, Requirement::ReadingAndWriting),
    (Method::HealthCheck, Requirement::Nothing),
    (Method::HealthList, Requirement::Nothing),
    (Method::HealthWatch, Requirement::Nothing),
    // Last, because it disables authentication.
    (Method::AuthDisable, Requirement::Root),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Identity {
    Anonymous,
    BadToken,
    OldToken,
    WithoutRole,
    Reader,
    Writer,
    Root,
}

/// The expected error, if the caller is not authorized.
pub(crate) fn rejection(requirement: Requirement, identity: Identity) -> Option<Status> {
    match (requirement, identity) {
        (Requirement::Nothing, _) => None,
        (_, Identity::BadToken | Identity::OldToken) => Some(INVALID_AUTH_TOKEN),
        (Requirement::Guest, _) | (_, Identity::Root) => None,
        (_, Identity::Anonymous) => Some(USER_EMPTY),
        (Requirement::Identity, _)
        | (Requirement::Reading, Identity::Reader)
        | (Requirement::Writing, Identity::Writer) => None,
        _ => Some(PERMISSION_DENIED),
    }
}

pub(crate) fn rejection_in(text: &str) -> Option<Status> {
    [USER_EMPTY, PERMISSION_DENIED, INVALID_AUTH_TOKEN]
        .into_iter()
        .find(|status| text.contains(&*status.message))
}

/// Creates each identity with its token, two leases, and a leader of the election `l`.
pub(crate) async fn identities(users: &mut Users, old: String) -> [(Identity, Option<String>); 7] {
    users.lease(7, &["l/7"]).await;
    users.lease(8, &["leased"]).await;
    users.add("nobody").await;
    [
        (Identity::Anonymous, None),
        (Identity::BadToken, Some("abcdefghijklmnop.7".to_owned())),
        (Identity::OldToken, Some(old)),
        (Identity::WithoutRole, Some(users.log_in("nobody").await)),
        (Identity::Reader, Some(users.with("reader", READ, "k", "m").await)),
        (Identity::Writer, Some(users.with("writer", WRITE, "k", "m").await)),
        (Identity::Root, Some(users.root.clone())),
    ]
}

/// A valid request for the key `k`, or for one of the leases.
pub(crate) fn request(method: Method) -> Vec<u8> {
    match method {
        // The key is the first field in all of these.
        Method::Range | Method::RangeStream | Method::Put | Method::DeleteRange | Method::Unlock => {
            RangeRequest { key: "k".into(), ..RangeRequest::default() }.encode_to_vec()
        }
        Method::Txn => {
            let success = vec![RequestOp { request: Some(Op::RequestPut(put("k", "v"))) }];
            TxnRequest { success, ..TxnRequest::default() }.encode_to_vec()
        }
        Method::Watch => watching("k", "").encode_to_vec(),
        // Every user may read its own record, and an anonymous caller the empty name.
        Method::UserGet => AuthUserGetRequest { name: "root".into() }.encode_to_vec(),
        Method::LeaseRevoke => LeaseRevokeRequest { id: 8 }.encode_to_vec(),
        Method::LeaseKeepAlive => LeaseKeepAliveRequest { id: 7 }.encode_to_vec(),
        Method::LeaseTimeToLive => LeaseTimeToLiveRequest { id: 7, keys: true }.encode_to_vec(),
        // The member's own address, so that an authorized request fails later.
        Method::MemberAdd => {
            MemberAddRequest { peer_urls: vec!["http://localhost:2380".into()], is_learner: true }
                .encode_to_vec()
        }
        Method::Lock | Method::Campaign => LockRequest { name: "k".into(), lease: 7 }.encode_to_vec(),
        Method::Proclaim | Method::Resign => {
            let leader = Some(LeaderKey { name: "k".into(), key: "k".into(), rev: 1, lease: 7 });
            ResignRequest { leader }.encode_to_vec()
        }
        Method::Leader | Method::Observe => LeaderRequest { name: "l".into() }.encode_to_vec(),
        _ => Vec::new(),
    }
}

fn watching(key: &'static str, end: &'static str) -> WatchRequest {
    let create = WatchCreateRequest { key: key.into(), range_end: end.into(), ..Default::default() };
    WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }
}

/// The immediate result of a request: its messages, and its status if the call ended.
pub(crate) fn response(
    services: &Router,
    method: Method,
    request: &[u8],
    metadata: &Metadata,
    now: Instant,
) -> (Vec<Bytes>, Option<Status>) {
    call_with_certificate(services, method, request, (metadata, None), now)
}

/// Like `response`, for a caller that may have a certificate.
fn call_with_certificate(
    services: &Router,
    method: Method,
    request: &[u8],
    (metadata, common_name): (&Metadata, Option<&str>),
    now: Instant,
) -> (Vec<Bytes>, Option<Status>) {
    let mut buffer = BytesMut::new();
    let (id, laps, buffer) = (call(0), &CallTimer::default(), &mut buffer);
    let call = Call { method, id, metadata, common_name, address: None, now, alone: false, laps, buffer };
    let request = Bytes::copy_from_slice(request);
    if !method.runs_as_stream() {
        return match services.unary(call, request) {
            Outcome::Ready(Ok(frame)) => (vec![frame.message()], Some(Status::OK)),
            Outcome::Ready(Err(status)) => (Vec::new(), Some(status)),
            Outcome::Pending(_) => (Vec::new(), None),
        };
    }
    let mut end = FakeStreamClient::new(1 << 20);
    let mut stream = match services.open_stream(call, end.waker()) {
        Ok(stream) => stream,
        Err(status) => return (Vec::new(), Some(status)),
    };
    end.enter(now, |out| stream.message(request, out));
    (end.take_sent().iter().map(Frame::message).collect(), end.ended().cloned())
}

#[test]
fn s04_every_method_with_every_identity() {
    run(|dir| async move {
        let member = Running::start(dir.path());
        let anonymous = Metadata::default();
        for &method in Method::ALL {
            assert!(REQUIREMENTS.iter().any(|(known, _)| *known == method), "what does {method:?} need?");
            // Authentication is off.
            let (_, ended) = response(&member.services, method, &request(method), &anonymous, Instant::now());
            let rejected = [USER_EMPTY, PERMISSION_DENIED, INVALID_AUTH_TOKEN].map(Some);
            assert!(!rejected.contains(&ended), "{method:?}");
        }
        let mut users = Users::begin(&member).await;
        let root = users.root.clone();
        for (identity, token) in identities(&mut users, root).await {
            let token = token.map(|token| HeaderValue::from_str(&token).unwrap());
            let metadata = token.map_or_else(Metadata::default, Metadata::with_token);
            let later =
                if identity == Identity::OldToken { Duration::from_secs(301) } else { Duration::ZERO };
            for &(method, requirement) in REQUIREMENTS {
                let now = Instant::now() + later;
                let (messages, ended) = response(&member.services, method, &request(method), &metadata, now);
                let expected = rejection(requirement, identity);
                if method == Method::Watch {
                    // The stream stays open, because another watcher may be allowed.
                    let response = WatchResponse::decode(messages[0].clone()).unwrap();
                    assert_eq!((response.created, ended), (true, None), "{identity:?}");
                    let reason = expected.map(|status| status.to_string()).unwrap_or_default();
                    assert_eq!((response.canceled, &response.cancel_reason), (!reason.is_empty(), &reason));
                    continue;
                }
                if method == Method::Observe {
                    // The stream ends without an error, as in etcd.
                    assert_eq!(messages.is_empty() && ended.is_some(), expected.is_some(), "{identity:?}");
                    continue;
                }
                // Locks and elections keep only the error's text.
                let is_concurrency_rpc = method.service().starts_with("v3");
                let rejected = ended.and_then(|ended| {
                    rejection_in(&ended.message).filter(|known| is_concurrency_rpc || *known == ended)
                });
                assert_eq!(rejected, expected, "{identity:?} calls {method:?}");
            }
        }
        member.stop();
    });
}

/// A token identifies the caller; the certificate counts only without one.
#[test]
fn s13_a_certificate_names_its_user() {
    run(|dir| async move {
        let member = Running::start(dir.path());
        let mut users = Users::begin(&member).await;
        users.with("reader", READ, "k", "").await;
        let writer = users.with("writer", WRITE, "k", "").await;
        let with = |token: &str| Metadata::with_token(HeaderValue::from_str(token).unwrap());
        for (metadata, name, rejected) in [
            (Metadata::default(), "reader", None),
            (Metadata::default(), "writer", Some(PERMISSION_DENIED)),
            (Metadata::default(), "stranger", Some(PERMISSION_DENIED)),
            (with(&writer), "reader", Some(PERMISSION_DENIED)),
            (with("x"), "reader", Some(INVALID_AUTH_TOKEN)),
        ] {
            let (method, sender) = (Method::Range, (&metadata, Some(name)));
            let (_, ended) =
                call_with_certificate(&member.services, method, &request(method), sender, Instant::now());
            assert_eq!(ended, Some(rejected.unwrap_or(Status::OK)), "{name}");
        }
        member.stop();
    });
}

#[test]
fn an_undecodable_request_fails_the_call() {
    let dir = memory_dir();
    let member = Running::start(dir.path());
    for &method in Method::ALL {
        let (metadata, now) = (Metadata::default(), Instant::now());
        let (messages, ended) = response(&member.services, method, b"\xff\xff\xff", &metadata, now);
        assert_eq!(ended.map(|status| status.code), Some(Code::Internal), "{method:?}");
        assert_eq!(messages.len(), 0, "{method:?}");
    }
    member.stop();
}

/// GHSA-rfx7-8w68-q57q, CVE-2026-33343.
#[test]
fn s05_nested_transactions_are_authorized() {
    run(|dir| async move {
        let member = Running::start(dir.path());
        let mut users = Users::begin(&member).await;
        let token = users.with("alice", READ, "a", "b").await;
        let mut kv = KvClient::new(users.channel.clone());
        let range = |key| Op::RequestRange(get(key, ""));
        for (inner, allowed) in
            [(range("a"), true), (range("b"), false), (Op::RequestPut(put("a", "")), false)]
        {
            let mut txn = TxnRequest::default();
            txn.failure.push(RequestOp { request: Some(inner.clone()) });
            for _ in 0..3 {
                let nested = RequestOp { request: Some(Op::RequestTxn(txn)) };
                txn = TxnRequest { success: vec![nested], ..TxnRequest::default() };
            }
            let response = kv.txn(by(&token, txn)).await;
            match allowed {
                true => drop(response.unwrap()),
                false => assert_eq!(error_of(response), denied(), "{inner:?}"),
            }
        }
        member.stop();
    });
}

/// GHSA-x35m-3gp4-4fh5, CVE-2026-44283.
#[test]
fn s05_a_put_in_a_transaction_is_fully_authorized() {
    run(|dir| async move {
        let member = Running::start(dir.path());
        let mut users = Users::begin(&member).await;
        users.lease(7, &["b"]).await;
        let token = users.with("alice", WRITE, "a", "b").await;
        let mut kv = KvClient::new(users.channel.clone());
        let plain = put("a", "1");
        for (request, allowed) in [
            (plain.clone(), true),
            (PutRequest { prev_kv: true, ..plain.clone() }, false),
            (PutRequest { lease: 7, ..plain }, false),
        ] {
            let success = vec![RequestOp { request: Some(Op::RequestPut(request.clone())) }];
            let txn = kv.txn(by(&token, TxnRequest { success, ..TxnRequest::default() })).await.map(drop);
            let alone = kv.put(by(&token, request)).await.map(drop);
            for response in [txn, alone] {
                match allowed {
                    true => response.unwrap(),
                    false => assert_eq!(error_of(response), denied()),
                }
            }
        }
        member.stop();
    });
}

/// GHSA-xg4h-6gfc-h4m8, CVE-2026-73499.
#[test]
fn s05_an_unbounded_watch_needs_an_unbounded_permission() {
    run(|dir| async move {
        let member = Running::start(dir.path());
        let mut users = Users::begin(&member).await;
        let token = users.with("alice", READ, "a", "").await;
        let mut watch = WatchClient::new(users.channel.clone());
        for (end, reason) in
            [("", ""), ("\0", "rpc error: code = PermissionDenied desc = etcdserver: permission denied")]
        {
            let mut stream =
                watch.watch(by(&token, tokio_stream::once(watching("a", end)))).await.unwrap().into_inner();
            assert_eq!(stream.message().await.unwrap().unwrap().cancel_reason, reason);
        }
        member.stop();
    });
}

/// GHSA-q8m4-xhhv-38mg, CVE-2026-33413. Extends `s04_every_method_with_every_identity`: the rejected requests have no
/// effect.
#[test]
fn s05_an_anonymous_caller_changes_nothing() {
    run(|dir| async move {
        let member = Running::start(dir.path());
        let mut users = Users::begin(&member).await;
        users.lease(7, &["a"]).await;
        let (mut kv, mut lease) =
            (KvClient::new(users.channel.clone()), LeaseClient::new(users.channel.clone()));
        let anonymous = (tonic::Code::InvalidArgument, "etcdserver: user name is empty".to_owned());
        let compaction = CompactionRequest { revision: 2, physical: false };
        assert_eq!(error_of(kv.compact(compaction).await), anonymous);
        assert_eq!(error_of(lease.lease_revoke(LeaseRevokeRequest { id: 7 }).await), anonymous);
        assert_eq!(error_of(lease.lease_grant(LeaseGrantRequest { ttl: 60, id: 9 }).await), anonymous);
        let left = lease.lease_leases(by(&users.root, LeaseLeasesRequest {})).await.unwrap().into_inner();
        assert_eq!(left.leases, [LeaseStatus { id: 7 }]);
        let old = RangeRequest { revision: 1, ..get("a", "") };
        kv.range(by(&users.root, old)).await.unwrap();
        member.stop();
    });
}

/// GHSA-3p4g-rcw5-8298, CVE-2023-32082.
#[test]
fn s05_listing_leased_keys_needs_read_permission() {
    run(|dir| async move {
        let member = Running::start(dir.path());
        let mut users = Users::begin(&member).await;
        users.lease(7, &["a", "secret"]).await;
        let token = users.with("alice", READ, "a", "b").await;
        let mut lease = LeaseClient::new(users.channel.clone());
        let send = |keys| by(&token, LeaseTimeToLiveRequest { id: 7, keys });
        assert_eq!(lease.lease_time_to_live(send(false)).await.unwrap().into_inner().keys, [] as [Bytes; 0]);
        assert_eq!(error_of(lease.lease_time_to_live(send(true)).await), denied());
        users.grant("alice", READ, "secret", "").await;
        let keys = lease.lease_time_to_live(send(true)).await.unwrap().into_inner().keys;
        assert_eq!(keys, ["a", "secret"]);
        member.stop();
    });
}

/// GHSA-gmph-wf7j-9gcm, CVE-2021-28235.
#[test]
fn s05_no_password_is_written_to_disk() {
    run(|dir| async move {
        let member = Running::start(dir.path());
        let mut users = Users::begin(&member).await;
        let secret = "correct horse battery staple";
        let options = |no_password| Some(api::authpb::UserAddOptions { no_password });
        for (name, no_password) in [("alice", false), ("card", true)] {
            let (name, password) = (name.to_owned(), secret.to_owned());
            let options = options(no_password);
            let request = AuthUserAddRequest { name, password, options, ..Default::default() };
            users.auth.user_add(by(&users.root, request)).await.unwrap();
        }
        let changed = AuthUserChangePasswordRequest {
            name: "root".into(),
            password: secret.into(),
            ..Default::default()
        };
        users.auth.user_change_password(by(&users.root, changed)).await.unwrap();
        for name in ["alice", "root"] {
            let login = AuthenticateRequest { name: name.into(), password: secret.into() };
            users.auth.authenticate(login).await.unwrap();
        }
        member.stop();
        let mut pending = vec![dir.path().to_owned()];
        let mut names = 0;
        while let Some(path) = pending.pop() {
            if path.is_dir() {
                pending.extend(std::fs::read_dir(path).unwrap().map(|entry| entry.unwrap().path()));
                continue;
            }
            let bytes = std::fs::read(&path).unwrap();
            let has = |text: &str| bytes.windows(text.len()).any(|window| window == text.as_bytes());
            names += usize::from(has("alice"));
            assert!(!has(secret), "{}", path.display());
        }
        assert!(names > 0, "the log was read");
    });
}

/// Watchers are authorized again when permissions change, and are canceled with etcd's error text.
#[test]
fn s08_revoking_a_permission_cancels_watchers() {
    run(|dir| async move {
        let member = Running::start(dir.path());
        let mut users = Users::begin(&member).await;
        let token = users.with("alice", READ, "a", "c").await;
        users.grant("alice", READ, "x", "").await;
        let (send, requests) = tokio::sync::mpsc::channel(4);
        send.send(watching("a", "c")).await.unwrap();
        send.send(watching("x", "")).await.unwrap();
        let requests = tokio_stream::wrappers::ReceiverStream::new(requests);
        let mut stream =
            WatchClient::new(users.channel.clone()).watch(by(&token, requests)).await.unwrap().into_inner();
        for id in [0, 1] {
            let created = stream.message().await.unwrap().unwrap();
            assert_eq!((created.watch_id, created.created, created.canceled), (id, true, false));
        }
        let revoked =
            AuthRoleRevokePermissionRequest { role: "alice".into(), key: "a".into(), range_end: "c".into() };
        users.auth.role_revoke_permission(by(&users.root, revoked)).await.unwrap();
        // The cancellation needs no further event.
        let canceled = stream.message().await.unwrap().unwrap();
        let reason = "rpc error: code = PermissionDenied desc = etcdserver: permission denied";
        assert_eq!((canceled.watch_id, canceled.canceled, &*canceled.cancel_reason), (0, true, reason));
        let mut kv = KvClient::new(users.channel.clone());
        for key in ["a", "x"] {
            kv.put(by(&users.root, put(key, "secret"))).await.unwrap();
        }
        let event = stream.message().await.unwrap().unwrap();
        assert_eq!((event.watch_id, &event.events[0].kv.as_ref().unwrap().key[..]), (1, &b"x"[..]));
        // Deleting the user cancels the remaining watcher.
        let deleted = AuthUserDeleteRequest { name: "alice".into() };
        users.auth.user_delete(by(&users.root, deleted)).await.unwrap();
        let canceled = stream.message().await.unwrap().unwrap();
        let reason = "rpc error: code = Unauthenticated desc = etcdserver: invalid auth token";
        assert_eq!((canceled.watch_id, canceled.canceled, &*canceled.cancel_reason), (1, true, reason));
        member.stop();
    });
}

/// Each request of the stream is authorized under the current policy.
#[test]
fn s08_revoking_a_permission_ends_keep_alives() {
    run(|dir| async move {
        let member = Running::start(dir.path());
        let mut users = Users::begin(&member).await;
        users.lease(7, &["a"]).await;
        let token = users.with("alice", WRITE, "a", "").await;
        let (send, requests) = tokio::sync::mpsc::channel(4);
        let request = LeaseKeepAliveRequest { id: 7 };
        send.send(request).await.unwrap();
        let requests = tokio_stream::wrappers::ReceiverStream::new(requests);
        let mut stream = LeaseClient::new(users.channel.clone())
            .lease_keep_alive(by(&token, requests))
            .await
            .unwrap()
            .into_inner();
        assert_eq!(stream.message().await.unwrap().unwrap().ttl, 1000);
        let revoked = AuthUserRevokeRoleRequest { name: "alice".into(), role: "alice".into() };
        users.auth.user_revoke_role(by(&users.root, revoked)).await.unwrap();
        send.send(request).await.unwrap();
        assert_eq!(error_of(stream.message().await), denied());
        member.stop();
    });
}

/// Users, roles and the auth revision survive; tokens do not.
#[test]
fn users_and_roles_survive_a_restart() {
    run(|dir| async move {
        let member = Running::start(dir.path());
        let mut users = Users::begin(&member).await;
        let token = users.with("alice", WRITE, "a", "b").await;
        let status = users.auth.auth_status(AuthStatusRequest {}).await.unwrap().into_inner();
        assert!(status.enabled);
        member.stop();
        let member = Running::start(dir.path());
        let channel = member.channel().await;
        let (mut auth, mut kv) = (AuthClient::new(channel.clone()), KvClient::new(channel));
        let again = auth.auth_status(AuthStatusRequest {}).await.unwrap().into_inner();
        assert_eq!((again.enabled, again.auth_revision), (true, status.auth_revision));
        let old = error_of(kv.put(by(&token, put("a", ""))).await);
        assert_eq!(old, (tonic::Code::Unauthenticated, "etcdserver: invalid auth token".into()));
        let login = AuthenticateRequest { name: "alice".into(), password: "alice".into() };
        let token = auth.authenticate(login).await.unwrap().into_inner().token;
        kv.put(by(&token, put("a", ""))).await.unwrap();
        assert_eq!(error_of(kv.put(by(&token, put("b", ""))).await), denied());
        member.stop();
    });
}
