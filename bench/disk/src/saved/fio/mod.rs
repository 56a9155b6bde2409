//! Finds the jobs of fio in a text: as [`json`], in the [`normal`] format, or as the last lines of etcd-perf.
//! Any figure of a [`job`] may be missing.

mod commands;
mod job;
mod json;
mod normal;

use std::collections::{BTreeMap, BTreeSet};

use super::MAX_RESULTS;
use super::results::Results;
use crate::verdict::rules::P99_US;
use job::Job;

pub(super) fn read(text: &str, results: &mut Results) {
    // A text can have the same job in several formats.
    let mut jobs = json::jobs(text);
    merge(&mut jobs, normal::jobs(text));
    let bits = |&(share, us): &(f64, f64)| [share, us].map(f64::to_bits);
    let known = BTreeSet::from_iter(jobs.iter().flat_map(|job| &job.syncs.percentiles).map(bits));
    let is_known = |job: &Job| job.syncs.percentiles.iter().all(|step| known.contains(&bits(step)));
    jobs.extend(etcd_perf_jobs(text).into_iter().filter(|job| job.has_cut_latency || !is_known(job)));

    if !jobs.is_empty() {
        results.notes.extend(raw_device_remark(text));
    }
    for (index, job) in jobs.iter().enumerate() {
        let number = if jobs.len() == 1 { "the job".to_owned() } else { format!("job {}", index + 1) };
        let name = match job.name.as_str() {
            "" => number,
            name => format!("{number} ({:.40})", name.replace(char::is_control, "?")),
        };
        match job.result(name) {
            Ok(syncs) => results.syncs.push(syncs),
            Err(left_out) => results.left_out.push(left_out),
        }
    }
}

/// Adds the jobs that are new. A run that is in both lists keeps the syncs that were shortened less.
fn merge(jobs: &mut Vec<Job>, more: Vec<Job>) {
    // With --runtime, only the count tells two runs apart.
    let run = |job: &Job| Some((job.name.clone(), job.runtime_ms? as u64, job.writes.count? as u64));
    let figures = |job: &Job| (job.syncs.max.is_some(), job.syncs.percentiles.len());
    let mut unmatched = BTreeMap::<_, Vec<usize>>::new();
    for (index, job) in jobs.iter().enumerate().rev() {
        if let Some(run) = run(job) {
            unmatched.entry(run).or_default().push(index);
        }
    }
    for job in more {
        match run(&job).and_then(|run| unmatched.get_mut(&run)?.pop()) {
            Some(index) if figures(&job) > figures(&jobs[index]) => jobs[index].syncs = job.syncs,
            Some(_) => {}
            None => jobs.push(job),
        }
    }
}

/// In a command line, a job file or JSON. A job whose name is a device uses that device.
const KEYS: [&str; 3] = ["filename", "jobname", "-name"];
/// These follow a job's name in the normal format.
const AFTER_NAME: [&str; 2] = [": (g=", ": (groupid="];
/// What is in `/dev`, but is no disk.
const NO_DISKS: [&str; 5] = ["shm", "hugepages", "mqueue", "fd", "zero"];
/// The limit keeps the time for a long line linear.
const MAX_NAME_CHARS: usize = 200;

/// Finds a job of fio that wrote to a block device instead of a file. A member's syncs also wait for a file system.
///
/// The sentence for the first device that the text names.
fn raw_device_remark(text: &str) -> Option<String> {
    let values = KEYS.iter().flat_map(|key| text.match_indices(key)).filter_map(|(at, key)| {
        let is_comment = text[..at].ends_with(['#', ';']);
        (!is_comment).then(|| value(&text[at + key.len()..]))
    });
    let names = AFTER_NAME.iter().flat_map(|words| text.match_indices(words)).map(|(at, _)| {
        let before = &text[text.floor_char_boundary(at.saturating_sub(MAX_NAME_CHARS))..at];
        before.split_whitespace().next_back().unwrap_or_default().to_owned()
    });
    // A colon separates the files of a job.
    let device =
        values.chain(names).find_map(|list| list.split(':').find(|path| is_disk(path)).map(str::to_owned))?;
    Some(format!(
        "fio used the raw device {:.40}: no file system was measured, and one can make a sync several times slower.",
        device.replace(char::is_control, "?")
    ))
}

/// The value at the start of `=/dev/sdb`, ` '/dev/sdb'` or `" : "\/dev\/sdb",`.
fn value(text: &str) -> String {
    let letters = text.chars().take(MAX_NAME_CHARS).filter(|letter| *letter != '\\');
    let letters = letters.skip_while(|letter| letter.is_whitespace() || "\"'=:".contains(*letter));
    letters.take_while(|letter| !letter.is_whitespace() && !"\"',".contains(*letter)).collect()
}

fn is_disk(path: &str) -> bool {
    match path.strip_prefix("/dev/") {
        Some(rest) => {
            rest.split('/').next().is_some_and(|name| !name.is_empty() && !NO_DISKS.contains(&name))
        }
        // Windows has `\\.\PhysicalDrive1`.
        None => path.to_ascii_lowercase().starts_with(".physicaldrive"),
    }
}

/// The phrases between the percent and the latency, without white space.
const PHRASES: [&str; 2] = ["thpercentileoffsyncis", "thpercentileofthefsyncis"];
/// The words of those phrases, of the warning, and of similar scripts. A word comes before its own beginning.
const WORDS: &str = "percentile of for the than th wal fsync fdatasync sync latency duration time is was : = \
                     greater recommended suggested value which";

enum Line {
    /// A share and its latency in microseconds.
    Result((f64, f64)),
    /// It may repeat the result before it.
    Warning((f64, f64)),
    Unreadable,
}

/// Reads the lines that OpenShift's etcd-perf prints after its run of fio, such as
/// `INFO: 99th percentile of fsync is 5406720 ns`.
fn etcd_perf_jobs(text: &str) -> Vec<Job> {
    let text = String::from_iter(text.split_whitespace()).to_ascii_lowercase();
    let new_job = || Job { name: "etcd-perf".to_owned(), ..Job::default() };
    let mut jobs = Vec::<Job>::new();
    let starts = text.match_indices('9').filter(|(at, _)| !text[..*at].ends_with("99."));
    for line in starts.filter_map(|(at, _)| line(&text[at..])) {
        match (line, jobs.last_mut().map(|job| &mut job.syncs.percentiles)) {
            (Line::Unreadable, _) => jobs.push(Job { has_cut_latency: true, ..new_job() }),
            (Line::Warning(step), Some(last)) if last.contains(&step) => {}
            (Line::Result(step), Some(last)) if last.last().is_some_and(|last| last.0 < step.0) => {
                last.push(step)
            }
            (Line::Result(step) | Line::Warning(step), _) => {
                let mut job = new_job();
                job.syncs.percentiles.push(step);
                jobs.push(job);
            }
        }
        if jobs.len() > MAX_RESULTS {
            break;
        }
    }
    jobs
}

/// Reads the line at the start of `text`.
fn line(text: &str) -> Option<Line> {
    let percent = ["99.99", "99.9", "99"].into_iter().find(|percent| text.starts_with(percent))?;
    let mut rest = text[percent.len()..].strip_prefix("th")?;
    while let Some(after) = WORDS.split(' ').find_map(|word| rest.strip_prefix(word)) {
        rest = after;
    }
    let phrase = &text[percent.len()..text.len() - rest.len()];
    let Some((us, unit, after)) = latency(rest) else {
        // Other words continue a sentence. A script prints `null` or nothing if fio has failed.
        let is_prose = rest.starts_with(|letter: char| letter.is_alphabetic() || "<~".contains(letter));
        let has_failed = rest.starts_with("null") || rest.starts_with("ns");
        return (phrase == PHRASES[0] && (has_failed || !is_prose)).then_some(Line::Unreadable);
    };
    // A manual states its requirement in the same words.
    let is_requirement =
        ["orless", "orlower", "orbelow", "atmost"].iter().any(|words| after.starts_with(words));
    if is_requirement || !phrase.contains("sync") {
        return None;
    }
    let step = (percent.parse::<f64>().ok()? / 100.0, us);
    if phrase.contains("greater") {
        // Some versions have the recommended value here, in milliseconds.
        return (unit == "ns" && phrase.ends_with("whichis")).then_some(Line::Warning(step));
    }
    // In other words, a few milliseconds may be a requirement too.
    (PHRASES.contains(&phrase) || unit == "ns" || us > P99_US).then_some(Line::Result(step))
}

/// The microseconds at the start of `text`, the unit that they had, and the text after it.
fn latency(text: &str) -> Option<(f64, &'static str, &str)> {
    let rest = text.trim_start_matches(|letter: char| letter.is_ascii_digit() || ".,".contains(letter));
    let units =
        [("ns", 1.0), ("nano", 1.0), ("us", 1e3), ("micro", 1e3), ("ms", 1e6), ("milli", 1e6), ("sec", 1e9)];
    let (unit, nanos) = units.into_iter().find(|unit| rest.starts_with(unit.0))?;
    // Nanoseconds have no fraction, so their commas separate thousands.
    let digits = text[..text.len() - rest.len()].replace(',', if unit == "ns" { "" } else { "," });
    let value: f64 = digits.parse().ok().filter(|value| *value < 1e15)?;
    let after = &rest[unit.len()..];
    Some((value * nanos / 1e3, unit, after.trim_start_matches("seconds")))
}
