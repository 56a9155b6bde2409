//! Runs the examples, and checks what they print.

#[path = "../../examples/config_store.rs"]
#[expect(dead_code, reason = "`main` only reads the arguments")]
mod config_store;
#[path = "../../examples/queue.rs"]
#[expect(dead_code, reason = "`main` only reads the arguments")]
mod queue;
#[path = "../../examples/tokio_import.rs"]
#[expect(dead_code, reason = "`main` only reads the arguments")]
mod tokio_import;

#[test]
fn the_configuration_store_follows_changes_and_keeps_them() {
    let dir = harness::test_support::memory_dir();
    let mut out = Vec::new();
    config_store::run(dir.path(), &mut out).unwrap();
    config_store::run(dir.path(), &mut out).unwrap();
    let out = String::from_utf8(out).unwrap().replace("config/", "");
    let expected = [
        r#"revision 2: {"host": "localhost", "port": "80"}"#,
        r#"revision 3: {"debug": "on", "host": "localhost", "port": "80"}"#,
        r#"revision 4: {"debug": "on", "host": "example.com", "port": "443"}"#,
        r#"revision 5: {"host": "example.com", "port": "443"}"#,
        // The second run.
        r#"revision 5: {"host": "example.com", "port": "443"}"#,
    ];
    assert_eq!(out.lines().take(5).collect::<Vec<_>>(), expected);
}

#[test]
fn the_queue_finishes_each_job_once_including_an_abandoned_one() {
    let dir = harness::test_support::memory_dir();
    let mut out = Vec::new();
    queue::run(dir.path(), &mut out).unwrap();
    let out = String::from_utf8(out).unwrap();
    let mut lines: Vec<_> = out.lines().collect();
    lines.sort_unstable();
    assert_eq!(lines, ["abandoned: resize", "done: encode", "done: notify", "done: resize", "done: upload"]);
}

#[test]
fn the_import_commits_before_the_put_that_has_waited_for_it() {
    let dir = harness::test_support::memory_dir();
    let mut out = Vec::new();
    tokio_import::run(dir.path(), &mut out).unwrap();
    assert_eq!(String::from_utf8(out).unwrap(), "revision 2: 1000 rows\nrevision 3: the order\n");
}
