//! Reads the lines that OpenShift's etcd-perf prints after its run of fio, such as
//! `INFO: 99th percentile of fsync is 5406720 ns`.

use super::job::Job;
use crate::saved::results::MAX_RESULTS;
use crate::verdict::rules::P99_US;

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

pub(super) fn jobs(text: &str) -> Vec<Job> {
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
