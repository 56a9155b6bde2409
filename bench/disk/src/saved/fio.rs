//! Reads the syncs of each job from fio's output, which may be surrounded by other text.

use serde_json::Value;

use super::syncs::Syncs;
use crate::verdict::rules::wait_p99_us;

/// The syncs of larger writes measure throughput.
const MAX_BYTES_PER_SYNC: f64 = 65_536.0;
/// On average, writes to the page cache are faster than this.
const MAX_CACHED_WRITE_US: f64 = 200.0;
const NO_SYNCS: &str = "has no latencies of syncs, and other writes say nothing about a log. fio reports them for a job \
                        with --fdatasync=1 since version 3.5, and for one with --sync only in JSON. \
                        --sync_file_range makes nothing durable";
const NO_P99: &str =
    "lacks the 99th percentile of its syncs: it is cut off, or the job turned percentiles off";

/// Times are in microseconds.
#[derive(Default)]
struct Job {
    has_failed: bool,
    /// Pairs of a share from 0 to 1 and a latency. `None` for a job without syncs.
    percentiles: Option<Vec<(f64, f64)>>,
    count: Option<f64>,
    bytes: Option<f64>,
    max: Option<f64>,
    mean: Option<f64>,
    deviation: Option<f64>,
}

/// Empty if the text is not from fio. An error continues a sentence that begins with the file's name.
pub(super) fn parse(text: &str) -> Result<Vec<Syncs>, String> {
    let jobs = if text.contains("\"jobname\"") || text.contains("\"fio version\"") {
        json_jobs(text)?
    } else {
        text_jobs(text)
    };
    if jobs.is_empty() {
        return Ok(Vec::new());
    }
    if jobs.iter().any(|job| job.has_failed) {
        return Err("has a job that ended with an error".to_owned());
    }
    let (large, small): (Vec<_>, Vec<_>) =
        jobs.into_iter().filter(|job| job.percentiles.is_some()).partition(|job| {
            job.bytes.zip(job.count).is_some_and(|(bytes, count)| bytes > count * MAX_BYTES_PER_SYNC)
        });
    match (small.len(), large.len()) {
        (0, 0) => Err(NO_SYNCS.to_owned()),
        (0, _) => Err(
            "has more than 64 KiB of writes for each sync, and a log has a few: use --bs=2300 --fdatasync=1"
                .to_owned(),
        ),
        _ => small.into_iter().map(|job| job.syncs().ok_or_else(|| NO_P99.to_owned())).collect(),
    }
}

impl Job {
    /// Adds the write before each sync. With `--direct=1`, or on a frozen file system, it is the write that waits.
    /// Likewise adds the submission before each completion, which is where libaio waits.
    fn with_writes(mut self, writes: Job) -> Job {
        let (mean, steps) = (writes.mean.unwrap_or(0.0), writes.percentiles.unwrap_or_default());
        if mean > MAX_CACHED_WRITE_US {
            for (share, us) in self.percentiles.iter_mut().flatten() {
                *us += steps.iter().find(|step| step.0 == *share).map_or(mean, |step| step.1);
            }
        }
        self.max = self.max.map(|max| max.max(writes.max.unwrap_or(0.0)));
        self.mean = self.mean.map(|own| own + mean);
        self.deviation = self.deviation.map(|own| own.hypot(writes.deviation.unwrap_or(0.0)));
        self
    }

    fn syncs(self) -> Option<Syncs> {
        let mut steps = self.percentiles?;
        steps.retain(|(share, us)| *share > 0.0 && *share <= 1.0 && (0.0..1e12).contains(us));
        steps.sort_by(|one, other| one.0.total_cmp(&other.0));
        let at = |wanted: f64| {
            let low = steps.iter().rfind(|(share, _)| *share <= wanted).map_or(0.0, |(_, us)| *us);
            Some([low, steps.iter().find(|(share, _)| *share >= wanted)?.1])
        };
        let (p50_us, p99_us, last) = (at(0.5)?, at(0.99)?, steps.last()?.1);
        let longest_us = self.max.unwrap_or(last);
        steps.push((1.0, last));
        let mut periods: Vec<_> = steps.windows(2).map(|pair| (pair[1].0 - pair[0].0, pair[0].1)).collect();
        // Stalls can be too few for any percentile. Their share follows from the variance that the others leave.
        let explained: f64 = steps
            .windows(2)
            .map(|pair| (pair[1].0 - pair[0].0) * pair[1].1.min(2.0 * pair[0].1).powi(2))
            .sum();
        let mean = self.mean.unwrap_or(p50_us[1]);
        let squares = self.deviation.map_or(0.0, |deviation| deviation.powi(2) + mean.powi(2));
        periods.push((((squares - explained) / longest_us.powi(2)).max(0.0), longest_us));
        let wait_us = p99_us.map(|us| wait_p99_us(&periods, mean).max(us));
        Some(Syncs { count: self.count, p50_us, p99_us, wait_us, longest_us })
    }
}

/// Reads the lists of jobs of all reports in the text.
fn json_jobs(text: &str) -> Result<Vec<Job>, String> {
    let (mut jobs, mut rest) = (Vec::new(), text);
    while let Some(start) = rest.find('{') {
        rest = &rest[start..];
        let mut values = serde_json::Deserializer::from_str(rest).into_iter::<Value>();
        // A brace in a warning or in a command line is followed by no key.
        match values.next().filter(|_| rest[1..].trim_start().starts_with('"')) {
            Some(Ok(report)) => {
                let listed =
                    ["jobs", "client_stats"].into_iter().filter_map(|key| report[key].as_array()).flatten();
                jobs.extend(listed.map(|job| json_job(job, &report["global options"])));
                rest = &rest[values.byte_offset()..];
            }
            Some(Err(error)) => return Err(format!("has JSON of fio that is cut off or damaged ({error})")),
            None => rest = &rest[1..],
        }
    }
    if jobs.is_empty() { Err("has JSON of fio without a list of jobs".to_owned()) } else { Ok(jobs) }
}

fn json_job(job: &Value, global: &Value) -> Job {
    let (write, option) = (&job["write"], |name: &str| job["job options"].get(name).or(global.get(name)));
    let writes = if write["lat_ns"]["percentile"].is_object() {
        json_latencies(&write["lat_ns"])
    } else {
        json_latencies(&write["clat_ns"]).with_writes(json_latencies(&write["slat_ns"]))
    };
    let syncs = match option("sync").and_then(Value::as_str) {
        // With O_SYNC or O_DSYNC, the write itself waits for the disk.
        Some("1" | "sync" | "dsync") => writes,
        // fio counts these calls as syncs, but they make nothing durable.
        _ if option("sync_file_range").is_some() => Job::default(),
        _ => json_latencies(&job["sync"]["lat_ns"]).with_writes(writes),
    };
    Job {
        has_failed: json_number(&job["error"]).is_some_and(|error| error != 0.0),
        count: syncs.count.or(json_number(&write["total_ios"])),
        bytes: json_number(&write["io_bytes"]),
        ..syncs
    }
}

fn json_latencies(latencies: &Value) -> Job {
    let us = |nanos: &Value| Some(json_number(nanos)? / 1e3);
    let [max, mean, deviation] = ["max", "mean", "stddev"].map(|name| us(&latencies[name]));
    let percentiles = latencies["percentile"].as_object().into_iter().flatten();
    let percentiles = percentiles.filter_map(|(percent, nanos)| Some((number(percent)? / 100.0, us(nanos)?)));
    let percentiles = max.filter(|max| *max > 0.0).map(|_| percentiles.collect());
    Job { percentiles, count: json_number(&latencies["N"]), max, mean, deviation, ..Job::default() }
}

/// Some converters save numbers as strings.
fn json_number(value: &Value) -> Option<f64> {
    value.as_f64().or_else(|| value.as_str()?.trim().parse().ok()).filter(|number| number.abs() < 1e18)
}

/// Ignores white space, which pasting changes. An excerpt with only the percentiles of the syncs is a job too.
fn text_jobs(text: &str) -> Vec<Job> {
    let text: String = text.split_whitespace().collect();
    let mut jobs = Vec::new();
    for (index, job) in text.split("(groupid=").enumerate() {
        let has_failed = index > 0 && field(job, "err=").is_some_and(|error| error != 0.0);
        let issued = job.split_once("total=").map_or("", |(_, rest)| rest);
        let issued = |at| issued.split(',').nth(at).and_then(number).filter(|count| *count > 0.0);
        // Some versions count each fdatasync as a short read.
        let count = issued(3).or(field(job, "short=").filter(|count| *count > 0.0)).or(issued(1));
        let bytes = job.split_once("write:IOPS=").and_then(|(_, rest)| field(rest, ")("));
        let parts: Vec<&str> = job.split("syncpercentiles(").collect();
        for pair in parts.windows(2) {
            let after = |name| pair[0].rsplit_once(name).map_or("", |(_, rest)| rest);
            let writes = text_latencies(after("clat("), after("latpercentiles("))
                .with_writes(text_latencies(after("slat("), ""));
            let syncs = text_latencies(after("sync("), pair[1]).with_writes(writes);
            jobs.push(Job { has_failed, count, bytes, ..syncs });
        }
        if parts.len() == 1 && (index > 0 || job.contains("clat(") || job.contains("sync_file_range:")) {
            jobs.push(Job {
                has_failed,
                percentiles: job.contains("sync_file_range:").then(Vec::new),
                ..Job::default()
            });
        }
    }
    jobs
}

fn text_latencies(line: &str, percentiles: &str) -> Job {
    let [max, mean, deviation] =
        ["max=", "avg=", "stdev="].map(|name| Some(field(line, name)? * unit_us(line)?));
    Job { percentiles: Some(text_percentiles(percentiles)), max, mean, deviation, ..Job::default() }
}

/// Reads `usec):|1.00th=[245],5.00th=[383],|99.00th=[14091]`, up to the entry without a comma.
fn text_percentiles(text: &str) -> Vec<(f64, f64)> {
    let entries = text.split_inclusive(']').enumerate().map_while(|(index, entry)| {
        let (percent, value) =
            entry.strip_suffix(']').filter(|_| index == 0 || entry.starts_with(','))?.split_once("th=[")?;
        Some((number(percent.rsplit([',', '|', ':']).next()?)? / 100.0, number(value)? * unit_us(text)?))
    });
    entries.collect()
}

fn unit_us(text: &str) -> Option<f64> {
    [("nsec", 1e-3), ("usec", 1.0), ("msec", 1e3)]
        .iter()
        .find(|(unit, _)| text.starts_with(unit))
        .map(|unit| unit.1)
}

fn field(text: &str, name: &str) -> Option<f64> {
    number(text.split_once(name)?.1)
}

/// The number at the start of `text`, such as `12.5`, `6381.4k` or `22MiB`.
fn number(text: &str) -> Option<f64> {
    let rest = text.trim_start_matches(|letter: char| letter.is_ascii_digit() || letter == '.');
    let factors =
        [("Ki", 1024.0), ("Mi", 1_048_576.0), ("Gi", 1_073_741_824.0), ("k", 1e3), ("M", 1e6), ("G", 1e9)];
    let factor = factors.iter().find(|(prefix, _)| rest.starts_with(prefix)).map_or(1.0, |factor| factor.1);
    text[..text.len() - rest.len()]
        .parse::<f64>()
        .ok()
        .map(|value| value * factor)
        .filter(|value| *value < 1e18)
}
