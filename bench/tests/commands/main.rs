//! Runs the commands of `graven-bench` and `graven-compare` as a user does, against Graven and against a fake etcd.
//! Only the tests in modules named `timed` depend on the speed of the machine.

#![expect(clippy::unwrap_used, reason = "test helpers may panic")]

mod cluster;
mod cold;
mod compare;
mod engine;
mod fake;
mod golden;
mod input;
mod kubernetes;
mod lease;
mod limits;
mod load;
mod maintenance;
mod member_disks;
mod other_keys;
mod outputs;
mod parts;
mod presets;
mod replay;
mod report;
mod snapshot;
mod ssd;
mod stm;
mod watch;
mod ycsb;

use std::io::{BufRead, BufReader, Read};
use std::path::Path;
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, Instant};

use fake::Fake;
use harness::test_support::{Port, TestCommand, memory_dir, poll};
use rustix::process::{Pid, Signal, WaitOptions, kill_process, waitpid};
use serde_json::Value;

fn command(arguments: &[&str]) -> Command {
    let mut command = Command::for_test(env!("CARGO_BIN_EXE_graven-bench"));
    command.args(arguments).stdin(Stdio::null());
    command
}

fn graven_compare(arguments: &[&str]) -> Command {
    let mut command = Command::for_test(env!("CARGO_BIN_EXE_graven-compare"));
    command.args(arguments).stdin(Stdio::null());
    command
}

/// A load against `fake`, without warm-up and with a fixed seed.
fn load(fake: &Fake, arguments: &[&str]) -> Command {
    let mut command = command(arguments);
    let scheme = if fake.cacert.is_some() { "https" } else { "http" };
    command.args(["--warm-up", "0", "--endpoints", &format!("{scheme}://{}", fake.address)]);
    if !arguments.contains(&"--seed") {
        command.arg("--seed=1");
    }
    if let Some(cacert) = &fake.cacert {
        command.arg("--cacert").arg(cacert);
    }
    command
}

fn load_line(fake: &Fake, line: &str) -> Command {
    load(fake, &Vec::from_iter(line.split(' ')))
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn json(path: &Path) -> Value {
    serde_json::from_slice(&std::fs::read(path).unwrap()).unwrap()
}

/// Runs a load, asserts its exit code, and returns its JSON document.
fn measured(mut command: Command, code: i32) -> (Value, Output) {
    let dir = memory_dir();
    let path = dir.path().join("load.json");
    let output = command.arg("--json").arg(&path).output().unwrap();
    assert_eq!(output.status.code(), Some(code), "{}{}", text(&output.stdout), text(&output.stderr));
    (json(&path), output)
}

fn failures(document: &Value) -> Vec<(String, u64)> {
    let list = document["results"]["failures"].as_array().unwrap();
    list.iter()
        .map(|one| (one["what"].as_str().unwrap().to_owned(), one["count"].as_u64().unwrap()))
        .collect()
}

/// The number of successes of each kind.
fn counts(document: &Value) -> Vec<(String, u64)> {
    let kinds = document["results"]["kinds"].as_array().unwrap();
    let count = |kind: &Value| {
        let intervals = kind["timeline"]["intervals"].as_array().unwrap();
        intervals.iter().map(|one| one["count"].as_u64().unwrap()).sum()
    };
    kinds.iter().map(|kind| (kind["name"].as_str().unwrap().to_owned(), count(kind))).collect()
}

fn entries(dir: &Path) -> Vec<String> {
    let entries = std::fs::read_dir(dir).unwrap();
    let mut names: Vec<_> = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
    names.sort();
    names
}

/// Asserts exit code 2, empty stdout, and a last stderr line that contains `expected`.
fn assert_error(output: &Output, expected: &str) {
    let stderr = text(&output.stderr);
    assert_eq!((output.status.code(), text(&output.stdout).as_str()), (Some(2), ""), "{stderr}");
    let last = stderr.lines().last().unwrap_or_default();
    let has_name = last.starts_with("graven-bench: ") || last.starts_with("graven-compare: ");
    assert!(has_name && last.contains(expected), "{expected}: {stderr}");
}

/// Runs a command that must be rejected with a single line, and returns that line.
fn rejected(arguments: &[&str]) -> String {
    let (mut command, closed) = (command(arguments), Port::reserve().unwrap());
    // If the check under test is broken, the load must not reach a real server on the default port.
    if arguments.len() > 1 && !arguments.contains(&"--endpoints") {
        command.args(["--endpoints", &closed.address().to_string()]);
    }
    let output = command.output().unwrap();
    assert_error(&output, "");
    let stderr = text(&output.stderr);
    assert_eq!(stderr.lines().count(), 1, "{arguments:?}: {stderr}");
    stderr
}

fn send_ctrl_c(child: &Child) {
    kill_process(Pid::from_child(child), Signal::INT).unwrap();
}

/// Stops a process for longer than the 100 ms from which it reports a single pause.
fn pause(child: &Child) {
    let pid = Pid::from_child(child);
    kill_process(pid, Signal::STOP).unwrap();
    waitpid(Some(pid), WaitOptions::UNTRACED).unwrap();
    let end = Instant::now() + Duration::from_millis(110);
    poll(|| (Instant::now() >= end).then_some(()));
    kill_process(pid, Signal::CONT).unwrap();
}

/// Starts a load, sends Ctrl-C once `is_running` returns true, and asserts exit code 130. Returns stdout and stderr.
fn interrupt_load(fake: &Fake, arguments: &[&str], is_running: impl Fn() -> bool) -> (String, String) {
    let mut child = load(fake, arguments).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let (mut pipe, mut stderr) = (BufReader::new(child.stderr.take().unwrap()), String::new());
    // The first line names the load, and is printed after the signal handler is installed.
    pipe.read_line(&mut stderr).unwrap();
    assert_eq!(stderr, format!("{}\n", arguments[0]));
    let running = poll(|| is_running().then_some(()));
    send_ctrl_c(&child);
    let output = child.wait_with_output().unwrap();
    pipe.read_to_string(&mut stderr).unwrap();
    assert_eq!((running, output.status.code()), (Some(()), Some(130)), "{stderr}");
    (text(&output.stdout), stderr)
}

/// Runs the cases on one thread each, for cases that mostly wait for a stall or a timeout.
fn in_parallel<T: Send>(cases: impl IntoIterator<Item = T>, test: impl Fn(T) + Sync) {
    std::thread::scope(|scope| {
        for case in cases {
            scope.spawn(|| test(case));
        }
    });
}
