//! `graven-disk report` and `compare` on saved reports.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Output;

use serde_json::Value;
use tempfile::TempDir;

use super::assert_rejected;
use super::saved::{file, read, written};

/// One report per format version, from an ordinary disk. Later versions must still read them. Each has a `.fields` file
/// that lists its JSON paths and value types.
const REPORTS: [&str; 2] = ["qualify-1", "qualify-2"];
/// Version 1 computed its prediction; version 2 measures it.
const PREDICTED: [&str; 2] = ["Computed from a model", "Measured on a member in a separate process"];

fn disk(args: &[&str], files: &[&Path]) -> Output {
    super::disk(args).args(files).output().unwrap()
}

/// The report in the newest format.
fn report() -> Value {
    read(REPORTS[1])
}

/// Collects the path and type of every value. The elements of an array share one path.
fn fields(value: &Value, path: &str, found: &mut Vec<String>) {
    match value {
        Value::Object(entries) => {
            entries.iter().for_each(|(name, value)| fields(value, &format!("{path}.{name}"), found));
        }
        Value::Array(elements) => {
            elements.iter().for_each(|value| fields(value, &format!("{path}[]"), found))
        }
        Value::Null => found.push(format!("{path} null")),
        Value::Bool(_) => found.push(format!("{path} bool")),
        Value::Number(_) => found.push(format!("{path} number")),
        Value::String(_) => found.push(format!("{path} string")),
    }
}

fn fields_text(report: &Value) -> String {
    let mut found = Vec::new();
    fields(report, "", &mut found);
    found.sort();
    found.dedup();
    found.join("\n") + "\n"
}

/// Renaming, moving or retyping a field requires a new format version, and these files must remain readable.
#[test]
fn the_report_format_is_stable() {
    for (version, (name, predicted)) in REPORTS.into_iter().zip(PREDICTED).enumerate() {
        let found = fields_text(&read(name));
        if std::env::var_os("UPDATE_FIELDS").is_some() {
            fs::write(file(name, "fields"), &found).unwrap();
        }
        assert_eq!(found, fs::read_to_string(file(name, "fields")).unwrap());
        let mut renamed = read(name);
        assert_eq!(renamed["version"], version + 1);
        let commit = renamed.as_object_mut().unwrap().remove("commit").unwrap();
        renamed["log"] = commit;
        assert_ne!(fields_text(&renamed), found, "a renamed field is detected");
        // The current binary reads every part of it.
        let output = disk(&["report"], &[&file(name, "json")]);
        let text = String::from_utf8_lossy(&output.stdout);
        assert_eq!(output.status.code(), Some(0), "{}", String::from_utf8_lossy(&output.stderr));
        for part in ["Graven's own log", "Verdict: ", predicted] {
            assert!(text.contains(part), "{part} in {text}");
        }
    }
}

#[test]
fn compares_two_disks() {
    let dir = TempDir::new().unwrap();
    let mut faster = report();
    for puts in faster["prediction"]["puts"].as_array_mut().unwrap() {
        puts["per_second"] = (puts["per_second"].as_f64().unwrap() * 3.0).into();
    }
    let (slow, fast) = (written(&dir, "slow.json", &report()), written(&dir, "fast.json", &faster));
    let page = dir.path().join("page.html");
    let output = disk(&["compare", "--html", page.to_str().unwrap()], &[&slow, &fast]);
    let text = String::from_utf8_lossy(&output.stdout);
    assert_eq!(output.status.code(), Some(0), "{}", String::from_utf8_lossy(&output.stderr));
    assert!(
        text.lines().next().unwrap().contains("slow") && text.lines().next().unwrap().contains("fast"),
        "{text}"
    );
    let puts = text.lines().find(|line| line.contains("predicted puts/s, 64 clients")).unwrap();
    assert!(puts.trim_end().ends_with("* |"), "the faster one is marked: {puts}");
    let syncs = text.lines().find(|line| line.contains("p50 of a sync")).unwrap();
    assert!(!syncs.contains('*'), "equal figures are not marked: {syncs}");
    assert!(text.contains("records/s, 1,024 writers") && text.contains("puts/s, 1,000 clients"), "{text}");
    let html = fs::read_to_string(page).unwrap();
    assert!(html.contains("fast sustains 3 times the puts of slow"), "the page's headline");
}

#[test]
fn compares_steady_states_and_wear() {
    let dir = TempDir::new().unwrap();
    let [mut slow, mut fast, mut unsteady] = ["endure-2"; 3].map(read);
    slow["endurance"]["loads"][0]["level"]["writes_per_second"] = 20.into();
    slow["endurance"]["wear"][0]["gigabytes_per_day"] = 50.into();
    fast["endurance"]["loads"][0]["level"]["writes_per_second"] = 60.into();
    unsteady["endurance"]["loads"][0]["level"] =
        serde_json::json!({"writes_per_second": 900, "steady": false});
    unsteady["endurance"]["wear"][0]["counted_by_device"] = false.into();
    let files = [written(&dir, "a", &slow), written(&dir, "b", &fast), written(&dir, "c", &unsteady)];
    let page = dir.path().join("page.html");
    let output =
        disk(&["compare", "--html", page.to_str().unwrap()], &files.each_ref().map(PathBuf::as_path));
    assert!(fs::read_to_string(page).unwrap().contains("The disks under sustained writes"));
    let text = Vec::from_iter(String::from_utf8_lossy(&output.stdout).split_whitespace()).join(" ");
    for row in [
        "| syncs before the rate fell | 845 | 845 | no fall |",
        "| syncs/s in the steady state | 20 | 60 * | not reached |",
        "| GB a day, Graven | 50 | 31.4 * | not measured |",
    ] {
        assert!(text.contains(row), "{row} in {output:?}");
    }
    assert!(!text.contains("MiB/s in"), "no report has that load: {text}");
}

/// The output with single spaces, and the page.
pub(super) fn compared(one: &Value, other: &Value) -> (String, String) {
    let dir = TempDir::new().unwrap();
    let page = dir.path().join("page.html");
    let output = disk(&["compare", "--html"], &[&page, &written(&dir, "a", one), &written(&dir, "b", other)]);
    assert!(output.status.success(), "{output:?}");
    let text = Vec::from_iter(String::from_utf8_lossy(&output.stdout).split_whitespace()).join(" ");
    (text, fs::read_to_string(page).unwrap())
}

#[test]
fn figures_at_different_bounds_or_loads_get_no_star() {
    let [mut one, mut other] = [report(), report()];
    one["commit"]["knee"] = serde_json::json!({"per_second": 17900, "p99_us": 47e3, "low_p99_us": 12e3});
    other["commit"]["knee"] = serde_json::json!({"per_second": 31500, "p99_us": 298e3, "low_p99_us": 80e3});
    let (text, _) = compared(&one, &other);
    assert!(text.contains("knee | 17,900 | 31,500 | | p99 at the knee | 47 ms | 298 ms |"), "{text}");
    assert!(!text.contains("* |"), "{text}");
    let (text, page) = compared(&read(REPORTS[0]), &one);
    assert!(!page.contains("times the puts"), "a model is not compared with a measurement: {text}");
}

#[test]
fn a_run_that_lacked_cpu_time_does_not_lose() {
    let run = |p99_us: f64, paused_share: f64, longest_ms: f64| {
        let mut report = read("check-2");
        report["check"]["graven"]["p99_us"] = p99_us.into();
        report["check"]["graven"]["p99_range_us"] = Value::Null;
        report["check"]["pauses"]["share"] = paused_share.into();
        report["check"]["pauses"]["longest_ms"] = longest_ms.into();
        report
    };
    for (p99_us, share, longest_ms, has_star) in
        [(9e6, 0.02, 10.0, true), (9e6, 0.02, 8e3, false), (9e6, 0.4, 10.0, false), (1e6, 0.4, 10.0, true)]
    {
        let (text, _) = compared(&run(3e6, 0.0, 0.0), &run(p99_us, share, longest_ms));
        assert_eq!(text.contains("* |"), has_star, "{text}");
        assert_eq!(text.contains("b had no CPU"), share == 0.4, "{text}");
    }
}

#[test]
fn lays_the_curves_of_drives_over_each_other() {
    let drive = |model: &str, rate: u32| {
        let mut report = read("endure-fill-2");
        report["setup"]["drives"] = serde_json::json!([{"name": "nvme0n1", "model": model}]);
        report["endurance"]["loads"][1]["level"] =
            serde_json::json!({"writes_per_second": rate, "steady": true});
        report["endurance"]["loads"][1]["block_bytes"] = 4096.into();
        report
    };
    let (slow, mut fast) = (drive("Slow <b>", 2560), drive("Fast", 7680));
    let (text, page) = compared(&slow, &fast);
    assert!(text.contains("| steady rate | 10 MiB/s | 30 MiB/s * |"), "{text}");
    let chart = &page[page.find("<figure").unwrap()..page.find("</svg>").unwrap()];
    for part in ["a: Slow &lt;b&gt;", "b: Fast", "iB written", "MiB/s"] {
        assert!(chart.contains(part), "{part} in {chart}");
    }
    assert_eq!(page.matches(">firmware<").count(), 2);
    fast["endurance"]["files"]["fill_percent"] = 7.into();
    for other in [fast, read("endure-2")] {
        let (text, page) = compared(&slow, &other);
        assert!(text.contains("The loads differ") && page.contains("The loads differ"), "{text}");
        assert!(!text.contains("/s * |"), "{text}");
        assert!(!text.contains("31.4 *"), "slow syncs earn no star for their wear: {text}");
    }
}

#[test]
fn different_nodes_cost_only_the_stars_that_depend_on_them() {
    let [mut small, large] = ["endure-fill-2"; 2].map(read);
    small["endurance"]["loads"][1]["level"]["writes_per_second"] = 9_000.into();
    small["endurance"]["wear"][0]["gigabytes_per_day"] = 1.into();
    small["endurance"]["wear"][0]["years"] = 62.7.into();
    let starred = ["| steady IOPS | 9,000 *", "| about 60 years *", "| GB a day, Graven | 1 *"];
    let (text, _) = compared(&small, &large);
    assert_eq!(starred.map(|row| text.contains(row)), [true; 3], "{text}");

    small["check"]["nodes"] = 100.into();
    let (text, page) = compared(&small, &large);
    assert_eq!(starred.map(|row| text.contains(row)), [true, false, false], "{text}");
    for part in ["The nodes differ", "(a: 100; b: 1,000)", "own write amplification"] {
        assert!(text.contains(part) && page.contains(part), "{part} in {text}");
    }

    let dir = TempDir::new().unwrap();
    let mut check = read("check-2");
    check["check"]["nodes"] = 77.into();
    let output = disk(&["compare"], &[&written(&dir, "a", &check), &file("check-2", "json")]);
    assert_rejected(&output, "different --nodes");
}

/// Full sentences in the table would make a row 260 characters wide.
#[test]
fn prints_findings_below_the_table() {
    let dir = TempDir::new().unwrap();
    let mut stalls = report();
    let stall = r#"{"kind":"fall","at":17,"before_us":90.0,"after_us":900.0}"#;
    stalls["over_time"]["findings"] = Value::Array(vec![serde_json::from_str(stall).unwrap(); 2]);
    let (good, bad) = (written(&dir, "good.json", &report()), written(&dir, "bad.json", &stalls));
    let output = disk(&["compare"], &[&good, &bad]);
    let text = String::from_utf8_lossy(&output.stdout);
    assert_eq!(output.status.code(), Some(0), "{}", String::from_utf8_lossy(&output.stderr));
    let row = text.lines().find(|line| line.contains("findings over time")).unwrap();
    assert!(row.contains("2 findings"), "{text}");
    assert_eq!(text.matches("\nbad: ").count(), 2, "{text}");
    assert!(text.lines().all(|line| line.chars().count() <= 130), "{text}");
}

#[test]
fn rejects_files_that_cannot_be_compared() {
    let dir = TempDir::new().unwrap();
    let good = written(&dir, "good.json", &report());
    let with = |name: &str, field: &str, value: Value| {
        let mut changed = report();
        changed[field] = value;
        written(&dir, name, &changed)
    };
    let text = dir.path().join("text.json");
    fs::write(&text, "not a report").unwrap();
    let cases = [
        (dir.path().join("absent.json"), "cannot be read"),
        (text, "is not a report"),
        (with("foreign.json", "format", "graven-bench".into()), "is not a report"),
        (with("newer.json", "version", 3.into()), "use a newer graven-disk"),
        (with("corrupt.json", "commit", "none".into()), "is a corrupt report"),
        (
            with("quick.json", "quick", (!report()["quick"].as_bool().unwrap()).into()),
            "measure both with the same",
        ),
    ];
    for (other, expected) in &cases {
        assert_rejected(&disk(&["compare"], &[&good, other]), expected);
    }
    assert_rejected(&disk(&["compare"], &[&good]), "graven-disk compare --help");
    let nowhere = ["compare", "--html", "/nonexistent/page.html"];
    assert_rejected(&disk(&nowhere, &[&good, &good]), "--html /nonexistent/page.html: cannot be written");
}
