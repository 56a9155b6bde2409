//! Several members a server: started to be tried, and compared.

use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tempfile::TempDir;

use crate::{compare, entries, graven, text};

/// No leader is lost to a busy machine.
const PATIENT: &str = "--election-timeout=3000 --disk-stall-warning=0";

fn bench(words: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_graven-bench"));
    command.args(words).stdin(Stdio::null());
    command
}

fn cluster(dir: &TempDir) -> Command {
    let mut command = bench(&["cluster", "--members", "3", "--server"]);
    command.arg(graven::program()).arg("--dir").arg(dir.path());
    command
}

#[test]
fn a_local_cluster_serves_at_its_endpoints_and_leaves_nothing() {
    let dir = TempDir::new().unwrap();
    let mut cluster =
        cluster(&dir).arg("--").args(PATIENT.split(' ')).stdout(Stdio::piped()).spawn().unwrap();
    let endpoints = BufReader::new(cluster.stdout.take().unwrap()).lines().next().unwrap().unwrap();
    // A load refuses endpoints of different clusters.
    let put = bench(&["put", "--total", "3", "--endpoints", &endpoints]).output().unwrap();
    kill_process(Pid::from_child(&cluster), Signal::INT).unwrap();
    assert!(cluster.wait().unwrap().success());
    assert!(put.status.success(), "{}", text(&put.stderr));
    assert_eq!((endpoints.split(',').count(), entries(dir.path()).len()), (3, 0));
}

#[test]
fn members_that_do_not_start_have_the_last_word() {
    let dir = TempDir::new().unwrap();
    let output = cluster(&dir).args(["--", "--nonsense"]).output().unwrap();
    assert!(
        text(&output.stderr).contains("flag provided but not defined: -nonsense"),
        "{}",
        text(&output.stderr)
    );
    assert_eq!((output.status.code(), entries(dir.path()).len()), (Some(2), 0));
}

#[test]
fn clusters_are_compared_at_leader_and_followers() {
    let (dir, out) = (TempDir::new().unwrap(), TempDir::new().unwrap());
    let json = out.path().join("compare.json");
    let line = format!("{} {{flags}} --wal-segment-bytes=4194304 {PATIENT}", graven::program().display());
    let more =
        ["--members", "3", "--rounds", "1", "--loads", "put,range-followers", "--clients", "2", "--json"];
    let output = compare(dir.path(), &line, &line, &more).arg(&json).output().unwrap();
    assert_eq!(output.status.code(), Some(0), "{}", text(&output.stderr));
    let document: Value = serde_json::from_slice(&std::fs::read(&json).unwrap()).unwrap();
    assert_eq!(document["settings"]["members"], 3);
    assert_eq!(document["servers"][1]["loads"][1]["name"], "range-followers");
    assert_eq!(entries(dir.path()).len(), 0);
}

#[test]
fn what_makes_no_cluster_is_refused() {
    let dir = TempDir::new().unwrap();
    for (more, why) in
        [("--members=3", "would not find each other"), ("--loads=range-followers", "needs followers")]
    {
        let output = compare(dir.path(), &graven::command(), &graven::command(), &[more]).output().unwrap();
        assert!(
            output.status.code() == Some(2) && text(&output.stderr).contains(why),
            "{}",
            text(&output.stderr)
        );
    }
}
