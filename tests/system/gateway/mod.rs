//! The JSON gateway behaves like etcd's. `wire.txt` has the response of etcd 3.7.1 to each case. To regenerate it, run
//! `GRAVEN_BIN=/path/to/etcd GRAVEN_BLESS=1 cargo test -p graven-tests --test system gateway::`.

mod cases;
mod streams;
mod turns;

use std::fmt::Write as _;
use std::path::Path;
use std::time::{Duration, Instant};

use serde_json::Value;
use test_support::http::Response;
use test_support::{Server, http, wait_until};

use cases::CASES;

/// Fields whose values depend on the member. Only their presence is compared.
const OWN: [&str; 15] = [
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

fn blot(value: &mut Value, of_member: bool) {
    match value {
        Value::Array(list) => list.iter_mut().for_each(|item| blot(item, of_member)),
        Value::Object(fields) => {
            for (name, value) in fields {
                if OWN.contains(&name.as_str()) || of_member && name == "ID" {
                    *value = "*".into();
                } else {
                    blot(value, name == "members");
                }
            }
        }
        _ => {}
    }
}

/// One line of the golden file: every JSON value of the body, with sorted fields.
fn line(answer: &Response) -> String {
    let text = answer.body.replace('\u{a0}', " ");
    let values: Result<Vec<Value>, _> = serde_json::Deserializer::from_str(&text).into_iter().collect();
    let shown = match values {
        Ok(mut values) if text.starts_with('{') => {
            values.iter_mut().for_each(|value| blot(value, false));
            values.iter().map(Value::to_string).collect::<Vec<_>>().join(" ")
        }
        _ => format!("{text:?}"),
    };
    let content_type = answer.header("content-type").unwrap_or("-");
    format!("{} {content_type} {shown}", answer.status)
}

fn call(server: &Server, method: &str, path: &str, body: &str) -> Response {
    http::call(server.endpoint(), method, path, &[], body).unwrap()
}

/// Resets the remaining TTL of a 600 s lease to 599, provided that it has decreased by no more than `elapsed`.
fn turn_back(answer: &mut Response, passed: Duration) {
    for left in 599_u64.saturating_sub(passed.as_secs())..599 {
        answer.body = answer.body.replace(&format!(r#""TTL":"{left}""#), r#""TTL":"599""#);
    }
}

#[test]
fn every_path_answers_as_etcd_s_does() {
    let server = Server::start(&[]).unwrap();
    // A member serves clients shortly before its cluster has a version.
    wait_until("the cluster has a version", || {
        call(&server, "POST", "/v3/maintenance/status", "{}").body.contains(r#""storageVersion":"3.7.0""#)
    });
    let (mut told, begun) = (String::new(), Instant::now());
    for (method, path, body) in CASES {
        let mut answer = call(&server, method, path, body);
        turn_back(&mut answer, begun.elapsed());
        writeln!(told, "{method} {path} {body:?}\n    {}", line(&answer)).unwrap();
    }
    let golden = Path::new(env!("CARGO_MANIFEST_DIR")).join("system/gateway/wire.txt");
    if std::env::var_os("GRAVEN_BLESS").is_some() {
        std::fs::write(&golden, &told).unwrap();
        return;
    }
    let expected = std::fs::read_to_string(&golden).unwrap();
    let pairs = |text: &str| text.lines().map(str::to_owned).collect::<Vec<_>>();
    let (expected, got) = (pairs(&expected), pairs(&told));
    let differing: Vec<_> = expected
        .chunks(2)
        .zip(got.chunks(2))
        .filter(|(expected, got)| expected != got)
        .map(|(expected, got)| {
            format!("{}\n    expected {}\n         got {}", expected[0], expected[1], got[1])
        })
        .collect();
    assert!(differing.is_empty(), "{} of {} differ:\n{}", differing.len(), CASES.len(), differing.join("\n"));
    assert_eq!(expected.len(), got.len(), "the cases and the golden file don't belong together");
}
