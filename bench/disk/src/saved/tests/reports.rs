//! Which figures of fio's reports count.

use serde_json::{Value, json};

use super::*;

/// The report of a job with 250 syncs a second, `seconds` after its start at `started`.
fn report(started: u64, seconds: u64, p99_ms: u64) -> Value {
    let count = 250 * seconds;
    let write =
        json!({"max": 90_000, "mean": 20_000, "percentile": {"50.000000": 20_000, "99.000000": 40_000}});
    let percentiles =
        json!({"50.000000": 3_900_000, "95.000000": 4_100_000, "99.000000": p99_ms * 1_000_000});
    json!({"timestamp": started + seconds, "jobs": [{
        "jobname": "log",
        "elapsed": seconds,
        "job options": {"fdatasync": "1"},
        "write": {"io_bytes": count * 2300, "iops": 250, "runtime": seconds * 1000, "total_ios": count, "clat_ns": write},
        "sync": {"total_ios": count, "lat_ns": {"max": 70_000_000, "mean": 3_970_000, "stddev": 1_000_000, "percentile": percentiles}},
    }]})
}

#[test]
fn the_last_report_of_a_run_stands_for_it() {
    let (first, last) = (report(1000, 4, 70), report(1001, 60, 5));
    assert_eq!(summary(format!("{first}{}{last}", report(1000, 30, 5))), summary(last.to_string()));
    // The same figures of an earlier run count.
    expect(&format!("{}{last}", report(900, 4, 70)), [Unfit; 2], "2 jobs: 16,000 syncs");

    let results = &TEXT[TEXT.find("mytest: (groupid").unwrap()..];
    let interim = TEXT.replace("4947msec", "1000msec").replace("total=0,911", "total=0,184");
    assert_eq!(summary(format!("{interim}{results}")), summary(TEXT));
    assert!(summary(format!("{interim}{TEXT}")).contains("2 jobs"));
    assert!(summary(format!("{interim}{}", results.replace("pid=3", "pid=4"))).contains("2 jobs"));
}

#[test]
fn the_guidance_is_about_the_sync_alone() {
    let mut slow_writes = report(0, 60, 8);
    slow_writes["jobs"][0]["write"]["clat_ns"] = json!({"max": 6_000_000, "mean": 600_000, "percentile": {"50.000000": 30_000, "99.000000": 4_000_000}});
    let shown = summary(slow_writes.to_string());
    assert!(shown.contains("p50 3.9 ms, p99 8 ms") && shown.contains("guidance is met"), "{shown}");
    let estimate = |report: &Value| {
        judge_bytes(report.to_string().as_bytes(), Program::Graven).unwrap().graven.unwrap().p99_us
    };
    assert!(estimate(&slow_writes) > estimate(&report(0, 60, 8)));
}

#[test]
fn unified_reporting_is_judged_by_its_rate() {
    let mixed = json!({"io_bytes": 2_208_000, "iops": 8.0, "runtime": 120_000, "total_ios": 960});
    let report = json!({"jobs": [{"jobname": "log", "job options": {"fdatasync": "1"}, "mixed": mixed}]});
    expect(&report.to_string(), [Unfit; 2], "8 writes a second");
}
