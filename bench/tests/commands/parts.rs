//! `--part`, `--start-at`, and how `report` joins the parts.

use std::collections::BTreeSet;
use std::fs;
use std::process::Command;

use harness::test_support::memory_dir;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::fake::{Fake, Faults};
use crate::{assert_error, command, counts, failures, golden, load_line, measured, text};

/// Runs the parts one after another, and gives their reports the same start.
fn run_parts(fake: &Fake, line: &str, count: u32, code: i32) -> Vec<Value> {
    let run = |number| {
        let (mut part, _) = measured(load_line(fake, &format!("{line} --part {number}/{count}")), code);
        part["started"] = json!(1000);
        part
    };
    (1..=count).map(run).collect()
}

fn report(dir: &TempDir, parts: &[Value]) -> Command {
    let mut report = command(&["report"]);
    for (name, part) in ('a'..).map(String::from).zip(parts) {
        fs::write(dir.path().join(&name), part.to_string()).unwrap();
        report.current_dir(dir).arg(name);
    }
    report
}

#[test]
fn four_parts_have_the_counts_of_one_run_and_different_values() {
    for (load, keys) in [
        ("put --threads 2 --connections 2", 103),
        ("put --rate 5000 --fixed", 103),
        ("txn-put --operations 3", 309),
        ("range --fill", 401),
    ] {
        let (one, four, dir) = (Fake::start(Faults::default()), Fake::start(Faults::default()), memory_dir());
        let line = format!("{load} --total 103 --distribution sequential --key-space 401 --seed 7");
        let (whole, _) = measured(load_line(&one, &line), 0);
        let (joined, output) = measured(report(&dir, &run_parts(&four, &line, 4, 0)), 0);
        assert_eq!((counts(&joined), four.request_count()), (counts(&whole), one.request_count()), "{load}");
        assert_eq!([&joined["results"]["requests"], &joined["results"]["latency"]["count"]], [103, 103]);
        assert_eq!((four.keys(), BTreeSet::from_iter(four.values()).len()), (one.keys(), keys), "{load}");
        let shown = text(&output.stdout);
        assert!(shown.contains("4 parts, ") && shown.contains("\nlimit: "), "{shown}");
    }
}

#[test]
fn the_parts_share_the_rate_and_their_failures_add_up() {
    let (fake, dir) = (Fake::start(Faults { reject_each: Some(10), ..Faults::default() }), memory_dir());
    let mut parts = run_parts(&fake, "put --rate 2000 --fixed --duration 50ms", 2, 1);
    parts[1]["ending"] = json!("interrupted");
    let (joined, _) = measured(report(&dir, &parts), 0);
    assert_eq!((counts(&joined)[0].1, failures(&joined)[0].1), (90, 10));
    assert_eq!(joined["ending"], "interrupted");
}

#[test]
fn only_the_printed_seed_repeats_a_run() {
    let run = |more: &[&str]| {
        let fake = Fake::start(Faults::default());
        let mut put = command(&["put", "--total=5", "--warm-up=0", "--endpoints", &fake.address.to_string()]);
        let shown = text(&put.args(more).output().unwrap().stdout);
        (shown.split_once(", seed ").unwrap().1.lines().next().unwrap().to_owned(), fake.values())
    };
    let (seed, values) = run(&[]);
    assert_ne!(run(&[]).1, values);
    assert_eq!(run(&["--seed", &seed]).1, values);
}

#[test]
fn rejects_parts_that_do_not_belong_together() {
    let (fake, dir) = (Fake::start(Faults::default()), memory_dir());
    let parts = run_parts(&fake, "put --total 6", 3, 0);
    let other = |fake, line: &str| measured(load_line(fake, line), 0).0;
    let second_cluster = Fake::start(Faults::default());
    for (second, cause) in [
        (parts[0].clone(), "a and b are both part 1/3"),
        (parts[2].clone(), "part 2/3 is missing"),
        (golden::document("load-1"), "b was not measured with --part"),
        (golden::document("perf-1"), "b is not the report of a load"),
        (other(&fake, "put --total 6 --part 2/3"), "give all parts one --start-at"),
        (other(&fake, "put --total 6 --part 2/2"), "the count of parts is 3 in a, but 2 in b"),
        (other(&fake, "put --total 7 --part 2/3"), "--total is 6 in a, but 7 in b"),
        (other(&fake, "put --total 6 --part 2/3 --value-size 9"), "--value-size is"),
        (other(&fake, "range --total 6 --part 2/3"), "the load is \"put\" in a"),
        (other(&second_cluster, "put --total 6 --part 2/3"), "the cluster is"),
    ] {
        assert_error(&report(&dir, &[parts[0].clone(), second]).arg("--html=page").output().unwrap(), cause);
        assert!(!dir.path().join("page").exists());
    }
    assert_error(&report(&dir, &parts).arg("--json=c").output().unwrap(), "is the input report");
}

mod timed {
    use std::time::{Duration, SystemTime};

    use super::*;

    #[test]
    #[ignore = "timed: run by .ci/run timed"]
    fn the_parts_start_together() {
        let (fake, dir) = (Fake::start(Faults::default()), memory_dir());
        let start = chrono::DateTime::<chrono::Utc>::from(SystemTime::now() + Duration::from_secs(3));
        let seconds = start.timestamp_millis() as f64 / 1e3;
        let parts = std::thread::scope(|scope| {
            let runs = [(1, start.to_rfc3339()), (2, seconds.to_string())].map(|(number, time)| {
                let put = load_line(&fake, &format!("put --total 10 --part {number}/2 --start-at {time}"));
                scope.spawn(|| measured(put, 0).0)
            });
            runs.map(|run| run.join().unwrap())
        });
        assert!(measured(report(&dir, &parts), 0).0["started"].as_f64().unwrap() >= seconds);
    }
}
