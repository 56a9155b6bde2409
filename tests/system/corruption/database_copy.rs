//! A cluster without a quorum cannot save a snapshot, so manuals restore it from a member's database file, or a copy.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};
use api::etcdserverpb::HashKvRequest;
use cluster_tests::{Cluster, Member, Plan, eventually};
use harness::test_support::{TestCommand, binary, memory_dir};
use tests::dir_contents;

/// Puts some keys, and returns the line that `gravenutl hashkv` prints for a database with all of them.
async fn put_keys(cluster: &Cluster) -> Result<String> {
    for key in 0..20 {
        cluster.put(&format!("key{key}"), "value").await?;
    }
    cluster.converged().await?;
    let hash = cluster[0].client().maintenance().hash_kv(HashKvRequest::default()).await?.into_inner();
    Ok(format!("{}, {}, {}", hash.hash, hash.hash_revision, hash.compact_revision))
}

fn utl(dir: &Path, args: &[&str]) -> Result<String> {
    let output = Command::for_test(binary("gravenutl")).args(args).current_dir(dir).output()?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?.trim().to_owned())
}

/// Restores a database and hashes the result.
fn hash_of_restored(database: &Path, flags: &[&str]) -> Result<String> {
    let dir = memory_dir();
    let restore = ["snapshot", "restore", "--skip-hash-check", "--bump-revision=0", "--data-dir=restored"];
    let restored = utl(dir.path(), &[&restore[..], &[database.to_str().unwrap()], flags].concat());
    assert_eq!(restored.is_ok(), dir.path().join("restored").exists(), "{restored:?}");
    restored.and_then(|_| utl(dir.path(), &["hashkv", "restored/member/db"]))
}

fn hash_of(database: &Path, flags: &[&str]) -> Result<String> {
    utl(Path::new("/"), &[&["hashkv", database.to_str().unwrap()], flags].concat())
}

/// Restores a copy of the first member's database, and hashes the result.
fn hash_of_copy(cluster: &Cluster) -> Result<String> {
    let dir = memory_dir();
    fs::copy(cluster[0].data_dir().join("member/db"), dir.path().join("copy"))?;
    hash_of_restored(&dir.path().join("copy"), &[])
}

/// Kills members whose databases lack the last puts. Also returns the hashes with and without those.
async fn killed(members: usize) -> Result<(Cluster, String, String)> {
    let mut cluster = Plan::of(members).start().await?;
    let checkpointed = put_keys(&cluster).await?;
    cluster[0].terminate().await?;
    cluster[0].start()?;
    cluster[0].ready().await?;
    let all = put_keys(&cluster).await?;
    cluster.iter_mut().try_for_each(Member::kill)?;
    Ok((cluster, all, checkpointed))
}

#[tokio::test]
async fn the_database_of_a_killed_member_is_read_with_its_log() -> Result<()> {
    for members in [1, 3] {
        let (cluster, expected, _) = killed(members).await?;
        let (member, renamed) = (cluster[0].data_dir().join("member"), cluster.dir().join("member.saved"));
        let before = dir_contents(&member);
        assert_eq!(hash_of(&member.join("db"), &[])?, expected);
        assert_eq!(hash_of_restored(&member.join("db"), &[])?, expected);
        assert!(dir_contents(&member) == before);

        fs::rename(member, &renamed)?;
        assert_eq!(hash_of_restored(&renamed.join("db"), &[])?, expected);
    }
    Ok(())
}

#[tokio::test]
async fn a_killed_member_without_its_log_is_read_only_on_request() -> Result<()> {
    let (cluster, all, checkpointed) = killed(1).await?;
    let (log, moved) = (cluster[0].data_dir().join("member/wal"), cluster.dir().join("moved"));
    let database = cluster[0].data_dir().join("member/db");
    let expect_refusals = || {
        for result in [hash_of(&database, &[]), hash_of_restored(&database, &[])] {
            let error = result.unwrap_err().to_string();
            assert!(
                error.contains("may lack its member's last writes") && error.contains("--skip-log"),
                "{error}"
            );
        }
    };
    fs::rename(&log, &moved)?;
    expect_refusals();
    fs::create_dir(&log)?;
    expect_refusals();
    assert_eq!(hash_of(&database, &["--wal-dir", moved.to_str().unwrap()])?, all);
    assert_eq!(hash_of_restored(&database, &["--source-wal-dir", moved.to_str().unwrap()])?, all);

    fs::rename(&moved, &log)?;
    for segment in base::files::log_files(&log) {
        fs::write(segment, "corrupt")?;
    }
    expect_refusals();
    // An idle member writes a checkpoint by itself.
    assert!([checkpointed, all].contains(&hash_of_restored(&database, &["--skip-log"])?));
    Ok(())
}

#[tokio::test]
async fn a_member_that_has_stopped_in_order_needs_no_log() -> Result<()> {
    let mut cluster = Plan::of(1).start().await?;
    let expected = put_keys(&cluster).await?;
    cluster[0].terminate().await?;
    fs::remove_dir_all(cluster[0].data_dir().join("member/wal"))?;
    assert_eq!(hash_of_restored(&cluster[0].data_dir().join("member/db"), &[])?, expected);
    Ok(())
}

#[tokio::test]
async fn the_library_ends_an_orderly_stop() -> Result<()> {
    let mut cluster = Plan::of(1).start().await?;
    cluster[0].terminate().await?;
    let record = cluster[0].data_dir().join("member/stopped");
    assert!(record.exists());
    let _store = graven::Store::open(cluster[0].data_dir())?;
    assert!(!record.exists());
    Ok(())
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
