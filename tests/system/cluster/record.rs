//! The record of real processes: what it keeps across their ends, and who may read it.

use std::fs;
use std::net::{SocketAddr, TcpListener};

use anyhow::{Context, Result, ensure};
use api::etcdserverpb::{
    AuthEnableRequest, AuthUserAddRequest, AuthUserGrantRoleRequest, LeaseGrantRequest, RangeRequest,
};
use cluster_tests::{Member, Plan, eventually};
use harness::test_support::{Port, http};
use net::tls::testing::TestCa;
use serde_json::{Value, json};

fn call(member: &Member, token: &str, request: &Value) -> Result<http::Response> {
    let headers = if token.is_empty() { vec![] } else { vec![("Authorization", token)] };
    Ok(http::call(member.endpoint(), "POST", "/v3/graven/recorder/read", &headers, request.to_string())?)
}

/// The records of all members, with everything.
fn records(member: &Member, token: &str) -> Result<Vec<Value>> {
    let request = json!({
        "seconds": 3600, "with_events": true, "with_loads": true, "with_start_checks": true, "all_members": true
    });
    let body = call(member, token, &request)?.body;
    serde_json::from_str::<Value>(&body)?["members"].as_array().cloned().context(body)
}

fn items<'a>(record: &'a Value, field: &str) -> impl Iterator<Item = &'a Value> + use<'a> {
    record[field].as_array().into_iter().flatten()
}

/// The sum of a field of a series over all steps.
fn sum(record: &Value, name: &str, label: Option<&str>, field: &str) -> u64 {
    let series = items(record, "series").filter(|one| one["name"] == name && one["label"].as_str() == label);
    series
        .flat_map(|one| items(one, field))
        .map(|value| value.as_str().unwrap().parse::<u64>().unwrap())
        .sum()
}

fn is_in_file(member: &Member, text: &str) -> Result<bool> {
    Ok(String::from_utf8_lossy(&fs::read(member.data_dir().join("member/record"))?).contains(text))
}

#[tokio::test]
async fn the_record_outlasts_a_stop_a_failed_start_and_a_kill() -> Result<()> {
    // Each request is logged as slow, with its key.
    let mut cluster = Plan::of(1).flags(&["--warning-unary-request-duration=1ns"]).start().await?;
    let member = &mut cluster[0];
    member.client().put("/app/planted-key", "value").await?;
    member.client().put("", "no key").await.unwrap_err();
    member.terminate().await?;

    member.set_flag("--users-file=/nonexistent");
    member.start()?;
    member.exited().await?;
    member.unset_flag("--users-file");
    member.set_flag("--max-txn-ops=777");
    member.set_flag("--initial-cluster-token=planted-token");
    member.start()?;
    member.ready().await?;
    eventually("the start is saved", async || {
        is_in_file(member, "max-txn-ops")?.then_some(()).context("not yet")
    })
    .await?;
    member.kill()?;
    member.start()?;
    member.ready().await?;

    let record = eventually("a record", async || {
        // The counters of the log are published only at raft's ticks, which a short run may lack.
        member.client().lease().lease_grant(LeaseGrantRequest { id: 0, ttl: 600 }).await?;
        let record = records(member, "")?.remove(0);
        ensure!(sum(&record, "sync_latency", None, "counts") > 0, "{record}");
        ensure!(record["error"].is_null() && sum(&record, "puts", None, "values") == 1, "{record}");
        Ok(record)
    })
    .await?;
    let of_runs = ["start", "stop", "failed-start", "crash"];
    let kinds: Vec<_> = items(&record, "events").filter_map(|event| event["kind"].as_str()).collect();
    let ends: Vec<_> = kinds.iter().copied().filter(|kind| of_runs.contains(kind)).collect();
    assert_eq!(ends, ["start", "stop", "start", "failed-start", "start", "crash", "start"], "{record}");
    assert!(kinds.contains(&"election") && kinds.contains(&"warning"), "{record}");
    let text = record.to_string();
    assert!(text.contains("(default) -> 777") && text.contains("--users-file /nonexistent"), "{record}");
    assert!(!text.contains("the members are"), "a first start changes no members: {record}");
    assert_eq!(sum(&record, "requests", Some("Put"), "values"), 2, "{record}");
    assert_eq!(sum(&record, "errors", Some("Put InvalidArgument"), "values"), 1, "{record}");
    assert_eq!(sum(&record, "write_latency", None, "counts"), 1, "{record}");
    for name in ["leases", "keys", "data_bytes", "memory_bytes", "connections", "disk_free_bytes"] {
        assert!(sum(&record, name, None, "values") > 0, "{name}: {record}");
    }
    assert!(is_in_file(member, "/app/")? && !is_in_file(member, "planted-")?);
    for request in [json!({"seconds": 172_801}), json!({"end_ms": -1}), json!({"step_seconds": 1_000_000})] {
        assert_eq!(call(member, "", &request)?.status, 400, "{request}");
    }
    Ok(())
}

#[tokio::test]
async fn a_corrupt_or_deleted_record_harms_nothing() -> Result<()> {
    let mut cluster = Plan::of(1).start().await?;
    let member = &mut cluster[0];
    let file = member.data_dir().join("member/record");
    for (round, is_deleted) in [false, true].into_iter().enumerate() {
        // First under the running member, and then before its next start.
        match is_deleted {
            true => fs::remove_file(&file)?,
            false => fs::write(&file, [0xa5; 20_001])?,
        }
        member.client().put(&round.to_string(), "value").await?;
        records(member, "")?;
        member.kill()?;
        if !is_deleted {
            fs::write(&file, [0x5a; 20_001])?;
        }
        member.start()?;
        member.ready().await?;
        eventually("a new record", async || {
            let record = records(member, "")?.remove(0);
            ensure!(record.to_string().contains("partly corrupt") != is_deleted, "{record}");
            let starts = items(&record, "events").filter(|event| event["kind"] == "start").count();
            ensure!(starts == 1 && record["error"].is_null() && record["save_error"].is_null(), "{record}");
            Ok(())
        })
        .await?;
    }
    let all = RangeRequest { key: "0".into(), range_end: "2".into(), ..Default::default() };
    assert_eq!(member.client().kv().range(all).await?.into_inner().count, 2);
    Ok(())
}

fn use_bucket(member: &mut Member, store: SocketAddr) {
    let endpoint = format!("http://{store}");
    let variables =
        [("AWS_ENDPOINT", &*endpoint), ("AWS_ACCESS_KEY_ID", "id"), ("AWS_SECRET_ACCESS_KEY", "hidden")];
    member.environment.extend(variables.map(|(name, value)| (name.to_owned(), value.to_owned())));
    member.set_flag("--backup-url=s3://bucket/backup");
}

/// Returns root's token.
async fn start_and_log_in(member: &mut Member) -> Result<String> {
    member.start()?;
    let client = member.client();
    let root = eventually("a login", async || client.login("root", "root").await).await?;
    Ok(root.token().context("no token")?.to_owned())
}

/// Returns the checks as JSON. They include all kinds but that of the configuration file.
async fn expect_failed_checks(member: &Member, token: &str, expected: &[&str]) -> Result<String> {
    eventually("the checks", async || {
        let record = records(member, token)?.remove(0);
        let failed = items(&record, "start_checks").filter(|check| check["failed"] == true);
        let names: Vec<_> = failed.filter_map(|check| check["name"].as_str()).collect();
        ensure!(items(&record, "start_checks").count() == 6 && names == expected, "{record}");
        Ok(record["start_checks"].to_string())
    })
    .await
}

#[tokio::test]
async fn a_backup_store_that_refuses_connections_is_reported() -> Result<()> {
    let (mut cluster, closed) = (Plan::of(1).prepare()?, Port::reserve()?);
    use_bucket(&mut cluster[0], closed.address());
    cluster.start().await?;
    eventually("a failed check", async || {
        let check = &records(&cluster[0], "")?[0]["start_checks"][1];
        ensure!(check["name"] == "backup" && check["failed"] == true, "{check}");
        ensure!(check.to_string().contains("cannot list s3://bucket/backup/"), "{check}");
        Ok(())
    })
    .await?;
    cluster[0].kill()
}

mod long {
    use super::*;

    #[tokio::test]
    #[ignore = "long: run by .ci/run long"]
    async fn one_member_collects_all_records_and_only_root_sees_names() -> Result<()> {
        let flags = ["--bcrypt-cost=4", "--warning-unary-request-duration=1ns"];
        let mut cluster = Plan::of(3).flags(&flags).start().await?;
        let client = cluster[1].client();
        client.put("/salaries/march", "1").await?;
        for name in ["root", "alice"] {
            let user = AuthUserAddRequest { name: name.into(), password: name.into(), ..Default::default() };
            client.auth().user_add(user).await?;
        }
        let role = AuthUserGrantRoleRequest { user: "root".into(), role: "root".into() };
        client.auth().user_grant_role(role).await?;
        client.auth().auth_enable(AuthEnableRequest {}).await?;
        let (root, alice) = (client.login("root", "root").await?, client.login("alice", "alice").await?);
        for (user, is_root) in [(&root, true), (&alice, false)] {
            eventually("the record of a peer", async || {
                let all = records(&cluster[0], user.token().context("no token")?)?;
                let peer = all.iter().find(|one| one["name"] == cluster[1].name()).context("not listed")?;
                ensure!(sum(peer, "requests", Some("Put"), "values") == 1, "{all:?}");
                ensure!(peer.to_string().contains("authentication is enabled"), "{peer}");
                let warning =
                    items(peer, "events").find(|event| event["kind"] == "warning").context("no warning")?;
                ensure!([warning["text"].is_string(), peer["loads"].is_array()] == [is_root; 2], "{peer}");
                Ok(())
            })
            .await?;
        }
        cluster[2].kill()?;
        eventually("one missing record", async || {
            let all = records(&cluster[0], root.token().context("no token")?)?;
            let missing: Vec<_> = all.iter().filter(|one| one["error"].is_string()).collect();
            ensure!(
                all.len() == 3 && missing.len() == 1 && missing[0]["name"] == cluster[2].name(),
                "{all:?}"
            );
            Ok(())
        })
        .await
    }

    #[tokio::test]
    #[ignore = "long: run by .ci/run long"]
    async fn each_file_of_the_next_start_and_a_silent_backup_store_are_reported() -> Result<()> {
        let mut cluster = Plan::of(1).peer_tls().flags(&["--bcrypt-cost=4"]).prepare()?;
        let (dir, port) = (cluster.dir().to_owned(), Port::reserve()?);
        let (member, root) = (&mut cluster[0], dir.display());
        TestCa::new().identity("server").write(&dir, "server");
        fs::write(dir.join("secret"), "root")?;
        fs::write(dir.join("jwt"), "a key that is long enough to sign tokens")?;
        fs::write(dir.join("users"), r#"{"users": [{"name": "root", "passwordFile": "secret"}]}"#)?;
        for flag in [
            format!("--listen-client-urls={},https://{}", member.client_url(), port.address()),
            format!("--cert-file={root}/server.crt"),
            format!("--key-file={root}/server.key"),
            format!("--auth-token=jwt,sign-method=HS256,priv-key={root}/jwt"),
            format!("--users-file={root}/users"),
            format!("--backup-url={root}/backup"),
        ] {
            member.set_flag(&flag);
        }
        let token = start_and_log_in(member).await?;
        expect_failed_checks(member, &token, &[]).await?;

        // A restart also discards the results of the checks.
        member.kill()?;
        let silent = TcpListener::bind("127.0.0.1:0")?;
        use_bucket(member, silent.local_addr()?);
        let token = start_and_log_in(member).await?;
        fs::write(member.flag("--peer-key-file").context("no key")?, "not a key")?;
        ["server.key", "jwt", "secret"].iter().try_for_each(|file| fs::remove_file(dir.join(file)))?;
        let failed = ["client-tls", "peer-tls", "auth-token", "users-file"];
        let checks = expect_failed_checks(member, &token, &failed).await?;
        assert!(checks.contains("the backup's store did not respond within 2s"), "{checks}");
        member.kill()
    }
}
