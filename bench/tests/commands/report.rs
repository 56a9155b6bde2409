//! `report` shows current and old result files again, and rejects other files.

use std::fs;
use std::path::Path;
use std::process::Output;

use harness::test_support::memory_dir;
use serde_json::{Value, json};

use crate::fake::{Fake, Faults};
use crate::{assert_error, command, golden, load, measured, text};

fn report(file: &Path, more: &[&str]) -> Output {
    command(&["report", file.to_str().unwrap()]).args(more).output().unwrap()
}

/// Documents of format version 1, with text that their output must contain. Later versions must still read them.
const DOCUMENTS: [(&str, &[&str]); 5] = [
    ("load-1", &["mixed (70 % reads)", "| range", "client: lean", "server: ", "failures: none"]),
    ("stm-1", &["stm (serializable-snapshots", "| transaction", "counted: ", "verified: "]),
    ("snapshot-1", &["snapshot (1 stream", "| put beside snapshots", "|        493 |", "streamed: "]),
    (
        "compare-1",
        &[
            "| put, 64 clients",
            "every put is synced",
            "0 of 1",
            "(?)",
            "not comparable: graven had no stable turn",
        ],
    ),
    ("perf-1", &["check perf (load s)", "from when it was due", "PASS: Throughput is"]),
];

#[test]
fn documents_keep_their_fields_and_are_shown_again() {
    let dir = memory_dir();
    for (name, fragment) in DOCUMENTS {
        let document = golden::document(name);
        let expected = golden::expected(name);
        assert_eq!(golden::fields(&document), expected, "{name}");
        let mut renamed = document.clone();
        let machine = renamed.as_object_mut().unwrap().remove("machine").unwrap();
        renamed["computer"] = machine;
        assert_ne!(golden::fields(&renamed), expected, "a planted change is seen");

        let file = golden::file(&format!("{name}.json"));
        let output = report(&file, &[]);
        let rendered = text(&output.stdout);
        assert_eq!(output.status.code(), Some(0), "{name}: {}", text(&output.stderr));
        for fragment in fragment {
            assert!(rendered.contains(fragment), "{name}: {fragment} is not in\n{rendered}");
        }
        let page = dir.path().join("page.html");
        let output = report(&file, &["--html", page.to_str().unwrap()]);
        assert_eq!(output.status.code(), Some(0), "{name}: {}", text(&output.stderr));
        assert!(output.stdout.is_empty());
        let page = fs::read_to_string(page).unwrap();
        assert!(page.contains("<svg") && !page.contains("<script"), "{name}");
    }
}

#[test]
fn shows_an_older_report_of_the_latency_beside_maintenance() {
    let (dir, mut document) = (memory_dir(), golden::document("compare-1"));
    let puts = |p99_us: u32| json!([{"name": "put", "requests": 100, "p50_us": 1, "p99_us": p99_us}]);
    for turn in document["turns"].as_array_mut().unwrap() {
        turn["samples"][0]["kinds"] = puts(100);
        turn["samples"][0]["beside"] = json!({
            "name": "beside-lists", "seconds": 1, "client_cpu_seconds": 0, "kinds": puts(725),
            "put_p99_us_before": [], "put_p99_us": [],
        });
    }
    let file = dir.path().join("older.json");
    fs::write(&file, document.to_string()).unwrap();
    let output = report(&file, &[]);
    // The first server had no stable turn.
    for ratio in [" 7.25 (?) |", " 7.25 |"] {
        assert!(text(&output.stdout).contains(ratio), "{}", text(&output.stderr));
    }
}

#[test]
fn a_report_with_only_failures_of_the_leader_counts_them() {
    let (dir, mut document) = (memory_dir(), golden::document("compare-1"));
    for server in document["servers"].as_array_mut().unwrap() {
        server["loads"] = json!([]);
        server["is_disturbed"] = json!(false);
    }
    document["turns"][0]["failovers"] =
        json!([{"name": "leader-killed", "clients": 1, "gap_us": 1, "longest_us": 1, "failed": 0}]);
    let file = dir.path().join("failures.json");
    fs::write(&file, document.to_string()).unwrap();
    let output = report(&file, &[]);
    assert!(text(&output.stdout).contains("measured failures of a leader: 1"), "{}", text(&output.stdout));
}

#[test]
fn a_report_of_a_check_keeps_its_fields_and_its_result() {
    let (dir, mut document) = (memory_dir(), golden::document("perf-1"));
    document["kind"] = json!("datascale");
    document["lines"] = json!(["FAIL: too many errors"]);
    let file = dir.path().join("datascale.json");
    fs::write(&file, document.to_string()).unwrap();
    let (copy, output) = measured(command(&["report", file.to_str().unwrap()]), 0);
    assert_eq!(golden::fields(&copy), golden::expected("perf-1"));
    let shown = text(&output.stdout);
    assert!(
        shown.starts_with("check datascale (load s)") && shown.ends_with("FAIL: too many errors\n"),
        "{shown}"
    );
}

/// `report` on the recorded load as `a.json`, and on a changed copy as `b.json`.
fn two_runs(dir: &Path, change: impl Fn(&mut Value), more: &[&str]) -> Output {
    let mut document = golden::document("load-1");
    fs::write(dir.join("a.json"), document.to_string()).unwrap();
    change(&mut document);
    fs::write(dir.join("b.json"), document.to_string()).unwrap();
    command(&["report", "a.json", "b.json"]).args(more).current_dir(dir).output().unwrap()
}

#[test]
fn shows_runs_side_by_side_with_ratios() {
    let dir = memory_dir();
    let on_the_engine = |run: &mut Value| {
        run["server"] = json!({"endpoints": [], "version": "", "tls": false, "name": "the engine"});
        run["results"]["per_second"] = json!(2.5 * run["results"]["per_second"].as_f64().unwrap());
        run["results"]["process"] = Value::Null;
        run["load"]["seed"] = json!(12345);
    };
    let output = two_runs(dir.path(), on_the_engine, &[]);
    let shown = text(&output.stdout);
    for fragment in [
        "b.json: the engine; mixed: ",
        " 2.50 |",
        "| p99 ratio |",
        "b.json: 2.5 times the requests/s of a.json",
    ] {
        assert!(shown.contains(fragment), "{fragment} in {shown}{}", text(&output.stderr));
    }
    assert!(!shown.contains("CAUTION") && !shown.contains("stable turns"), "{shown}");

    let output = two_runs(dir.path(), on_the_engine, &["--html", "page"]);
    assert!(output.status.success() && output.stdout.is_empty(), "{output:?}");
    let page = fs::read_to_string(dir.path().join("page")).unwrap();
    for fragment in ["2.50 x", "Latency by percentile", "Requests started per second", "p99 in each second"] {
        assert!(page.contains(fragment), "{fragment}");
    }
    for option in ["--json", "--hdr"] {
        assert_error(
            &two_runs(dir.path(), on_the_engine, &[option, "out", "--html", "out2"]),
            "give one file",
        );
    }
    assert_eq!(crate::entries(dir.path()), ["a.json", "b.json", "page"]);
}

#[test]
fn names_no_winner_of_different_loads() {
    let dir = memory_dir();
    let shown = text(&two_runs(dir.path(), |run| run["load"]["name"] = json!("put"), &[]).stdout);
    assert!(shown.ends_with("the runs have different loads\n"), "{shown}");
}

#[test]
fn says_why_two_runs_are_not_comparable() {
    let dir = memory_dir();
    let change = |run: &mut Value| {
        run["load"]["key_space"] = json!(7);
        run["load"]["rate"] = json!(50);
        run["ending"] = json!("interrupted");
        run["results"]["kinds"] = json!([]);
        for field in ["requests", "per_second", "seconds"] {
            run["results"][field] = json!(0);
        }
    };
    let shown = text(&two_runs(dir.path(), change, &[]).stdout);
    assert!(two_runs(dir.path(), change, &["--html", "page"]).status.success());
    let page = fs::read_to_string(dir.path().join("page")).unwrap();
    for fragment in [
        "the settings differ: key space is ",
        " in a.json, 7 in b.json",
        "rate is not set in a.json, 50.0 in b.json",
        "b.json: the load was interrupted",
    ] {
        assert!(shown.contains(fragment) && page.contains(fragment), "{fragment} in {shown}");
    }
}

/// The JSON file is enough to reproduce the printed output, the HTML page and the histogram log.
#[test]
fn reproduces_the_output_of_a_load() {
    let fake = Fake::start(Faults::default());
    let dir = memory_dir();
    let path = |name: &str| dir.path().join(name).to_str().unwrap().to_owned();
    let [json, html, hdr, html_again, hdr_again] = ["json", "html", "hdr", "html2", "hdr2"].map(path);
    let pid = std::process::id().to_string();
    let mut command =
        load(&fake, &["mixed", "--fill", "--key-space", "100", "--total", "1000", "--pid", &pid]);
    let output = command.args(["--json", &json, "--html", &html, "--hdr", &hdr]).output().unwrap();
    assert!(output.status.success(), "{}", text(&output.stderr));
    let again = report(Path::new(&json), &[]);
    assert_eq!(text(&again.stdout), text(&output.stdout));
    let again = report(Path::new(&json), &["--html", &html_again, "--hdr", &hdr_again]);
    assert!(again.status.success() && again.stdout.is_empty());
    assert!(fs::read(html).unwrap() == fs::read(html_again).unwrap(), "the pages differ");
    let read = |path| bench::measure::hdr_log::read(&fs::read(path).unwrap()).unwrap();
    let counts =
        |path| read(path).iter().map(|one| (one.tag.clone(), one.latencies.count())).collect::<Vec<_>>();
    assert_eq!(counts(hdr), counts(hdr_again));

    // A new document has the same fields as the recorded one.
    let document: Value = serde_json::from_slice(&fs::read(json).unwrap()).unwrap();
    assert_eq!(golden::fields(&document), golden::expected("load-1"));
}

#[test]
fn an_stm_document_keeps_its_fields() {
    let fake = Fake::start(Faults::default());
    let pid = std::process::id().to_string();
    let stm = ["stm", "--verify", "--total", "300", "--clients", "10", "--txn-keyspace", "2", "--pid", &pid];
    let (document, _) = measured(load(&fake, &stm), 0);
    assert_eq!(golden::fields(&document), golden::expected("stm-1"));
}

#[test]
fn does_not_overwrite_its_input() {
    let dir = memory_dir();
    for (name, option) in [("load-1", "--html"), ("load-1", "--hdr"), ("compare-1", "--html")] {
        let file = dir.path().join("report.json");
        fs::copy(golden::file(&format!("{name}.json")), &file).unwrap();
        let before = fs::read(&file).unwrap();
        let output = report(&file, &[option, file.to_str().unwrap()]);
        let message = text(&output.stderr);
        assert_eq!(output.status.code(), Some(2), "{message}");
        assert!(message.contains(option) && message.contains("is the input report"), "{message}");
        assert!(fs::read(&file).unwrap() == before, "{name} {option}");
    }
}

#[test]
fn rejects_files_that_it_cannot_show() {
    let dir = memory_dir();
    let written = |name: &str, text: &str| {
        let path = dir.path().join(name);
        fs::write(&path, text).unwrap();
        path
    };
    let with = |field: &str, value: Value| {
        let mut document = golden::document("load-1");
        document[field] = value;
        written(field, &document.to_string())
    };
    let cases = [
        (dir.path().join("absent.json"), "cannot be read"),
        (dir.path().to_owned(), "cannot be read"),
        (written("text", "not a report"), "is not a report"),
        (written("other", "[1, 2]"), "is not a report"),
        (with("format", "graven-disk".into()), "is not a report"),
        (
            written(
                "storage",
                &json!({
                    "format": 1, "version": "0.1.0", "quick": true, "rows": [],
                    "machine": golden::document("load-1")["machine"],
                })
                .to_string(),
            ),
            "is a report of `storage`",
        ),
        (with("version", 2.into()), "use a newer graven-bench"),
        (with("kind", "weather".into()), "cannot be shown again"),
        (with("results", 7.into()), "is a corrupt report"),
    ];
    let rejected = |file: &Path, more: &[&str], fragment: &str| {
        let output = report(file, more);
        let message = text(&output.stderr);
        assert_eq!(output.status.code(), Some(2), "{message}");
        assert!(
            message.starts_with("graven-bench: ")
                && message.lines().count() == 1
                && message.contains(fragment),
            "{message}"
        );
        assert!(output.stdout.is_empty());
    };
    for (file, fragment) in &cases {
        rejected(file, &[], fragment);
    }
    let nowhere = dir.path().join("no/such/place");
    let nowhere = nowhere.to_str().unwrap();
    rejected(&golden::file("load-1.json"), &["--html", nowhere], "give a file that can be written");
    let log = dir.path().join("log");
    rejected(
        &golden::file("compare-1.json"),
        &["--hdr", log.to_str().unwrap()],
        "only loads have latencies over time",
    );
    assert!(!log.exists());
}

mod long {
    use super::*;

    /// The warnings about an early end or an overloaded server appear whenever the document is shown.
    #[test]
    #[ignore = "long: run by .ci/run long"]
    fn repeats_the_warnings_of_a_load() {
        let dir = memory_dir();
        let rendered = |name: &str, change: &dyn Fn(&mut Value)| {
            let mut document = golden::document("load-1");
            change(&mut document);
            let (file, page) = (dir.path().join(name), dir.path().join("page.html"));
            fs::write(&file, document.to_string()).unwrap();
            let output = report(&file, &[]);
            assert!(output.status.success(), "{name}: {}", text(&output.stderr));
            assert!(report(&file, &["--html", page.to_str().unwrap()]).status.success());
            (text(&output.stdout), fs::read_to_string(page).unwrap())
        };
        let both = |name: &str, fragment: &str, change: &dyn Fn(&mut Value)| {
            let (printed, page) = rendered(name, change);
            assert!(printed.contains(fragment), "{name}: {printed}");
            assert!(page.contains(&fragment.replace('\'', "&#39;")) || page.contains(fragment), "{name}");
        };
        both("interrupted", "the load was interrupted", &|document| {
            document["ending"] = "interrupted".into()
        });
        both("lost", "the load ended early: gone", &|document| {
            document["ending"] = json!({ "lost": "gone" });
        });
        both(
            "behind",
            "the server did not keep up with 1,000,000 requests/s: the last response arrived",
            &|document| {
                document["load"]["rate"] = 1_000_000.0.into();
                document["load"]["total"] = Value::Null;
                document["load"]["duration_seconds"] = 0.3.into();
                document["results"]["seconds"] = 28.7.into();
            },
        );
        let (printed, _) = rendered("whole", &|_| {});
        assert!(!printed.contains("CAUTION") && !printed.contains("interrupted"), "{printed}");
    }
}
