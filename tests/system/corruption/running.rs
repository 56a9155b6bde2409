//! A bit flips in the database of a running member, in a value that it has just served.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;

use anyhow::{Result, ensure};
use api::etcdserverpb::{HashKvRequest, PutRequest, SnapshotRequest};
use cluster_tests::{Cluster, Plan, eventually};

/// A member whose value `balance=1000...` has become `balance=9000...` in the file.
async fn flipped() -> Result<Cluster> {
    let mut cluster = Plan::of(1).flags(&["--scrub-interval=0"]).start().await?;
    // Large enough that later records start an extent of their own.
    let value = format!("balance=1000{}", ".".repeat(20_000));
    cluster.put("account", &value).await?;
    cluster[0].terminate().await?;
    cluster.start().await?;
    assert_eq!(cluster[0].client().get_local("account").await?, Some(value));
    let path = cluster[0].data_dir().join("member/db");
    let found = fs::read(&path)?.windows(9).position(|bytes| bytes == b"balance=1");
    let at = found.expect("the stop has written the value") + "balance=".len();
    File::options().write(true).open(path)?.write_all_at(b"9", at as u64)?;
    Ok(cluster)
}

async fn ensure_stops(cluster: &Cluster) -> Result<()> {
    assert_eq!(cluster[0].exited().await?.code(), Some(1));
    ensure!(cluster[0].log().contains("member/db is corrupt: value in"), "the log does not name the page");
    Ok(())
}

#[tokio::test]
async fn a_snapshot_fails() -> Result<()> {
    let cluster = flipped().await?;
    if let Ok(parts) = cluster[0].client().maintenance().snapshot(SnapshotRequest {}).await {
        parts.into_inner().message().await.unwrap_err();
    }
    ensure_stops(&cluster).await
}

#[tokio::test]
async fn a_hash_fails() -> Result<()> {
    let cluster = flipped().await?;
    cluster[0].client().maintenance().hash_kv(HashKvRequest::default()).await.unwrap_err();
    ensure_stops(&cluster).await
}

#[tokio::test]
async fn a_put_that_keeps_the_value_fails() -> Result<()> {
    let cluster = flipped().await?;
    let put = PutRequest { key: "account".into(), ignore_value: true, ..PutRequest::default() };
    cluster[0].client().kv().put(put).await.unwrap_err();
    ensure_stops(&cluster).await
}

#[tokio::test]
async fn reads_find_it_without_scrubbing() -> Result<()> {
    let cluster = flipped().await?;
    eventually("a read fails", async || {
        ensure!(cluster[0].client().get_local("account").await.is_err(), "the value is served");
        Ok(())
    })
    .await?;
    ensure_stops(&cluster).await
}
