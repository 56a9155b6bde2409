//! Names the parts of a text that are about the disk, but that no reader understands.

use super::remarks::{has_unexplained_warning, slower_line};
use super::results::{LeftOut, Results};

pub(super) fn add_to(results: &mut Results, text: &str) {
    let has_line = |words: &[&str]| text.lines().any(|line| words.iter().all(|word| line.contains(word)));
    let mut add = |name: &str, why: &str, looks_bad| {
        results.left_out.push(LeftOut { name: name.to_owned(), why: why.to_owned(), looks_bad });
    };
    if has_line(&["slow fdatasync", "expected-duration"])
        || has_line(&["sync duration of", "expected less than"])
    {
        add("a member's log", "warns of a sync of over a second", true);
    }
    if text.contains("io_u error on file") {
        add("a message of fio", "reports an I/O error", true);
    }
    if has_unexplained_warning(text, &results.syncs) {
        add("a warning of etcd-perf", "belongs to none of the results", true);
    }
    if let Some(line) = slower_line(text, &results.syncs, &results.commits) {
        let name = format!("the line \"{:.80}\"", line.trim().replace(char::is_control, " "));
        add(&name, "has a latency that belongs to none of the results", true);
    }
    if text.contains(";fio-") {
        add("fio's terse output", "has no latencies of syncs: use --output-format=json", false);
    }
    if has_line(&["__name__", "fsync_duration_seconds_bucket\""]) {
        add("a response of Prometheus", "is not read: give the member's page /metrics", false);
    }
}
