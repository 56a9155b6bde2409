//! The log lines of a start, which start scripts and support tools read.

use std::net::TcpListener;
use std::path::Path;

use harness::test_support::{Process, member_command, memory_dir};
use serde_json::{Value, json};

/// Runs a member until it serves or exits, and returns its log entries.
fn entries(data: &Path, flags: &[&str]) -> Vec<Value> {
    let mut command = member_command(data);
    command.args(flags);
    let mut member = Process::start(command);
    if member.find_line(&["serving client traffic"]).unwrap().is_some() {
        member.terminate().unwrap();
    }
    member.log().lines().map(|line| line.parse().unwrap()).collect()
}

fn find<'a>(entries: &'a [Value], message: &str) -> Option<&'a Value> {
    entries.iter().find(|entry| entry["msg"].as_str().unwrap().starts_with(message))
}

#[test]
fn a_start_logs_its_settings_and_a_changed_peer_url() {
    const MOVED: &str = "the cluster lists other peer URLs";
    let dir = memory_dir();
    let first = entries(
        dir.path(),
        &[
            "--initial-advertise-peer-urls=http://127.0.0.1:1",
            "--experimental-initial-corrupt-check=true",
            "--auto-compaction-retention=90m",
            "--discovery-user=alice:planted",
        ],
    );
    let settings = find(&first, "starting an etcd server").unwrap();
    for (name, value) in [
        ("graven-version", json!(env!("CARGO_PKG_VERSION"))),
        ("member-initialized", json!(false)),
        ("initial-advertise-peer-urls", json!(["http://127.0.0.1:1"])),
        ("initial-cluster", json!("default=http://127.0.0.1:1")),
        ("initial-corrupt-check", json!(true)),
        ("auto-compaction-retention", json!("1h30m0s")),
        ("election-timeout", json!("15s")),
        ("quota-backend-bytes", json!(2_u64 << 30)),
        ("discovery-user", json!("alice")),
    ] {
        assert_eq!(settings[name], value, "{name}");
    }
    let id = find(&first, "starting local member").unwrap()["local-member-id"].as_str().unwrap();
    for message in ["now serving peer/client/metrics", "published local member"] {
        assert_eq!(find(&first, message).unwrap()["local-member-id"], id, "{message}");
    }
    assert_eq!(find(&first, MOVED), None);

    let moved = entries(dir.path(), &["--initial-advertise-peer-urls=http://127.0.0.1:2"]);
    assert_eq!(find(&moved, "starting an etcd server").unwrap()["member-initialized"], true);
    assert_eq!(find(&moved, "restarting local member").unwrap()["local-member-id"], id);
    let warning = find(&moved, MOVED).unwrap();
    assert_eq!(
        (&warning["level"], &warning["listed-peer-urls"]),
        (&json!("warn"), &json!("http://127.0.0.1:1"))
    );
    assert!(
        warning["msg"].as_str().unwrap().ends_with(&format!("update {id} --peer-urls http://127.0.0.1:2"))
    );
    assert_eq!(find(&entries(dir.path(), &[]), MOVED), None, "the flag may be left out");
}

/// Some start scripts delete the data directory when they read `fatal`.
#[test]
fn a_failed_start_is_fatal_only_without_data_or_without_a_certificate() {
    let dir = memory_dir();
    let level = |flags: &[&str]| {
        find(&entries(dir.path(), flags), "failed to start").map(|entry| entry["level"].clone())
    };
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let taken = format!("--listen-client-urls=http://{}", taken.local_addr().unwrap());
    assert_eq!(level(&[&taken]), Some(json!("fatal")));
    assert_eq!(level(&[]), None);
    assert_eq!(level(&[&taken]), Some(json!("error")));
    let absent = ["cert", "key"].map(|kind| format!("--{kind}-file={}/absent", dir.path().display()));
    assert_eq!(level(&[&taken, &absent[0], &absent[1]]), Some(json!("error")), "the files are not needed");
    assert_eq!(
        level(&["--listen-client-urls=https://127.0.0.1:0", &absent[0], &absent[1]]),
        Some(json!("fatal"))
    );
}

/// controller-runtime's envtest passes the flag in this form.
#[test]
fn a_member_starts_with_unsafe_no_fsync_and_warns_that_it_syncs() {
    const WARNING: &str = "--unsafe-no-fsync has no effect";
    let dir = memory_dir();
    let with = entries(dir.path(), &["--unsafe-no-fsync=true"]);
    assert_eq!(find(&with, WARNING).unwrap()["level"], "warn");
    assert!(find(&with, "ready to serve client requests").is_some());
    assert_eq!(find(&entries(dir.path(), &["--unsafe-no-fsync=false"]), WARNING), None);
}
