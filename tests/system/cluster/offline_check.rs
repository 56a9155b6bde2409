//! `gravenutl check` on members that their own database does not list: not yet, or no longer.
//!
//! A member has a checkpoint from such a moment only by chance, so it gets a copy of the leader's database. That copy
//! may not match its WAL, but this is a different finding from the one under test.

use std::fs;
use std::process::{Command, Output};

use anyhow::{Result, ensure};
use cluster_tests::{Member, Plan, Role};
use harness::test_support::{TestCommand, binary, server_binary};

use super::restore::wait_for_checkpoint;

const DATABASE: &str = "member/db";
const FIRST_PEERS: &str = "member/first-peers";

fn check(member: &Member) -> Result<Output> {
    Ok(Command::for_test(binary("gravenutl")).arg("check").arg(member.data_dir()).output()?)
}

fn ensure_intact(member: &Member) -> Result<()> {
    let output = check(member)?;
    ensure!(output.status.success(), "{output:?}");
    Ok(())
}

/// Whether `check` reports that this database belongs to another member. The member keeps its own database.
fn is_foreign_database(member: &Member, database: &[u8]) -> Result<bool> {
    let path = member.data_dir().join(DATABASE);
    let own = fs::read(&path)?;
    fs::write(&path, database)?;
    let output = check(member)?;
    fs::write(&path, own)?;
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

#[tokio::test]
async fn a_database_must_know_its_member_as_current_or_removed_unless_it_is_joining() -> Result<()> {
    let mut cluster = Plan::of(1).flags(&["--snapshot-count=1"]).start().await?;
    let before = database_of(&mut cluster[0]).await?;
    cluster.start().await?;
    let new = cluster.join(server_binary(), Role::Learner).await?;
    cluster[new].terminate().await?;
    ensure_intact(&cluster[new])?;
    assert!(!is_foreign_database(&cluster[new], &before)?);

    // This file marks a member as joining, until its second start.
    let (first_peers, moved) = (cluster[new].data_dir().join(FIRST_PEERS), cluster.dir().join("moved"));
    fs::rename(&first_peers, &moved)?;
    assert!(is_foreign_database(&cluster[new], &before)?);
    fs::rename(&moved, &first_peers)?;

    cluster.start().await?;
    cluster.remove(new).await?;
    cluster[new].exited().await?;
    ensure_intact(&cluster[new])?;
    let after = database_of(&mut cluster[0]).await?;
    assert!(!is_foreign_database(&cluster[new], &after)?);
    assert!(is_foreign_database(&cluster[new], &before)?);
    Ok(())
}
