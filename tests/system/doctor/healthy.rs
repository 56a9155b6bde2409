//! A healthy cluster under load has no findings. Also the output's form.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use api::etcdserverpb::watch_request::RequestUnion;
use api::etcdserverpb::{AlarmRequest, CompactionRequest, RangeRequest, WatchCreateRequest, WatchRequest};
use cluster_tests::{Cluster, Plan, eventually};
use tonic::codegen::tokio_stream::{self, StreamExt};

use super::{doctor, repeat};

/// On each member: writers, readers, a list now and then, and a watcher. One client compacts, as Kubernetes does.
fn start_load(cluster: &Cluster, writers: u64, pause: u64) {
    for client in cluster.iter().map(|member| member.client()) {
        for writer in 0..writers {
            let key = move |round: u64| format!("/app/{writer}/{}", round % 100);
            repeat(&client, pause, move |client, round| async move {
                client.put(&key(round), &"x".repeat(500)).await
            });
            repeat(&client, pause, move |client, round| async move { client.get(&key(round)).await });
        }
        repeat(&client, 2000, async |client, _| {
            client
                .kv()
                .range(RangeRequest { key: "/".into(), range_end: "0".into(), ..Default::default() })
                .await
        });
        repeat(&client, 100, async |client, _| {
            let create = WatchCreateRequest { key: "/".into(), range_end: "0".into(), ..Default::default() };
            let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
            let requests = tokio_stream::once(request).chain(tokio_stream::pending());
            let mut events = client.watch().watch(requests).await?.into_inner();
            while events.message().await?.is_some_and(|response| !response.canceled) {}
            Ok::<_, tonic::Status>(())
        });
    }
    repeat(&cluster[0].client(), 5000, async |client, _| {
        let revision = client.put("/compactor", "").await? - 5000;
        client.kv().compact(CompactionRequest { revision: revision.max(1), physical: false }).await
    });
}

/// Asks the members in turn. Returns the number of runs, all of which had no warning, and no note about the present.
async fn stays_quiet(cluster: &Cluster, duration: Duration) -> Result<usize> {
    let (start, mut runs) = (Instant::now(), 0);
    while start.elapsed() < duration {
        let output = doctor(cluster, &[runs % 3], &["--ignore=data-at-risk,cpu-throttled"]).await?;
        ensure!(output.code == 0, "{}{}", output.stdout, output.stderr);
        let output =
            doctor(cluster, &[runs % 3], &["--ignore=data-at-risk,cpu-throttled", "--since=0"]).await?;
        ensure!(output.stdout.ends_with("\nNo findings.\n"), "{}{}", output.stdout, output.stderr);
        let count = |word| output.stdout.matches(word).count();
        ensure!((count(" leader "), count(" follower ")) == (1, 2), "{}", output.stdout);
        runs += 1;
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
    Ok(runs)
}

#[tokio::test]
#[ignore = "tests/system/doctor/run"]
async fn a_minute_under_full_load_has_no_findings() -> Result<()> {
    let cluster = Plan::of(3).start().await?;
    start_load(&cluster, 8, 0);
    // Until history is first compacted, its growth looks like that of a runaway writer.
    tokio::time::sleep(Duration::from_secs(15)).await;
    let runs = stays_quiet(&cluster, Duration::from_secs(60)).await?;
    println!("no findings in {runs} runs\n{}", doctor(&cluster, &[0], &[]).await?.stdout);
    println!("{} writes", cluster.put("last", "").await?);
    Ok(())
}

#[tokio::test]
async fn no_findings_comes_with_what_was_checked_and_what_was_not() -> Result<()> {
    let cluster = Plan::of(1).start().await?;
    let flags = ["--since=0", "--command-timeout=2m"];
    let stdout = eventually("there are no findings", async || {
        let output = doctor(&cluster, &[0], &flags).await?;
        ensure!(output.code == 0 && output.stdout.ends_with("\nNo findings.\n"), "{output:?}");
        Ok(output.stdout)
    })
    .await?;
    let (checked, not_checked) = stdout.split_once("\nNot checked:\n").unwrap();
    for subject in ["the present state", "the settings", "the client URLs"] {
        assert!(checked.contains(subject) && !not_checked.contains(subject), "{stdout}");
    }
    for subject in ["the past", "the data", "the backup", "data-at-risk", "doctor does not know"] {
        assert!(not_checked.contains(subject) && !checked.contains(subject), "{stdout}");
    }
    let (report, _) = super::report(&cluster, &[0], &flags).await?;
    assert_eq!(report["checked"][0], "the present state");
    assert_eq!(report["not_checked"][0], "the past (--since 0)");
    Ok(())
}

#[tokio::test]
async fn control_characters_are_escaped_and_bad_flags_rejected() -> Result<()> {
    const NAME: &str = "a\u{1b}[2J\u{9b}\u{7}b";
    let mut cluster = Plan::of(1).prepare()?;
    let list = format!("--initial-cluster={NAME}={}", cluster[0].peer_url());
    [list, format!("--name={NAME}")].iter().for_each(|flag| cluster[0].set_flag(flag));
    cluster.start().await?;
    let alarm = AlarmRequest { action: 1, member_id: cluster[0].id().await?, alarm: 2 };
    cluster[0].client().maintenance().alarm(alarm).await?;
    for format in ["-w=simple", "-w=json"] {
        let output = doctor(&cluster, &[0], &[format, "--command-timeout=2m"]).await?;
        assert!(output.code == 2 && output.stdout.contains("data-corrupt"), "{output:?}");
        // In the table and in the finding.
        assert!(output.stdout.matches("[2J").count() >= 2, "{output:?}");
        assert!(!output.stdout.contains(|letter: char| letter.is_control() && letter != '\n'), "{output:?}");
    }
    for (flag, code) in [
        ("-w=fields", 4),
        ("--sample=-1s", 128),
        ("--since=49h", 128),
        ("--since=x", 128),
        ("--unknown", 128),
        ("word", 128),
    ] {
        let output = doctor(&cluster, &[0], &[flag]).await?;
        assert_eq!((output.code, output.stdout.as_str()), (code, ""), "{flag}: {output:?}");
    }
    let output = doctor(&cluster, &[0], &["--ignore=data-at-risk,disk-slwo"]).await?;
    assert!(output.code == 128 && output.stderr.contains("the code \"disk-slwo\""), "{output:?}");
    Ok(())
}

mod timed {
    use super::*;

    /// A machine that is busy enough causes real elections, so the test may start over.
    #[tokio::test]
    #[ignore = "timed: run by .ci/run timed"]
    async fn a_cluster_under_load_has_no_findings() -> Result<()> {
        let cluster = Plan::of(3).start().await?;
        start_load(&cluster, 2, 20);
        eventually("no findings for longer than any rule waits", async || {
            stays_quiet(&cluster, Duration::from_secs(7)).await
        })
        .await?;

        // The canary: the same check fails on a finding.
        let alarm = AlarmRequest { action: 1, member_id: cluster[0].id().await?, alarm: 1 };
        eventually("an alarm", async || Ok(cluster[0].client().maintenance().alarm(alarm).await?)).await?;
        ensure!(stays_quiet(&cluster, Duration::from_secs(7)).await.is_err());
        Ok(())
    }
}
