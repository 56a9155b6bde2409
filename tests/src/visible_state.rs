//! All that a client can see of a server's state.

use std::collections::BTreeMap;

use anyhow::Context;
use api::authpb::UserAddOptions;
use api::etcdserverpb::*;
use bytes::Bytes;
use prost::Message;
use tonic::transport::Channel;

use crate::{connect, raw};

/// The name and the password of the root user.
const ROOT: &str = "root";

/// The state that must be equal on two servers with the same data.
#[derive(Debug, PartialEq)]
pub struct VisibleState {
    /// The newest revision.
    pub revision: i64,
    /// The compact revision.
    pub compacted: i64,
    /// All keys at each uncompacted revision, and their hash.
    pub history: BTreeMap<i64, (Vec<api::mvccpb::KeyValue>, u32)>,
    /// The granted TTL and the keys of each lease.
    pub leases: BTreeMap<i64, (i64, Vec<Bytes>)>,
    /// Each user's roles.
    pub users: BTreeMap<String, Vec<String>>,
    /// Each role's permissions.
    pub roles: BTreeMap<String, Vec<api::authpb::Permission>>,
    /// Whether authentication is enabled.
    pub auth: bool,
    /// The active alarms.
    pub alarms: Vec<AlarmMember>,
    /// Id and peer URLs of each member.
    pub members: BTreeMap<u64, Vec<String>>,
}

struct Caller {
    channel: Channel,
    token: Option<String>,
}

impl Caller {
    async fn call<A: Message + Default>(
        &self,
        path: &'static str,
        request: &impl Message,
    ) -> anyhow::Result<A> {
        let request = request.encode_to_vec().into();
        let response = raw::call(&self.channel, path, request, self.token.as_deref()).await;
        Ok(A::decode(response.with_context(|| path.to_owned())?)?)
    }
}

/// Reads the whole state, as root if authentication is enabled.
pub async fn visible_state(endpoint: &str) -> anyhow::Result<VisibleState> {
    let mut caller = Caller { channel: connect(endpoint).await?, token: None };
    let login = AuthenticateRequest { name: ROOT.into(), password: ROOT.into() };
    let login = caller.call::<AuthenticateResponse>("/etcdserverpb.Auth/Authenticate", &login).await;
    caller.token = login.ok().map(|login| login.token);
    let all = RangeRequest { key: "\0".into(), range_end: "\0".into(), ..RangeRequest::default() };
    let now: RangeResponse = caller.call("/etcdserverpb.KV/Range", &all).await?;
    let revision = now.header.unwrap_or_default().revision;
    let hash = |revision| HashKvRequest { revision };
    let newest: HashKvResponse = caller.call("/etcdserverpb.Maintenance/HashKV", &hash(0)).await?;
    let compacted = newest.compact_revision;
    let mut history = BTreeMap::new();
    for revision in compacted.max(1)..=revision {
        let at: RangeResponse =
            caller.call("/etcdserverpb.KV/Range", &RangeRequest { revision, ..all.clone() }).await?;
        // etcd 3.5 returns no hash for the compact revision.
        let hash = match revision == compacted {
            true => 0,
            false => {
                let request = hash(revision);
                caller.call::<HashKvResponse>("/etcdserverpb.Maintenance/HashKV", &request).await?.hash
            }
        };
        history.insert(revision, (at.kvs, hash));
    }
    let alarms: AlarmResponse =
        caller.call("/etcdserverpb.Maintenance/Alarm", &AlarmRequest::default()).await?;
    let list = MemberListRequest { linearizable: true };
    let members: MemberListResponse = caller.call("/etcdserverpb.Cluster/MemberList", &list).await?;
    Ok(VisibleState {
        revision,
        compacted,
        history,
        leases: leases(&caller).await?,
        users: users(&caller).await?,
        roles: roles(&caller).await?,
        auth: caller.token.is_some(),
        alarms: alarms.alarms,
        members: members.members.into_iter().map(|member| (member.id, member.peer_urls)).collect(),
    })
}

async fn leases(caller: &Caller) -> anyhow::Result<BTreeMap<i64, (i64, Vec<Bytes>)>> {
    let list: LeaseLeasesResponse =
        caller.call("/etcdserverpb.Lease/LeaseLeases", &LeaseLeasesRequest {}).await?;
    let mut leases = BTreeMap::new();
    // etcd 3.5 loses the lease with the maximum id at every restart.
    for LeaseStatus { id } in list.leases.into_iter().filter(|lease| lease.id != i64::MAX) {
        let request = LeaseTimeToLiveRequest { id, keys: true };
        let mut lease: LeaseTimeToLiveResponse =
            caller.call("/etcdserverpb.Lease/LeaseTimeToLive", &request).await?;
        lease.keys.sort();
        leases.insert(id, (lease.granted_ttl, lease.keys));
    }
    Ok(leases)
}

async fn users(caller: &Caller) -> anyhow::Result<BTreeMap<String, Vec<String>>> {
    let list: AuthUserListResponse =
        caller.call("/etcdserverpb.Auth/UserList", &AuthUserListRequest {}).await?;
    let mut users = BTreeMap::new();
    for name in list.users {
        let request = AuthUserGetRequest { name: name.clone() };
        let user: AuthUserGetResponse = caller.call("/etcdserverpb.Auth/UserGet", &request).await?;
        users.insert(name, user.roles);
    }
    Ok(users)
}

async fn roles(caller: &Caller) -> anyhow::Result<BTreeMap<String, Vec<api::authpb::Permission>>> {
    let list: AuthRoleListResponse =
        caller.call("/etcdserverpb.Auth/RoleList", &AuthRoleListRequest {}).await?;
    let mut roles = BTreeMap::new();
    // Root has all permissions, but only some versions list them.
    for role in list.roles.into_iter().filter(|role| role != ROOT) {
        let request = AuthRoleGetRequest { role: role.clone() };
        let found: AuthRoleGetResponse = caller.call("/etcdserverpb.Auth/RoleGet", &request).await?;
        roles.insert(role, found.perm);
    }
    Ok(roles)
}

/// Adds root and a user with few permissions, and enables authentication.
pub async fn enable_auth(endpoint: &str) -> anyhow::Result<()> {
    let caller = Caller { channel: connect(endpoint).await?, token: None };
    for name in [ROOT, "ann"] {
        let user = AuthUserAddRequest {
            name: name.into(),
            password: name.into(),
            options: Some(UserAddOptions { no_password: false }),
            ..AuthUserAddRequest::default()
        };
        caller.call::<AuthUserAddResponse>("/etcdserverpb.Auth/UserAdd", &user).await?;
        let role = AuthRoleAddRequest { name: name.into() };
        caller.call::<AuthRoleAddResponse>("/etcdserverpb.Auth/RoleAdd", &role).await?;
        let grant = AuthUserGrantRoleRequest { user: name.into(), role: name.into() };
        caller.call::<AuthUserGrantRoleResponse>("/etcdserverpb.Auth/UserGrantRole", &grant).await?;
    }
    let perm = api::authpb::Permission { perm_type: 2, key: "a".into(), range_end: "b".into() };
    let grant = AuthRoleGrantPermissionRequest { name: "ann".into(), perm: Some(perm) };
    caller.call::<AuthRoleGrantPermissionResponse>("/etcdserverpb.Auth/RoleGrantPermission", &grant).await?;
    caller.call::<AuthEnableResponse>("/etcdserverpb.Auth/AuthEnable", &AuthEnableRequest {}).await?;
    Ok(())
}
