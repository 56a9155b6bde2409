//! A member that has joined by a snapshot becomes the leader long before the next regular upload.

use anyhow::{Result, ensure};
use cluster_tests::{Cluster, Plan, Role, eventually};
use harness::test_support::{MetricsPage, server_binary};

use super::BackupStore;

async fn wait_for_backup(cluster: &Cluster, member: usize, revision: i64) -> Result<()> {
    eventually("the member writes the backup", async || {
        let page = MetricsPage::get(cluster[member].endpoint())?;
        ensure!(page.value("graven_backup_is_writer").unwrap() > 0.0);
        ensure!(page.value("graven_backup_revision").unwrap() >= revision as f64);
        Ok(())
    })
    .await
}

/// Returns a cluster whose second member is new, and whose last write is not in the backup.
async fn with_new_member(store: &BackupStore, role: Role) -> Result<(Cluster, i64)> {
    let [url, key] = store.flags();
    let mut cluster = Plan::of(1).flags(&[&url, &key, "--backup-max-lag=1h"]).start().await?;
    wait_for_backup(&cluster, 0, 1).await?;
    let revision = cluster.put("key", "value").await?;
    // This releases the log, so that a new member gets a snapshot.
    cluster[0].ctl(&["defrag"]).await?;
    cluster.join(server_binary(), role).await?;
    Ok((cluster, revision))
}

#[tokio::test]
async fn a_planned_move_to_a_new_member_continues_the_history() -> Result<()> {
    let store = BackupStore::new();
    let (cluster, revision) = with_new_member(&store, Role::Voter).await?;
    cluster.move_leader(1).await?;
    wait_for_backup(&cluster, 1, revision).await?;
    assert_eq!(store.ranges(), [(1, revision, false)]);
    Ok(())
}

#[tokio::test]
async fn the_removal_of_the_leader_continues_the_history() -> Result<()> {
    let store = BackupStore::new();
    let (cluster, revision) = with_new_member(&store, Role::Voter).await?;
    cluster.remove(0).await?;
    wait_for_backup(&cluster, 1, revision).await?;
    assert_eq!(store.ranges(), [(1, revision, false)]);
    Ok(())
}

#[tokio::test]
async fn a_promotion_starts_an_upload() -> Result<()> {
    let store = BackupStore::new();
    let (cluster, revision) = with_new_member(&store, Role::Replica).await?;
    assert_eq!(store.ranges(), [(1, 1, false)]);
    cluster.promote(1).await?;
    wait_for_backup(&cluster, 0, revision).await
}

#[tokio::test]
async fn leadership_moves_although_the_store_is_unreachable() -> Result<()> {
    let store = BackupStore::new();
    let (cluster, _) = with_new_member(&store, Role::Voter).await?;
    store.disconnect();
    cluster.move_leader(1).await?;
    assert_eq!(cluster.leader().await?, 1);
    Ok(())
}
