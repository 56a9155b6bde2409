//! Changes of the witness and of the members beside it: what is refused, and what the data directories say.

use std::fs;

use anyhow::{Context, Result, ensure};
use cluster_tests::{Cluster, Member, Plan, Role, eventually};
use harness::test_support::server_binary;

use super::{KEY, expect_refusal, status, wait_for_copies};

/// Returns the hub, two members without a witness, and the URL for one.
async fn start(plan: Plan) -> Result<(Cluster, Cluster, String)> {
    let (hub, pair) = (Plan::of(1).start().await?, plan.start().await?);
    let url = format!("{}{KEY}", hub[0].client_url());
    Ok((hub, pair, url))
}

async fn expect_error(member: &Member, words: &[&str], text: &str) -> Result<()> {
    let reason =
        member.ctl(words).await.err().with_context(|| format!("{words:?} has succeeded"))?.to_string();
    assert!(reason.contains(text), "{words:?}: {reason}");
    Ok(())
}

fn format_of(member: &Member) -> Result<char> {
    let marker = fs::read_to_string(member.data_dir().join("member/GRAVEN"))?;
    marker.trim().chars().last().context("the marker is empty")
}

async fn wait_for_two_copies_marker(member: &Member, exists: bool) -> Result<()> {
    eventually("the marker for self-repair is current", async || {
        ensure!(member.data_dir().join("member/two-copies").exists() == exists);
        Ok(())
    })
    .await
}

#[tokio::test]
async fn a_member_that_is_not_alone_repairs_itself_from_its_peer() -> Result<()> {
    let (_hub, mut pair, url) = start(Plan::of(2)).await?;
    pair[0].ctl(&["witness", "add", &url]).await?;
    let leader = pair.leader().await?;
    let follower = 1 - leader;
    wait_for_two_copies_marker(&pair[leader], true).await?;
    wait_for_two_copies_marker(&pair[follower], true).await?;
    // A stop writes a checkpoint, whose meta pages are then overwritten.
    pair[follower].terminate().await?;
    pair[leader].client().put("key", "written alone").await?;
    assert!(!pair[leader].data_dir().join("member/two-copies").exists());
    let database = pair[follower].data_dir().join("member/db");
    let mut bytes = fs::read(&database)?;
    bytes[..8192].fill(0xa5);
    fs::write(database, bytes)?;

    pair.start().await?;
    pair[follower].logs("put the damaged files aside").await?;
    wait_for_copies(&pair[leader], 2).await?;
    assert_eq!(pair[follower].client().get("key").await?.as_deref(), Some("written alone"));
    wait_for_two_copies_marker(&pair[leader], true).await
}

mod timed {
    use std::time::Duration;

    use super::super::bucket::{self, Bucket, Conditions};
    use super::*;

    #[tokio::test]
    #[ignore = "timed: run by .ci/run timed"]
    async fn the_check_of_a_slow_store_may_outlast_the_request_timeout() -> Result<()> {
        let bucket = Bucket::with_delay(Conditions::Honored, Duration::from_millis(900))?;
        let mut pair = Plan::of(2).real_timers().prepare()?;
        pair.iter_mut().for_each(|member| member.environment = bucket.environment());
        pair.start().await?;
        pair[0].ctl(&["witness", "add", bucket::URL]).await.map(drop)
    }

    #[tokio::test]
    #[ignore = "timed: run by .ci/run timed"]
    async fn a_hung_store_does_not_delay_the_formats_after_a_removal() -> Result<()> {
        let (mut hub, pair, url) = start(Plan::of(2).real_timers()).await?;
        pair[0].ctl(&["witness", "add", &url]).await?;
        hub[0].pause()?;
        // The next read then begins, and takes longer than the command.
        pair[0].logs("witness is unreachable").await?;
        pair[0].ctl(&["witness", "remove"]).await?;
        assert_eq!([format_of(&pair[0])?, format_of(&pair[1])?], ['6', '6']);
        Ok(())
    }

    #[tokio::test]
    #[ignore = "timed: run by .ci/run timed"]
    async fn a_restarted_member_that_gets_no_vote_serves_only_its_status() -> Result<()> {
        let (_hub, mut pair, url) = start(Plan::of(2).real_timers()).await?;
        pair[0].ctl(&["witness", "add", &url]).await?;
        pair[1].kill()?;
        pair.put("key", "written alone").await?;
        pair[0].kill()?;

        pair[1].start()?;
        let status = status(&pair[1]).await?;
        assert_eq!(
            [&status["members"][0]["state"], &status["members"][1]["state"]],
            ["refused", "no response"]
        );
        let read = pair[1].client().get_local("key").await.unwrap_err();
        assert_eq!(read.code(), tonic::Code::Unavailable);
        expect_error(&pair[1], &["witness", "remove"], "no leader").await?;

        pair[0].start()?;
        eventually("it serves again", async || {
            ensure!(pair[1].client().get("key").await?.as_deref() == Some("written alone"));
            Ok(())
        })
        .await
    }

    #[tokio::test]
    #[ignore = "timed: run by .ci/run timed"]
    async fn no_member_is_removed_while_the_other_cannot_use_the_witness() -> Result<()> {
        let (mut hub, pair, url) = start(Plan::of(2).real_timers()).await?;
        pair[0].ctl(&["witness", "add", &url]).await?;
        hub[0].kill()?;
        let id = format!("{:x}", pair[1].id().await?);
        for member in pair.iter() {
            // For five seconds after a connection, etcd's own check refuses too.
            eventually("the witness is the reason", async || {
                let reason = member.ctl(&["member", "remove", &id]).await.expect_err("it was removed");
                ensure!(reason.to_string().contains("could not carry on alone"), "{reason}");
                Ok(())
            })
            .await?;
        }
        pair.put("key", "value").await.map(drop)
    }
}

mod long {
    use super::*;

    #[tokio::test]
    #[ignore = "long: run by .ci/run long"]
    async fn a_refused_change_leaves_the_cluster_and_the_record_as_they_were() -> Result<()> {
        let (mut hub, mut pair, url) = start(Plan::of(2).flags(&["--strict-reconfig-check=false"])).await?;
        expect_refusal(&hub[0], &url, &["two voting members"]).await?;
        expect_refusal(&pair[0], "ftp://host/key", &[]).await?;
        hub.put(KEY, "somebody's data").await?;
        expect_refusal(&pair[0], &url, &["m0", "not a valid record"]).await?;
        assert_eq!(hub[0].client().get(KEY).await?.as_deref(), Some("somebody's data"));
        assert_eq!([format_of(&pair[0])?, format_of(&pair[1])?], ['6', '6']);

        let url = format!("{url}-b");
        pair[0].ctl(&["witness", "add", &url]).await?;
        assert_eq!([format_of(&pair[0])?, format_of(&pair[1])?], ['7', '7']);
        expect_error(&pair[1], &["witness", "add", &url], "has a witness already").await?;
        expect_error(&pair[1], &["member", "remove", "ffffffffffff0001"], "member not found").await?;

        let leader = pair.leader().await?;
        pair[1 - leader].kill()?;
        pair[leader].client().put("key", "written alone").await?;
        expect_error(&pair[leader], &["witness", "remove"], "the cluster would stop").await?;
        let own_id = format!("{:x}", pair[leader].id().await?);
        expect_error(&pair[leader], &["member", "remove", &own_id], "the member to remove runs alone")
            .await?;
        pair.start().await?;
        wait_for_copies(&pair[leader], 2).await?;

        hub[0].kill()?;
        pair[leader].ctl(&["witness", "remove"]).await?;
        assert_eq!([format_of(&pair[0])?, format_of(&pair[1])?], ['6', '6']);
        pair[1 - leader].client().put("key", "without a witness").await?;
        expect_refusal(&pair[0], &url, &["m0", "unreachable"]).await
    }

    #[tokio::test]
    #[ignore = "long: run by .ci/run long"]
    async fn a_lost_member_is_replaced_while_the_other_runs_alone() -> Result<()> {
        let (_hub, mut cluster, url) = start(Plan::of(2).flags(&["--snapshot-catchup-entries=1"])).await?;
        cluster[0].ctl(&["witness", "add", &url]).await?;
        let leader = cluster.leader().await?;
        cluster[1 - leader].kill()?;
        cluster.remove(1 - leader).await?;
        cluster[leader].client().put("key", "written alone").await?;
        // It releases the log, so that the new member gets the witness in a snapshot.
        cluster[leader].ctl(&["defrag"]).await?;
        let new = cluster.join(server_binary(), Role::Learner).await?;
        cluster.promote(new).await?;
        wait_for_copies(&cluster[leader], 2).await?;
        assert_eq!(status(&cluster[new]).await?["url"], url);

        cluster[leader].kill()?;
        cluster[new].client().put("other", "value").await?;
        assert_eq!(cluster[new].client().get("key").await?.as_deref(), Some("written alone"));
        assert_eq!(format_of(&cluster[new])?, '7');
        Ok(())
    }
}
