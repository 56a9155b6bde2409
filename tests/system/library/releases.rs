//! The library opens the data directories of earlier releases (`tests/compat/formats`).

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Result, ensure};
use api::etcdserverpb::{HashKvRequest, RangeRequest};
use cluster_tests::Client;
use graven::{LeaseId, Store};
use harness::test_support::{Server, server_binary};

use super::contents::key_values;
use super::directory::assert_rejected_as_member;

fn formats_dir() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("compat/formats")
}

/// Unpacks `RELEASE/NAME` to `dir`, and returns the lines of its expectations as words.
pub(crate) fn unpack(archive: &str, dir: &Path) -> Result<Vec<Vec<String>>> {
    let path = formats_dir().join(archive);
    let parent = dir.parent().unwrap();
    let compressed = fs::File::open(path.with_extension("tar.zst"))?;
    let mut tar = Command::new("tar").args(["-xf", "-", "-C"]).arg(parent).stdin(Stdio::piped()).spawn()?;
    zstd::stream::copy_decode(compressed, tar.stdin.take().unwrap())?;
    ensure!(tar.wait()?.success());
    fs::rename(parent.join(path.with_extension("graven").file_name().unwrap()), dir)?;
    let expected = fs::read_to_string(path.with_extension("expected"))?;
    Ok(expected.lines().map(|line| line.split(' ').map(str::to_owned).collect()).collect())
}

/// The numbers of each line that begins with `name`.
pub(crate) fn numbers(expected: &[Vec<String>], name: &str) -> Vec<Vec<i64>> {
    let lines = expected.iter().filter(|words| words[0] == name);
    lines.map(|words| words.iter().filter_map(|word| word.parse().ok()).collect()).collect()
}

/// Returns the number of keys.
fn check(store: &Store, expected: &[Vec<String>]) -> Result<i64> {
    assert_eq!(numbers(expected, "revision"), [[store.revision()?]]);
    check_leases(store, expected)
}

/// Returns the number of keys.
fn check_leases(store: &Store, expected: &[Vec<String>]) -> Result<i64> {
    for line in numbers(expected, "lease") {
        let lease = LeaseId::new(line[0]).unwrap();
        assert_eq!(
            (store.keep_alive(lease)?.as_secs().cast_signed(), store.lease_keys(lease)?),
            (line[1], vec!["fix/leased".into()])
        );
    }
    Ok(store.view()?.count(..)?.cast_signed())
}

#[tokio::test]
async fn opens_the_data_of_a_sole_member() -> Result<()> {
    for name in ["young", "stopped", "killed", "killed-small-segments"] {
        open_with_the_library_and_then_the_server(&format!("5a968d9/{name}")).await?;
    }
    Ok(())
}

#[tokio::test]
async fn opens_the_data_of_each_released_library() -> Result<()> {
    let mut releases = Vec::new();
    for entry in fs::read_dir(formats_dir())? {
        let entry = entry?;
        if entry.path().join("library.tar.zst").exists() {
            releases.push(entry.file_name().to_string_lossy().into_owned());
        }
    }
    releases.sort();
    for required in ["7e8ac7ac", "5a591823", "9e0a2d2f", "8e3eabf9", "6ec77374", "9599860d", "2db814353"] {
        ensure!(releases.iter().any(|release| release == required), "{required} is not among {releases:?}");
    }
    for release in releases {
        for name in ["library", "library-killed"] {
            open_with_the_library_and_then_the_server(&format!("{release}/{name}")).await?;
        }
    }
    Ok(())
}

async fn open_with_the_library_and_then_the_server(archive: &str) -> Result<()> {
    println!("{archive}");
    let (mut expected, mut read, mut count) = (Vec::new(), Vec::new(), 0);
    let server = Server::start_prepared(server_binary(), &[], |dir| {
        expected = unpack(archive, dir)?;
        let store = Store::open(dir)?;
        // It must spare the history of an earlier release.
        store.defragment()?;
        count = check(&store, &expected)?;
        for revision in [40, store.revision()?] {
            read.push((revision, key_values(&store.view_at(revision)?)?));
        }
        store.put("by the library", "")?;
        Ok(store.close()?)
    })?;
    // The hashes show that the history is the release's, and the ranges that the library has read it correctly.
    let client = Client::at(server.endpoint().parse()?);
    for line in numbers(&expected, "hash") {
        // 0 is the revision before the library's put.
        let revision = if line[0] == 0 { numbers(&expected, "revision")[0][0] } else { line[0] };
        let response = client.maintenance().hash_kv(HashKvRequest { revision }).await?;
        assert_eq!(i64::from(response.into_inner().hash), line[1], "at revision {revision}");
    }
    let mut type_records = 0;
    for (revision, keys) in read {
        let all = RangeRequest { key: "\0".into(), range_end: "\0".into(), revision, ..Default::default() };
        let mut served = client.kv().range(all).await?.into_inner().kvs;
        // Only a server lists the records of the tables' types.
        type_records = served.extract_if(.., |kv| kv.key.starts_with(b"\0graven.table-types:")).count();
        assert!(served == keys, "at revision {revision}");
    }
    assert_eq!(numbers(&expected, "keys"), [[count + i64::try_from(type_records)?]]);
    assert!(client.get("by the library").await?.is_some());
    Ok(())
}

#[test]
fn opens_the_data_of_a_cluster_member_once_it_is_alone() -> Result<()> {
    for name in ["leader", "joined"] {
        let mut expected = Vec::new();
        let server = Server::start_prepared(server_binary(), &["--force-new-cluster"], |dir| {
            expected = unpack(&format!("cc8e807/{name}"), dir)?;
            ensure!(assert_rejected_as_member(dir).len() > 1);
            Ok(())
        })?;
        server.kill()?;
        let store = Store::open(server.data_dir())?;
        let kept = numbers(&expected, "revision")[0][0];
        ensure!(store.revision()? >= kept && store.view_at(kept).is_ok());
        let count = check_leases(&store, &expected)?;
        assert_eq!(numbers(&expected, "keys"), [[count]]);
    }
    Ok(())
}
