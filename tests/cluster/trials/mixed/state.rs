//! Compares members by `HashKV`, and checks that none has raised an alarm.

use anyhow::{bail, ensure};
use api::etcdserverpb::*;
use cluster_tests::{Client, eventually};
use futures_util::future::try_join_all;

/// Auth must be disabled and all clients idle. Returns the revision at which the hashes were equal.
pub(super) async fn compare(clients: &[Client]) -> anyhow::Result<i64> {
    // Listing alarms goes through the raft log, so each member has then applied all earlier entries.
    let (alarms, revision, hashes) = eventually("members tell their hashes", async || {
        let (mut alarms, mut revision, mut hashes) = (Vec::new(), i64::MAX, Vec::new());
        for client in clients {
            alarms.extend(client.maintenance().alarm(AlarmRequest::default()).await?.into_inner().alarms);
            revision = revision.min(client.status().await?.header.unwrap_or_default().revision);
        }
        for client in clients {
            hashes.push(hash(client, revision).await?);
        }
        Ok((alarms, revision, hashes))
    })
    .await?;
    if !all_equal(&hashes) {
        bail!(
            "VIOLATION: hashes at {revision} are {hashes:?}; {}",
            first_difference(clients, hashes[0].0, revision).await?
        );
    }
    ensure!(alarms.is_empty(), "VIOLATION: members have raised {alarms:?}");
    Ok(revision)
}

fn all_equal<T: PartialEq>(all: &[T]) -> bool {
    all.iter().all(|one| *one == all[0])
}

/// The compact revision and the hash of the history since then.
async fn hash(client: &Client, revision: i64) -> anyhow::Result<(i64, u32)> {
    let response = client.maintenance().hash_kv(HashKvRequest { revision }).await?.into_inner();
    Ok((response.compact_revision, response.hash))
}

async fn first_difference(clients: &[Client], compacted: i64, newest: i64) -> anyhow::Result<String> {
    for revision in compacted.max(1) + 1..=newest {
        if !all_equal(&try_join_all(clients.iter().map(|client| hash(client, revision))).await?) {
            return Ok(format!("they differ from revision {revision} on"));
        }
    }
    Ok("they agree when asked again".to_owned())
}
