//! A cluster without a quorum cannot save a snapshot, so manuals restore it from a copy of a member's database file.

use std::fs;
use std::process::Command;

use anyhow::{Result, ensure};
use api::etcdserverpb::HashKvRequest;
use cluster_tests::{Cluster, Plan, eventually};
use harness::test_support::{TestCommand, binary, memory_dir};

/// Puts some keys, and returns the line that `gravenutl hashkv` prints for a database with all of them.
async fn put_keys(cluster: &Cluster) -> Result<String> {
    for key in 0..20 {
        cluster.put(&format!("key{key}"), "value").await?;
    }
    cluster.converged().await?;
    let hash = cluster[0].client().maintenance().hash_kv(HashKvRequest::default()).await?.into_inner();
    Ok(format!("{}, {}, {}", hash.hash, hash.hash_revision, hash.compact_revision))
}

/// Restores a copy of the first member's database, and hashes the result.
fn hash_of_copy(cluster: &Cluster) -> Result<String> {
    let dir = memory_dir();
    fs::copy(cluster[0].data_dir().join("member/db"), dir.path().join("copy"))?;
    let run = |args: &[&str]| {
        let output = Command::for_test(binary("gravenutl")).args(args).current_dir(&dir).output()?;
        ensure!(output.status.success(), "{output:?}");
        Ok(String::from_utf8(output.stdout)?.trim().to_owned())
    };
    run(&[
        "snapshot",
        "restore",
        "copy",
        "--skip-hash-check",
        "--bump-revision=0",
        "--data-dir",
        "restored",
    ])?;
    run(&["hashkv", "restored/member/db"])
}

#[tokio::test]
async fn the_database_is_complete_after_an_orderly_stop() -> Result<()> {
    let mut cluster = Plan::of(1).start().await?;
    let expected = put_keys(&cluster).await?;
    cluster[0].terminate().await?;
    assert_eq!(hash_of_copy(&cluster)?, expected);
    Ok(())
}

mod long {
    use super::*;

    #[tokio::test]
    #[ignore = "long: run by .ci/run long"]
    async fn the_database_becomes_complete_on_a_member_that_has_lost_its_quorum() -> Result<()> {
        let mut cluster = Plan::of(2).start().await?;
        let expected = put_keys(&cluster).await?;
        cluster[1].kill()?;
        eventually("a copy has all keys", async || {
            let found = hash_of_copy(&cluster)?;
            ensure!(found == expected, "{found} instead of {expected}");
            Ok(())
        })
        .await
    }
}
