//! Requests that ordinary clients do not send. Their responses are not checked, only that the members stay equal.

use api::authpb::Permission;
use api::etcdserverpb::alarm_request::AlarmAction;
use api::etcdserverpb::request_op::Request as Op;
use api::etcdserverpb::*;
use api::schema::CALLS;
use cluster_tests::Client;
use prost::Message;
use tests::SeededRng;
use tests::twin::Request;

use super::encodings::{REQUEST_TXN, SUCCESS, delimited, distort, nested_op};

const PUT: &str = "/etcdserverpb.KV/Put";
const DELETE: &str = "/etcdserverpb.KV/DeleteRange";
const TXN: &str = "/etcdserverpb.KV/Txn";
const GRANT: &str = "/etcdserverpb.Lease/LeaseGrant";
const REVOKE: &str = "/etcdserverpb.Lease/LeaseRevoke";
const ALARM: &str = "/etcdserverpb.Maintenance/Alarm";
const USER_ADD: &str = "/etcdserverpb.Auth/UserAdd";
const USER_DELETE: &str = "/etcdserverpb.Auth/UserDelete";
const CHANGE_PASSWORD: &str = "/etcdserverpb.Auth/UserChangePassword";
const ROLE_ADD: &str = "/etcdserverpb.Auth/RoleAdd";
const ROLE_DELETE: &str = "/etcdserverpb.Auth/RoleDelete";
const GRANT_PERMISSION: &str = "/etcdserverpb.Auth/RoleGrantPermission";

/// The longest key of bbolt, and so the longest name of a user or role.
const MAX_NAME_BYTES: usize = 32 << 10;

/// The default of `--max-request-bytes`.
const MAX_REQUEST_BYTES: usize = 1536 << 10;

/// A method and its encoded request.
pub(super) type Call = (&'static str, Vec<u8>);

/// Sends the calls in order. Returns how many were accepted.
pub(super) async fn send(client: Client, calls: Vec<Call>) -> usize {
    let mut accepted = 0;
    for (path, request) in calls {
        let response = tests::raw::call(client.channel(), path, request.into(), client.token()).await;
        accepted += usize::from(response.is_ok());
    }
    accepted
}

fn distorted(path: &'static str, request: &impl Message, rng: &mut SeededRng) -> Call {
    let call = CALLS.iter().find(|call| call.path == path).expect("etcd has this method");
    (path, distort(&request.encode_to_vec(), call.request, rng))
}

/// A write of the twin run in an odd encoding.
pub(super) fn oddly_encoded(request: &Request, rng: &mut SeededRng) -> Option<Call> {
    Some(match request {
        Request::Put(put) => distorted(PUT, put, rng),
        Request::DeleteRange(delete) => distorted(DELETE, delete, rng),
        Request::Txn(txn) => distorted(TXN, txn, rng),
        Request::LeaseGrant(grant) => distorted(GRANT, grant, rng),
        Request::LeaseRevoke(revoke) => distorted(REVOKE, revoke, rng),
        _ => return None,
    })
}

fn put(key: &[u8], value_bytes: usize) -> PutRequest {
    PutRequest { key: key.to_vec().into(), value: vec![b'v'; value_bytes].into(), ..PutRequest::default() }
}

/// Extreme sizes, TTLs and ids, which every member must survive.
pub(super) fn extremes(rng: &mut SeededRng) -> Vec<Call> {
    let mut calls = Vec::new();
    for ttl in [i64::MIN, -1, 0, 1, 9_000_000_000, 9_000_000_001, i64::MAX] {
        let id = rng.between(1 << 40, 1 << 41);
        calls.push(distorted(GRANT, &LeaseGrantRequest { id, ttl }, rng));
        calls.push(distorted(PUT, &PutRequest { lease: id, ..put(b"odd/leased", 1) }, rng));
    }
    calls.extend([0, -7, i64::MIN].map(|id| distorted(REVOKE, &LeaseRevokeRequest { id }, rng)));
    calls.push(distorted(PUT, &put(&vec![0xff; 2 * MAX_NAME_BYTES], 0), rng));
    calls.push((PUT, put(b"odd/large", MAX_REQUEST_BYTES - rng.below(80)).encode_to_vec()));
    calls
        .push((DELETE, DeleteRangeRequest { key: "odd/large".into(), ..Default::default() }.encode_to_vec()));
    // Only the last request of an operation counts. The first is as deep as a request can be, and an entry cannot.
    let replaced = [nested_op(4999), delimited(1, b"\x0a\x01a"), delimited(REQUEST_TXN, b"")].concat();
    calls.push((TXN, delimited(SUCCESS, &replaced)));
    let alarm = AlarmRequest { action: AlarmAction::Deactivate.into(), member_id: 0, alarm: -1 };
    calls.push(distorted(ALARM, &alarm, rng));
    calls.extend(users_and_roles(rng));
    calls
}

/// Each call leaves its user and role behind, so that they are compared.
fn users_and_roles(rng: &mut SeededRng) -> Vec<Call> {
    let name = rng.pick(&["odd".to_owned(), "\0\n\u{10ffff}".to_owned(), "n".repeat(MAX_NAME_BYTES)]).clone();
    let user = AuthUserAddRequest { name: name.clone(), password: "odd".into(), ..Default::default() };
    let hashed_password = (*rng.pick(&["", "QR==", "Q\nQ==", "QQ", "not base64"])).to_owned();
    let password =
        AuthUserChangePasswordRequest { name: name.clone(), hashed_password, ..Default::default() };
    let perm = Permission { perm_type: *rng.pick(&[-1, 2, 7]), key: "odd".into(), range_end: "\0".into() };
    vec![
        distorted(USER_DELETE, &AuthUserDeleteRequest { name: name.clone() }, rng),
        distorted(USER_ADD, &user, rng),
        distorted(CHANGE_PASSWORD, &password, rng),
        distorted(ROLE_DELETE, &AuthRoleDeleteRequest { role: name.clone() }, rng),
        distorted(ROLE_ADD, &AuthRoleAddRequest { name: name.clone() }, rng),
        distorted(GRANT_PERMISSION, &AuthRoleGrantPermissionRequest { name, perm: Some(perm) }, rng),
    ]
}

/// Requests that make every etcd member exit if they enter the log, and a put that the transaction needs.
pub(super) fn fatal_to_etcd(has_etcd_3_5: bool) -> Vec<Call> {
    let name = "n".repeat(MAX_NAME_BYTES + 1);
    let key = b"\xff\xff\xff";
    let delete = DeleteRangeRequest { key: key.to_vec().into(), range_end: "\0".into(), prev_kv: false };
    let keep = PutRequest { ignore_value: true, ..put(key, 0) };
    let ops =
        [Op::RequestDeleteRange(delete), Op::RequestPut(keep)].map(|op| RequestOp { request: Some(op) });
    let mut calls = vec![
        (ROLE_ADD, AuthRoleAddRequest { name: name.clone() }.encode_to_vec()),
        (USER_ADD, AuthUserAddRequest { name, password: "odd".into(), ..Default::default() }.encode_to_vec()),
        (PUT, put(key, 1).encode_to_vec()),
        (TXN, TxnRequest { success: ops.into(), ..Default::default() }.encode_to_vec()),
    ];
    if has_etcd_3_5 {
        let alarm = AlarmRequest { action: AlarmAction::Activate.into(), member_id: 1, alarm: 7 };
        calls.push((ALARM, alarm.encode_to_vec()));
    }
    calls
}
