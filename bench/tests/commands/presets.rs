//! `perf` and `datascale`: etcd's output lines, exit codes and cleanup.

use std::process::Output;

use harness::test_support::{Port, Server, memory_dir};

use crate::fake::{Fake, Faults};
use crate::{command, rejected, text};

fn lines(output: &Output) -> Vec<String> {
    text(&output.stdout).lines().map(str::to_owned).collect()
}

#[test]
fn perf_and_datascale_print_etcds_lines_and_clean_up() {
    let member = Server::start(&[]).unwrap();
    let endpoint = member.endpoint();
    // Run twice: the second run would be rejected if the first had left keys.
    for _ in 0..2 {
        let arguments =
            ["perf", "--endpoints", &endpoint, "--duration", "1", "--auto-compact", "--auto-defrag"];
        let output = command(&arguments).output().unwrap();
        let lines = lines(&output);
        let stderr = text(&output.stderr);
        assert!(stderr.contains("p99") && stderr.contains("from when they were due"), "{stderr}");
        let begins = ["Compacting with ", "Compacted with ", "Defragmenting ", "Defragmented "];
        assert_eq!(lines.len(), begins.len() + 4, "{lines:?}");
        assert!(lines.iter().zip(begins).all(|(line, begin)| line.starts_with(begin)), "{lines:?}");
        // The check may fail on a busy machine, but the output and the exit code must agree.
        let passed = lines[4..7].iter().all(|line| line.starts_with("PASS: "));
        assert_eq!(lines[7], if passed { "PASS" } else { "FAIL" }, "{lines:?}");
        assert_eq!(output.status.code(), Some(i32::from(!passed)), "{stderr}");

        let output = command(&["datascale", "--endpoints", &endpoint, "--keys", "500"]).output().unwrap();
        let message = text(&output.stdout);
        assert_eq!(output.status.code(), Some(0), "{message}{}", text(&output.stderr));
        assert!(
            message.contains("[500 key-value pairs, 1024 bytes per key-value, 50 concurrent clients]"),
            "{message}"
        );
        assert!(
            message.contains("PASS: Approximate system memory used : ") && message.ends_with(" MB.\n"),
            "{message}"
        );
    }
}

/// The JSON file contains the printed lines, and `report` prints them again.
#[test]
fn checks_write_json_and_html() {
    let member = Server::start(&[]).unwrap();
    let endpoint = member.endpoint();
    let dir = memory_dir();
    let [json, html] = ["check.json", "check.html"].map(|name| dir.path().join(name));
    let [json, html] = [&json, &html].map(|path| path.to_str().unwrap());
    let files = ["--json", json, "--html", html, "--endpoints", &endpoint];
    for arguments in [&["perf", "--duration", "1"][..], &["datascale", "--keys", "200"]] {
        let output = command(&[arguments, &files].concat()).output().unwrap();
        let document: serde_json::Value = serde_json::from_slice(&std::fs::read(json).unwrap()).unwrap();
        assert_eq!(
            (&document["format"], &document["version"], &document["kind"]),
            (&"graven-bench".into(), &1.into(), &arguments[0].into())
        );
        assert_eq!(document["passed"], output.status.success());
        let message = document["lines"].as_array().unwrap();
        let printed = lines(&output);
        assert!(message.iter().all(|line| printed.iter().any(|one| line == one)), "{message:?} {printed:?}");

        assert_eq!(document["results"]["memory_bytes"].is_number(), arguments[0] == "datascale");
        assert!(std::fs::read_to_string(html).unwrap().contains("<svg"));
        let again = command(&["report", json]).output().unwrap();
        let reprinted = lines(&again);
        assert!(again.status.success() && message.iter().all(|line| reprinted.iter().any(|one| line == one)));
        let puts = document["results"]["latency"]["count"].as_u64().unwrap();
        assert!(arguments[0] == "perf" || puts == 200, "{puts}");
        assert_eq!(document["results"]["requests"], puts);
    }
}

#[test]
fn reports_a_lost_server_in_one_line() {
    let fake = Fake::start(Faults { die_after: Some(5), ..Faults::default() });
    let endpoint = fake.address.to_string();
    let output = command(&["perf", "--endpoints", &endpoint, "--duration", "600"]).output().unwrap();
    let stderr = text(&output.stderr);
    assert_eq!(output.status.code(), Some(2), "{stderr}");
    let last = stderr.lines().last().unwrap();
    assert!(last.starts_with("graven-bench: the server was lost after "), "{stderr}");
    assert!(text(&output.stdout).contains("FAIL: Throughput too low"), "{}", text(&output.stdout));
    assert!(text(&output.stdout).contains("FAIL: ERROR(connection lost: "), "{}", text(&output.stdout));
}

#[test]
fn rejects_invalid_input_with_one_line() {
    let check = |arguments: &[&str], expected: &str| {
        let line = rejected(arguments);
        assert!(line.contains(expected), "{line}");
    };
    let closed = Port::reserve().unwrap();
    check(&["perf", "--endpoints", &closed.address().to_string()], "cannot reach");
    check(&["perf", "--endpoints", "127.0.0.1"], "is not an endpoint");
    check(&["perf", "--prefix", ""], "--prefix is empty");
    check(&["datascale", "--user", "nobody"], "--user must be NAME:PASSWORD");
    let fake = Fake::start(Faults::default());
    let endpoint = fake.address.to_string();
    let output =
        command(&["put", "--endpoints", &endpoint, "--total", "5", "--warm-up", "0"]).output().unwrap();
    assert_eq!(output.status.code(), Some(0));
    let hint = format!("gravenctl --endpoints http://{endpoint} del --prefix key-");
    check(&["perf", "--endpoints", &endpoint, "--prefix", "key-"], &hint);
    // The fake has no metrics, so its memory cannot be read.
    let output = command(&["datascale", "--endpoints", &endpoint, "--prefix", "/x/"]).output().unwrap();
    assert_eq!(output.status.code(), Some(1));
    assert!(text(&output.stdout).starts_with("FAIL: Could not read process_resident_memory_bytes before"));
}

mod timed {
    use super::*;

    /// The first request checks the prefix. The second is a put, if the check sends one within its second.
    #[test]
    #[ignore = "timed: run by .ci/run timed"]
    fn a_stall_fails_the_check() {
        let fake = Fake::start(Faults { stall_after: Some(2), ..Faults::default() });
        let endpoint = fake.address.to_string();
        let output = command(&["perf", "--endpoints", &endpoint, "--duration", "1"]).output().unwrap();
        let lines = lines(&output);
        assert!(lines[1].starts_with("Slowest request took too long: "), "{lines:?}");
        assert_eq!((output.status.code(), lines[3].as_str()), (Some(1), "FAIL"), "{lines:?}");
    }
}
