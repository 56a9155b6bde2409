//! A cluster logs the same events as etcd, with the same levels, messages and fields. `log_lines.txt` lists them.
//! `tests/compat/run logs` runs this test on etcd too, which must log exactly the listed fields.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result, bail, ensure};
use cluster_tests::{Cluster, Member, Plan, Role, eventually};
use harness::test_support::{http, is_graven, server_binary, until};
use serde_json::{Map, Value};

const EXPECTED: &str = include_str!("log_lines.txt");

const FLAGS: &[&str] = &[
    "--snapshot-catchup-entries=5",
    "--snapshot-count=10",
    "--bcrypt-cost=4",
    "--warning-apply-duration=1ns",
    "--warning-unary-request-duration=1ns",
];

/// Gateway paths and bodies. `aw==` is the key `k`.
const REQUESTS: &[(&str, &str)] = &[
    ("kv/put", r#"{"key":"aw==","value":"dg=="}"#),
    ("kv/put", r#"{"key":"aw==","lease":7}"#),
    ("kv/range", r#"{"key":"aw=="}"#),
    ("kv/compaction", r#"{"revision":2,"physical":true}"#),
    ("maintenance/defragment", "{}"),
    ("maintenance/snapshot", "{}"),
    ("auth/user/add", r#"{"name":"ann","password":"long enough"}"#),
    ("auth/user/changepw", r#"{"name":"ann","password":"even longer"}"#),
    ("auth/role/add", r#"{"name":"app"}"#),
    ("auth/role/grant", r#"{"name":"app","perm":{"key":"aw=="}}"#),
    ("auth/role/revoke", r#"{"role":"app","key":"aw=="}"#),
    ("auth/user/grant", r#"{"user":"ann","role":"app"}"#),
    ("auth/user/grant", r#"{"user":"ann","role":"app"}"#),
    ("auth/user/revoke", r#"{"name":"ann","role":"app"}"#),
    ("auth/user/grant", r#"{"user":"ann","role":"app"}"#),
    ("auth/user/delete", r#"{"name":"ann"}"#),
    ("auth/role/delete", r#"{"role":"app"}"#),
];

/// The fields of each line, by its level and message.
type Shapes = BTreeMap<String, BTreeSet<BTreeSet<String>>>;

/// Retries a request until its outcome depends on no election or timeout.
async fn post(member: &Member, path: &str, body: &str) -> Result<()> {
    eventually(path, async || {
        let response = http::call(member.endpoint(), "POST", &format!("/v3/{path}"), &[], body)?;
        ensure!(response.status < 500, "{}", response.body);
        Ok(())
    })
    .await
}

fn entries(members: &[Member]) -> Vec<Map<String, Value>> {
    let parse =
        |log: String| log.lines().filter_map(|line| serde_json::from_str(line).ok()).collect::<Vec<_>>();
    members.iter().map(Member::log).flat_map(parse).collect()
}

/// Replaces the hexadecimal `ids` with `ID`, and decimal numbers with `N`.
fn normalize(message: &str, ids: &[u64]) -> String {
    let is_separator = |c: char| !c.is_ascii_alphanumeric();
    let normalize_word = |part: &str| {
        let word = part.trim_end_matches(is_separator);
        match word {
            _ if ids.iter().any(|id| format!("{id:x}") == word) => part.replacen(word, "ID", 1),
            _ if word.parse::<u64>().is_ok() => part.replacen(word, "N", 1),
            _ => part.to_owned(),
        }
    };
    // A member that has not voted shows the vote 0.
    message
        .split_inclusive(is_separator)
        .map(normalize_word)
        .collect::<String>()
        .replace("vote: N", "vote: ID")
}

fn shapes(cluster: &Cluster, ids: &[u64]) -> Shapes {
    let field = |(name, value): (String, Value)| match value {
        Value::Number(_) => name + "#",
        Value::Bool(_) => name + "?",
        Value::Array(_) => name + "[]",
        _ => name,
    };
    let mut shapes = Shapes::new();
    for mut entry in entries(cluster) {
        let [level, message, ..] =
            ["level", "msg", "ts", "caller", "stacktrace"].map(|name| entry.remove(name));
        let [level, message] =
            [&level, &message].map(|text| text.as_ref().and_then(Value::as_str).unwrap_or_default());
        let fields = entry.into_iter().map(field).collect();
        shapes.entry(format!("{level} {}", normalize(message, ids))).or_default().insert(fields);
    }
    shapes
}

/// The listed lines that are not in `logged`.
fn differences(logged: &Shapes, is_graven: bool) -> Vec<String> {
    let difference = |line: &str| {
        let (event, fields) = line.split_once(" |").unwrap_or((line, ""));
        let fields = fields.split(',').map(str::trim).filter(|field| !field.is_empty());
        let required = fields.filter(|field| !(is_graven && field.starts_with('-')));
        let required: BTreeSet<_> = required.map(|field| field.trim_start_matches('-').to_owned()).collect();
        let fits = |found: &BTreeSet<String>| {
            if is_graven { required.is_subset(found) } else { required == *found }
        };
        let found = logged.get(event);
        (!found.is_some_and(|found| found.iter().any(fits))).then(|| format!("{line}\n    logged: {found:?}"))
    };
    EXPECTED
        .lines()
        .filter(|line| !line.is_empty() && !line.starts_with('#'))
        .filter_map(difference)
        .collect()
}

/// Adds a learner that needs a snapshot. Repeats that if the sender times out before the snapshot is stored.
async fn join_by_snapshot(cluster: &mut Cluster) -> Result<usize> {
    for _ in 0..5 {
        for _ in 0..30 {
            cluster.put("key", "value").await?;
        }
        let learner = cluster.join(server_binary(), Role::Learner).await?;
        cluster.converged().await?;
        if cluster.iter().any(|member| member.log().contains("\"sent database snapshot\"")) {
            return Ok(learner);
        }
        cluster.remove(learner).await?;
        cluster[learner].kill()?;
    }
    bail!("no snapshot was sent")
}

/// Requests a raft stream as the member `from` of the cluster `cluster_id`, which is meant for the member `to`.
fn request_stream(member: &Member, cluster_id: u64, from: u64, to: u64) -> Result<()> {
    let [cluster_id, from, to] = [cluster_id, from, to].map(|id| format!("{id:x}"));
    let headers = [
        ("X-Etcd-Cluster-ID", cluster_id.as_str()),
        ("X-Server-From", &from),
        ("X-Raft-To", &to),
        ("X-Server-Version", "3.7.1"),
        ("X-Min-Cluster-Version", "3.0.0"),
    ];
    let (url, path) = (member.peer_url(), format!("/raft/stream/message/{from}"));
    ensure!(http::call(url.trim_start_matches("http://"), "GET", &path, &headers, "")?.status >= 400);
    Ok(())
}

#[tokio::test]
async fn events_are_logged_as_in_etcd() -> Result<()> {
    let mut cluster = Plan::of(3).flags(FLAGS).start().await?;
    for (path, body) in REQUESTS {
        post(&cluster[0], path, body).await?;
    }
    for leader in [0, 1, 2, 0] {
        cluster.move_leader(leader).await?;
    }
    let learner = join_by_snapshot(&mut cluster).await?;
    let ids = [
        cluster[0].id().await?,
        cluster[1].id().await?,
        cluster[2].id().await?,
        cluster[learner].id().await?,
    ];
    cluster[learner].terminate().await?;
    cluster[learner].start()?;
    cluster.promote(learner).await?;
    cluster.remove(learner).await?;
    cluster[learner].kill()?;
    let update = format!(
        r#"{{"ID":"{}","peerURLs":["{}","{}"]}}"#,
        ids[2],
        cluster[2].peer_url(),
        cluster[learner].peer_url()
    );
    post(&cluster[0], "cluster/member/update", &update).await?;

    let cluster_id = cluster[0].client().status().await?.header.context("no header")?.cluster_id;

    cluster[1].kill()?;
    cluster[2].kill()?;
    until("the last member has no leader", async || Ok(cluster[0].client().status().await?.leader == 0))
        .await?;
    ensure!(http::get(cluster[0].endpoint(), "/health")?.status == 503);
    let is_graven = is_graven();
    eventually("all lines are logged", async || {
        // Repeated, because Graven logs only one rejection of each peer a minute.
        request_stream(&cluster[0], cluster_id, ids[1], ids[2])?;
        request_stream(&cluster[0], cluster_id, 0xabc, ids[0])?;
        request_stream(&cluster[0], 0xdef, 0xabd, ids[0])?;
        let differences = differences(&shapes(&cluster, &ids), is_graven);
        ensure!(differences.is_empty(), "DIFFERENCE\n{}", differences.join("\n"));
        Ok(())
    })
    .await
}

#[tokio::test]
async fn slow_requests_name_their_client_and_the_size_of_their_response() -> Result<()> {
    let cluster = Plan::of(2).flags(FLAGS).start().await?;
    let follower = cluster.follower().await?;
    for (path, method, count) in [("kv/put", "Put", 0), ("kv/range", "Range", 1)] {
        eventually(path, async || {
            let mut connection = http::Connection::open(cluster[follower].endpoint())?;
            let client = connection.stream().get_ref().local_addr()?.to_string();
            connection.exchange(http::request("POST", &format!("/v3/{path}"), &[], r#"{"key":"aw=="}"#))?;
            // The line of a write follows its response, and precedes the next write.
            cluster[follower].client().put("other", "").await?;
            let is_ours = |entry: &Map<_, _>| entry.get("remote").is_some_and(|remote| *remote == client);
            let entry = Value::from(
                entries(&cluster[follower..=follower]).into_iter().rfind(is_ours).context("no line")?,
            );
            ensure!(entry["response type"] == format!("/etcdserverpb.KV/{method}"), "{entry}");
            ensure!(entry["request size"] == 3 && entry["response count"] == count, "{entry}");
            ensure!(entry["response size"].as_i64() > Some(20), "{entry}");
            Ok(())
        })
        .await?;
    }
    Ok(())
}
