//! The gateway needs a whole response in memory. The log names a watcher that is canceled for that, because clients take
//! the cancellation for a compaction.

use harness::test_support::{Server, binary, http, poll};
use serde_json::Value;

use crate::ctl::run;

#[test]
fn a_watcher_that_is_canceled_for_memory_is_told_and_logged_with_its_client_and_the_flag() {
    let server = Server::start(&["--response-memory-bytes=16777216", "--bcrypt-cost=4"]).unwrap();
    let ctl = |line: &str, stdin: &[u8]| {
        let (_, stderr, code) = run(&binary("gravenctl"), &server, &Vec::from_iter(line.split(' ')), stdin);
        assert_eq!(code, 0, "{line}: {stderr}");
    };
    for number in 0..13 {
        ctl(&format!("put blob/{number}"), &vec![b'v'; 1_400_000]);
    }
    for line in ["del blob/ --prefix", "user add root:secret", "user grant-role root root", "auth enable"] {
        ctl(line, b"");
    }
    let login = r#"{"name":"root","password":"secret"}"#;
    let login = http::call(server.endpoint(), "POST", "/v3/auth/authenticate", &[], login).unwrap();
    let login: Value = serde_json::from_str(&login.body).unwrap();
    let token = [("Authorization", login["token"].as_str().unwrap())];
    let create = r#"{"create_request":{"key":"Yg==","range_end":"Yw==","start_revision":15,"prev_kv":true}}"#;
    let mut watch = http::Connection::open(server.endpoint()).unwrap();
    watch.send(http::request("POST", "/v3/watch", &token, create)).unwrap();
    watch.read_head().unwrap();
    let mut lines = String::new();
    while lines.matches('\n').count() < 2 {
        lines += str::from_utf8(&watch.read_chunk().unwrap().unwrap()).unwrap();
    }
    let canceled = &serde_json::from_str::<Value>(lines.lines().last().unwrap()).unwrap()["result"];
    assert_eq!((&canceled["canceled"], &canceled["compact_revision"]), (&true.into(), &"16".into()));
    assert!(canceled["cancel_reason"].as_str().unwrap().contains("needs more memory"), "{canceled}");

    let line =
        poll(|| server.log().lines().find(|line| line.contains("canceled a watcher")).map(str::to_owned));
    let line: Value = serde_json::from_str(&line.expect("the cancellation is logged")).unwrap();
    assert_eq!(
        [&line["level"], &line["user"], &line["remote-addr"]],
        ["warn", "root", "127.0.0.1"],
        "{line}"
    );
    assert_eq!(line["next-revision"], 15, "{line}");
    assert!(line["error"].as_str().unwrap().contains("--response-memory-bytes (16777216)"), "{line}");
}
