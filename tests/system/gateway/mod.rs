//! The JSON gateway behaves like etcd's. `wire.txt` has the response of etcd 3.7.1 to each case. To regenerate it, run
//! `GRAVEN_BIN=/path/to/etcd GRAVEN_BLESS=1 cargo test -p graven-tests --test system gateway::`.

mod cases;
mod locks;
pub(crate) mod streams;

use std::fmt::Write as _;
use std::path::Path;
use std::time::{Duration, Instant};

use cases::CASES;
use harness::test_support::http::Response;
use harness::test_support::{Server, http, wait_until};
use serde_json::Value;

/// Fields whose values depend on the member. Only their presence is compared.
const MASKED_FIELDS: [&str; 15] = [
    "cluster_id",
    "member_id",
    "raft_term",
    "leader",
    "raftIndex",
    "raftTerm",
    "raftAppliedIndex",
    "dbSize",
    "dbSizeInUse",
    "dbSizeQuota",
    "hash",
    "peerURLs",
    "clientURLs",
    "ID of a member",
    "version",
];

fn mask(value: &mut Value, of_member: bool) {
    match value {
        Value::Array(list) => list.iter_mut().for_each(|item| mask(item, of_member)),
        Value::Object(fields) => {
            for (name, value) in fields {
                if MASKED_FIELDS.contains(&name.as_str()) || of_member && name == "ID" {
                    *value = "*".into();
                } else {
                    mask(value, name == "members");
                }
            }
        }
        _ => {}
    }
}

/// One line of the golden file: every JSON value of the body, with sorted fields.
fn line(response: &Response) -> String {
    let text = response.body.replace('\u{a0}', " ");
    let values: Result<Vec<Value>, _> = serde_json::Deserializer::from_str(&text).into_iter().collect();
    let shown = match values {
        Ok(mut values) if text.starts_with('{') => {
            values.iter_mut().for_each(|value| mask(value, false));
            values.iter().map(Value::to_string).collect::<Vec<_>>().join(" ")
        }
        _ => format!("{text:?}"),
    };
    let content_type = response.header("content-type").unwrap_or("-");
    format!("{} {content_type} {shown}", response.status)
}

fn call(server: &Server, method: &str, path: &str, body: &str) -> Response {
    http::call(server.endpoint(), method, path, &[], body).unwrap()
}

/// Resets the remaining TTL of a 600 s lease to 599, provided that it has decreased by no more than `elapsed`.
fn normalize_ttl(response: &mut Response, elapsed: Duration) {
    for left in 599_u64.saturating_sub(elapsed.as_secs())..599 {
        response.body = response.body.replace(&format!(r#""TTL":"{left}""#), r#""TTL":"599""#);
    }
}

#[test]
fn every_path_responds_like_etcd() {
    let server = Server::start(&[]).unwrap();
    // A member serves clients shortly before its cluster has a version.
    wait_until("the cluster has a version", || {
        call(&server, "POST", "/v3/maintenance/status", "{}").body.contains(r#""storageVersion":"3.7.0""#)
    });
    let (mut actual, begun) = (String::new(), Instant::now());
    for (method, path, body) in CASES {
        let mut response = call(&server, method, path, body);
        normalize_ttl(&mut response, begun.elapsed());
        writeln!(actual, "{method} {path} {body:?}\n    {}", line(&response)).unwrap();
    }
    let golden = Path::new(env!("CARGO_MANIFEST_DIR")).join("system/gateway/wire.txt");
    if std::env::var_os("GRAVEN_BLESS").is_some() {
        std::fs::write(&golden, &actual).unwrap();
        return;
    }
    let expected = std::fs::read_to_string(&golden).unwrap();
    let pairs = |text: &str| text.lines().map(str::to_owned).collect::<Vec<_>>();
    let (expected, got) = (pairs(&expected), pairs(&actual));
    let differing: Vec<_> = expected
        .chunks(2)
        .zip(got.chunks(2))
        .filter(|(expected, got)| expected != got)
        .map(|(expected, got)| {
            format!("{}\n    expected {}\n         got {}", expected[0], expected[1], got[1])
        })
        .collect();
    assert!(differing.is_empty(), "{} of {} differ:\n{}", differing.len(), CASES.len(), differing.join("\n"));
    assert_eq!(expected.len(), got.len(), "the cases and the golden file differ in number");
}

#[test]
fn an_unclean_path_is_redirected() {
    let server = Server::start(&[]).unwrap();
    for (method, path, location) in [
        ("POST", "//v3/kv/range", "/v3/kv/range"),
        ("POST", "/v3//kv/./range", "/v3/kv/range"),
        ("POST", "/v3?a=b", "/v3/?a=b"),
        ("GET", "//health?serializable=true", "/health?serializable=true"),
        ("GET", "/readyz/../metrics", "/metrics"),
    ] {
        let response = call(&server, method, path, "");
        assert_eq!((response.status, response.header("location")), (307, Some(location)), "{path}");
    }
}
