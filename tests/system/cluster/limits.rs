//! Limits and `--auto-compaction-before-quota` on several members. The rules of limits are tested in `server/features/src/limiter`.

use std::process::Command;

use anyhow::{Result, ensure};
use api::etcdserverpb::{DeleteRangeRequest, RangeRequest};
use cluster_tests::{Client, Member, Plan, eventually};
use harness::test_support::{MetricsPage, TestCommand, binary, server_binary, wait_until};
use tokio::task::JoinSet;
use tonic::Code;

use super::restore::restore;
use super::snapshots::etcd;
use crate::ctl::TIMEOUTS;

/// Returns stdout and stderr.
fn ctl(member: &Member, line: &str) -> String {
    let mut command = Command::for_test(binary("gravenctl"));
    command.env_reset().args(["--endpoints", &member.endpoint()]).args(TIMEOUTS).args(line.split(' '));
    let output = command.output().unwrap();
    assert!(output.status.success(), "{line}: {output:?}");
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

async fn is_limited(member: &Member, key: &str) -> bool {
    member.client().put(key, "").await.is_err_and(|status| status.message().contains("limit exceeded"))
}

#[tokio::test]
#[ignore = "needs etcd in GRAVEN_ETCD"]
async fn etcd_keeps_limits_and_has_the_same_data() -> Result<()> {
    let cluster = Plan::mix(&[server_binary(), &etcd()?]).start().await?;
    ctl(&cluster[0], "limit set k --keys 5");
    assert!(ctl(&cluster[0], "limit set k --keys 1").contains("may be etcd"));
    assert!(!is_limited(&cluster[1], "k1").await && !is_limited(&cluster[1], "k2").await);
    cluster.converged().await?;
    assert!(is_limited(&cluster[0], "k3").await);
    assert_eq!(ctl(&cluster[1], "role list"), "graven-limit:prefix=k,keys=1,version=2\n");
    assert_eq!(ctl(&cluster[0], "auth status"), ctl(&cluster[1], "auth status"));
    assert!(ctl(&cluster[0], "limit set t --writes 0 --for 1h").contains("may be etcd"));
    assert!(ctl(&cluster[0], "limit set t --writes 0 --dry-run").contains("are not included: it is etcd"));
    Ok(())
}

async fn overwrite(client: Client, times: usize) -> Result<i64> {
    let mut revision = 0;
    for _ in 0..times {
        revision = client.put("key", &"v".repeat(20_000)).await?;
    }
    Ok(revision)
}

#[tokio::test]
async fn a_write_may_exceed_the_quota_by_what_the_next_compaction_frees() -> Result<()> {
    let flags = ["--quota-backend-bytes=200000", "--auto-compaction-before-quota"];
    let cluster = Plan::of(1).flags(&flags).start().await?;
    let (client, large) = (cluster[0].client(), "v".repeat(120_000));
    // The tombstone of this key is as large as its put.
    client.put(&large, "").await?;
    client.kv().delete_range(DeleteRangeRequest { key: large.clone().into(), ..Default::default() }).await?;
    for _ in 0..5 {
        client.put("key", &large).await?;
    }
    assert_eq!(ctl(&cluster[0], "alarm list"), "");
    assert_eq!(client.put("other", &large).await.unwrap_err().code(), Code::ResourceExhausted);
    Ok(())
}

mod long {
    use super::*;

    #[tokio::test]
    #[ignore = "long: run by .ci/run long"]
    async fn only_live_data_raises_nospace() -> Result<()> {
        let flags = ["--quota-backend-bytes=2000000", "--auto-compaction-before-quota"];
        let cluster = Plan::of(3).flags(&flags).start().await?;
        let client = cluster[cluster.leader().await?].client();
        let metric = |name| MetricsPage::get(cluster[0].endpoint()).unwrap().value(name).unwrap();

        // 90 % of the quota: a tenth of it is compacted, although no write waits.
        overwrite(client.clone(), 90).await?;
        wait_until("a compaction", || metric("etcd_debugging_mvcc_compact_revision") > 0.0);
        client.kv().range(RangeRequest { key: "key".into(), revision: 30, ..Default::default() }).await?;

        let writers: JoinSet<_> = (0..6).map(|writer| overwrite(cluster[writer % 3].client(), 50)).collect();
        writers.join_all().await.into_iter().try_for_each(|result| result.map(drop))?;
        assert_eq!(ctl(&cluster[0], "alarm list"), "");

        for key in 0..110 {
            if let Err(status) = client.put(&format!("live/{key}"), &"v".repeat(20_000)).await {
                assert!(key >= 97 && status.code() == Code::ResourceExhausted, "{key}: {status}");
                break;
            }
        }
        assert!(ctl(&cluster[0], "alarm list").contains("NOSPACE"));
        // The alarm does not keep an operator from setting a limit.
        ctl(&cluster[0], "limit set live/ --keys 10");
        Ok(())
    }

    #[tokio::test]
    #[ignore = "long: run by .ci/run long"]
    async fn limits_hold_for_the_cluster_and_survive_a_restart_and_a_restore() -> Result<()> {
        let mut cluster = Plan::of(3).start().await?;
        let (leader, follower) = (cluster.leader().await?, cluster.follower().await?);
        ctl(&cluster[follower], "limit set closed --writes 0");
        ctl(&cluster[follower], "limit set k --write-bytes 1kB");
        for member in cluster.iter() {
            wait_until("the member has the limit", || ctl(member, "limit list").contains("1.0 kB/s"));
        }
        cluster[leader].client().put("k", &"v".repeat(1_000_000)).await?;
        for member in cluster.iter() {
            eventually("the member has counted the leader's put", async || {
                ensure!(is_limited(member, "k").await);
                Ok(())
            })
            .await?;
        }
        cluster.converged().await?;

        cluster[follower].kill()?;
        cluster[follower].start()?;
        cluster[follower].ready().await?;
        assert!(is_limited(&cluster[follower], "closed").await);

        let file = cluster.dir().join("snapshot");
        ctl(&cluster[leader], &format!("snapshot save {}", file.display()));
        restore(&mut cluster, &[&*binary("gravenutl"); 3], &file, &[]).await?;
        assert!(is_limited(&cluster[0], "closed").await);
        Ok(())
    }

    #[tokio::test]
    #[ignore = "long: run by .ci/run long"]
    async fn a_limit_expires_on_every_member_without_an_entry_and_a_dry_run_asks_them_all() -> Result<()> {
        let mut cluster = Plan::of(3).start().await?;
        let (leader, follower) = (cluster.leader().await?, cluster.follower().await?);
        cluster[leader].client().put("k/1", "").await?;
        assert!(ctl(&cluster[follower], "limit set k --writes 0 --dry-run").contains("k/"));

        assert!(!ctl(&cluster[leader], "limit set long --writes 0 --for 10h").contains("may be etcd"));
        ctl(&cluster[leader], "limit set short --writes 0 --for 1s");
        let stored = [ctl(&cluster[leader], "role list"), ctl(&cluster[leader], "auth status")];
        cluster.move_leader(follower).await?;
        cluster[leader].kill()?;
        cluster[leader].start()?;
        cluster[leader].ready().await?;
        for member in cluster.iter() {
            assert_eq!([ctl(member, "role list"), ctl(member, "auth status")], stored);
            eventually("only the short limit has expired", async || {
                ensure!(is_limited(member, "long").await && !is_limited(member, "short").await);
                Ok(())
            })
            .await?;
        }
        assert_eq!(ctl(&cluster[leader], "role list"), stored[0]);
        Ok(())
    }
}
