//! `gravenutl check` on members that their own database does not list: not yet, or no longer.
//!
//! A member has a checkpoint from such a moment only by chance, so it gets a copy of the leader's database. That copy
//! may not match its WAL, but this is a different finding from the one under test.

use std::fs;
use std::process::{Command, Output};

use anyhow::{Result, ensure};
use cluster_tests::{Cluster, Member, Plan, Role};
use test_support::{binary, server_binary};

use super::restore::wait_for_checkpoint;

const DATABASE: &str = "member/db";
const FIRST_PEERS: &str = "member/first-peers";

fn check(member: &Member) -> Result<Output> {
    Ok(Command::new(binary("gravenutl")).arg("check").arg(member.data_dir()).output()?)
}

fn ensure_intact(member: &Member) -> Result<()> {
    let output = check(member)?;
    ensure!(output.status.success(), "{output:?}");
    Ok(())
}

/// Installs this database, and returns whether `check` reports that it belongs to another member.
fn is_foreign_database(member: &Member, database: &[u8]) -> Result<bool> {
    fs::write(member.data_dir().join(DATABASE), database)?;
    let output = check(member)?;
    ensure!(matches!(output.status.code(), Some(0 | 1)), "{output:?}");
    Ok(String::from_utf8(output.stdout)?.contains("it does not know member"))
}

/// Stops the member and returns its database, which contains all committed entries.
async fn database_of(member: &mut Member) -> Result<Vec<u8>> {
    let index = member.client().status().await?.raft_index;
    wait_for_checkpoint(member, index).await?;
    member.terminate().await?;
    Ok(fs::read(member.data_dir().join(DATABASE))?)
}

/// A voter, a stopped learner that has run once, and a database from before the learner was added.
async fn joined() -> Result<(Cluster, Vec<u8>)> {
    let mut cluster = Plan::of(1).flags(&["--snapshot-count=1"]).start().await?;
    let before = database_of(&mut cluster[0]).await?;
    cluster.start().await?;
    let new = cluster.join(server_binary(), Role::Learner).await?;
    cluster[new].terminate().await?;
    Ok((cluster, before))
}

#[tokio::test]
async fn a_joining_member_need_not_be_in_its_database() -> Result<()> {
    let (cluster, before) = joined().await?;
    ensure_intact(&cluster[1])?;
    assert!(!is_foreign_database(&cluster[1], &before)?);
    fs::remove_file(cluster[1].data_dir().join(FIRST_PEERS))?;
    assert!(is_foreign_database(&cluster[1], &before)?);
    Ok(())
}

#[tokio::test]
async fn a_removed_member_still_belongs_to_its_database() -> Result<()> {
    let (mut cluster, before) = joined().await?;
    // From its second start on, a member no longer counts as joining.
    cluster.start().await?;
    cluster.remove(1).await?;
    cluster[1].exited().await?;
    ensure_intact(&cluster[1])?;
    let after = database_of(&mut cluster[0]).await?;
    assert!(!is_foreign_database(&cluster[1], &after)?);
    assert!(is_foreign_database(&cluster[1], &before)?);
    Ok(())
}
