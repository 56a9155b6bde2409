//! Finds remarks on a percentile of syncs, in any words, that are worse than all results of the text.
//!
//! Their meaning is not certain, so they can only prevent the verdict "fit".

use super::results::{Syncs, worst};
use crate::verdict::rules::{COMMIT_P99_US, P99_US, SYNC_P99_US};

const PERCENTILE_WORDS: [&str; 7] = ["percentile", "quantile", "p99", "99p", "99th", "99.00th", "99%"];
const SYNC_WORDS: [&str; 3] = ["sync", "disk", " ns"];
/// These mark fio's own lines and those of metrics.
const OUTPUT_WORDS: [&str; 7] =
    ["percentiles (", "th=[", "percentile\"", "percentile=100", "percentile_list", ".99%", "_bucket"];
/// Some versions of etcd-perf warn only above this p99.
const LENIENT_P99_US: f64 = 20e3;
/// Manuals and scripts quote these limits.
const LIMITS_US: [f64; 3] = [SYNC_P99_US, LENIENT_P99_US, COMMIT_P99_US];
/// A remark may round a result by this factor.
const ROUNDING: f64 = 1.1;
/// Microseconds, and the names of that unit in the singular.
const UNITS: [(f64, [&str; 3]); 4] = [
    (1e-3, ["ns", "nsec", "nanosecond"]),
    (1.0, ["us", "usec", "microsecond"]),
    (1e3, ["ms", "msec", "millisecond"]),
    (1e6, ["s", "sec", "second"]),
];

pub(super) fn has_unexplained_warning(text: &str, results: &[Syncs]) -> bool {
    let text = text.to_ascii_lowercase();
    let compact = String::from_iter(text.split_whitespace());
    let has_warning = compact.contains("fsyncisgreaterthanthe")
        || compact.contains(",fasterdisksare")
        || text.lines().any(|line| line.contains("warn:") && is_remark(line));
    let limit_us = if compact.contains("20ms,fasterdisks") { LENIENT_P99_US } else { SYNC_P99_US };
    has_warning && worst(results, |syncs| syncs.p99_us)[1] < limit_us
}

pub(super) fn slower_line<'a>(text: &'a str, results: &[Syncs], commits: &[Syncs]) -> Option<&'a str> {
    let [_, commit_us] = worst(commits, |commits| commits.p99_us);
    let [_, p99_us] = worst(results, |syncs| syncs.p99_us);
    let longest_us = results.iter().map(|syncs| syncs.longest_us).fold(p99_us, f64::max);
    text.lines().find(|line| {
        let line = line.to_ascii_lowercase();
        let is_about_tail = ["99.5", "99.9", "p999", "max"].iter().any(|word| line.contains(word));
        let known_us = if is_about_tail { longest_us } else { p99_us };
        let is_about_commits = line.contains("commit") && !line.contains("sync");
        let known_us = if is_about_commits { known_us.max(commit_us) } else { known_us };
        is_remark(&line) && has_slower_latency(&line, known_us)
    })
}

fn is_remark(line: &str) -> bool {
    let has = |words: &[&str]| words.iter().any(|word| line.contains(word));
    has(&SYNC_WORDS) && has(&PERCENTILE_WORDS) && !has(&OUTPUT_WORDS)
}

fn has_slower_latency(line: &str, known_us: f64) -> bool {
    let mut rest = line;
    while let Some(start) = rest.find(|letter: char| letter.is_ascii_digit()) {
        let (before, number) = rest.split_at(start);
        // These digits are a part of a name, such as `k8s` or `p99`.
        if before.ends_with(char::is_alphabetic) {
            rest = number.trim_start_matches(|letter: char| letter.is_ascii_digit() || letter == '.');
            continue;
        }
        rest = number.trim_start_matches(|letter: char| letter.is_ascii_digit() || ".,".contains(letter));
        if !may_be_latency(&line[..line.len() - number.len()], unit_us(rest)) {
            continue;
        }
        let value = value(&number[..number.len() - rest.len()]);
        let is_slower = match unit_us(rest) {
            // A write of etcd can wait for four syncs.
            Some(us) => {
                value * us > (known_us * ROUNDING).max(P99_US / 4.0) && !LIMITS_US.contains(&(value * us))
            }
            // Without a unit, a figure at the end of the line is harmless only if it repeats the result.
            None => {
                let is_figure =
                    [":", "=", "}", " is", " was"].iter().any(|word| before.trim_end().ends_with(word));
                let repeats = |us: f64| (known_us / ROUNDING..=known_us * ROUNDING).contains(&(value * us));
                is_figure && rest.trim().is_empty() && !UNITS.iter().any(|unit| repeats(unit.0))
            }
        };
        if is_slower {
            return true;
        }
    }
    false
}

/// False for the numbers in `--fdatasync=1`, `10:42`, `for 60 seconds` and `heartbeat is 100ms`.
fn may_be_latency(before: &str, unit_us: Option<f64>) -> bool {
    // The limit keeps the time for a long line linear.
    let before = &before[before.floor_char_boundary(before.len().saturating_sub(40))..];
    let Some(unit_us) = unit_us else {
        let word = before.rsplit(char::is_whitespace).next().unwrap_or_default();
        let is_in_time =
            word.ends_with(':') && word.chars().all(|letter| letter.is_ascii_digit() || letter == ':');
        return !is_in_time && !word.starts_with("--");
    };
    match before.split_whitespace().rfind(|word| !["is", "of", "interval"].contains(word)) {
        Some("heartbeat" | "timeout") => false,
        Some("for" | "every" | "last") => unit_us < 1e6,
        _ => true,
    }
}

/// Reads `84.5`, `84,5`, `84,500` and `84.500.000`.
fn value(digits: &str) -> f64 {
    let digits = digits.trim_end_matches(['.', ',']);
    let has_decimal_comma = digits.rsplit_once(',').is_some_and(|(_, fraction)| fraction.len() < 3);
    let plain = digits.replace(',', if has_decimal_comma { "." } else { "" });
    plain.parse().or_else(|_| plain.replace('.', "").parse()).unwrap_or(f64::INFINITY)
}

fn unit_us(text: &str) -> Option<f64> {
    let word = text.trim_start().split(|letter: char| !letter.is_ascii_alphabetic()).next()?;
    let singular = word.strip_suffix('s').unwrap_or(word);
    UNITS.iter().find(|(_, names)| names.contains(&word) || names.contains(&singular)).map(|unit| unit.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_result_for_commits_explains_no_remark_on_syncs() {
        let [syncs, commits] = [4e3, 22e3].map(|us| [Syncs { p99_us: [us; 2], ..Syncs::default() }]);
        assert!(slower_line("backend commit disk p99 is 21 ms", &syncs, &commits).is_none());
        assert!(slower_line("fsync p99 21 ms, commit p99 18 ms", &syncs, &commits).is_some());
    }
}
