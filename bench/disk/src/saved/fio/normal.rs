//! Reads the jobs from fio's normal output, of versions 2 and 3. It looks only for the headings and the fields after
//! them, so that white space, prefixes of lines and missing lines do no harm.

use std::collections::BTreeMap;

use super::commands::Commands;
use super::job::{Direction, Job, Latencies, MAX_PERCENTILES};
use crate::saved::MAX_RESULTS;
use crate::verdict::rules::STALL_US;

#[derive(Clone, Copy, PartialEq, PartialOrd)]
enum Heading {
    Read,
    Write,
    Submission,
    Completion,
    Percentiles,
    Syncs,
    SyncPercentiles,
    Depths,
    Issued,
    Target,
}

/// Without white space.
const HEADINGS: [(&str, Heading); 14] = [
    ("read:IOPS=", Heading::Read),
    ("read:io=", Heading::Read),
    ("write:IOPS=", Heading::Write),
    ("write:io=", Heading::Write),
    ("slat(", Heading::Submission),
    ("clat(", Heading::Completion),
    ("latpercentiles(", Heading::Percentiles),
    ("sync(", Heading::Syncs),
    ("syncpercentiles(", Heading::SyncPercentiles),
    ("IOdepths:", Heading::Depths),
    ("issued:total=", Heading::Issued),
    ("issuedrwt:total=", Heading::Issued),
    ("issuedrwts:total=", Heading::Issued),
    ("latency:target=", Heading::Target),
];

pub(super) fn jobs(text: &str) -> Vec<Job> {
    let (mut jobs, mut before, mut commands) = (Vec::<Job>::new(), None::<&str>, Commands::default());
    // The jobs of the current run, by their names and process ids.
    let mut reported = BTreeMap::<_, usize>::new();
    let values = percentile_values(text);
    for part in text.split("(groupid=") {
        let compact: String = part.split_whitespace().collect();
        let (mut job, mut process) = (Job::default(), None);
        if let Some(before) = before {
            let name = before.split_whitespace().next_back().unwrap_or_default().trim_end_matches(':');
            let after_status = before.rsplit_once("Run status").map(|(_, rest)| rest);
            let found = Commands::read(after_status.unwrap_or(before));
            if found.has_jobs() {
                reported.clear();
            }
            // The jobs of one run follow each other directly.
            if found.has_jobs() || after_status.is_some() {
                commands = found;
            }
            process = field(&compact, "pid=").map(|pid| (name, pid as u64));
            let earlier = process.and_then(|process| reported.get(&process));
            job.name = name.to_owned();
            job.options = earlier.map_or_else(|| commands.options_of(name), |index| jobs[*index].options);
            job.threads = field(&compact, ",jobs=").filter(|jobs| *jobs >= 1.0);
            job.has_failed = field(&compact, "err=").is_some_and(|error| error != 0.0);
        } else {
            commands = Commands::read(part);
            job.options = commands.options_of("");
        }
        let first = compact.char_indices().find(|(at, _)| heading(&compact[*at..]).is_some());
        let start = &compact[..first.map_or(compact.len(), |(at, _)| at)];
        job.has_stray_percentiles =
            start.contains("0th=[") && (before.is_some() || !is_quotation(start, &values));
        let index = jobs.len();
        read_part(&compact, &values, job, &mut jobs);
        if let Some(process) = process.filter(|_| jobs.len() > index) {
            match reported.get(&process) {
                Some(&earlier) if jobs[index].continues(&jobs[earlier]) == Some(true) => {
                    jobs[earlier] = jobs.remove(index);
                }
                _ => _ = reported.insert(process, index),
            }
        }
        if jobs.len() > MAX_RESULTS {
            break;
        }
        before = Some(part);
    }
    jobs
}

/// How often a text has each value of a percentile.
type Values<'a> = BTreeMap<&'a str, usize>;

fn percentile_values(text: &str) -> Values<'_> {
    let mut values = Values::new();
    for entry in text.split("th=[").skip(1) {
        *values.entry(entry.split(']').next().unwrap_or(entry).trim()).or_default() += 1;
    }
    values
}

/// Whether each percentile of `part` is also in another part of the text.
fn is_quotation(part: &str, all: &Values<'_>) -> bool {
    percentile_values(part)
        .into_iter()
        .all(|(value, count)| all.get(value).is_some_and(|total| *total > count))
}

/// Reads the text up to the next job's first line. Excerpts lack that line, so a heading out of order begins a job too.
fn read_part(text: &str, values: &Values<'_>, mut job: Job, jobs: &mut Vec<Job>) {
    let mut headings = text.char_indices().filter_map(|(at, _)| Some((at, heading(&text[at..])?))).peekable();
    let (mut last, mut is_reading) = (None, false);
    while let Some((start, heading)) = headings.next().filter(|_| jobs.len() <= MAX_RESULTS) {
        let text = &text[start..headings.peek().map_or(text.len(), |next| next.0)];
        let continues = match heading {
            Heading::Write if is_reading => last < Some(Heading::Syncs),
            // A job can have percentiles of the submission, of the completion and of both.
            Heading::Percentiles => last <= Some(heading),
            _ => last < Some(heading),
        };
        if !continues {
            jobs.push(std::mem::take(&mut job));
        }
        is_reading = heading == Heading::Read || (is_reading && continues && heading != Heading::Write);
        last = Some(heading);
        let direction = if is_reading { &mut job.reads } else { &mut job.writes };
        let mut is_listed = match heading {
            Heading::Syncs => true,
            Heading::Depths | Heading::Issued | Heading::Target => is_quotation(text, values),
            _ => !text.contains("0th=["),
        };
        let next = headings.peek().map(|next| next.1);
        match heading {
            // The text ends inside the rate.
            Heading::Read | Heading::Write
                if next.is_none() && !text.contains("BW=") && !text.contains("runt=") => {}
            Heading::Read | Heading::Write => job.runtime_ms = read_rate(text, direction),
            Heading::Submission => direction.submission = latencies(text, next),
            Heading::Completion => direction.completion = latencies(text, next),
            Heading::Percentiles => is_listed = read_percentiles(text, &mut direction.completion.percentiles),
            Heading::Syncs => {
                job.syncs = latencies(text, next);
                job.has_cut_latency = text.contains("max=") && job.syncs.max.is_none();
                // Percentiles before this line are those of the writes.
                job.has_stray_percentiles = false;
            }
            Heading::SyncPercentiles => {
                is_listed = read_percentiles(text, &mut job.syncs.percentiles);
                let is_cut = |entry: &str| {
                    !entry.trim_start_matches(|letter| is_numeric(letter) || letter == ',').starts_with(']')
                };
                job.has_cut_latency |= job.syncs.max.is_none() && text.split("th=[").skip(1).any(is_cut);
            }
            Heading::Depths => read_depths(text, &mut job),
            Heading::Issued => read_counts(text, &mut job),
            Heading::Target => job.options.depth = field(text, ",depth=").filter(|depth| *depth >= 1.0),
        }
        job.has_stray_percentiles |= !is_listed;
        job.writes.per_second = job.writes.per_second.or_else(|| rate_in_status(text, job.writes.count?));
    }
    if last.is_some() || !job.name.is_empty() || job.has_stray_percentiles {
        jobs.push(job);
    }
}

fn heading(text: &str) -> Option<Heading> {
    if !text.starts_with(['r', 'w', 's', 'c', 'l', 'I', 'i']) {
        return None;
    }
    let (words, heading) = HEADINGS.into_iter().find(|(words, _)| text.starts_with(words))?;
    let rest = &text[words.len()..];
    let is_complete = match heading {
        Heading::Submission | Heading::Completion | Heading::Syncs => {
            ["sec):m", "sec):a", "sec):."].iter().any(|unit| rest.get(1..7) == Some(unit))
        }
        _ => true,
    };
    is_complete.then_some(heading)
}

/// Reads `IOPS=184,BW=414KiB/s(424kB/s)(2046KiB/4947msec)` or `io=2046KB,bw=414KB/s,iops=184,runt=4947msec`, and
/// returns the milliseconds.
fn read_rate(text: &str, direction: &mut Direction) -> Option<f64> {
    // fio rounds down, also to 0.
    direction.per_second = field(text, ":IOPS=").or(field(text, ",iops=")).map(|rate| rate.max(0.5));
    direction.bytes = field(text, "/s)(").or(field(text, ":io="));
    whole_field(text, ",runt=", "m").or_else(|| whole_field(text.split_once("/s)(")?.1, "/", "m"))
}

/// The rate of `writes` by the summary `WRITE:bw=414KiB/s,...,run=4947-4947msec`, if the job's own line was cut.
fn rate_in_status(text: &str, writes: f64) -> Option<f64> {
    let ms = whole_field(text.split_once("WRITE:")?.1, ",run=", "-").filter(|ms| *ms > 0.0)?;
    Some(writes * 1e3 / ms)
}

/// The shares of the depths count the syncs too, so they add up to 200 % with a sync after each write.
fn read_depths(text: &str, job: &mut Job) {
    let percent: f64 = text.split('%').take(7).filter_map(|entry| number(entry.rsplit('=').next()?)).sum();
    if percent > 102.0 {
        job.options.writes_per_sync.get_or_insert((100.0 / (percent - 100.0)).round().max(1.0));
    }
}

/// Reads `total=0,911,0,0short=911,0,0,0` or `total=r=0/w=911/d=0`.
fn read_counts(text: &str, job: &mut Job) {
    // Without the next field, a total may be cut off.
    let Some((totals, _)) = text.split_once("short=") else { return };
    let total = |at| totals.split(',').nth(at).and_then(number).filter(|count| *count > 0.0);
    job.writes.count = total(1).or(field(totals, "/w="));
    // Some versions count each fdatasync as a short read.
    let short_reads = whole_field(text, "short=", ",").or(whole_field(text, "short=r=", "/"));
    job.sync_count = total(3).or(short_reads.filter(|count| *count > 0.0));
}

/// Reads `(usec):min=161,max=23448,avg=5397.68,stdev=3455.73`, without the figures that may lack digits.
fn latencies(text: &str, next: Option<Heading>) -> Latencies {
    // A later line has the same fields in another unit.
    let line = text.split('(').nth(1).unwrap_or_default();
    let has_percentiles = matches!(next, Some(Heading::Percentiles | Heading::SyncPercentiles));
    let [max, mean, deviation] = ["max=", "avg=", "stdev="].map(|name| {
        let us = field(line, name)? * unit_us(text)?;
        let rest = line.split_once(name)?.1.trim_start_matches(|letter: char| letter.is_ascii_digit());
        let is_whole = match rest.as_bytes() {
            [] => has_percentiles,
            [b',', b'0'..=b'9', ..] => false,
            // A maximum has a fraction only before a unit, as in `4000.1k`.
            [b'.', b'0'..=b'9', ..] if name != "max=" => true,
            _ => whole_field(line, name, ",").is_some(),
        };
        // More digits would only make a stall longer.
        (is_whole || us > STALL_US).then_some(us)
    });
    Latencies { percentiles: Vec::new(), max, mean, deviation, longest_part: None }
}

/// Reads `(usec):|1.00th=[245],5.00th=[383],|99.00th=[14091]`. Returns false if another list follows without a heading.
fn read_percentiles(text: &str, listed: &mut Vec<(f64, f64)>) -> bool {
    listed.clear();
    let Some(unit_us) = unit_us(text) else { return false };
    let entries = text.split_inclusive(']').filter_map(|entry| {
        let (before, value) = entry.strip_suffix(']')?.rsplit_once("th=[")?;
        let percent = before.rsplit(|letter| !is_numeric(letter)).next()?.trim_start_matches('.');
        let share = number(percent).filter(|percent| *percent > 0.0 && *percent <= 100.0)? / 100.0;
        Some((share, number(&value.replace(',', ""))? * unit_us))
    });
    for entry in entries.take(MAX_PERCENTILES) {
        if listed.last().is_none_or(|last| last.0 < entry.0) {
            listed.push(entry);
        } else if !listed.contains(&entry) {
            return false;
        }
    }
    true
}

fn unit_us(heading: &str) -> Option<f64> {
    let (_, text) = heading.split_once('(')?;
    [("nsec", 1e-3), ("usec", 1.0), ("msec", 1e3)]
        .iter()
        .find(|unit| text.starts_with(unit.0))
        .map(|unit| unit.1)
}

fn field(text: &str, name: &str) -> Option<f64> {
    number(text.split_once(name)?.1)
}

/// `None` unless `end` follows the number and its unit, which shows that neither was cut off.
fn whole_field(text: &str, name: &str, end: &str) -> Option<f64> {
    let (value, _) = text.split_once(name)?.1.split_once(end)?;
    value.trim_end_matches(['k', 'K', 'M', 'G', 'T']).parse::<f64>().ok()?;
    number(value)
}

fn is_numeric(letter: char) -> bool {
    letter.is_ascii_digit() || letter == '.'
}

/// The number at the start of `text`, such as `12.5`, `6381.4k` or `22MiB`.
fn number(text: &str) -> Option<f64> {
    let rest = text.trim_start_matches(is_numeric);
    let factors = [
        ("Ki", 1024.0),
        ("Mi", 1_048_576.0),
        ("Gi", 1_073_741_824.0),
        ("k", 1e3),
        ("K", 1e3),
        ("M", 1e6),
        ("G", 1e9),
        ("T", 1e12),
    ];
    // A letter without one of these after it begins the next line.
    let is_unit = |prefix: &str| {
        rest.strip_prefix(prefix).is_some_and(|rest| rest.is_empty() || rest.starts_with(['B', ',']))
    };
    let factor = factors.iter().find(|factor| is_unit(factor.0)).map_or(1.0, |factor| factor.1);
    // So does a second point.
    let digits = &text[..text.len() - rest.len()];
    let end = digits.match_indices('.').nth(1).map_or(digits.len(), |(at, _)| at);
    digits[..end].parse::<f64>().ok().map(|value| value * factor).filter(|value| *value < 1e18)
}
