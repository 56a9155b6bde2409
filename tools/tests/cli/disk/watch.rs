//! `graven-disk watch`: the metrics endpoint, the text file and shutdown.

use std::fs;
use std::io::{BufRead, BufReader, Read};
use std::path::Path;
use std::process::{Child, Stdio};
use std::time::Duration;

use harness::test_support::{MetricsPage, http, wait_until};
use tempfile::TempDir;

use super::{disk, entries, signal};

const WRITES: &str = "graven_disk_watch_sync_duration_seconds_count";

/// Starts `watch` and returns the process and its listen address.
fn watch(dir: &Path, arguments: &[&str]) -> (Child, String) {
    let mut child = disk(&["watch", "--rate", "10", "--listen", "localhost:0"])
        .args(arguments)
        .arg(dir)
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let line = BufReader::new(child.stdout.take().unwrap()).lines().next().unwrap().unwrap();
    let address =
        line.strip_prefix("listening on http://").unwrap().strip_suffix("/metrics").unwrap().to_owned();
    (child, address)
}

/// The value of a metric that has one series. `text` is a page, or an HTTP response with one.
fn value(text: &str, name: &str) -> f64 {
    let page = MetricsPage::new(text.split_once("\r\n\r\n").map_or(text, |(_, body)| body).to_owned());
    let sample = page.samples().find(|(series, _)| series.starts_with(name));
    sample.unwrap_or_else(|| panic!("no {name} in\n{text}")).1
}

fn scrape_until(address: &str, name: &str, min: f64) -> String {
    let mut text = String::new();
    wait_until(name, || {
        text = http::raw(address, "GET /metrics HTTP/1.1\r\nHost: x\r\n\r\n").unwrap();
        value(&text, name) >= min
    });
    text
}

#[test]
fn serves_metrics_and_cleans_up() {
    let (dir, out) = (TempDir::new().unwrap(), TempDir::new().unwrap());
    let file = out.path().join("graven_disk.prom");
    let (mut child, address) = watch(dir.path(), &["--textfile", file.to_str().unwrap()]);
    let text = scrape_until(&address, WRITES, 3.0);
    assert!(text.starts_with("HTTP/1.1 200 OK\r\nContent-Type: text/plain; version=0.0.4"), "{text}");
    let buckets: Vec<_> = text.lines().filter(|line| line.contains("_bucket{")).collect();
    assert_eq!(buckets.len(), 44, "seven per decade for six decades, 10 s and +Inf: {buckets:#?}");
    let counts: Vec<f64> =
        buckets.iter().map(|line| line.rsplit(' ').next().unwrap().parse().unwrap()).collect();
    assert!(counts.is_sorted(), "{buckets:#?}");
    assert!(buckets[43].contains(r#"le="+Inf""#) && counts[43] >= 3.0, "{buckets:#?}");
    let dir_label = format!("dir=\"{}\"", dir.path().canonicalize().unwrap().display());
    assert!(buckets.iter().all(|line| line.contains(&dir_label)), "{buckets:#?}");
    assert_eq!(value(&text, "graven_disk_watch_errors_total"), 0.0);
    assert!(value(&text, "graven_disk_watch_last_success_timestamp_seconds") > 1e9);
    assert!(text.contains("graven_disk_watch_info{bytes=\"4096\""), "{text}");
    wait_until("the file shows a write", || value(&fs::read_to_string(&file).unwrap(), WRITES) >= 1.0);
    assert_eq!(entries(dir.path()), ["graven-disk-watch.work"]);

    assert!(http::raw(&address, "GET / HTTP/1.1\r\n\r\n").unwrap().starts_with("HTTP/1.1 404 "));
    assert!(http::raw(&address, "POST /metrics HTTP/1.1\r\n\r\n").unwrap().starts_with("HTTP/1.1 405 "));
    assert!(http::raw(&address, "nonsense\n\n").unwrap().starts_with("HTTP/1.1 400 "));

    signal(&child, "TERM");
    let mut errors = String::new();
    child.stderr.take().unwrap().read_to_string(&mut errors).unwrap();
    assert_eq!(child.wait().unwrap().code(), Some(0), "{errors}");
    assert!(errors.contains("durable writes: p50 "), "{errors}");
    assert_eq!((entries(dir.path()), entries(out.path())), (Vec::new(), Vec::new()));
}

#[test]
fn stalls_and_missed_writes_are_counted() {
    let dir = TempDir::new().unwrap();
    // Every write takes longer than a nanosecond.
    let (mut child, address) = watch(dir.path(), &["--stall", "1ns"]);
    scrape_until(&address, "graven_disk_watch_stalls_total", 2.0);
    // A stopped process counts like any other stall: writes that were due meanwhile are skipped.
    signal(&child, "STOP");
    std::thread::sleep(Duration::from_millis(500));
    signal(&child, "CONT");
    scrape_until(&address, "graven_disk_watch_missed_total", 3.0);
    signal(&child, "TERM");
    assert_eq!(child.wait().unwrap().code(), Some(0));
    assert_eq!(entries(dir.path()), Vec::<String>::new());
}
