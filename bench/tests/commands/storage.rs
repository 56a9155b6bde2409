//! `storage --quick`: the rows, the report file, the cleanup and invalid input.

use std::fs;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Output, Stdio};

use harness::test_support::{memory_dir, server_binary};
use serde_json::Value;

use crate::{assert_error, command, entries, json as report, send_ctrl_c, text};

/// All rows, in report order.
const ROWS: &[&str] = &[
    "wal-1",
    "wal-64",
    "put",
    "read",
    "count",
    "open-1m",
    "open-10m",
    "memory",
    "compaction",
    "defragment",
    "file-size",
    "bytes",
    "large",
];

fn storage(dir: &Path, arguments: &[&str]) -> Command {
    let mut command = command(&["storage", "--quick", "--dir"]);
    command.arg(dir).args(arguments);
    command
}

fn run(dir: &Path, arguments: &[&str]) -> Output {
    storage(dir, arguments).output().unwrap()
}

fn errors(output: &Output) -> String {
    text(&output.stderr)
}

fn names(report: &Value) -> Vec<String> {
    let rows = report["rows"].as_array().unwrap();
    rows.iter().map(|row| row["name"].as_str().unwrap().to_owned()).collect()
}

/// The only row of `storage` that starts a server. The server and its data must be gone afterwards.
#[test]
fn stdout_gets_one_document_for_all_rows() {
    let dir = memory_dir();
    let output = run(dir.path(), &["--only", "wal-1", "--only", "wal-64", "--json", "-"]);
    assert!(output.status.success(), "{}", errors(&output));
    assert_eq!(names(&serde_json::from_slice(&output.stdout).unwrap()), ["wal-1", "wal-64"]);
    assert_error(&run(dir.path(), &["--json", "-", "--resume"]), "give a regular file");
}

#[test]
fn the_memory_of_a_member_is_measured() {
    let dir = memory_dir();
    let out = memory_dir();
    let json = out.path().join("report.json");
    let mut command = storage(dir.path(), &["--only", "memory", "--server"]);
    let output = command.arg(server_binary()).arg("--json").arg(&json).output().unwrap();
    assert!(output.status.success(), "{}", text(&output.stderr));
    assert_eq!(entries(dir.path()), Vec::<String>::new());
    let report: Value = serde_json::from_slice(&fs::read(&json).unwrap()).unwrap();
    let measures = report["rows"][0]["measures"].as_array().unwrap();
    assert_eq!(measures.len(), 3);
    for measure in measures {
        assert!(measure["median"].as_f64().is_some_and(|value| value > 0.0), "{measure}");
    }
}

fn check_row(row: &Value) {
    let name = row["name"].as_str().unwrap();
    assert!(!row["title"].as_str().unwrap().is_empty(), "{name}");
    if name == "memory" {
        assert!(row["skipped"].is_string(), "{name} needs a server");
        return;
    }
    assert!(row["skipped"].is_null(), "{name}");
    assert!(!row["conditions"].as_str().unwrap().is_empty(), "{name}");
    for probe in ["before", "after"] {
        assert!(row["floor"][probe]["per_second"].as_f64().unwrap() > 0.0, "{name}");
    }
    assert!(row["rounds"]["kept"].as_u64().unwrap() > 0, "{name}");
    let measures = row["measures"].as_array().unwrap();
    let with_goals = measures.iter().filter(|measure| !measure["goal"].is_null()).count();
    assert!(with_goals > 0, "{name} has goals");
    for measure in measures {
        check_measure(name, measure);
    }
}

/// A machine may lack fio, and a directory may not be on a block device.
fn depends_on_the_machine(what: &str) -> bool {
    what.contains("fio") || what.contains("at the device")
}

fn check_measure(name: &str, measure: &Value) {
    let what = format!("{name}: {} {}", measure["of"].as_str().unwrap(), measure["what"].as_str().unwrap());
    let values = measure["values"].as_array().unwrap();
    let verdict = measure["verdict"].as_str().unwrap();
    if depends_on_the_machine(&what) {
        assert_eq!(values.is_empty(), verdict == "not_measured", "{what}");
    }
    if values.is_empty() {
        if what.contains("fio") && !bench::measure::fio::is_installed() {
            harness::test_size::skip("fio is not installed");
        }
        return assert!(depends_on_the_machine(&what), "{what} has no value");
    }
    let number = |field: &str| measure[field].as_f64().unwrap_or_else(|| panic!("{what} has no {field}"));
    assert!(number("min") <= number("median") && number("median") <= number("max"), "{what}");
    let reached = match &measure["goal"] {
        Value::Null => None,
        goal => Some(match (goal["at_least"].as_f64(), goal["at_most"].as_f64()) {
            (Some(bound), None) => number("median") >= bound,
            (None, Some(bound)) => number("median") <= bound,
            _ => panic!("{what}: {goal}"),
        }),
    };
    let expected = match reached {
        None => "shown",
        Some(true) => "reached",
        Some(false) => "missed",
    };
    assert_eq!(verdict, expected, "{what}");
}

#[test]
fn selects_rows_and_resumes_a_run() {
    let dir = memory_dir();
    let out = memory_dir();
    let json = out.path().join("report.json");
    let file = json.to_str().unwrap();
    let output = run(dir.path(), &["--only", "count", "--json", file]);
    assert!(output.status.success(), "{}", errors(&output));
    assert_eq!(names(&report(&json)), ["count"]);
    let first = report(&json)["rows"][0].clone();

    let output = run(dir.path(), &["--only", "count", "--only", "wal-64", "--json", file, "--resume"]);
    assert!(output.status.success(), "{}", errors(&output));
    assert!(errors(&output).contains("count: keeping the earlier result"), "{}", errors(&output));
    let report = report(&json);
    assert_eq!(names(&report), ["wal-64", "count"], "in the order of the goals");
    assert_eq!(report["rows"][1], first, "the resumed row is unchanged");
}

/// Scripts that request the removed `peers` row keep working, and get a pointer to its results.
#[test]
fn accepts_the_removed_row_with_a_notice() {
    let dir = memory_dir();
    let alone = run(dir.path(), &["--only", "peers"]);
    assert!(alone.status.success() && alone.stdout.is_empty(), "{}", errors(&alone));
    assert!(errors(&alone).contains("peers: other stores are not measured here"), "{}", errors(&alone));
    assert_eq!(entries(dir.path()), Vec::<String>::new());
    let table = run(dir.path(), &["--only", "peers", "--only", "count"]).stdout;
    assert!(String::from_utf8_lossy(&table).contains("\n| count "));
}

#[test]
fn rejects_invalid_input_with_one_line() {
    let dir = memory_dir();
    let output = run(dir.path(), &["--only", "warp"]);
    assert_error(&output, "there is no row 'warp'; the rows are wal-1, ");
    assert_eq!(errors(&output).lines().count(), 1);

    let file = dir.path().join("file");
    fs::write(&file, "content").unwrap();
    assert_error(&run(&file, &[]), "is not a directory");
    assert_error(&run(&dir.path().join("absent"), &[]), "cannot be used");
    assert_error(&run(Path::new("/proc"), &[]), "cannot be written to");

    let absent = dir.path().join("absent/report.json");
    assert_error(&run(dir.path(), &["--json", absent.to_str().unwrap()]), "cannot be written");
    let not_json = file.to_str().unwrap();
    assert_error(&run(dir.path(), &["--json", not_json, "--resume"]), "is not a report");
    let newer = dir.path().join("newer.json");
    let empty = r#"{"format":2,"version":"9","quick":true,"machine":{"processor":"","cpus":1,"memory_bytes":1,
        "kernel":"","file_system":"","device":"","method":""},"rows":[]}"#;
    fs::write(&newer, empty).unwrap();
    assert_error(&run(dir.path(), &["--json", newer.to_str().unwrap(), "--resume"]), "has format 2");

    let output = run(dir.path(), &["--only", "memory", "--server", "/nonexistent/graven"]);
    assert_error(&output, "--server /nonexistent/graven");
    assert_eq!(entries(dir.path()), ["file", "newer.json"], "no file was added or removed");
}

#[test]
fn rejects_too_little_space_before_writing() {
    let dir = memory_dir();
    // Full size: 4,096 GB do not fit on a test machine.
    let output = command(&["storage", "--only", "large", "--large-gb", "4096", "--dir"])
        .arg(dir.path())
        .output()
        .unwrap();
    assert_error(&output, "too little space");
    assert!(errors(&output).contains("--large-gb"), "{}", errors(&output));
    assert_eq!(entries(dir.path()), Vec::<String>::new());
}

#[test]
fn does_not_touch_a_foreign_directory() {
    let dir = memory_dir();
    let foreign = dir.path().join("graven-bench.work");
    fs::create_dir(&foreign).unwrap();
    fs::write(foreign.join("precious"), "content").unwrap();
    assert_error(&run(dir.path(), &["--only", "count"]), "was not created by graven-bench");
    assert_eq!(entries(&foreign), ["precious"]);
}

#[test]
fn after_ctrl_c_nothing_is_left() {
    let dir = memory_dir();
    // With this many rounds the run would take minutes.
    let mut child = storage(dir.path(), &["--only", "put", "--only", "open-1m", "--rounds", "99"])
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(child.stderr.take().unwrap()).lines();
    let begun = lines.by_ref().map_while(Result::ok).find(|line| line.starts_with("put: "));
    assert!(begun.is_some(), "the first row starts");
    assert_eq!(entries(dir.path()), ["graven-bench.work"]);
    send_ctrl_c(&child);
    let rest: Vec<_> = lines.map_while(Result::ok).collect();
    assert_eq!(child.wait().unwrap().code(), Some(130), "{rest:?}");
    assert!(rest.last().is_some_and(|line| line.contains("interrupted")), "{rest:?}");
    assert_eq!(entries(dir.path()), Vec::<String>::new());
}

mod timed {
    use super::*;

    #[test]
    #[ignore = "timed: run by .ci/run timed"]
    fn every_row_is_measured_and_nothing_is_left() {
        let dir = tempfile::tempdir().unwrap();
        let out = memory_dir();
        let json = out.path().join("report.json");
        let output = run(dir.path(), &["--json", json.to_str().unwrap()]);
        assert!(output.status.success(), "{}", errors(&output));
        assert_eq!(entries(dir.path()), Vec::<String>::new());
        assert_eq!(entries(out.path()), ["report.json"]);
        assert!(errors(&output).contains("writes up to"), "{}", errors(&output));

        let report = report(&json);
        assert_eq!((&report["format"], &report["quick"]), (&1.into(), &true.into()));
        assert_eq!(names(&report), ROWS);
        for row in report["rows"].as_array().unwrap() {
            check_row(row);
        }
        let table = String::from_utf8(output.stdout).unwrap();
        for name in ROWS {
            assert!(table.contains(&format!("\n| {name} ")), "{name} in\n{table}");
        }
        assert!(table.contains("SKIPPED: no server given"), "{table}");
    }
}
