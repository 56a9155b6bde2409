//! Compares members by `HashKV` and by the state that it does not cover.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, bail, ensure};
use api::authpb::Permission;
use api::etcdserverpb::*;
use cluster_tests::{Client, Cluster, Member, eventually};
use futures_util::future::try_join_all;

use super::users::NAMES;

#[derive(Debug, PartialEq)]
struct State {
    leases: BTreeSet<i64>,
    auth_revision: u64,
    users: Vec<Vec<String>>,
    roles: BTreeMap<String, Vec<Permission>>,
}

/// Auth must be disabled and all clients idle. Returns the revision at which the hashes were equal.
pub(super) async fn compare(cluster: &Cluster) -> anyhow::Result<i64> {
    ensure!(cluster.iter().all(Member::is_running), "a member has ended");
    let clients: Vec<_> = cluster.iter().map(Member::client).collect();
    // Listing alarms goes through the raft log, so each member has then applied all earlier entries.
    let (alarms, revision, hashes) = eventually("members tell their hashes", async || {
        let (mut alarms, mut revision, mut hashes) = (Vec::new(), i64::MAX, Vec::new());
        for client in &clients {
            alarms.extend(client.maintenance().alarm(AlarmRequest::default()).await?.into_inner().alarms);
            revision = revision.min(client.status().await?.header.unwrap_or_default().revision);
        }
        for client in &clients {
            hashes.push(hash(client, revision).await?);
        }
        Ok((alarms, revision, hashes))
    })
    .await?;
    if !all_equal(&hashes) {
        bail!(
            "VIOLATION: hashes at {revision} are {hashes:?}; {}",
            first_difference(&clients, hashes[0].0, revision).await?
        );
    }
    ensure!(alarms.is_empty(), "VIOLATION: members have raised {alarms:?}");
    // Leases keep expiring meanwhile.
    eventually("members have the same leases, users and roles", async || {
        let states = try_join_all(clients.iter().map(state)).await?;
        all_equal(&states).then_some(revision).with_context(|| format!("VIOLATION: they have {states:?}"))
    })
    .await
}

fn all_equal<T: PartialEq>(all: &[T]) -> bool {
    all.iter().all(|one| *one == all[0])
}

/// The compact revision and the hash of the history since then.
async fn hash(client: &Client, revision: i64) -> anyhow::Result<(i64, u32)> {
    let response = client.maintenance().hash_kv(HashKvRequest { revision }).await?.into_inner();
    Ok((response.compact_revision, response.hash))
}

async fn state(client: &Client) -> anyhow::Result<State> {
    let mut auth = client.auth();
    let (mut users, mut roles) = (Vec::new(), BTreeMap::new());
    for name in NAMES {
        users.push(auth.user_get(AuthUserGetRequest { name: name.into() }).await?.into_inner().roles);
    }
    for role in auth.role_list(AuthRoleListRequest {}).await?.into_inner().roles {
        roles.insert(role.clone(), auth.role_get(AuthRoleGetRequest { role }).await?.into_inner().perm);
    }
    // Root has all permissions, but only some versions list them.
    roles.remove(NAMES[0]);
    let auth_revision = auth.auth_status(AuthStatusRequest {}).await?.into_inner().auth_revision;
    let leases = client.lease().lease_leases(LeaseLeasesRequest {}).await?.into_inner().leases;
    Ok(State { leases: leases.iter().map(|lease| lease.id).collect(), auth_revision, users, roles })
}

async fn first_difference(clients: &[Client], compacted: i64, newest: i64) -> anyhow::Result<String> {
    for revision in compacted.max(1) + 1..=newest {
        if !all_equal(&try_join_all(clients.iter().map(|client| hash(client, revision))).await?) {
            return Ok(format!("they differ from revision {revision} on"));
        }
    }
    Ok("they agree when asked again".to_owned())
}
