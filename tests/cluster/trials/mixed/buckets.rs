//! Compares the members' snapshots, bucket by bucket.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, bail};
use api::etcdserverpb::SnapshotRequest;
use cluster_tests::{Client, eventually};
use futures_util::future::try_join_all;
use state::bolt::{Entry, Reader};

/// A snapshot ends with its SHA-256.
const CHECKSUM_BYTES: usize = 32;

/// The values of a snapshot by bucket and key. A bucket itself has the empty key.
type Records = BTreeMap<(String, Vec<u8>), Vec<u8>>;

/// Waits until all snapshots are equal: leases expire and compactions finish meanwhile.
pub(super) async fn compare(clients: &[Client]) -> anyhow::Result<()> {
    eventually("members have the same buckets", async || {
        let all = try_join_all(clients.iter().map(records)).await?;
        let keys: BTreeSet<_> = all.iter().flat_map(Records::keys).collect();
        for at @ (bucket, key) in keys {
            if all.iter().any(|one| one.get(at) != all[0].get(at)) {
                let values: Vec<_> = all.iter().map(|one| one.get(at).map(|value| shown(value))).collect();
                bail!("VIOLATION: {} in bucket {bucket} is {values:?}", shown(key));
            }
        }
        Ok(())
    })
    .await
}

fn shown(bytes: &[u8]) -> String {
    bytes[..bytes.len().min(200)].escape_ascii().to_string()
}

async fn records(client: &Client) -> anyhow::Result<Records> {
    let mut stream = client.maintenance().snapshot(SnapshotRequest {}).await?.into_inner();
    let mut file = Vec::new();
    while let Some(response) = stream.message().await? {
        file.extend_from_slice(&response.blob);
    }
    file.truncate(file.len().saturating_sub(CHECKSUM_BYTES));
    let reader = Reader::open(file.as_slice())?;
    let (mut records, mut buckets) = (Records::new(), reader.cursor(reader.root())?);
    while let Some(entry) = buckets.next()? {
        let Entry::Bucket { name, .. } = entry else { bail!("a record is outside of any bucket") };
        let mut cursor = reader.cursor(reader.bucket(name)?.context("a listed bucket is missing")?)?;
        let name = String::from_utf8_lossy(name).into_owned();
        records.insert((name.clone(), Vec::new()), Vec::new());
        while let Some(entry) = cursor.next()? {
            let Entry::Record { key, value } = entry else { bail!("{name} has a nested bucket") };
            records.insert((name.clone(), key.to_vec()), comparable(&name, key, value)?);
        }
    }
    Ok(records)
}

/// The part of a value that must be the same on all members.
fn comparable(bucket: &str, key: &[u8], value: &[u8]) -> anyhow::Result<Vec<u8>> {
    Ok(match (bucket, key) {
        // etcd does not store these for entries that change nothing.
        ("meta", b"consistent_index" | b"term") => Vec::new(),
        // The JSON differs between releases of etcd.
        ("meta", b"confState") => {
            let state: serde_json::Value = serde_json::from_slice(value)?;
            format!("{} {}", state["voters"], state["learners"]).into_bytes()
        }
        _ => value.to_vec(),
    })
}
