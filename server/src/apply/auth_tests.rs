//! Tests of users, roles and permissions in the log.

use std::sync::Arc;

use api::authpb::Permission;
use api::etcdserverpb::*;
use bytes::Bytes;
use net::front::grpc::{self, Status, USER_EMPTY};
use prost::Message;
use state::apply::AuthApplier;
use state::auth::{Access, AuthPolicy};
use state::kv::{Header, Operation};

use super::Ticket;
use super::host::ServerHost;
use crate::apply::test_fixture::Fixture;
use crate::apply::tests::put;
use crate::auth;

/// Applies an entry that a user proposed at an auth revision, and returns its result.
fn by(
    fixture: &mut Fixture,
    name: &str,
    revision: u64,
    operation: Operation,
    request: &impl Message,
) -> Result<Bytes, Status> {
    let who = Header { id: 0, username: name, auth_revision: revision };
    let call = fixture.call();
    fixture.apply_by(who, operation, &request.encode_to_vec(), Some(Ticket::Call(call)));
    fixture.end_batch().pop().expect("a response").1
}

fn role_of(user: &str, role: &str) -> AuthUserGrantRoleRequest {
    AuthUserGrantRoleRequest { user: user.into(), role: role.into() }
}

/// Users root and alice, who may write `a`. Authentication is enabled, at auth revision 7.
pub(super) fn fixture() -> Fixture {
    let mut fixture = Fixture::new();
    for name in ["root", "alice"] {
        let request = AuthUserAddRequest { name: name.into(), ..AuthUserAddRequest::default() };
        fixture.done::<AuthUserAddResponse>(Operation::AuthUserAdd, &request);
    }
    fixture.done::<AuthRoleAddResponse>(Operation::AuthRoleAdd, &AuthRoleAddRequest { name: "w".into() });
    let perm = Some(Permission { perm_type: 1, key: "a".into(), range_end: Bytes::new() });
    let granted = AuthRoleGrantPermissionRequest { name: "w".into(), perm };
    fixture.done::<AuthRoleGrantPermissionResponse>(Operation::AuthRoleGrantPermission, &granted);
    for (user, role) in [("root", "root"), ("alice", "w"), ("alice", "w")] {
        fixture.done::<AuthUserGrantRoleResponse>(Operation::AuthUserGrantRole, &role_of(user, role));
    }
    fixture.done::<AuthEnableResponse>(Operation::AuthEnable, &AuthEnableRequest {});
    assert_eq!(fixture.authorizer.policy().revision, 7);
    fixture
}

#[test]
fn a_snapshot_invalidates_only_tokens_of_changed_users() {
    let (own, mut ahead) = (fixture(), fixture());
    by(&mut ahead, "root", 7, Operation::AuthUserDelete, &AuthUserDeleteRequest { name: "alice".into() })
        .unwrap();
    let mut auth = AuthApplier::new(own.machine.store(), Arc::new(ServerHost(own.handles.clone()))).unwrap();
    let tokens = [(1, "root"), (2, "alice")]
        .map(|(index, user)| own.authorizer.assign("abcdefghijklmnop", index, user));
    auth.replace(AuthPolicy::load(ahead.view().contents()).unwrap());
    let is_valid = tokens.map(|token| {
        let metadata = grpc::Metadata::with_token(token.parse().unwrap());
        let credentials =
            auth::Credentials::new(&metadata, None, net::front::loops::LoopId(0), own.lessor.now());
        own.authorizer.admit(credentials, Access::Identity, &own.machine.store().reader()).is_ok()
    });
    assert_eq!(is_valid, [true, false]);
}

/// The policy changes between the admission of a request and its apply.
#[test]
fn s07_apply_rechecks_permissions() {
    let mut fixture = fixture();
    let put = put("a", "1");
    by(&mut fixture, "alice", 7, Operation::Put, &put).unwrap();
    let before = fixture.view().revision();
    let revoked = AuthUserRevokeRoleRequest { name: "alice".into(), role: "w".into() };
    by(&mut fixture, "root", 7, Operation::AuthUserRevokeRole, &revoked).unwrap();
    let txn = TxnRequest {
        success: vec![RequestOp { request: Some(request_op::Request::RequestPut(put.clone())) }],
        ..TxnRequest::default()
    };
    let delete = DeleteRangeRequest { key: "a".into(), ..DeleteRangeRequest::default() };
    for (name, revision, expected) in [
        ("alice", 7, grpc::AUTH_OLD_REVISION),
        ("alice", 8, grpc::PERMISSION_DENIED),
        ("nobody", 8, grpc::PERMISSION_DENIED),
        ("", 0, USER_EMPTY),
    ] {
        let expected = Err(expected);
        assert_eq!(by(&mut fixture, name, revision, Operation::Put, &put), expected, "{name} {revision}");
        assert_eq!(by(&mut fixture, name, revision, Operation::Txn, &txn), expected, "{name} {revision}");
        assert_eq!(by(&mut fixture, name, revision, Operation::DeleteRange, &delete), expected);
    }
    assert_eq!(fixture.view().revision(), before, "nothing was written");
    // The root role is checked against the current policy, at any auth revision.
    by(&mut fixture, "root", 3, Operation::AuthUserGrantRole, &role_of("alice", "w")).unwrap();
    by(&mut fixture, "alice", 9, Operation::Put, &put).unwrap();
}

/// Changes of users and roles are authorized again too. Compactions and alarms are not, as in etcd: all members
/// must apply the same entries.
#[test]
fn s07_a_former_root_cannot_change_the_policy() {
    let mut fixture = fixture();
    by(&mut fixture, "root", 7, Operation::Put, &put("a", "1")).unwrap();
    let of_root = AuthUserRevokeRoleRequest { name: "alice".into(), role: "root".into() };
    by(&mut fixture, "root", 7, Operation::AuthUserGrantRole, &role_of("alice", "root")).unwrap();
    by(&mut fixture, "root", 8, Operation::AuthUserRevokeRole, &of_root).unwrap();
    // Alice had the root role when these were admitted.
    let disable = by(&mut fixture, "alice", 8, Operation::AuthDisable, &AuthDisableRequest {});
    assert_eq!(disable, Err(grpc::PERMISSION_DENIED));
    by(&mut fixture, "", 0, Operation::LeaseGrant, &LeaseGrantRequest { id: 7, ttl: 60 }).unwrap();
    let compaction = CompactionRequest { revision: 2, physical: false };
    by(&mut fixture, "", 0, Operation::Compaction, &compaction).unwrap();
    let active = AlarmRequest { action: 1, member_id: 5, alarm: 1 };
    by(&mut fixture, "alice", 8, Operation::Alarm, &active).unwrap();
}

#[test]
fn the_policy_survives_a_restart() {
    let long = "n".repeat(5000);
    let mut fixture = fixture();
    let add = AuthUserAddRequest { name: long.clone(), ..AuthUserAddRequest::default() };
    by(&mut fixture, "root", 7, Operation::AuthUserAdd, &add).unwrap();
    let too_long = AuthUserAddRequest { name: "n".repeat(40_000), ..AuthUserAddRequest::default() };
    let rejected = by(&mut fixture, "root", 7, Operation::AuthUserAdd, &too_long);
    assert_eq!(rejected, Err(grpc::REQUEST_TOO_LARGE));
    fixture.maintain_until(|fixture| {
        fixture.pass(state::maintenance::CheckpointPolicy::default().interval);
        fixture.machine.store().is_checkpointed()
    });
    let mut fixture = fixture.reopen();
    let policy = fixture.authorizer.policy();
    assert_eq!((policy.enabled, policy.revision), (true, 8));
    assert_eq!(policy.user_names(), ["alice", &long, "root"]);
    by(&mut fixture, "alice", 8, Operation::Put, &put("a", "")).unwrap();
    assert_eq!(by(&mut fixture, "alice", 8, Operation::Put, &put("b", "")), Err(grpc::PERMISSION_DENIED));
    let delete = AuthUserDeleteRequest { name: long };
    by(&mut fixture, "root", 8, Operation::AuthUserDelete, &delete).unwrap();
    assert_eq!(fixture.authorizer.policy().user_names(), ["alice", "root"]);
}

/// Two members that apply the same entries assign the same token and store the same bytes.
#[test]
fn every_member_assigns_the_same_token() {
    let login = InternalAuthenticateRequest {
        name: "alice".into(),
        simple_token: "abcdefghijklmnop".into(),
        ..InternalAuthenticateRequest::default()
    };
    let tokens = [fixture(), fixture()].map(|mut fixture| {
        let response = by(&mut fixture, "", 0, Operation::Authenticate, &login).unwrap();
        let token = AuthenticateResponse::decode(response).unwrap().token;
        (token, fixture.at.index, fixture.view().hash_all().unwrap())
    });
    assert_eq!(tokens[0], tokens[1]);
    assert_eq!(tokens[0].0, format!("abcdefghijklmnop.{}", tokens[0].1 - 1));
}
