//! A watcher of the gateway gets a revision beyond the budget for responses, as one line.

use harness::test_support::{Server, binary, http};
use serde_json::Value;

use crate::ctl::run;

#[test]
fn a_watcher_of_the_gateway_gets_a_revision_beyond_the_budget() {
    let server = Server::start(&["--response-memory-bytes=16777216"]).unwrap();
    let ctl = |line: &str, stdin: &[u8]| {
        let (_, stderr, code) = run(&binary("gravenctl"), &server, &Vec::from_iter(line.split(' ')), stdin);
        assert_eq!(code, 0, "{line}: {stderr}");
    };
    for number in 0..13 {
        ctl(&format!("put blob/{number}"), &vec![b'v'; 1_350_000]);
    }
    ctl("del blob/ --prefix", b"");
    ctl("put blob/later v", b"");
    let create = r#"{"create_request":{"key":"Yg==","range_end":"Yw==","start_revision":15,"prev_kv":true}}"#;
    let mut watch = http::Connection::open(server.endpoint()).unwrap();
    watch.send(http::request("POST", "/v3/watch", &[], create)).unwrap();
    watch.read_head().unwrap();
    let (mut text, mut lines) = (String::new(), 0);
    while lines < 3 {
        let chunk = watch.read_chunk().unwrap().unwrap();
        let chunk = str::from_utf8(&chunk).unwrap();
        assert!(!chunk.contains("canceled"), "{chunk}");
        lines += chunk.matches('\n').count();
        text += chunk;
    }

    let lines =
        text.lines().map(|line| serde_json::from_str::<Value>(line).unwrap()["result"]["events"].take());
    let [_created, deleted, later] = Vec::from_iter(lines).try_into().unwrap();
    let value = "dnZ2".repeat(1_350_000 / 3);
    assert_eq!(
        deleted.as_array().unwrap().iter().filter(|event| event["prev_kv"]["value"] == value).count(),
        13
    );
    assert_eq!(later[0]["kv"]["mod_revision"], "16");
}
