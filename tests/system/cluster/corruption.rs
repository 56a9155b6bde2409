//! The corruption checks find a member that has a different value at the same revision.

use std::process::Command;

use anyhow::{Result, ensure};
use api::etcdserverpb::{AlarmRequest, AlarmType, CompactionRequest, SnapshotRequest};
use cluster_tests::{Cluster, Plan};
use harness::test_support::{TestCommand, binary, until};

use super::bootstrap::expect_start_failure;
use super::retry::{expect_error, final_outcome};

const DIVERGED: usize = 2;
const INCONSISTENT: &str = "found data inconsistency with peers";

async fn snapshot_with(value: &str) -> Result<Vec<u8>> {
    let source = Plan::of(1).start().await?;
    source[0].client().put("key", value).await?;
    let mut parts = source[0].client().maintenance().snapshot(SnapshotRequest {}).await?.into_inner();
    let mut file = Vec::new();
    while let Some(part) = parts.message().await? {
        file.extend(part.blob);
    }
    source.close();
    Ok(file)
}

/// Three members, one of which is restored from a different snapshot. Only the other two are started.
async fn diverged(flags: &[&str]) -> Result<Cluster> {
    let mut cluster = Plan::of(3).flags(flags).prepare()?;
    let (right, wrong) = tokio::try_join!(snapshot_with("right"), snapshot_with("wrong"))?;
    let file = cluster.dir().join("snapshot");
    for (n, member) in cluster.iter().enumerate() {
        std::fs::write(&file, if n == DIVERGED { &wrong } else { &right })?;
        let restored = Command::for_test(binary("gravenutl"))
            .args(["snapshot", "restore", "--bump-revision=0"])
            .arg(&file)
            .arg("--data-dir")
            .arg(member.data_dir())
            .args(["--name", &member.name(), "--initial-advertise-peer-urls", &member.peer_url()])
            .args(["--initial-cluster", &cluster.initial_cluster(0..3)])
            .output()?;
        ensure!(restored.status.success(), "{restored:?}");
    }
    (0..DIVERGED).try_for_each(|n| cluster[n].start())?;
    tokio::try_join!(cluster[0].ready(), cluster[1].ready())?;
    Ok(cluster)
}

async fn members_with_corrupt_alarm(cluster: &Cluster) -> Result<Vec<u64>> {
    let request = AlarmRequest { alarm: AlarmType::Corrupt as i32, ..AlarmRequest::default() };
    let found = final_outcome(async || cluster[0].client().maintenance().alarm(request).await).await??;
    Ok(found.into_inner().alarms.iter().map(|alarm| alarm.member_id).collect())
}

#[tokio::test]
async fn the_initial_check_stops_a_diverged_member() -> Result<()> {
    let mut cluster = diverged(&["--feature-gates=InitialCorruptCheck=true"]).await?;
    expect_start_failure(&mut cluster[DIVERGED], &[], INCONSISTENT).await?;
    let members = final_outcome(async || cluster[0].client().members().await).await??;
    assert_eq!(
        members.iter().filter(|member| member.client_urls.is_empty()).count(),
        1,
        "the diverged member published its client URLs"
    );

    // After a compaction that it has missed, the member must catch up before its hash is comparable.
    let request = CompactionRequest { revision: cluster.put("other", "value").await?, physical: true };
    _ = final_outcome(async || cluster[0].client().kv().compact(request).await).await?;
    cluster.put("after", "the compaction").await?;
    cluster.converged().await?;
    expect_start_failure(&mut cluster[DIVERGED], &[], INCONSISTENT).await?;

    // A member that agrees with the majority starts even while the diverged member runs.
    cluster[DIVERGED].unset_flag("--feature-gates");
    cluster.start().await?;
    cluster[0].kill()?;
    cluster.start().await?;
    cluster[0].logs("found different hash values from remote peer").await
}

mod long {
    use super::*;

    /// Scenarios show that each of the two checks raises the alarm without the other.
    #[tokio::test]
    #[ignore = "long: run by .ci/run long"]
    async fn flags_enable_the_checks_of_a_running_cluster_and_they_raise_an_alarm() -> Result<()> {
        let flags = [
            "--corrupt-check-time=200ms",
            "--feature-gates=CompactHashCheck=true",
            "--compact-hash-check-time=200ms",
        ];
        let mut cluster = diverged(&flags).await?;
        let request = CompactionRequest { revision: cluster.put("other", "value").await?, physical: true };
        _ = final_outcome(async || cluster[0].client().kv().compact(request).await).await?;
        for line in
            ["failed hash kv request", "finished peer corruption check", "finished compaction hash check"]
        {
            until(line, async || Ok(cluster.iter().any(|member| member.log().contains(line)))).await?;
        }
        assert!(members_with_corrupt_alarm(&cluster).await?.is_empty());
        cluster.start().await?;
        let diverged_id = cluster[DIVERGED].id().await?;
        until("the alarm is raised", async || {
            // The periodic check assumes that the leader is correct.
            if cluster.leader().await? == DIVERGED {
                cluster.move_leader(0).await?;
            }
            Ok(members_with_corrupt_alarm(&cluster).await?.contains(&diverged_id))
        })
        .await?;
        expect_error("corrupt cluster", async || cluster[0].client().put("key", "value").await).await
    }
}
