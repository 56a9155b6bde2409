//! The checks that this crate runs for `gravenctl check`: etcd's output lines, exit codes and cleanup.

use std::process::{Command, Output};

use harness::test_support::{Server, TestCommand, binary};

use crate::fake::{Fake, Faults};
use crate::text;

pub(crate) fn check(endpoint: &str, line: &str) -> Output {
    let mut command = Command::for_test(binary("gravenctl"));
    command.env_reset().args(["--dial-timeout=2m", "--endpoints", endpoint, "check"]);
    command.args(line.split(' ')).output().unwrap()
}

/// Asserts a failure whose last line on stderr contains `expected`.
pub(crate) fn assert_fails(output: &Output, expected: &str) {
    let stderr = text(&output.stderr);
    assert!(!output.status.success() && stderr.lines().last().unwrap().contains(expected), "{output:?}");
}

#[test]
fn datascale_prints_etcds_lines_and_cleans_up() {
    let member = Server::start(&[]).unwrap();
    // Run twice: the second run would be rejected if the first had left keys.
    for _ in 0..2 {
        let output = check(&member.endpoint(), "datascale --auto-compact --auto-defrag");
        let stdout = text(&output.stdout);
        let begins = [
            "Start data scale check for work load [10000 key-value pairs, 1024 bytes per key-value, 50 concurrent",
            "Compacting with ",
            "Compacted with ",
            "Defragmenting ",
            "Defragmented ",
            "PASS: Approximate system memory used : ",
        ];
        assert_eq!((output.status.code(), stdout.lines().count()), (Some(0), begins.len()), "{output:?}");
        assert!(stdout.lines().zip(begins).all(|(line, begin)| line.starts_with(begin)), "{stdout}");
        assert!(text(&output.stderr).contains("10,000 puts: p50 "), "{output:?}");
    }
}

#[test]
fn reports_a_lost_server_in_one_line() {
    let fake = Fake::start(Faults { die_after: Some(5), ..Faults::default() });
    let output = check(&fake.address.to_string(), "perf");
    assert_fails(&output, "the server was lost after ");
    assert!(text(&output.stdout).contains("FAIL: Throughput too low"), "{output:?}");
    assert!(text(&output.stdout).contains("FAIL: ERROR(connection lost: "), "{output:?}");
}

#[test]
fn rejects_invalid_input_with_one_line() {
    let fake = Fake::start(Faults::default());
    let endpoint = fake.address.to_string();
    fake.put("key-1");
    assert_fails(&check(&endpoint, "perf --prefix="), "--prefix is empty");
    assert_fails(&check(&endpoint, "perf --prefix=key-"), "gravenctl del --prefix key-");
    // The fake has no metrics, so its memory cannot be read.
    let output = check(&endpoint, "datascale");
    assert_eq!(output.status.code(), Some(1));
    assert!(text(&output.stdout).starts_with("FAIL: Could not read process_resident_memory_bytes before"));
    assert_eq!(fake.keys(), ["key-1"]);
}

mod long {
    use super::*;

    /// The first request checks the prefix, and the second is a put. The check takes a minute.
    #[test]
    #[ignore = "long: run by .ci/run long"]
    fn a_stall_fails_the_check() {
        let fake = Fake::start(Faults { stall_after: Some(2), ..Faults::default() });
        let output = check(&fake.address.to_string(), "perf");
        let stdout = text(&output.stdout);
        let lines = Vec::from_iter(stdout.lines());
        assert!(lines[1].starts_with("Slowest request took too long: "), "{output:?}");
        assert_eq!((output.status.code(), lines[3]), (Some(1), "FAIL"), "{output:?}");
        assert!(text(&output.stderr).contains("from when they were due"), "{output:?}");
        assert_eq!(fake.keys().len(), 0);
    }
}
