//! `graven-disk endure`. `bench/scripts/disk/endure` holds its figures to simulated credits and to real members.

use std::fs;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use serde_json::Value;
use test_support::{memory_dir, wait_until};

use super::bad_input::in_namespace;
use super::{assert_rejected, disk, entries, signal};

const SHORT: &str = "--allow-tmpfs --nodes 100 --round 100ms";

fn endure(dir: &Path, flags: &str) -> Command {
    let mut command = disk(&["endure"]);
    command.arg(dir).args(SHORT.split(' ')).args(flags.split(' '));
    command
}

fn read_json(path: &Path) -> Value {
    serde_json::from_slice(&fs::read(path).unwrap()).unwrap()
}

/// A run that has begun to write, and that does not end by itself.
fn started(dir: &Path, flags: &str) -> Child {
    let mut command = endure(dir, &format!("--write 48MiB --rest 1h {flags}"));
    let child = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
    wait_until("a test file exists", || dir.join("graven-disk.work/Bytes-0").exists());
    child
}

#[test]
fn rejects_bad_requests_and_writes_nothing() {
    let dir = memory_dir();
    for (flags, expected) in [
        ("--tbw 600", "--write"),
        ("--write 200", "such as 200GiB"),
        ("--write -1GiB", "such as 200GiB"),
        ("--write NaNGiB", "such as 200GiB"),
        ("--write 8MiB", "too little for a verdict"),
        ("--write 1000TiB", "does not fit"),
        ("--write 1GiB --space 1MiB", "from 4MiB"),
        ("--write 1GiB --tbw 0", "such as 600"),
        ("--write 1GiB --max-time 400ms", "longer --max-time"),
        ("--write 1GiB --json /missing/report.json", "cannot be written"),
    ] {
        assert_rejected(&endure(dir.path(), flags).output().unwrap(), expected);
        assert_eq!(entries(dir.path()), [""; 0]);
    }
}

#[test]
fn a_saved_report_shows_the_fall_and_the_recovery() {
    let saved = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/reports/endure-2.json");
    let output = disk(&["report", saved]).output().unwrap();
    for expected in
        ["The rate fell after ", "Steady state: ", "a rest of 15 s restored ", "; all would take "]
    {
        assert!(String::from_utf8_lossy(&output.stdout).contains(expected), "{output:?}");
    }
}

#[test]
fn a_tenth_of_the_file_system_stays_free() {
    let script =
        format!(r#"mount -t tmpfs -o size=1000m none "$1"; exec "$2" endure "$1" {SHORT} --write 880MiB"#);
    assert_rejected(&in_namespace(&script), "100 MiB stay free for others");
}

#[test]
fn stops_when_others_need_the_space() {
    // The other file is created while the program is stopped, and leaves less than a tenth.
    let script = r#"mount -t tmpfs -o size=200m none "$1"
        "$2" endure "$1" --allow-tmpfs --nodes 100 --write 1TiB --space 4MiB & pid=$!
        until [ -s "$1/graven-disk.work/Bytes-3" ]; do kill -0 $pid; sleep 0.01; done
        kill -STOP $pid; fallocate -l 180MiB "$1/other"; kill -CONT $pid
        wait $pid || echo "code $?"; ls -A "$1""#;
    let output = in_namespace(script);
    assert!(String::from_utf8_lossy(&output.stderr).contains("to leave room for others"), "{output:?}");
    assert!(output.stdout.ends_with(b"code 2\nother\n"), "{output:?}");
}

#[test]
fn ctrl_c_leaves_only_the_report() {
    let dir = memory_dir();
    let json = dir.path().join("report.json");
    let mut child = started(dir.path(), &format!("--json {}", json.display()));
    signal(&child, "INT");
    assert_eq!(child.wait().unwrap().code(), Some(130));
    assert_eq!(entries(dir.path()), ["report.json"]);
    assert_eq!(read_json(&json)["ending"], "interrupted");
    assert!(disk(&["report"]).arg(&json).output().unwrap().status.success());
}

#[test]
fn the_run_after_a_kill_removes_its_files_and_reports() {
    let (dir, out) = (memory_dir(), memory_dir());
    fs::write(dir.path().join("other"), "kept").unwrap();
    let mut killed = started(dir.path(), "--space 4MiB");
    killed.kill().unwrap();
    killed.wait().unwrap();
    assert_eq!(entries(dir.path()), ["graven-disk.work", "other"]);

    let mut command = endure(dir.path(), "--write 48MiB --rest 1ms --tbw 0.73PB --json r.json --html r.html");
    let output = command.current_dir(out.path()).output().unwrap();
    assert_eq!(entries(dir.path()), ["other"]);
    let text = String::from_utf8_lossy(&output.stdout);
    for expected in ["writes of 1 MiB", "writes of 4 KiB", "\nGraven: ", "\netcd: ", "GB a day"] {
        assert!(text.contains(expected), "{expected} in {output:?}");
    }
    assert!(!text.contains("graven-disk endure)"), "{text}");
    assert_eq!(disk(&["report"]).arg(out.path().join("r.json")).output().unwrap().stdout, output.stdout);
    assert!(fs::read_to_string(out.path().join("r.html")).unwrap().contains("MiB written"));
}

#[test]
fn writes_most_of_the_budget_and_no_more() {
    // The shell's counters include its children's. The budget is larger than the file system.
    let script = format!(
        r#"mount -t tmpfs -o size=110m none "$1"
        "$2" endure "$1" {SHORT} --write 128MiB --space 8MiB --rest 1ms >&2 || true; sed -n 's/wchar: //p' /proc/$$/io"#
    );
    let output = in_namespace(&script);
    let written: u64 = String::from_utf8_lossy(&output.stdout).trim().parse().unwrap();
    let fell = String::from_utf8_lossy(&output.stderr).contains("The rate fell");
    assert!(written <= 128 << 20 && (fell || written > 80 << 20), "{output:?}");
}
