//! The member's log: which user was rejected, and who changed whose permissions.

use std::net::SocketAddr;

use harness::test_support::{Process, http, member_command, memory_dir};

fn post(address: SocketAddr, path: &str, token: &str, body: &str) -> String {
    let headers = Vec::from_iter((!token.is_empty()).then_some(("Authorization", token)));
    http::call(address, "POST", &format!("/v3/{path}"), &headers, body).unwrap().body
}

fn log_in(address: SocketAddr, user: &str) -> String {
    let response = post(address, "auth/authenticate", "", user);
    response.split(r#""token":""#).nth(1).unwrap().split('"').next().unwrap().to_owned()
}

#[test]
fn s23_the_log_names_callers_and_causes() {
    const ROOT: &str = r#"{"name":"root","password":"long enough"}"#;
    const ALICE: &str = r#"{"name":"alice","password":"short"}"#;
    const FROM: &str = r#""remote-addr":"127.0.0.1""#;
    let dir = memory_dir();
    let mut command = member_command(&dir.path().join("data"));
    command.args(["--bcrypt-cost", "4"]);
    let mut member = Process::start(command);
    let address = member.address();
    let mut expect = |message: &str, parts: &[&str]| {
        let line = member.line(message);
        assert!(parts.iter().all(|part| line.contains(part)), "{parts:?}: {line}");
    };
    post(address, "auth/user/add", "", ROOT);
    post(address, "auth/user/grant", "", r#"{"user":"root","role":"root"}"#);
    post(address, "auth/enable", "", "{}");

    post(address, "auth/user/add", &log_in(address, ROOT), ALICE);
    expect("fewer than 8 characters", &[]);
    expect("added a user", &[r#""name":"alice""#, r#""by":"root""#]);
    post(address, "auth/authenticate", "", r#"{"name":"root","password":"wrong"}"#);
    expect("invalid authentication was requested", &[r#""user":"root""#, FROM]);
    post(address, "kv/put", &log_in(address, ALICE), r#"{"key":"aw=="}"#);
    expect("permission denied", &[r#""user":"alice""#, r#""method":"Put""#, FROM]);
    post(address, "kv/range", "planted-token", r#"{"key":"aw=="}"#);
    expect("invalid auth token", &[r#""method":"Range""#, FROM]);
    assert!(!member.log().contains("planted-token"));
}
