//! Command lines that must not start a server.

use std::process::Command;

use harness::test_support::{Process, TestCommand, is_graven, memory_dir, server_binary};

struct Case {
    arguments: &'static [&'static str],
    environment: &'static [(&'static str, &'static str)],
    code: i32,
    /// A substring of the expected output.
    message: &'static str,
}

const fn flags(arguments: &'static [&'static str], code: i32, message: &'static str) -> Case {
    Case { arguments, environment: &[], code, message }
}

const fn env(
    environment: &'static [(&'static str, &'static str)],
    arguments: &'static [&'static str],
    code: i32,
    message: &'static str,
) -> Case {
    Case { arguments, environment, code, message }
}

/// Checked against etcd 3.7.1.
const CASES: &[Case] = &[
    flags(&["--no-such-flag"], 2, "no-such-flag"),
    flags(&["--no-such-flag=1"], 2, "no-such-flag"),
    flags(&["-x"], 2, "-x"),
    flags(&["--experimental-nothing"], 2, "experimental-nothing"),
    flags(&["--enable-v2"], 2, "enable-v2"),
    flags(&["--discovery", "x"], 2, "discovery"),
    flags(&["stray"], 1, "is not a valid flag"),
    flags(&["--pre-vote", "true"], 1, "is not a valid flag"),
    flags(&["--name"], 2, "name"),
    flags(&["--pre-vote=maybe"], 2, "pre-vote"),
    flags(&["--snapshot-count", "many"], 2, "snapshot-count"),
    flags(&["--snapshot-count", "-1"], 2, "snapshot-count"),
    flags(&["--max-txn-ops", "1e3"], 2, "max-txn-ops"),
    flags(&["--max-request-bytes", "1.5MiB"], 2, "max-request-bytes"),
    flags(&["--max-concurrent-streams", "4294967296"], 2, "max-concurrent-streams"),
    flags(&["--quota-backend-bytes", "2GiB"], 2, "quota-backend-bytes"),
    flags(&["--grpc-keepalive-interval", "2"], 2, "grpc-keepalive-interval"),
    flags(&["--grpc-keepalive-timeout", "soon"], 2, "grpc-keepalive-timeout"),
    flags(&["--heartbeat-interval", "100ms"], 2, "heartbeat-interval"),
    flags(&["--election-timeout", "1s"], 2, "election-timeout"),
    flags(&["--initial-cluster-state", "old"], 2, "initial-cluster-state"),
    flags(&["--heartbeat-interval", "0"], 1, "--heartbeat-interval must be >0 (set to 0ms)"),
    flags(&["--election-timeout", "0"], 1, "--election-timeout must be >0 (set to 0ms)"),
    flags(
        &["--election-timeout", "499"],
        1,
        "--election-timeout[499ms] should be at least as 5 times as --heartbeat-interval[100ms]",
    ),
    flags(
        &["--heartbeat-interval", "300", "--election-timeout", "1499"],
        1,
        "--election-timeout[1499ms] should be at least as 5 times as --heartbeat-interval[300ms]",
    ),
    flags(
        &["--election-timeout", "50001"],
        1,
        "--election-timeout[50001ms] is too long, and should be set less than 50000ms",
    ),
    flags(
        &["--listen-client-urls", "http://127.0.0.1:1"],
        1,
        "--advertise-client-urls is required when --listen-client-urls is set explicitly",
    ),
    flags(
        &["--listen-client-urls", "http://example.com:2379", "--advertise-client-urls", "http://127.0.0.1:1"],
        1,
        "expected IP in URL for binding (http://example.com:2379)",
    ),
    flags(
        &["--listen-peer-urls", "http://example.com:2380"],
        1,
        "expected IP in URL for binding (http://example.com:2380)",
    ),
    flags(
        &["--advertise-client-urls", "http://127.0.0.1:1", "--listen-client-urls", "127.0.0.1:2379"],
        2,
        "listen-client-urls",
    ),
    flags(
        &["--advertise-client-urls", "http://127.0.0.1:1", "--listen-client-urls", "ftp://127.0.0.1:2379"],
        2,
        "listen-client-urls",
    ),
    flags(
        &["--advertise-client-urls", "http://127.0.0.1:1", "--listen-client-urls", "http://127.0.0.1"],
        2,
        "listen-client-urls",
    ),
    flags(&["--listen-peer-urls", "http://127.0.0.1:2380/path"], 2, "listen-peer-urls"),
    flags(&["--logger", "capnslog"], 1, "--logger=capnslog is removed in v3.5"),
    flags(&["--logger", "printf"], 1, "unknown logger option"),
    flags(&["--log-format", "xml"], 1, "unknown log format: xml, supported values json, console"),
    flags(&["--auto-compaction-mode", "size"], 1, "unknown auto-compaction-mode \"size\""),
    flags(
        &["--auto-compaction-retention", "soon"],
        1,
        "error parsing CompactionRetention: time: invalid duration \"soon\"",
    ),
    flags(&["--auto-compaction-retention", "-1"], 1, "time: missing unit in duration \"-1\""),
    env(&[("ETCD_NAME", "a")], &["--name", "b"], 1, "ETCD_NAME"),
    env(&[("ETCD_HEARTBEAT_INTERVAL", "0")], &[], 1, "--heartbeat-interval must be >0 (set to 0ms)"),
    env(&[("ETCD_SNAPSHOT_COUNT", "many")], &[], 1, "ETCD_SNAPSHOT_COUNT"),
];

/// Flags that etcd does not have.
const GRAVEN_CASES: &[Case] = &[
    flags(&["--founding-record=file"], 1, "need --auto-join"),
    flags(&["--auto-join", "--force-new-cluster"], 1, "cannot be used with --force-new-cluster"),
    flags(&["--auto-join", "--wal-dir=wal"], 1, "cannot be used with --wal-dir"),
    flags(&["--auto-join", "--initial-cluster=other=http://127.0.0.1:0"], 1, "--initial-cluster must list"),
    flags(&["--auto-join", "--statefulset=../x"], 1, "is not the name of a Kubernetes object"),
    flags(&["--auto-join", "--founding-record=configmap:"], 1, "is not the name of a Kubernetes object"),
    // The member binds its listeners before it reads the file.
    flags(
        &[
            "--users-file=/dev/null",
            "--listen-client-urls=http://127.0.0.1:0",
            "--advertise-client-urls=http://127.0.0.1:0",
            "--listen-peer-urls=http://127.0.0.1:0",
        ],
        1,
        "--users-file /dev/null: EOF while parsing",
    ),
    env(
        &[("ETCD_ROOT_PASSWORD_FILE", "/dev/null")],
        &[
            "--listen-client-urls=http://127.0.0.1:0",
            "--advertise-client-urls=http://127.0.0.1:0",
            "--listen-peer-urls=http://127.0.0.1:0",
        ],
        1,
        "--root-password-file (ETCD_ROOT_PASSWORD_FILE): /dev/null: the password is empty",
    ),
];

/// For a malformed URL or environment variable, etcd exits with 2 or 1 depending on where its code parses the value.
/// Graven may use either code, but must name the flag.
const EITHER_EXIT: &[&str] = &["--listen-client-urls", "--listen-peer-urls"];

fn has_expected_exit_code(case: &Case, code: Option<i32>) -> bool {
    let loose =
        case.arguments.iter().any(|argument| EITHER_EXIT.contains(argument)) || !case.environment.is_empty();
    code == Some(case.code) || (loose && matches!(code, Some(1 | 2)))
}

#[test]
fn names_an_invalid_flag_and_creates_nothing() {
    let mut wrong = Vec::new();
    let cases: Vec<_> = CASES.iter().chain(if is_graven() { GRAVEN_CASES } else { &[] }).collect();
    for case in &cases {
        let dir = memory_dir();
        let data = dir.path().join("data");
        let mut command = Command::for_test(server_binary());
        command.args(["--data-dir".as_ref(), data.as_os_str()]).args(case.arguments).current_dir(dir.path());
        command.envs(case.environment.iter().copied());
        let process = Process::spawn(&mut command).unwrap();
        let (status, log) = (process.wait().unwrap(), process.log());
        let left: Vec<_> = std::fs::read_dir(dir.path()).unwrap().collect();
        if !has_expected_exit_code(case, status.code())
            || !log.replace("\\\"", "\"").contains(case.message)
            || !left.is_empty()
        {
            let shown: String =
                log.lines().rev().take(3).collect::<Vec<_>>().join(" | ").chars().take(700).collect();
            wrong.push(format!(
                "{:?} {:?}: expected exit {} and {:?}, got {} leaving {left:?}: {shown}",
                case.environment, case.arguments, case.code, case.message, status
            ));
        }
    }
    assert!(wrong.is_empty(), "{} of {} cases:\n{}", wrong.len(), cases.len(), wrong.join("\n"));
}
