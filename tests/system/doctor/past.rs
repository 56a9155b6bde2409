//! Troubles that only the members' records show.

use std::fs;
use std::io::Write as _;

use anyhow::{Result, ensure};
use api::etcdserverpb::DeleteRangeRequest;
use cluster_tests::{Plan, eventually};
use harness::test_support::{Port, TestCommand, http};
use net::tls::testing::TestCa;

use super::{doctor, expect_first, expect_none, fill, repeat};
use crate::ctl::TIMEOUTS;

#[tokio::test]
async fn crash_loop() -> Result<()> {
    let mut cluster = Plan::of(3).start().await?;
    let follower = cluster.follower().await?;
    for _ in 0..3 {
        cluster[follower].kill()?;
        cluster.start().await?;
    }
    let (asked, text) = (
        (follower + 1) % 3,
        format!("m{follower}: the process was killed or lost its power or disk 3 times"),
    );
    let report = expect_first(&cluster, &[asked], &[], "member-crashed", &[&text, "UTC"]).await?;
    assert!(report["findings"][0]["severity"] == "warning" && report["findings"][0]["since_ms"].is_i64());
    for path in ["/v3/graven/doctor/diagnose", "/v3/graven/doctor/explain"] {
        let endpoint = cluster[asked].endpoint();
        let call = move || http::call(endpoint, "POST", path, &[], "{}");
        let body = tokio::task::spawn_blocking(call).await??.body;
        assert!(body.contains(&text) && body.contains("since_ms") == path.ends_with("explain"), "{body}");
    }
    expect_none(&cluster, &[asked], &[]).await.map(drop)
}

#[tokio::test]
async fn a_truncated_record_shows_no_crash_and_evidence_needs_its_flag() -> Result<()> {
    let mut cluster = Plan::of(1).start().await?;
    cluster[0].kill()?;
    let file = fs::File::options().write(true).open(cluster[0].data_dir().join("member/record"))?;
    // As if the next slot were cut.
    file.set_len(file.metadata()?.len() + 100)?;
    cluster.start().await?;
    expect_first(&cluster, &[0], &[], "member-restarted", &["unknown reason"]).await?;
    let short = doctor(&cluster, &[0], &TIMEOUTS).await?.stdout;
    let finding = short.split("\n\n").find(|part| part.starts_with("NOTE member-restarted"));
    assert_eq!(finding.map(|lines| lines.lines().count()), Some(3), "{short}");
    let long = doctor(&cluster, &[0], &[&TIMEOUTS[..], &["--evidence"]].concat()).await?.stdout;
    assert!(long.contains("partly corrupt") && !short.contains("partly corrupt"), "{short}{long}");
    Ok(())
}

#[tokio::test]
async fn dropped_audit_lines() -> Result<()> {
    let mut cluster = Plan::of(1).prepare()?;
    let logs = cluster.dir().join("audit");
    fs::create_dir(&logs)?;
    cluster[0].set_flag(&format!("--audit-log-path={}/log", logs.display()));
    cluster.start().await?;
    fs::rename(&logs, cluster.dir().join("moved"))?;
    fs::remove_dir_all(cluster.dir().join("moved"))?;
    repeat(&cluster[0].client(), 20, async |client, _| client.put("key", "").await);
    let flags = ["--ignore=data-at-risk,member-paused,cpu-throttled,next-start-fails,member-complains"];
    expect_first(&cluster, &[0], &flags, "audit-failing", &["were dropped"]).await.map(drop)
}

#[tokio::test]
async fn the_record_has_failed_responses_with_their_senders_and_waiting_locks() -> Result<()> {
    let cluster = Plan::of(1).start().await?;
    let (client, endpoint) = (cluster[0].client(), cluster[0].endpoint());
    let post = |path: &str, body: &str| http::call(&endpoint, "POST", &format!("/v3/{path}"), &[], body);
    fill(&client, "/a/", 3, 1).await?;
    post("kv/compaction", r#"{"revision":4}"#)?;
    // The keys are "/a/secret" and "/b/secret".
    post("kv/range", r#"{"key":"L2Evc2VjcmV0","revision":2}"#)?;
    post("kv/txn", r#"{"compare":[{"key":"L2Evc2VjcmV0","version":1}]}"#)?;
    post("kv/txn", r#"{"success":[{"request_put":{"key":"L2Ivc2VjcmV0"}}]}"#)?;
    post("lease/keepalive", r#"{"ID":7}"#)?;
    post("lock/lock", r#"{"name":"YQ=="}"#)?;
    let mut open = Vec::new();
    let watch = r#"{"create_request":{"key":"YQ==","start_revision":2}}"#;
    for (path, body) in [("lock/lock", r#"{"name":"YQ=="}"#), ("watch", watch)] {
        let mut socket = std::net::TcpStream::connect(&endpoint)?;
        write!(
            socket,
            "POST /v3/{path} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        )?;
        open.push(socket);
    }
    eventually("the record has all", async || {
        let record = post("graven/recorder/read", r#"{"with_events":true}"#)?.body;
        for text in [
            r#"127.0.0.1 under \"/a/\" (mvcc: required revision has been compacted)"#,
            "Compact OK",
            "Txn CompareFailed",
            "LeaseKeepAlive LeaseNotFound",
            "Watch Compacted",
            "unsuccessful",
            "lock_waiters",
        ] {
            ensure!(record.contains(text), "{text}: {record}");
        }
        ensure!(!record.contains("secret") && !record.contains("/b/"), "{record}");
        Ok(())
    })
    .await
}

mod timed {
    use super::*;

    /// The member repeats its checks after ten seconds.
    #[tokio::test]
    #[ignore = "timed: run by .ci/run timed"]
    async fn key_that_fails_the_next_start() -> Result<()> {
        let (mut cluster, ca) = (Plan::of(1).prepare()?, TestCa::new());
        let (dir, port) = (cluster.dir().to_owned(), Port::reserve()?);
        ["server", "other"].into_iter().for_each(|name| ca.identity(name).write(&dir, name));
        let urls = format!("--listen-client-urls={},https://{}", cluster[0].client_url(), port.address());
        cluster[0].set_flag(&urls);
        cluster[0].set_flag(&format!("--cert-file={}/server.crt", dir.display()));
        cluster[0].set_flag(&format!("--key-file={}/server.key", dir.display()));
        cluster.start().await?;
        expect_none(&cluster, &[0], &[]).await?;
        fs::copy(dir.join("other.key"), dir.join("server.key"))?;
        expect_first(&cluster, &[0], &[], "next-start-fails", &["server.key"]).await.map(drop)
    }

    #[tokio::test]
    #[ignore = "timed: run by .ci/run timed"]
    async fn all_keys_deleted() -> Result<()> {
        let cluster = Plan::of(3).start().await?;
        fill(&cluster[0].client(), "/registry/pods/", 100, 10).await?;
        // The keys must outlast a step of the record.
        tokio::time::sleep(std::time::Duration::from_secs(11)).await;
        let all = DeleteRangeRequest {
            key: "/registry/".into(),
            range_end: "/registry0".into(),
            ..Default::default()
        };
        cluster[1].client().kv().delete_range(all).await?;
        let texts = ["m0, m1, m2: the number of keys fell from 100 to 0", "gravenctl deleted"];
        expect_first(&cluster, &[0], &[], "keys-deleted", &texts).await.map(drop)
    }

    #[tokio::test]
    #[ignore = "timed: run by .ci/run timed"]
    async fn the_advised_limit_spares_another_namespace() -> Result<()> {
        let cluster = Plan::of(1).flags(&["--quota-backend-bytes=200000000"]).start().await?;
        let (client, value) = (cluster[0].client(), "x".repeat(20_000));
        repeat(&client, 20, async |client, round| {
            client.put(&format!("/registry/configmaps/team-{}/{round}", round % 6), &"x".repeat(20_000)).await
        });
        let report =
            expect_first(&cluster, &[0], &[], "runaway-writer", &["--each child --bytes", "--for 1h"])
                .await?;
        let remedy = report["findings"][0]["remedy"].as_str().unwrap_or_default();
        let words =
            remedy.split('`').find_map(|part| part.strip_prefix("gravenctl ")).unwrap_or_default().split(' ');
        let mut command = std::process::Command::for_test(harness::test_support::binary("gravenctl"));
        command.env_reset().args(["--endpoints", &cluster[0].endpoint()]).args(TIMEOUTS);
        let output = command.args(words).output()?;
        ensure!(output.status.success(), "{output:?}");
        let mut round = 0;
        while client.put(&format!("/registry/configmaps/team-0/more-{round}"), &value).await.is_ok() {
            round += 1;
            ensure!(round < 2000, "the limit does not stop the growth");
        }
        for key in 0..20 {
            client.put(&format!("/registry/configmaps/kube-system/{key}"), &value).await?;
        }
        Ok(())
    }
}
