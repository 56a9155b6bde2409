//! What clients can see of a member.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use api::etcdserverpb::*;
use cluster_tests::{Client, eventually};
use prost::Message as _;

use super::History;

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Contents {
    /// The cluster's and the member's.
    ids: (u64, u64),
    /// Only of a single member. In a cluster, the election decides about writes that were not acknowledged.
    newest_revision: Option<i64>,
    /// Their number, and a hash of all their fields.
    keys: (i64, u64),
    /// Members, leases, alarms, users and roles, sorted.
    records: Vec<String>,
}

impl Contents {
    /// The keys are those of `revision`. They are the newest if it is 0, and in a single member.
    pub(super) async fn of(history: &History<'_>, member: usize, revision: i64) -> anyhow::Result<Self> {
        let (client, is_single) = (history.cluster[member].client(), history.current.len() == 1);
        eventually("a member's contents", async || {
            // These requests pass through the log, so the member has applied all earlier entries afterwards.
            let mut records = [alarms(&client).await?, auth(&client).await?, leases(&client).await?].concat();
            let members = client.members().await?.into_iter();
            records.extend(members.map(|one| format!("{:x} {:?} {}", one.id, one.peer_urls, one.is_learner)));
            records.sort();
            let revision = if is_single { 0 } else { revision };
            let all =
                RangeRequest { key: "\0".into(), range_end: "\0".into(), revision, ..Default::default() };
            let range = client.kv().range(all).await?.into_inner();
            let (header, mut hasher) = (range.header.unwrap_or_default(), DefaultHasher::new());
            range.kvs.iter().for_each(|kv| kv.encode_to_vec().hash(&mut hasher));
            Ok(Self {
                ids: (header.cluster_id, header.member_id),
                newest_revision: is_single.then_some(header.revision),
                keys: (range.count, hasher.finish()),
                records,
            })
        })
        .await
    }
}

async fn alarms(client: &Client) -> anyhow::Result<Vec<String>> {
    let alarms = client.maintenance().alarm(AlarmRequest::default()).await?.into_inner().alarms;
    Ok(alarms.iter().map(|alarm| format!("{alarm:?}")).collect())
}

async fn auth(client: &Client) -> anyhow::Result<Vec<String>> {
    let mut auth = client.auth();
    let status = auth.auth_status(AuthStatusRequest {}).await?.into_inner();
    let mut records = vec![format!("auth {} at {}", status.enabled, status.auth_revision)];
    for name in auth.user_list(AuthUserListRequest {}).await?.into_inner().users {
        let roles = auth.user_get(AuthUserGetRequest { name: name.clone() }).await?.into_inner().roles;
        records.push(format!("user {name} {roles:?}"));
    }
    let roles = auth.role_list(AuthRoleListRequest {}).await?.into_inner().roles;
    // Only later versions show the permission that the role root has without a grant.
    for role in roles.into_iter().filter(|role| role != "root") {
        let permissions = auth.role_get(AuthRoleGetRequest { role: role.clone() }).await?.into_inner().perm;
        records.push(format!("role {role} {permissions:?}"));
    }
    Ok(records)
}

async fn leases(client: &Client) -> anyhow::Result<Vec<String>> {
    let mut records = Vec::new();
    for LeaseStatus { id } in client.lease().lease_leases(LeaseLeasesRequest {}).await?.into_inner().leases {
        let request = LeaseTimeToLiveRequest { id, keys: true };
        let mut lease = client.lease().lease_time_to_live(request).await?.into_inner();
        lease.keys.sort();
        records.push(format!("lease {id} {} {:?}", lease.granted_ttl, lease.keys));
    }
    Ok(records)
}
