//! `check --from`: judges the results that people already have, the output of [`fio`] and the [`metrics`] of a member.
//!
//! A text may have several [`Results`], each of them shortened. What is missing widens the bounds of a figure, and a
//! verdict must hold at both bounds. Every part that is not judged is named.

mod fio;
mod judge;
mod metrics;
#[cfg(test)]
mod tests;
mod unread;

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use bench::measure::units::{counted, number};
use bench::measure::{Error, Result};
use server_base::encoding::{Encoding, NotText, UTF_8, decode_lossy};

use crate::document::{Fitness, Program, Size, Timeouts, Verdict};
use crate::verdict::judgment_lines;
use judge::bounds_text;
use metrics::COMMITS;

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

// Undoes what saving and pasting do: encodings, line ends, escapes, quotation, colors, and typographic characters.

/// In UTF-16, each ASCII character has a zero byte. So this many ASCII bytes without one are UTF-8.
const UTF8_RUN_BYTES: usize = 24;

fn plain_text(bytes: &[u8]) -> Result<String, NotText> {
    let mut text = decode(bytes)?
        .replace(['\u{a0}', '\u{feff}', '\u{200b}', char::REPLACEMENT_CHARACTER], " ")
        .replace(['\u{201c}', '\u{201d}', '\u{93}', '\u{94}'], "\"")
        .replace(['\u{b5}', '\u{3bc}'], "u");
    // Mail in the quoted-printable encoding.
    if ["min=3D", "th=3D[", "le=3D"].iter().any(|escaped| text.contains(escaped)) {
        text = text
            .replace("=\r\n", "")
            .replace("=\n", "")
            .replace("=20\r", "\r")
            .replace("=20\n", "\n")
            .replace("=3D", "=");
    }
    // HTML and Markdown.
    for (from, to) in
        [("&quot;", "\""), ("&nbsp;", " "), ("\\_", "_"), ("\\[", "["), ("\\]", "]"), ("**", ""), ("`", " ")]
    {
        text = text.replace(from, to);
    }
    // Ansible and the logs of containers have the output in a JSON string.
    if ["\\\"jobname\\\"", "le=\\\"", "],\\n"].iter().any(|escaped| text.contains(escaped)) {
        text = text.replace("\\\"", "\"").replace("\\n", "\n");
    }
    let uncolored =
        text.split("\x1b[").enumerate().map(|(index, part)| match part.split_once(char::is_alphabetic) {
            Some((_, rest)) if index > 0 => rest,
            _ => part,
        });
    let text: String = uncolored.collect();
    let lines = text.split(['\n', '\r']);
    Ok(lines.flat_map(|line| [without_time(line.trim_start_matches(['>', ' '])), "\n"]).collect())
}

/// Takes the malformed bytes of UTF-8 as Latin-1, because a time without its micro sign would be read as seconds.
fn decode(bytes: &[u8]) -> Result<String, NotText> {
    if Encoding::for_bom(bytes).is_some_and(|(found, _)| found != UTF_8) {
        reject_utf8_within_utf16(bytes)?;
        return decode_lossy(bytes);
    }
    let mut text = String::new();
    for chunk in bytes.utf8_chunks() {
        text.push_str(chunk.valid());
        text.extend(chunk.invalid().iter().copied().map(char::from));
    }
    decode_lossy(text.as_bytes())
}

/// UTF-8 that was appended to UTF-16 would decode without an error, as other characters, and its results would be lost.
fn reject_utf8_within_utf16(bytes: &[u8]) -> Result<(), NotText> {
    let is_utf8 = |run: &[u8]| run.iter().all(|byte| *byte != 0 && byte.is_ascii());
    let Some(start) = bytes.windows(UTF8_RUN_BYTES).position(is_utf8) else { return Ok(()) };
    let line = bytes[..=start].split(|byte| *byte == b'\n').count();
    Err(NotText { line, cause: "the text changes from UTF-16 to UTF-8: save all of it as UTF-8" })
}

/// Removes a time such as `2025-01-02T03:04:05.678Z`, which the logs of containers put before each line.
fn without_time(line: &str) -> &str {
    let (word, rest) = line.split_once(' ').unwrap_or((line, ""));
    if word.starts_with("20") && word.get(10..11) == Some("T") { rest } else { line }
}

// What a text says about the latency of syncs, in the same form for every source.

/// A figure is known only to be within these bounds, in microseconds.
type Bounds = [f64; 2];

/// Limits the memory for a text that consists of headings.
const MAX_RESULTS: usize = 10_000;
const MEASURE: &str = "run `graven-disk check DIR` on that disk";

#[derive(Default)]
struct Results {
    syncs: Vec<Syncs>,
    /// etcd's backend commits.
    commits: Vec<Syncs>,
    left_out: Vec<LeftOut>,
    /// Sentences on how the text was understood.
    notes: Vec<String>,
}

/// The syncs of one job of fio, or of one member.
#[derive(Clone, Debug, Default)]
struct Syncs {
    /// Such as `job mytest` or `member 2`.
    name: String,
    source: Source,
    count: Option<f64>,
    p50_us: Bounds,
    p99_us: Bounds,
    /// The p50 and the p99 of the sync alone, if those above include the write before it.
    without_write_us: Option<[Bounds; 2]>,
    /// The p99 of the time that a new write waits for the sync in progress.
    wait_us: Bounds,
    /// The longest sync took at least this long.
    longest_us: f64,
    /// The syncs of over a second. Only metrics count them.
    stalls: f64,
    /// With a doubt, these syncs can show that a disk is unfit, but not that it is fit.
    doubt: Option<Doubt>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Source {
    #[default]
    Fio,
    /// A job of fio with only a rate. Its mean takes the place of the p50.
    FioRate,
    /// Metrics since the member's start.
    Scrape,
    /// The difference between two scrapes.
    Interval,
}

#[derive(Clone, Debug)]
struct Doubt {
    /// Continues a sentence that begins with the result's name.
    why: String,
    remedy: &'static str,
    /// Whether the figures are implausible, and not merely incomplete.
    looks_bad: bool,
}

/// A part of the text that is not judged.
struct LeftOut {
    name: String,
    /// Continues a sentence that begins with the name.
    why: String,
    /// If so, the other parts cannot show that the disk is fit.
    looks_bad: bool,
}

impl Syncs {
    /// The p50 and the p99 that are shown, and that etcd's guidance is about.
    fn shown_us(&self) -> [Bounds; 2] {
        self.without_write_us.unwrap_or([self.p50_us, self.p99_us])
    }
}

impl Source {
    fn is_fio(self) -> bool {
        matches!(self, Source::Fio | Source::FioRate)
    }
}

impl Doubt {
    fn incomplete(why: impl Into<String>, remedy: &'static str) -> Option<Doubt> {
        Some(Doubt { why: why.into(), remedy, looks_bad: false })
    }

    fn implausible(why: impl Into<String>, remedy: &'static str) -> Option<Doubt> {
        Some(Doubt { why: why.into(), remedy, looks_bad: true })
    }
}

fn worst(all: &[Syncs], figure: impl Fn(&Syncs) -> Bounds) -> Bounds {
    [0, 1].map(|end| all.iter().map(|syncs| figure(syncs)[end]).fold(0.0, f64::max))
}
