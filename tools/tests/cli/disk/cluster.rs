//! `graven-disk cluster` on saved reports.

use std::fs;
use std::path::Path;
use std::process::Output;

use serde_json::Value;
use tempfile::TempDir;

use super::{assert_rejected, disk};

/// Runs the command in a directory with `old.json` (version 1), `new.json` and some edited copies.
fn cluster(arguments: &str) -> (Output, TempDir) {
    let dir = TempDir::new().unwrap();
    let reports = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/reports");
    let new = fs::read_to_string(reports.join("qualify-2.json")).unwrap();
    let mut without_syncs: Value = serde_json::from_str(&new).unwrap();
    without_syncs.as_object_mut().unwrap().retain(|name, _| name != "commit" && name != "over_time");
    for (name, text) in [
        ("old.json", fs::read_to_string(reports.join("qualify-1.json")).unwrap()),
        ("windows.json", format!("\u{feff}{}", new.replace('\n', "\r\n"))),
        ("bench.json", new.replace("\"graven-disk\"", "\"graven-bench\"")),
        ("prediction.json", new.replace("\"qualify\"", "\"cluster\"")),
        ("empty.json", without_syncs.to_string()),
        ("partial.json", new.replacen('{', r#"{"missing_journal": "It has no journal.","#, 1)),
        ("new.json", new),
    ] {
        fs::write(dir.path().join(name), text).unwrap();
    }
    (disk(&["cluster"]).args(arguments.split(' ')).current_dir(dir.path()).output().unwrap(), dir)
}

#[test]
fn predicts_from_reports_of_every_version() {
    let (output, dir) =
        cluster("new.json windows.json old.json --round-trip 20ms,1-3=170ms --leader 1 --json out");
    let text = String::from_utf8_lossy(&output.stdout);
    assert_eq!(output.status.code(), Some(0), "{}", String::from_utf8_lossy(&output.stderr));
    assert!(text.contains("3 (old.json)") && text.contains("but: old.json: assuming"), "{text}");
    assert!(text.contains("--heartbeat-interval 200 --election-timeout 2000"), "{text}");
    let prediction: Value = serde_json::from_slice(&fs::read(dir.path().join("out")).unwrap()).unwrap();
    let rows = prediction["latencies"].as_array().unwrap();
    assert_eq!(rows.len(), 3);
    for (row, round_trip_us) in rows.iter().zip([20e3, 20e3, 170e3]) {
        let [read, put] = ["read", "put"].map(|kind| row[kind]["p50_us"].as_f64().unwrap());
        assert!(round_trip_us < read && read < put && put < round_trip_us + 3e3, "{row}");
    }
    assert_eq!(cluster("new.json").0.status.code(), Some(0), "one member has no round trips");
}

#[test]
fn doubts_a_file_system_without_a_journal_although_the_report_has_no_check() {
    let text = String::from_utf8(cluster("partial.json").0.stdout).unwrap();
    assert!(text.contains("but: partial.json: It has no journal."), "{text}");
}

mod long {
    use super::*;

    #[test]
    #[ignore = "long: run by .ci/run long"]
    fn names_the_cause_of_bad_input() {
        for (arguments, expected) in [
            ("new.json new.json new.json --round-trip 1-2=1ms,3-1=1ms", "is missing for members 2 and 3"),
            ("new.json new.json --round-trip 1-3=1ms", "1-3: the members are numbered from 1 to 2"),
            ("new.json new.json --round-trip 1-2=1ms,2-1=2ms", "1-2 has two different values"),
            ("new.json new.json --round-trip 1-1=1ms", "two different member numbers"),
            ("new.json new.json --round-trip 10", "a number and a unit"),
            ("new.json new.json --round-trip 10ms/5ms", "the median first"),
            ("new.json --leader 0", "--leader 0: give a number from 1 to 1"),
            ("absent.json", "absent.json cannot be read"),
            ("bench.json", "bench.json is not a report"),
            ("prediction.json", "prediction.json is a report of cluster"),
            ("empty.json", "empty.json has no syncs of the log"),
        ] {
            assert_rejected(&cluster(arguments).0, expected);
        }
    }
}
