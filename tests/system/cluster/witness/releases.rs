//! Pairs that an earlier release has left, each with its record (`tests/compat/formats/*/pairs`).

use std::fs;

use anyhow::Result;
use cluster_tests::{Cluster, Plan};

use super::bucket::{Bucket, Conditions};
use super::wait_for_copies;
use crate::library::releases::{numbers, unpack};

/// Returns the members, which are not started, and the last revision. Their peer URLs are Unix sockets.
fn unpack_pair(name: &str) -> Result<(Cluster, i64)> {
    let (bucket, mut pair) = (Bucket::start(Conditions::Honored)?, Plan::of(2).prepare()?);
    let dir = pair.dir().join("site");
    let expected = unpack(&format!("5a591823/pairs/{name}"), &dir)?;
    bucket.set_contents(fs::read_to_string(dir.join("record"))?);
    for member in pair.iter_mut() {
        fs::rename(dir.join(member.name()), member.data_dir())?;
        for flag in ["listen-peer-urls", "initial-advertise-peer-urls"] {
            member.set_flag(&format!("--{flag}=unix://{}:1", member.name()));
        }
        member.environment = bucket.environment();
        member.working_dir.clone_from(&dir);
    }
    Ok((pair, numbers(&expected, "revision")[0][0]))
}

async fn expect_failover(pair: &mut Cluster, revision: i64) -> Result<()> {
    pair.start().await?;
    assert_eq!(pair.converged().await?, revision);
    let leader = pair.leader().await?;
    wait_for_copies(&pair[leader], 2).await?;
    pair[leader].kill()?;
    pair.put("after", "the failover").await?;
    assert_eq!(pair[1 - leader].client().get("key").await?.as_deref(), Some("last"));
    Ok(())
}

#[tokio::test]
async fn a_pair_that_was_together_fails_over() -> Result<()> {
    let (mut pair, revision) = unpack_pair("together")?;
    expect_failover(&mut pair, revision).await
}

#[tokio::test]
async fn only_the_member_that_was_alone_starts_without_its_peer() -> Result<()> {
    let (mut pair, revision) = unpack_pair("alone")?;
    pair[1].start()?;
    pair[1].logs("refuses to lead").await?;
    pair[1].kill()?;
    pair[0].start()?;
    pair[0].ready().await?;
    expect_failover(&mut pair, revision).await
}
