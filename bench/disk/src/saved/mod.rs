//! `check --from`: judges the results that people already have, the output of [`fio`] and the [`metrics`] of a member.
//!
//! A text may have several [`Results`], each of them shortened. What is missing widens the bounds of a figure, and a
//! verdict must hold at both bounds. Every part that is not judged is named.

mod fio;
mod histogram;
mod judge;
mod metrics;
mod remarks;
mod results;
#[cfg(test)]
mod tests;
mod text;
mod unread;

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use bench::measure::units::{counted, number};
use bench::measure::{Error, Result};

use crate::document::{Fitness, Program, Size, Timeouts, Verdict};
use crate::verdict::judgment_lines;
use judge::bounds_text;
use metrics::COMMITS;
use results::{Results, Source, worst};
use text::plain_text;

const MAX_BYTES: u64 = 64 << 20;

pub(crate) fn judge(path: &Path, program: Program) -> Result<Verdict> {
    let mut bytes = Vec::new();
    let mut read = |source: &mut dyn Read| source.take(MAX_BYTES + 1).read_to_end(&mut bytes);
    let (name, result) = match path.to_str() {
        Some("-") => ("standard input".to_owned(), read(&mut io::stdin())),
        _ => (path.display().to_string(), File::open(path).and_then(|mut file| read(&mut file))),
    };
    if result.is_err() && (name.contains("://") || (name.contains(':') && name.ends_with("/metrics"))) {
        let example = "curl -s URL | graven-disk check --from -";
        return Err(Error::Usage(format!("--from takes a file, not a URL: use `{example}`")));
    }
    result.map_err(|error| Error::Usage(format!("{name} cannot be read: {error}")))?;
    judge_bytes(&bytes, program).map_err(|why| Error::Usage(format!("{name} {why}")))
}

/// An error continues a sentence that begins with the file's name.
pub(crate) fn judge_bytes(bytes: &[u8], program: Program) -> Result<Verdict, String> {
    if bytes.len() as u64 > MAX_BYTES {
        return Err("is larger than 64 MiB: give fio's output, not its test file".to_owned());
    }
    let text = plain_text(bytes).map_err(|why| format!("cannot be read: {why}"))?;
    let (results, is_graven) = (read(&text)?, metrics::is_of_graven(&text));
    let [graven, etcd] = Program::ALL.map(|program| judge::judge(&results, program, is_graven));
    let (guidance, doubts) = (judge::guidance(&results), left_out(&results));
    let mut summary = vec![source(&results)];
    summary.extend(judgment_lines([&graven.1, &etcd.1], |program| {
        figures([&graven.0, &etcd.0][program as usize])
    }));
    summary.push(guidance_line(&guidance));
    summary.extend(doubts.clone());
    summary.extend(limits(&results, is_graven));
    let [p99_us, _] = worst(&results.syncs, |syncs| syncs.p99_us);
    let timeouts = Timeouts::of(p99_us / 1e3, graven.1.longest_us / 1e3);
    let mut sizes = vec![graven.0, etcd.0, guidance];
    sizes.swap(0, program as usize);
    let (graven, etcd) = (Some(graven.1), Some(etcd.1));
    Ok(Verdict { outcome: sizes[0].fitness, doubts, sizes, timeouts, graven, etcd, summary })
}

/// Fails if no part of the text can be judged.
fn read(text: &str) -> Result<Results, String> {
    let mut results = Results::default();
    fio::read(text, &mut results);
    metrics::read(text, &mut results);
    if results.syncs.len() + results.left_out.len() >= MAX_RESULTS {
        return Err(format!("has {} results or more: give those of one disk", number(MAX_RESULTS as f64)));
    }
    if results.syncs.is_empty() {
        let parts =
            Vec::from_iter(results.left_out.iter().take(3).map(|part| format!("{} {}", part.name, part.why)));
        return Err(if parts.is_empty() {
            unknown(text)
        } else {
            format!("cannot be judged: {}", parts.join("; "))
        });
    }
    judge::select(&mut results);
    unread::add_to(&mut results, text);
    Ok(results)
}

fn unknown(text: &str) -> String {
    if text.trim().is_empty() {
        "is empty".to_owned()
    } else if text.contains("\"graven-disk\"") {
        "is a report of this program: show it with `graven-disk report`".to_owned()
    } else if text.contains("# TYPE ") || text.contains("etcd_disk_") {
        format!("has no lines of {}_bucket: save the page /metrics of an etcd member", metrics::SYNCS)
    } else if text.contains("fio-") || text.contains("fio:") {
        "has no results of fio: it failed, or its output is cut off or terse; use --output-format=json"
            .to_owned()
    } else {
        "is neither output of fio (JSON or text) nor the page /metrics of etcd; unpack it if it is compressed"
            .to_owned()
    }
}

const MAX_NAMED_PARTS: usize = 20;

fn source(results: &Results) -> String {
    let all = &results.syncs;
    let jobs = all.iter().filter(|syncs| syncs.source.is_fio()).count();
    let source = match (jobs, all.len() - jobs) {
        (jobs, 0) => format!("fio, {}", counted(jobs, "job")),
        (0, members) => format!("metrics, {}", counted(members, "member")),
        _ => "fio and metrics".to_owned(),
    };
    let count = all.iter().map(|syncs| syncs.count).sum::<Option<f64>>();
    let count = count.map_or("an unknown number of".to_owned(), number);
    let timed = Vec::from_iter(all.iter().filter(|syncs| syncs.source != Source::FioRate).cloned());
    let [p50, p99] = [0, 1].map(|figure| bounds_text(worst(&timed, |syncs| syncs.shown_us()[figure])));
    let of = if all.len() > 1 { "; the worst have" } else { "," };
    format!("From {source}: {count} syncs{of} p50 {p50}, p99 {p99}")
}

fn figures(size: &Size) -> String {
    Vec::from_iter(size.demands.iter().map(|one| format!("{} {}", one.what, one.found))).join(", ")
}

fn guidance_line(guidance: &Size) -> String {
    let met = match guidance.fitness {
        Fitness::Fit => "met",
        Fitness::CouldNotTell => "not judged",
        Fitness::Unfit => "missed",
    };
    let figures = guidance.demands.iter().map(|one| format!("{} {} ({})", one.what, one.found, one.bound));
    format!("etcd's guidance is {met}: {}", Vec::from_iter(figures).join(", "))
}

/// The parts that look bad come first.
fn left_out(results: &Results) -> Vec<String> {
    let mut parts = Vec::from_iter(&results.left_out);
    parts.sort_by_key(|part| !part.looks_bad);
    let named =
        parts.iter().take(MAX_NAMED_PARTS).map(|part| format!("Left out: {} {}.", part.name, part.why));
    let more = parts.len().saturating_sub(MAX_NAMED_PARTS);
    named.chain((more > 0).then(|| format!("Left out: {}.", counted(more, "more part")))).collect()
}

fn limits(results: &Results, is_graven: bool) -> Vec<String> {
    let has = |source| results.syncs.iter().any(|syncs| syncs.source == source);
    let mut lines = results.notes.clone();
    lines.dedup();
    if has(Source::Interval) {
        lines.push(
            "Scrapes whose counts only grow are taken as one member's, and the time between them is judged."
                .to_owned(),
        );
    }
    let unseen = if has(Source::Scrape) {
        "when a sync was slow (it counts from the member's start)"
    } else if has(Source::Interval) {
        "what happens at other times"
    } else if results.syncs.iter().any(|syncs| syncs.longest_us <= syncs.p99_us[1]) {
        "stalls that are too few for the p99, etcd's backend commits"
    } else {
        "etcd's backend commits, what happens after so short a test"
    };
    lines.push(format!("This file cannot tell: {unseen},"));
    lines.push("  how many nodes the disk carries, or whether syncs reach the medium.".to_owned());
    if results.commits.is_empty() && (has(Source::Scrape) || has(Source::Interval)) && !is_graven {
        lines.push(format!("It lacks samples of {COMMITS}_bucket, so backend commits are estimated."));
    }
    lines.push(format!(
        "Graven's syncs can be twice as fast as those of fio and etcd. To measure, {MEASURE}."
    ));
    lines
}

/// Limits the memory for a text that consists of headings.
const MAX_RESULTS: usize = 10_000;
const MEASURE: &str = "run `graven-disk check DIR` on that disk";
