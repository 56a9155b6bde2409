//! The requests of clients, in the model's form and as log entries.

use std::ops::Range;

use api::authpb::{Permission, UserAddOptions, permission};
use api::etcdserverpb::compare::{CompareTarget, TargetUnion};
use api::etcdserverpb::{self as pb, request_op};
use bytes::{Buf as _, Bytes};
use prost::Message as _;
use state::kv::{Header, Operation, Proposal};

pub(super) type Key = u8;

pub(super) const KEYS: Range<Key> = b'a'..b'g';
/// The users. Each has a role of the same name.
pub(super) const ROOT: &str = "root";
pub(super) const GUEST: &str = "guest";
/// A token is this prefix, a dot, and the index before its login entry. Members ignore a short prefix.
pub(super) const TOKEN_PREFIX: &str = "simulatedtokenprefixletters";

#[derive(Clone, Debug)]
pub(super) enum Request {
    Put {
        key: Key,
        value: Bytes,
        lease: i64,
    },
    GuestPut {
        key: Key,
        value: Bytes,
    },
    Delete(Key),
    /// If `key` has mod revision `revision`, puts it and deletes the next key.
    Swap {
        key: Key,
        revision: i64,
        value: Bytes,
    },
    /// Puts `key`, and reads it at `revision`.
    PutAndReadOld {
        key: Key,
        revision: i64,
        value: Bytes,
    },
    Compact(i64),
    Grant {
        lease: i64,
        ttl: i64,
    },
    Revoke(i64),
    ListAlarms,
    AddUser(&'static str),
    AddRootWithPassword,
    /// What a member proposes after it has verified the password.
    LogInAsRoot,
    AddGuestRole,
    GrantRole(&'static str),
    /// Lets the guest use this key and the next one.
    GrantPermission(Key),
    RevokePermission(Key),
    EnableAuth,
    DisableAuth,
}

impl Request {
    pub(super) fn encode(&self, id: u64) -> (Operation, Bytes) {
        let (operation, body) = self.body();
        let username = if matches!(self, Request::GuestPut { .. }) { GUEST } else { ROOT };
        let mut proposal = Proposal::wrap(header(id, username), operation, &body);
        (operation, proposal.copy_to_bytes(proposal.remaining()))
    }

    fn body(&self) -> (Operation, Vec<u8>) {
        match self.clone() {
            Request::Put { key, value, lease } => (Operation::Put, put(key, value, lease).encode_to_vec()),
            Request::GuestPut { key, value } => (Operation::Put, put(key, value, 0).encode_to_vec()),
            Request::Delete(key) => (Operation::DeleteRange, delete(key).encode_to_vec()),
            Request::Swap { key, revision, value } => {
                (Operation::Txn, swap(key, revision, value).encode_to_vec())
            }
            Request::PutAndReadOld { key, revision, value } => {
                (Operation::Txn, recall(key, revision, value).encode_to_vec())
            }
            Request::Compact(revision) => {
                (Operation::Compaction, pb::CompactionRequest { revision, physical: false }.encode_to_vec())
            }
            Request::Grant { lease, ttl } => {
                (Operation::LeaseGrant, pb::LeaseGrantRequest { id: lease, ttl }.encode_to_vec())
            }
            Request::Revoke(id) => (Operation::LeaseRevoke, pb::LeaseRevokeRequest { id }.encode_to_vec()),
            Request::ListAlarms => (Operation::Alarm, Vec::new()),
            Request::AddUser(name) => {
                let options = Some(UserAddOptions { no_password: true });
                let request = pb::AuthUserAddRequest { name: name.into(), options, ..Default::default() };
                (Operation::AuthUserAdd, request.encode_to_vec())
            }
            Request::AddRootWithPassword => {
                let hashed_password = "aGFzaA==".into();
                let request =
                    pb::AuthUserAddRequest { name: ROOT.into(), hashed_password, ..Default::default() };
                (Operation::AuthUserAdd, request.encode_to_vec())
            }
            Request::LogInAsRoot => {
                let simple_token = TOKEN_PREFIX.into();
                let request =
                    pb::InternalAuthenticateRequest { name: ROOT.into(), simple_token, ..Default::default() };
                (Operation::Authenticate, request.encode_to_vec())
            }
            Request::GrantRole(name) => {
                let request = pb::AuthUserGrantRoleRequest { user: name.into(), role: name.into() };
                (Operation::AuthUserGrantRole, request.encode_to_vec())
            }
            Request::AddGuestRole => {
                (Operation::AuthRoleAdd, pb::AuthRoleAddRequest { name: GUEST.into() }.encode_to_vec())
            }
            Request::GrantPermission(key) => {
                let (key, range_end) = (vec![key].into(), vec![key + 2].into());
                let perm = Some(Permission { perm_type: permission::Type::Readwrite.into(), key, range_end });
                let request = pb::AuthRoleGrantPermissionRequest { name: GUEST.into(), perm };
                (Operation::AuthRoleGrantPermission, request.encode_to_vec())
            }
            Request::RevokePermission(key) => {
                let (key, range_end) = (vec![key].into(), vec![key + 2].into());
                let request = pb::AuthRoleRevokePermissionRequest { role: GUEST.into(), key, range_end };
                (Operation::AuthRoleRevokePermission, request.encode_to_vec())
            }
            Request::EnableAuth => (Operation::AuthEnable, Vec::new()),
            Request::DisableAuth => (Operation::AuthDisable, Vec::new()),
        }
    }
}

pub(super) fn header(id: u64, username: &str) -> Header<'_> {
    Header { id, username, auth_revision: 1 << 30 }
}

fn put(key: Key, value: Bytes, lease: i64) -> pb::PutRequest {
    pb::PutRequest { key: vec![key].into(), value, lease, ..Default::default() }
}

fn delete(key: Key) -> pb::DeleteRangeRequest {
    pb::DeleteRangeRequest { key: vec![key].into(), ..Default::default() }
}

fn recall(key: Key, revision: i64, value: Bytes) -> pb::TxnRequest {
    let range = pb::RangeRequest { key: vec![key].into(), revision, ..Default::default() };
    let steps =
        [request_op::Request::RequestPut(put(key, value, 0)), request_op::Request::RequestRange(range)];
    let success = steps.map(|request| pb::RequestOp { request: Some(request) }).into();
    pb::TxnRequest { success, ..Default::default() }
}

fn swap(key: Key, revision: i64, value: Bytes) -> pb::TxnRequest {
    let unchanged = pb::Compare {
        key: vec![key].into(),
        target: CompareTarget::Mod.into(),
        target_union: Some(TargetUnion::ModRevision(revision)),
        ..Default::default()
    };
    let writes = [
        request_op::Request::RequestPut(put(key, value, 0)),
        request_op::Request::RequestDeleteRange(delete(key + 1)),
    ];
    let success = writes.map(|request| pb::RequestOp { request: Some(request) }).into();
    pb::TxnRequest { compare: vec![unchanged], success, failure: Vec::new() }
}
