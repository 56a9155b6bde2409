//! Multi-member clusters, started by `cluster` and by `graven-compare`.

use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};

use harness::test_support::{Process, TestCommand, memory_dir, server_binary};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tempfile::TempDir;

use crate::compare::{compare, graven_command, wait_for_exit};
use crate::{command, entries, send_ctrl_c, text};

/// Flags that prevent a leader election on a busy machine.
const TOLERANT_FLAGS: &str = "--election-timeout=3000 --disk-stall-warning=0";

/// A command for `graven-compare` that starts a member of a cluster.
pub(crate) fn graven_member() -> String {
    format!("{} {{flags}} --wal-segment-bytes=4194304 {TOLERANT_FLAGS}", server_binary().display())
}

fn cluster(dir: &TempDir) -> Command {
    let mut command = command(&["cluster", "--members", "3", "--server"]);
    command.arg(server_binary()).arg("--dir").arg(dir.path());
    command
}

#[test]
fn a_local_cluster_serves_its_endpoints_and_cleans_up() {
    let dir = memory_dir();
    let mut cluster =
        cluster(&dir).arg("--").args(TOLERANT_FLAGS.split(' ')).stdout(Stdio::piped()).spawn().unwrap();
    let endpoints = BufReader::new(cluster.stdout.take().unwrap()).lines().next();
    let endpoints = endpoints.expect("the cluster does not start").unwrap();
    // A load rejects endpoints of different clusters, so its success shows that the members formed one.
    let put =
        command(&["put", "--total", "300", "--clients", "4", "--endpoints", &endpoints]).output().unwrap();
    send_ctrl_c(&cluster);
    assert!(cluster.wait().unwrap().success());
    assert!(put.status.success(), "{}", text(&put.stderr));
    assert!(text(&put.stdout).contains(" a second, limited by stage "), "{}", text(&put.stdout));
    assert_eq!((endpoints.split(',').count(), entries(dir.path()).len()), (3, 0));
}

#[test]
fn a_killed_member_keeps_its_data_and_restarts_with_the_printed_command() {
    let dir = memory_dir();
    std::fs::create_dir(dir.path().join("it's here")).unwrap();
    let mut cluster = command(&["cluster", "--members", "1", "--dir", "it's here", "--server"]);
    let mut cluster = Process::spawn(cluster.arg(server_binary()).current_dir(&dir)).unwrap();
    let started = cluster.wait_for_line(", process ").unwrap();
    let (endpoint, pid) = started.strip_prefix("m1: ").unwrap().split_once(", process ").unwrap();
    let put = command(&["put", "--total", "1", "--warm-up", "0", "--endpoints", endpoint]).output().unwrap();
    assert!(put.status.success(), "{put:?}");
    kill_process(Pid::from_raw(pid.trim().parse().unwrap()).unwrap(), Signal::KILL).unwrap();

    let line = format!("exec {}", cluster.wait_for_line("--initial-cluster=").unwrap());
    let mut member = Process::start({
        let mut shell = Command::for_test("sh");
        shell.args(["-c", &line]);
        shell
    });
    assert_eq!(format!("http://{}", member.address()), endpoint);
    let record = command(&["record", "-", "--duration", "0", "--endpoints", endpoint]).output().unwrap();
    assert!(text(&record.stderr).contains("saved 1 keys"), "{record:?}");
    drop(member);
    assert!(cluster.terminate().unwrap().success(), "{}", cluster.log());
    assert_eq!(entries(&dir.path().join("it's here")).len(), 0);
}

#[test]
fn the_members_exit_if_the_cluster_is_killed() {
    let dir = memory_dir();
    let mut cluster = cluster(&dir).stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
    let lines = BufReader::new(cluster.stderr.take().unwrap()).lines().map(Result::unwrap);
    let pids: Vec<u32> =
        lines.filter_map(|line| line.split_once(", process ")?.1.parse().ok()).take(3).collect();
    cluster.kill().unwrap();
    cluster.wait().unwrap();
    assert_eq!(pids.len(), 3);
    pids.into_iter().for_each(wait_for_exit);
}

#[test]
fn reports_the_log_of_a_member_that_fails_to_start() {
    let dir = memory_dir();
    let output = cluster(&dir).args(["--", "--nonsense"]).output().unwrap();
    assert!(
        text(&output.stderr).contains("flag provided but not defined: -nonsense"),
        "{}",
        text(&output.stderr)
    );
    assert_eq!((output.status.code(), entries(dir.path()).len()), (Some(2), 0));
}

#[test]
fn rejects_options_that_cannot_form_a_cluster() {
    let dir = memory_dir();
    for (more, why) in
        [("--members=3", "would not find each other"), ("--loads=range-followers", "needs followers")]
    {
        let output = compare(dir.path(), &graven_command(), &graven_command(), &[more]).output().unwrap();
        assert!(
            output.status.code() == Some(2) && text(&output.stderr).contains(why),
            "{}",
            text(&output.stderr)
        );
    }
}

mod long {
    use super::*;

    #[test]
    #[ignore = "long: run by .ci/run long"]
    fn clusters_are_compared_at_leader_and_followers() {
        let dir = memory_dir();
        let out = memory_dir();
        let json = out.path().join("compare.json");
        let line = graven_member();
        let more = [
            "--members",
            "3",
            "--rounds",
            "1",
            "--retries",
            "0",
            "--loads",
            "put,range-followers",
            "--clients",
            "2",
            "--json",
        ];
        let output = compare(dir.path(), &line, &line, &more).arg(&json).output().unwrap();
        assert_eq!(output.status.code(), Some(0), "{}", text(&output.stderr));
        let document: Value = serde_json::from_slice(&std::fs::read(&json).unwrap()).unwrap();
        assert_eq!(document["settings"]["members"], 3);
        assert_eq!(document["servers"][1]["loads"][1]["name"], "range-followers");
        assert_eq!(entries(dir.path()).len(), 0);
    }
}
