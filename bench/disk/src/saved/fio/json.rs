//! Reads the jobs from fio's JSON. Where it is not valid, because it was shortened by hand or has a prefix on each line,
//! the order of the keys takes the place of the braces.

use serde::Deserialize;
use serde_json::{Value, json};

use super::job::{Direction, Job, Latencies, MAX_PERCENTILES, Options};
use crate::saved::MAX_RESULTS;
use crate::verdict::rules::P99_US;

/// The objects of a job, in fio's order.
const SECTIONS: [&str; 6] = ["job options", "read", "write", "trim", "mixed", "sync"];
/// Before version 3, the latencies were in microseconds.
const LATENCIES: [&str; 6] = ["slat_ns", "clat_ns", "lat_ns", "slat", "clat", "lat"];
/// No option that matters has a longer value.
const MAX_OPTION_BYTES: usize = 64;
/// fio rounds both the time of a report and the time since its start.
const START_ERROR_SECONDS: f64 = 2.0;

pub(super) fn jobs(text: &str) -> Vec<Job> {
    let (mut jobs, mut rest, mut other) = (Vec::new(), text.as_bytes(), Vec::new());
    // When the run of the previous report has started, and the index of its first job.
    let mut previous = None::<(f64, usize)>;
    while let Some(start) = rest.iter().position(|byte| *byte == b'{').filter(|_| jobs.len() <= MAX_RESULTS) {
        // The parser advances `after`, also if it fails, so that no byte is parsed twice.
        let mut after = &rest[start..];
        let report =
            Value::deserialize(&mut serde_json::Deserializer::from_reader(&mut after)).unwrap_or_default();
        let listed = ["jobs", "client_stats"].into_iter().filter_map(|key| report[key].as_array()).flatten();
        let found =
            Vec::from_iter(listed.take(MAX_RESULTS + 1).map(|one| job(one, &report["global options"])));
        other.extend(&rest[..if found.is_empty() { rest.len() - after.len() } else { start }]);
        rest = after;
        if found.is_empty() {
            continue;
        }

        let started = number(&report["timestamp"]).zip(number(&report["jobs"][0]["elapsed"]));
        let started = started.map(|(now, elapsed)| now - elapsed);
        if let Some((started, (earlier, first))) = started.zip(previous)
            && (started - earlier).abs() <= START_ERROR_SECONDS
            && continues(&found, &jobs[first..])
        {
            jobs.truncate(first);
        }
        previous = started.map(|started| (started, jobs.len()));
        jobs.extend(found);
    }
    other.extend(rest);
    jobs.extend(Excerpt::jobs(&String::from_utf8_lossy(&other)));
    jobs
}

/// Whether `jobs` are a later report of the `earlier` ones.
fn continues(jobs: &[Job], earlier: &[Job]) -> bool {
    let progress: Option<Vec<_>> =
        jobs.iter().zip(earlier).map(|(job, earlier)| job.continues(earlier)).collect();
    jobs.len() >= earlier.len() && progress.is_some_and(|progress| progress.contains(&true))
}

fn job(job: &Value, global: &Value) -> Job {
    let options = Options::new(|name| match job["job options"].get(name).or(global.get(name))? {
        Value::String(text) => Some(text.chars().take(MAX_OPTION_BYTES).collect()),
        value => number(value).map(|number| number.to_string()),
    });
    // `--unified_rw_reporting` adds up the reads and the writes.
    let (sync, write) = (&job["sync"], job.get("write").unwrap_or(&job["mixed"]));
    let runtime_ms = positive(&write["runtime"]).or(positive(&job["read"]["runtime"]));
    Job {
        name: job["jobname"].as_str().unwrap_or_default().to_owned(),
        has_failed: positive(&job["error"]).is_some(),
        options,
        threads: positive(&job["job_runtime"]).zip(runtime_ms).map(|(all, one)| all / one),
        runtime_ms,
        reads: direction(&job["read"]),
        writes: direction(write),
        syncs: latencies(sync, "lat"),
        sync_count: positive(&sync["lat_ns"]["N"]).or(positive(&sync["total_ios"])),
        has_stray_percentiles: job["has_stray_percentiles"] == true,
        has_cut_latency: job["has_cut_latency"] == true,
    }
}

fn direction(section: &Value) -> Direction {
    let total = latencies(section, "lat");
    let (submission, completion) = match latencies(section, "clat") {
        completion if completion.is_empty() || !total.percentiles.is_empty() => (Latencies::default(), total),
        completion => (latencies(section, "slat"), completion),
    };
    // Before version 3, `io_bytes` counted KiB.
    let unit = if section["clat"].is_object() && section["io_kbytes"].is_null() { 1024.0 } else { 1.0 };
    Direction {
        per_second: positive(&section["iops"]),
        count: positive(&section["total_ios"]),
        bytes: number(&section["io_bytes"]).map(|bytes| bytes * unit),
        submission,
        completion,
    }
}

fn latencies(section: &Value, name: &str) -> Latencies {
    let (figures, per_us) =
        section.get(format!("{name}_ns")).map_or((&section[name], 1.0), |nanos| (nanos, 1e3));
    let us = |value: &Value| Some(number(value)? / per_us);
    let [max, mean, deviation] = ["max", "mean", "stddev"].map(|name| us(&figures[name]));
    let listed = figures["percentile"].as_object().into_iter().flatten().take(MAX_PERCENTILES);
    let mut percentiles = Vec::from_iter(listed.filter_map(|(key, value)| Some((share(key)?, us(value)?))));
    percentiles.sort_by(|one, other| one.0.total_cmp(&other.0));
    Latencies { percentiles, max, mean, deviation, longest_part: None }
}

/// The share of a key such as `99.000000`.
fn share(key: &str) -> Option<f64> {
    let percent: f64 = key.parse().ok()?;
    (percent > 0.0 && percent <= 100.0).then_some(percent / 100.0)
}

/// Some converters save numbers as strings.
fn number(value: &Value) -> Option<f64> {
    value
        .as_f64()
        .or_else(|| value.as_str()?.trim().parse().ok())
        .filter(|number| (0.0..1e18).contains(number))
}

fn positive(value: &Value) -> Option<f64> {
    number(value).filter(|number| *number > 0.0)
}

fn is_percentile(key: &str) -> bool {
    key.contains('.') && key.ends_with("0000") && share(key).is_some()
}

/// The number at the start of `text`, and the rest.
fn split_number(text: &str) -> (&str, &str) {
    let rest = text.trim_start_matches(|letter: char| letter.is_ascii_digit() || ".eE+".contains(letter));
    text.split_at(text[..text.len() - rest.len()].trim_end_matches('.').len())
}

/// Whether a number surely has all of its digits. The end of a line does not show that: editors add one after a cut.
fn is_whole(digits: &str, rest: &str) -> bool {
    let mut lines = rest.lines().map(str::trim);
    match lines.next().unwrap_or_default().as_bytes() {
        _ if digits.contains('.') => true,
        [b',', b'0'..=b'9', ..] => false,
        // An arrow begins a comment.
        [b',' | b'}', ..] | [b'<', b'-' | b'=', ..] => true,
        [] => {
            lines.find(|line| !line.is_empty()).is_some_and(|line| line.trim_end_matches(',').ends_with('}'))
        }
        _ => false,
    }
}

/// Puts each key of invalid JSON into the object that was opened last.
#[derive(Default)]
struct Excerpt<'a> {
    jobs: Vec<Job>,
    global: Value,
    job: Value,
    section: &'a str,
    latency: &'a str,
}

impl<'a> Excerpt<'a> {
    fn jobs(text: &'a str) -> Vec<Job> {
        let (mut excerpt, mut key) = (Excerpt::default(), "");
        let mut pieces = text.split('"').peekable();
        while let Some(piece) = pieces.next().filter(|_| excerpt.jobs.len() <= MAX_RESULTS) {
            match piece.trim_start().strip_prefix(':').map(str::trim_start) {
                Some("") => match pieces.peek() {
                    Some(string) if !string.contains('\n') => excerpt.set(key, string),
                    string => excerpt.set_cut(key, string.copied().unwrap_or_default()),
                },
                Some(value) if value.starts_with('{') => excerpt.open(key),
                Some(value) => match split_number(value) {
                    (digits, rest) if is_whole(digits, rest) => excerpt.set(key, digits),
                    (digits, _) => excerpt.set_cut(key, digits),
                },
                None => {}
            }
            // A command such as `jq .jobs[0].sync` names the object that follows it.
            if piece.contains("].sync") {
                excerpt.open("sync");
                excerpt.open("lat_ns");
            }
            key = piece;
        }
        excerpt.end_job();
        excerpt.jobs
    }

    fn open(&mut self, key: &'a str) {
        if LATENCIES.contains(&key) {
            self.latency = key;
        } else if key != "percentile" {
            if key == "global options" || (SECTIONS.contains(&key) && self.job.get(key).is_some()) {
                self.end_job();
            }
            self.section = if key == "global options" || SECTIONS.contains(&key) { key } else { "" };
            self.latency = if key == "sync" { "lat_ns" } else { "" };
        }
    }

    fn set(&mut self, key: &str, value: &str) {
        let place = match (self.section, key) {
            (_, "fio version") => {
                self.end_job();
                self.global = Value::Null;
                return;
            }
            (_, "jobname") => {
                self.end_job();
                &mut self.job[key]
            }
            (_, "error" | "job_runtime") if !self.job.is_null() => &mut self.job[key],
            (section, _) if is_percentile(key) => {
                let is_known = SECTIONS[1..].contains(&section) && !self.latency.is_empty();
                if !is_known || !self.job[section][self.latency]["percentile"][key].is_null() {
                    self.job["has_stray_percentiles"] = json!(true);
                    return;
                }
                &mut self.job[section][self.latency]["percentile"][key]
            }
            ("", _) => return,
            ("global options", _) => &mut self.global[key],
            ("job options", _) | (_, "iops" | "total_ios" | "io_bytes" | "io_kbytes" | "runtime") => {
                &mut self.job[self.section][key]
            }
            (_, "max" | "mean" | "stddev" | "N") => &mut self.job[self.section][self.latency][key],
            _ => return,
        };
        // A second value belongs to an object whose first line was cut.
        if place.is_null() {
            *place = json!(value);
        }
    }

    /// For a value that may lack its last digits, and so is only a lower bound.
    fn set_cut(&mut self, key: &str, digits: &str) {
        let is_latency = is_percentile(key) || ["max", "mean"].contains(&key);
        let value = digits.trim().parse().unwrap_or(0.0);
        let figures = &self.job[self.section][self.latency];
        let is_stray = figures["percentile"].get(key).is_some() || self.latency.is_empty();
        let is_usable = match number(&figures["max"]) {
            _ if !is_latency => key == "error",
            _ if is_stray => is_percentile(key),
            // One more digit would exceed the maximum, even after fio's rounding.
            Some(max) => value * 9.0 > max,
            None => {
                self.job["has_cut_latency"] = json!(true);
                value / 1e3 > P99_US
            }
        };
        if is_usable {
            self.set(key, digits);
        }
    }

    fn end_job(&mut self) {
        let found = self.job.take();
        self.jobs.extend((!found.is_null()).then(|| job(&found, &self.global)));
        self.section = "";
        self.latency = "";
    }
}
