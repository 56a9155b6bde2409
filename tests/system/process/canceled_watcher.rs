//! The log names a watcher that is canceled for memory, because etcd's Go client drops the reason.

use harness::test_support::{Server, binary, poll};
use serde_json::Value;

use crate::ctl::run;

#[test]
fn a_watcher_that_is_canceled_for_memory_is_logged_with_its_client_and_the_flag() {
    let server = Server::start(&["--response-memory-bytes=16777216", "--bcrypt-cost=4"]).unwrap();
    let ctl = |line: &str, stdin: &[u8]| {
        let (_, stderr, code) = run(&binary("gravenctl"), &server, &Vec::from_iter(line.split(' ')), stdin);
        (code, stderr)
    };
    for number in 0..13 {
        assert_eq!(ctl(&format!("put blob/{number}"), &vec![b'v'; 1_400_000]).0, 0);
    }
    for line in ["del blob/ --prefix", "user add root:secret", "user grant-role root root", "auth enable"] {
        assert_eq!(ctl(line, b"").0, 0, "{line}");
    }
    let (_, stderr) = ctl("--user=root:secret watch blob/ --prefix --prev-kv --rev=15", b"");
    assert!(stderr.contains("needs more memory"), "{stderr}");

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
