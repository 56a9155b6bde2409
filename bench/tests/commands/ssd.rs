//! `graven-bench ssd`. `bench/scripts/disk/ssd` judges its rates and limits on simulated disks.

use std::fs;
use std::io::{BufRead, BufReader, Read};
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::{Command, ExitStatus, Stdio};

use bench::measure::disks::DeviceStack;
use harness::test_support::{memory_dir, poll};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use crate::{assert_error, command, entries, golden, json, measured, text};

const QUICK: &str = "--max-time 100ms --space 64MiB --value-size 256 --stores 1 --threads 2";

fn ssd(dir: &Path, flags: &str) -> Command {
    let mut command = command(&["ssd", "--allow-tmpfs"]);
    command.arg(dir).args(flags.split(' '));
    command
}

fn rows<'r>(report: &'r Value, load: &str) -> Vec<&'r Value> {
    report["rows"].as_array().unwrap().iter().filter(|row| row["load"] == load).collect()
}

fn number(value: &Value) -> f64 {
    value.as_f64().unwrap()
}

#[test]
fn measures_each_load_and_leaves_only_the_files_of_others() {
    let (dir, out) = (tempfile::tempdir().unwrap(), memory_dir());
    fs::write(dir.path().join("other"), "content").unwrap();
    let page = out.path().join("ssd.html");
    let mut command = ssd(dir.path(), "--max-time 300ms --space 128MiB --value-size 64KiB,256 --stores 2");
    // The budget counts what other tests write to the device too.
    command.args(["--write", "1TiB"]);
    command.arg("--html").arg(&page);
    let (report, output) = measured(command, 0);

    let announcement = "This takes about 300 ms. It writes at most 1 TiB";
    assert!(text(&output.stderr).starts_with(announcement), "{}", text(&output.stderr));
    assert!(
        text(&output.stdout).contains("too short to leave the drive's cache")
            || report["too_short_for_cache"] == false
    );
    assert_eq!((&report["kind"], &report["ending"]), (&"ssd".into(), &"complete".into()));
    for load in ["commit", "read", "read_beside_writes"] {
        let best = rows(&report, load).into_iter().filter(|row| row["best"] == true);
        assert_eq!(Vec::from_iter(best.map(|row| number(&row["value_bytes"]))), [256.0, 65536.0], "{load}");
    }
    for row in rows(&report, "commit") {
        let puts =
            number(&row["operations_per_second"]) * number(&row["seconds"]) / number(&row["keys_per_call"]);
        assert!(number(&row["counters"]["stages"]["log"]["count"]) >= 1.0, "{row}");
        assert_eq!((puts.round(), &row["stores"]), (number(&row["latency"]["count"]), &2.into()));
    }
    for aged in report["aged"].as_array().unwrap() {
        assert!(number(&aged["overwrites"]) > 0.0, "{aged}");
        assert!(number(&aged["file_bytes"]) > number(&aged["keys"]) * number(&aged["value_bytes"]), "{aged}");
    }
    let shares = report["rows"].as_array().unwrap().iter().filter_map(|row| row["share_of_ceiling"].as_f64());
    assert!(shares.fold(0.0, f64::max) <= 1.05);
    let (stdout, page) = (text(&output.stdout), fs::read_to_string(page).unwrap().replace("&nbsp;", " "));
    for expected in ["Values of 64 KiB: 2 stores with ", " times the memory of ", "fullest stage: "] {
        assert!(stdout.contains(expected) && page.contains(expected), "{expected}: {stdout}");
    }
    assert!(page.contains("The device, second by second"));
    assert_eq!(entries(dir.path()), ["other"]);
    assert_eq!(fs::read_to_string(dir.path().join("other")).unwrap(), "content");

    if DeviceStack::below(dir.path()).counts().is_none() {
        return harness::test_size::skip("TMPDIR is on no block device");
    }
    let ceilings = report["ceilings"].as_array().unwrap();
    assert!(ceilings.iter().any(|it| it["load"] == "random_write" && it["depth"] == 16));
    // The log gets the values, and most reads take at least a page from the device.
    for (load, small, large) in
        [("commit", 0.9, 0.9), ("read", 12.0, 0.75), ("read_beside_writes", 12.0, 0.75)]
    {
        for row in rows(&report, load) {
            let least = if row["value_bytes"] == 256 { small } else { large };
            assert!(number(&row["device_bytes_per_byte"]) >= least, "{row}");
        }
    }
}

#[test]
fn a_saved_report_is_shown_again() {
    let output = command(&["report"]).arg(golden::file("ssd-1.json")).output().unwrap();
    let stdout = text(&output.stdout);
    assert!(output.status.success(), "{}", text(&output.stderr));
    assert!(stdout.contains("| 64 KiB *") && stdout.contains("commits of 256 B: "), "{stdout}");

    let (again, _) = measured(command(&["report", golden::file("ssd-1.json").to_str().unwrap()]), 0);
    assert_eq!(golden::fields(&again), golden::expected("ssd-1"));
}

#[test]
fn results_that_cannot_be_printed_get_a_message() {
    let full = fs::File::create("/dev/full").unwrap();
    let output = command(&["report"]).arg(golden::file("ssd-1.json")).stdout(full).output().unwrap();
    assert!(text(&output.stderr).contains("cannot write the results to stdout: No space"), "{output:?}");
}

#[test]
fn bad_sizes_and_counts_are_rejected_with_their_flag() {
    let dir = memory_dir();
    for (flags, expected) in [
        ("--value-size 0", "--value-size"),
        ("--value-size 256,15", "--value-size"),
        ("--value-size 2MiB", "--value-size"),
        ("--value-size 100.5", "--value-size"),
        ("--value-size -4", "--value-size"),
        ("--stores 0", "--stores"),
        ("--stores 65", "--stores"),
        ("--threads many", "--threads"),
        ("--batch 0", "--batch"),
        ("--batch 100000", "--batch"),
        ("--threads 1024 --stores 8 --space 64MiB", "--stores"),
        ("--space 1MiB", "--space"),
        ("--space 1000TiB", "--space"),
        ("--write inf", "--write"),
        ("--max-time 0s", "--max-time"),
        ("--json /dev/null/file", "--json"),
    ] {
        assert_error(&ssd(dir.path(), flags).output().unwrap(), expected);
        assert_eq!(entries(dir.path()), [""; 0], "{flags}");
    }
    assert_error(&command(&["ssd"]).arg(dir.path()).output().unwrap(), "--allow-tmpfs");
}

/// Sends a signal once the first stage has begun, and returns the status and stderr.
fn signaled(dir: &Path, report: &Path, signal: Signal) -> (ExitStatus, String) {
    let mut command = ssd(dir, "--max-time 5m --space 64MiB --json");
    let mut child = command.arg(report).stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
    let (mut pipe, mut stderr) = (BufReader::new(child.stderr.take().unwrap()), String::new());
    while !stderr.contains(" written, ") {
        assert_ne!(pipe.read_line(&mut stderr).unwrap(), 0, "{stderr}");
    }
    kill_process(Pid::from_child(&child), signal).unwrap();
    if poll(|| child.try_wait().unwrap()).is_none() {
        child.kill().unwrap();
    }
    pipe.read_to_string(&mut stderr).unwrap();
    (child.wait().unwrap(), stderr)
}

#[test]
fn no_file_is_left_after_ctrl_c_a_bus_error_or_the_run_after_a_kill() {
    let (dir, out) = (memory_dir(), memory_dir());
    let report = out.path().join("ssd.json");
    let (status, stderr) = signaled(dir.path(), &report, Signal::INT);
    assert_eq!((status.code(), entries(dir.path())), (Some(130), vec![]), "{stderr}");
    assert_eq!(json(&report)["ending"], "interrupted");

    let (status, stderr) = signaled(dir.path(), &report, Signal::BUS);
    assert_eq!((status.code(), entries(dir.path())), (Some(1), vec![]), "{stderr}");
    assert!(stderr.contains("could not read a page"), "{stderr}");

    let (status, _) = signaled(dir.path(), &report, Signal::KILL);
    assert_eq!((status.signal(), entries(dir.path())), (Some(9), vec!["graven-bench.work".to_owned()]));
    let (report, _) = measured(ssd(dir.path(), QUICK), 0);
    assert!(report["remarks"].to_string().contains("no drive was measured"), "{}", report["remarks"]);
    assert_eq!(entries(dir.path()), [""; 0]);
}
