//! What operators see of a witness, and how they force the remaining member.

use std::fs;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use cluster_tests::{Cluster, Member, Plan, Role, eventually};
use harness::test_support::{TestCommand, binary, http, server_binary};
use serde_json::Value;

use super::TIMEOUTS;
use crate::docs::{families, witness_metrics};

const KEY: &str = "/sites/shop-17";
const BILLION: i64 = 1_000_000_000;

/// Returns stdout and stderr, and whether it succeeded.
pub(super) async fn run(program: &str, words: &[&str]) -> Result<(String, String, bool)> {
    let mut command = Command::for_test(binary(program));
    command.env_reset().args(words);
    let output = tokio::task::spawn_blocking(move || command.output()).await??;
    Ok((String::from_utf8(output.stdout)?, String::from_utf8(output.stderr)?, output.status.success()))
}

pub(super) async fn ctl(member: &Member, words: &[&str]) -> Result<(String, String, bool)> {
    run("gravenctl", &[&["--endpoints", &member.endpoint()][..], &TIMEOUTS, words].concat()).await
}

async fn force(member: &Member) -> Result<String> {
    let data_dir = format!("--data-dir={}", member.data_dir().display());
    let (stdout, stderr, is_ok) = run("gravenutl", &["witness", "force", "--timeout=2m", &data_dir]).await?;
    ensure!(is_ok, "{stderr}");
    Ok(stdout)
}

async fn expect_no_force(member: &Member, reason: &str) -> Result<()> {
    let error = force(member).await.err().context("it was forced")?.to_string();
    assert!(error.contains(reason), "{error}");
    Ok(())
}

async fn doctor(member: &Member) -> Result<String> {
    Ok(ctl(member, &["doctor", "-w=json", "--since=0", "--compare-data=false"]).await?.0)
}

/// Waits for `text` in the log, and expects it from every tool, with this code of `doctor` and this sample.
async fn expect_everywhere(member: &Member, text: &str, code: &str, sample: &str) -> Result<()> {
    member.logs(text).await?;
    eventually(text, async || {
        let status = member.ctl(&["witness", "status"]).await?;
        ensure!(status.contains(text), "{status}");
        let (stdout, stderr, is_ok) = ctl(member, &["endpoint", "status", "-w=json"]).await?;
        ensure!(is_ok && stderr.contains(text) && !stdout.contains(text), "{stdout}{stderr}");
        let report = doctor(member).await?;
        ensure!(report.contains(&format!("\"{code}\"")) && report.contains(text), "{report}");
        ensure!(http::get(member.endpoint(), "/metrics")?.body.contains(&format!("\n{sample}\n")));
        Ok(())
    })
    .await
}

async fn add_witness(pair: &Cluster, hub: &Cluster) -> Result<()> {
    let url = format!("{}{KEY}", hub[0].client_url());
    assert_eq!(pair[0].ctl(&["witness", "add", &url]).await?, format!("Witness added: {url}\n"));
    Ok(())
}

/// Kills the follower, writes alone, and kills the leader. Returns the follower, and the last revision of each.
async fn lose_the_member_that_is_alone(pair: &mut Cluster) -> Result<(usize, i64, i64)> {
    let leader = pair.leader().await?;
    pair.put("key", "kept").await?;
    let kept = pair.converged().await?;
    pair[1 - leader].kill()?;
    let lost = pair.put("key", "lost").await?;
    pair[leader].kill()?;
    Ok((1 - leader, kept, lost))
}

/// The member had the revision `kept`. Returns its new one.
pub(super) async fn expect_forced(member: &Member, kept: i64) -> Result<i64> {
    let client = member.client();
    let value = eventually("the member serves", async || Ok(client.get("key").await?)).await?;
    assert_eq!(value.as_deref(), Some("kept"));
    let revision = client.status().await?.header.context("no header")?.revision;
    assert!(revision > kept + BILLION, "{revision} follows {kept}");
    assert_eq!(client.members().await?.len(), 1);
    assert_eq!(member.ctl(&["witness", "status"]).await?, "No witness is set.\n");
    assert!(!member.data_dir().join("member/force").exists());
    Ok(revision)
}

pub(super) async fn expect_old_peer_to_stop(peer: &mut Member) -> Result<()> {
    peer.start()?;
    peer.exited().await?;
    assert!(peer.log().contains("keep it also after gravenutl witness force"));
    assert!(peer.log().contains("keep the data directory") && !peer.log().contains("must be removed"));
    assert!(peer.log().contains("permanently removed") && peer.data_dir().join("member/db").exists());
    Ok(())
}

#[tokio::test]
async fn the_flag_forces_a_member_with_a_witness_in_the_same_way() -> Result<()> {
    let (hub, mut pair) = (Plan::of(1).start().await?, Plan::of(2).start().await?);
    add_witness(&pair, &hub).await?;
    let (left, kept, _) = lose_the_member_that_is_alone(&mut pair).await?;
    pair[left].set_flag("--force-new-cluster=true");
    pair[left].start()?;
    expect_forced(&pair[left], kept).await?;
    pair[left].logs("retired the witness's record").await
}

mod long {
    use super::*;

    #[tokio::test]
    #[ignore = "long: run by .ci/run long"]
    async fn every_tool_reports_one_copy_and_a_changed_or_unreachable_witness() -> Result<()> {
        let (mut hub, mut pair) = (Plan::of(1).start().await?, Plan::of(2).start().await?);
        assert!(doctor(&pair[0]).await?.contains("gravenctl witness add"));
        expect_no_force(&pair[0], "has a leader").await?;
        add_witness(&pair, &hub).await?;
        let leader = pair.leader().await?;
        assert!(!doctor(&pair[0]).await?.contains("even-voters"));
        assert_eq!(ctl(&pair[leader], &["endpoint", "status"]).await?.1, "");
        let mut served = families(&http::get(pair[leader].endpoint(), "/metrics")?.body);
        served.retain(|name| name.starts_with("graven_witness_"));
        assert_eq!(served, witness_metrics(), "left: a member, right: the manual");

        pair[1 - leader].kill()?;
        pair.put("key", "alone").await?;
        let alone = &pair[leader];
        expect_everywhere(alone, "one copy", "one-copy", "graven_witness_alone 1").await?;
        hub[0].ctl(&["del", KEY]).await?;
        expect_everywhere(alone, "witness has been changed", "witness-changed", "graven_witness_changed 1")
            .await?;
        hub[0].kill()?;
        expect_everywhere(
            alone,
            "witness is unreachable",
            "witness-unreachable",
            "graven_witness_reachable 0",
        )
        .await?;
        // Kubernetes and kubeadm take these for ill health.
        assert!(alone.client().status().await?.errors.is_empty());
        Ok(())
    }

    #[tokio::test]
    #[ignore = "long: run by .ci/run long"]
    async fn one_command_forces_a_restarted_member_and_watchers_list_again() -> Result<()> {
        let (hub, mut pair) = (Plan::of(1).start().await?, Plan::of(2).start().await?);
        add_witness(&pair, &hub).await?;
        expect_no_force(&pair[0], "has a leader").await?;
        let (left, kept, lost) = lose_the_member_that_is_alone(&mut pair).await?;
        expect_no_force(&pair[left], "no member runs").await?;

        // A command that was interrupted has left its request.
        fs::write(pair[left].data_dir().join("member/force-request"), "")?;
        pair[left].start()?;
        expect_everywhere(&pair[left], "refuses to lead", "witness-refused", "graven_witness_refused 1")
            .await?;
        assert!(pair[left].log().contains("It has the data up to revision"));
        assert!(doctor(&pair[left]).await?.contains("restore a backup"));
        let output = force(&pair[left]).await?;
        assert!(output.contains("up to revision") && output.contains("record is retired"), "{output}");
        let revision = expect_forced(&pair[left], kept).await?;
        let record: Value = serde_json::from_str(&hub[0].client().get(KEY).await?.context("no record")?)?;
        assert_eq!(record["retired"], true);
        let (_, stderr, is_ok) = ctl(&pair[left], &["watch", "key", &format!("--rev={}", lost + 1)]).await?;
        assert!(!is_ok && stderr.contains("compacted"), "{stderr}");

        expect_old_peer_to_stop(&mut pair[1 - left]).await?;
        pair.join(server_binary(), Role::Learner).await?;
        assert_eq!(pair.put("key", "again").await?, revision + 1);
        pair.converged().await?;
        Ok(())
    }

    #[tokio::test]
    #[ignore = "long: run by .ci/run long"]
    async fn with_passwords_any_user_sees_the_states_and_forcing_needs_no_login() -> Result<()> {
        const ROOT: &str = "--user=root:secret";
        const GUEST: &str = "--user=guest:secret";
        let (hub, mut pair) =
            (Plan::of(1).start().await?, Plan::of(2).flags(&["--bcrypt-cost=4"]).start().await?);
        add_witness(&pair, &hub).await?;
        let (leader, kept) = (pair.leader().await?, pair.put("key", "kept").await?);
        let left = 1 - leader;
        for line in
            ["user add root:secret", "user add guest:secret", "user grant-role root root", "auth enable"]
        {
            pair[left].ctl(&line.split(' ').collect::<Vec<_>>()).await?;
        }
        pair[left].terminate().await?;
        pair[leader].ctl(&[ROOT, "put", "key", "lost"]).await?;
        let notes = ctl(&pair[leader], &[GUEST, "endpoint", "status"]).await?.1;
        assert!(notes.contains("one copy"), "{notes}");
        for (user, sees_url) in [(ROOT, true), (GUEST, false)] {
            let status = pair[leader].ctl(&[user, "witness", "status"]).await?;
            assert!(status.contains("Copies: 1") && status.contains(KEY) == sees_url, "{status}");
        }
        assert!(pair[leader].ctl(&["--user=root:wrong", "witness", "status"]).await.is_err());

        pair[leader].kill()?;
        pair[left].start()?;
        pair[left].logs("refuses to lead").await?;
        eventually("the status is shown although the login times out", async || {
            let status = pair[left].ctl(&[ROOT, "--command-timeout=500ms", "witness", "status"]).await?;
            ensure!(
                status.contains(&format!("later writes. It has the data up to revision {kept}")),
                "{status}"
            );
            Ok(())
        })
        .await?;
        force(&pair[left]).await?;
        assert_eq!(pair[left].ctl(&[ROOT, "get", "key"]).await?, "key\nkept\n");
        assert!(pair[left].ctl(&["get", "key"]).await.is_err(), "authentication is off");
        Ok(())
    }

    #[tokio::test]
    #[ignore = "long: run by .ci/run long"]
    async fn forcing_continues_after_a_crash_raises_the_revision_once_and_needs_no_witness() -> Result<()> {
        let (mut hub, mut pair) = (Plan::of(1).start().await?, Plan::of(2).start().await?);
        add_witness(&pair, &hub).await?;
        let (left, kept, _) = lose_the_member_that_is_alone(&mut pair).await?;
        hub[0].kill()?;
        let data_dir = pair[left].data_dir();
        // First the member has crashed before its write to the log, and then after it.
        let mut first = None;
        for expected in ["NOT retired", "forced"] {
            fs::write(data_dir.join("member/force"), "")?;
            pair[left].start()?;
            let revision = expect_forced(&pair[left], kept).await?;
            assert_eq!(*first.get_or_insert(revision), revision);
            assert!(fs::read_to_string(data_dir.join("member/force-response"))?.contains(expected));
            pair[left].kill()?;
        }
        pair[left].start()?;
        assert_eq!(Some(expect_forced(&pair[left], kept).await?), first);
        expect_old_peer_to_stop(&mut pair[1 - left]).await
    }
}
