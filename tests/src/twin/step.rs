//! Encoded requests of any method, each with a rule for comparing its response.

use std::fmt::Write;

use api::authpb::{Permission, UserAddOptions};
use api::etcdserverpb::watch_request::RequestUnion;
use api::etcdserverpb::*;
use api::schema::CALLS;
use api::v3electionpb::{CampaignRequest, LeaderKey, LeaderRequest, ProclaimRequest, ResignRequest};
use api::v3lockpb::{LockRequest, UnlockRequest};
use bytes::Bytes;
use prost::Message;
use tonic::Status;

use crate::SeededRng;

/// A method, its encoded request, and the part of the response that is compared.
#[derive(Clone, Debug, PartialEq)]
pub struct Step {
    pub(super) path: &'static str,
    pub(super) request: Bytes,
    pub(super) compared: Compared,
    pub(super) text: String,
    /// Whether it goes through the JSON gateway.
    pub(super) is_json: bool,
}

impl Step {
    /// The same step through the gateway, if the gateway has a path for it.
    pub(super) fn in_json(self) -> Step {
        Step { is_json: CALLS.iter().any(|call| call.path == self.path), ..self }
    }

    pub(super) fn in_grpc(&self) -> Step {
        Step { is_json: false, ..self.clone() }
    }

    pub(super) fn name(&self) -> &'static str {
        self.path.rsplit('/').next().unwrap_or_default()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Compared {
    Response,
    /// Only success and the revision in the header.
    Success,
    /// The keys of a lease, in any order.
    Keys,
    /// The alarms, in any order.
    Alarms,
    /// Every byte, for a response without a header.
    Whole,
}

pub(super) fn step(
    path: &'static str,
    request: &(impl Message + std::fmt::Debug),
    compared: Compared,
) -> Step {
    Step {
        path,
        request: request.encode_to_vec().into(),
        compared,
        text: format!("{request:?}"),
        is_json: false,
    }
}

/// The compared part of a response, as text.
#[derive(Clone, Debug, PartialEq)]
pub struct Summary {
    pub(super) text: String,
    /// The revision in the header, or 0.
    pub(super) revision: i64,
}

impl Summary {
    pub(super) fn is_error(&self) -> bool {
        !self.text.starts_with("Ok")
    }
}

pub(super) fn summarize(step: &Step, response: Result<Bytes, Status>) -> anyhow::Result<Summary> {
    let response = match response {
        Ok(response) => response,
        Err(status) => {
            return Ok(Summary { text: format!("{:?}: {}", status.code(), status.message()), revision: 0 });
        }
    };
    let mut text = String::from("Ok");
    let mut revision = 0;
    if step.compared == Compared::Whole {
        write!(text, ", {response:?}")?;
        return Ok(Summary { text, revision });
    }
    let (header, rest) = without_header(response.clone())?;
    if let Some(header) = header {
        revision = header.revision;
        write!(text, ", revision {revision}")?;
    }
    match step.compared {
        Compared::Success | Compared::Whole => {}
        Compared::Response => write!(text, ", {:?}", Bytes::from(rest))?,
        Compared::Alarms => {
            let mut alarms = AlarmResponse::decode(response)?.alarms;
            alarms.sort_by_key(|alarm| (alarm.alarm, alarm.member_id));
            write!(text, ", {alarms:?}")?;
        }
        Compared::Keys => {
            let mut keys = LeaseTimeToLiveResponse::decode(response)?.keys;
            keys.sort();
            write!(text, ", {keys:?}")?;
        }
    }
    Ok(Summary { text, revision })
}

/// Field 1 of every response is its header.
fn without_header(mut response: Bytes) -> anyhow::Result<(Option<ResponseHeader>, Vec<u8>)> {
    #[derive(Clone, PartialEq, Message)]
    struct WithHeader {
        #[prost(message, optional, tag = "1")]
        header: Option<ResponseHeader>,
    }
    let header = WithHeader::decode(response.clone())?.header;
    let length = header.as_ref().map_or(0, |header| WithHeader { header: Some(*header) }.encoded_len());
    Ok((header, response.split_off(length).to_vec()))
}

pub(super) fn range(key: &'static str, end: &'static str) -> Step {
    let request = RangeRequest { key: key.into(), range_end: end.into(), ..RangeRequest::default() };
    step("/etcdserverpb.KV/Range", &request, Compared::Response)
}

pub(super) fn put_request(key: &'static str, lease: i64, prev_kv: bool) -> PutRequest {
    PutRequest { key: key.into(), value: "v".into(), lease, prev_kv, ..PutRequest::default() }
}

pub(super) fn put(key: &'static str, lease: i64) -> Step {
    step("/etcdserverpb.KV/Put", &put_request(key, lease, false), Compared::Response)
}

pub(super) fn delete(key: &'static str, end: &'static str, prev_kv: bool) -> Step {
    let request = DeleteRangeRequest { key: key.into(), range_end: end.into(), prev_kv };
    step("/etcdserverpb.KV/DeleteRange", &request, Compared::Response)
}

pub(super) fn watch(key: &'static str, end: &'static str) -> Step {
    let create = WatchCreateRequest { key: key.into(), range_end: end.into(), ..Default::default() };
    let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    step("/etcdserverpb.Watch/Watch", &request, Compared::Response)
}

pub(super) fn auth_enable() -> Step {
    step("/etcdserverpb.Auth/AuthEnable", &AuthEnableRequest {}, Compared::Response)
}

pub(super) fn auth_disable() -> Step {
    step("/etcdserverpb.Auth/AuthDisable", &AuthDisableRequest {}, Compared::Response)
}

pub(super) fn user_add(name: &str, password: &str) -> Step {
    add(name, password, false)
}

pub(super) fn add(name: &str, password: &str, no_password: bool) -> Step {
    let options = Some(UserAddOptions { no_password });
    let (name, password) = (name.into(), password.into());
    let request = AuthUserAddRequest { name, password, options, hashed_password: String::new() };
    step("/etcdserverpb.Auth/UserAdd", &request, Compared::Response)
}

pub(super) fn user_get(name: &str) -> Step {
    step("/etcdserverpb.Auth/UserGet", &AuthUserGetRequest { name: name.into() }, Compared::Response)
}

pub(super) fn user_delete(name: &str) -> Step {
    step("/etcdserverpb.Auth/UserDelete", &AuthUserDeleteRequest { name: name.into() }, Compared::Response)
}

pub(super) fn change_password(name: &str, password: &str) -> Step {
    let (name, password) = (name.into(), password.into());
    let request = AuthUserChangePasswordRequest { name, password, hashed_password: String::new() };
    step("/etcdserverpb.Auth/UserChangePassword", &request, Compared::Response)
}

pub(super) fn grant_role(user: &str, role: &str) -> Step {
    let request = AuthUserGrantRoleRequest { user: user.into(), role: role.into() };
    step("/etcdserverpb.Auth/UserGrantRole", &request, Compared::Response)
}

pub(super) fn revoke_role(name: &str, role: &str) -> Step {
    let request = AuthUserRevokeRoleRequest { name: name.into(), role: role.into() };
    step("/etcdserverpb.Auth/UserRevokeRole", &request, Compared::Response)
}

pub(super) fn role_add(name: &str) -> Step {
    step("/etcdserverpb.Auth/RoleAdd", &AuthRoleAddRequest { name: name.into() }, Compared::Response)
}

pub(super) fn role_get(role: &str) -> Step {
    step("/etcdserverpb.Auth/RoleGet", &AuthRoleGetRequest { role: role.into() }, Compared::Response)
}

pub(super) fn role_delete(role: &str) -> Step {
    step("/etcdserverpb.Auth/RoleDelete", &AuthRoleDeleteRequest { role: role.into() }, Compared::Response)
}

pub(super) fn grant(role: &str, perm_type: i32, key: &'static str, end: &'static str) -> Step {
    let perm = Some(Permission { perm_type, key: key.into(), range_end: end.into() });
    let request = AuthRoleGrantPermissionRequest { name: role.into(), perm };
    step("/etcdserverpb.Auth/RoleGrantPermission", &request, Compared::Response)
}

pub(super) fn revoke(role: &str, key: &'static str, end: &'static str) -> Step {
    let request =
        AuthRoleRevokePermissionRequest { role: role.into(), key: key.into(), range_end: end.into() };
    step("/etcdserverpb.Auth/RoleRevokePermission", &request, Compared::Response)
}

pub(super) fn alarm(action: i32, kind: i32) -> Step {
    let request = AlarmRequest { action, member_id: 5, alarm: kind };
    step("/etcdserverpb.Maintenance/Alarm", &request, Compared::Alarms)
}

pub(super) fn status() -> Step {
    step("/etcdserverpb.Maintenance/Status", &StatusRequest {}, Compared::Success)
}

pub(super) fn defragment() -> Step {
    step("/etcdserverpb.Maintenance/Defragment", &DefragmentRequest {}, Compared::Success)
}

/// A random lock or election request for this lease, which may have become the leader at a recent revision.
pub(super) fn any_lock_or_election(rng: &mut SeededRng, lease: i64, newest: i64) -> Step {
    let revision = newest - rng.between(0, 5);
    let value = *rng.pick(&["", "one", "two"]);
    match rng.below(8) {
        0 | 1 => lock(lease),
        2 => unlock(lease),
        3 | 4 => campaign(lease, value),
        5 => leader(lease),
        6 => proclaim(lease, revision, value),
        _ => resign(lease, revision),
    }
}

/// A name that only this lease uses, so that no call blocks.
fn lock_name(lease: i64) -> Bytes {
    format!("turn{lease}").into()
}

fn key_of(lease: i64) -> Bytes {
    format!("turn{lease}/{lease:x}").into()
}

fn lock(lease: i64) -> Step {
    step("/v3lockpb.Lock/Lock", &LockRequest { name: lock_name(lease), lease }, Compared::Response)
}

fn unlock(lease: i64) -> Step {
    step("/v3lockpb.Lock/Unlock", &UnlockRequest { key: key_of(lease) }, Compared::Response)
}

pub(super) fn campaign(lease: i64, value: &'static str) -> Step {
    let request = CampaignRequest { name: lock_name(lease), lease, value: value.into() };
    step("/v3electionpb.Election/Campaign", &request, Compared::Response)
}

fn leader(lease: i64) -> Step {
    step("/v3electionpb.Election/Leader", &LeaderRequest { name: lock_name(lease) }, Compared::Response)
}

/// Blocks while there is no leader.
pub(super) fn observe(lease: i64) -> Step {
    step("/v3electionpb.Election/Observe", &LeaderRequest { name: lock_name(lease) }, Compared::Response)
}

/// The leader key that an election at revision `rev` would have returned.
fn elected(lease: i64, rev: i64) -> Option<LeaderKey> {
    Some(LeaderKey { name: lock_name(lease), key: key_of(lease), rev, lease })
}

pub(super) fn proclaim(lease: i64, rev: i64, value: &'static str) -> Step {
    let request = ProclaimRequest { leader: elected(lease, rev), value: value.into() };
    step("/v3electionpb.Election/Proclaim", &request, Compared::Response)
}

pub(super) fn resign(lease: i64, rev: i64) -> Step {
    let request = ResignRequest { leader: elected(lease, rev) };
    step("/v3electionpb.Election/Resign", &request, Compared::Response)
}
