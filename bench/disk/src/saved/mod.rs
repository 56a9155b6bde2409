//! `check --from`: judges the results that people already have, the output of [`fio`] and the [`metrics`] of a member.
//!
//! They have the latencies of syncs, not of requests. A write is taken to wait for the sync in progress and then for
//! its own. etcd must also meet its guidance, which stands in for the wait for backend commits.

mod fio;
mod metrics;
mod syncs;
#[cfg(test)]
mod tests;

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use measure::units::{micros, number};
use measure::{Error, Result};
use text::Encoding;

use crate::document::{Fitness, Judgment, Program, Requirement, Size, Timeouts, Verdict};
use crate::terminal::counted;
use crate::verdict::rules::{
    COMMIT_P99_US, LATENCY_REMEDY, MIN_SAMPLES, P99_US, STALL_REMEDY, STALL_US, SYNC_P99_US,
};
use crate::verdict::{judgment_lines, size};
use syncs::{Bounds, Syncs};

const MAX_BYTES: u64 = 64 << 20;
/// No device completes a sync faster.
const MIN_SYNC_US: f64 = 5.0;
const MEASURE: &str = "run `graven-disk check DIR` on that disk";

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
pub(crate) fn judge_bytes(bytes: &[u8], program: Program) -> std::result::Result<Verdict, String> {
    if bytes.len() as u64 > MAX_BYTES {
        return Err("is larger than 64 MiB: give fio's output, not its test file".to_owned());
    }
    let text = plain_text(bytes);
    let (jobs, members) = (fio::parse(&text)?, metrics::parse(&text, metrics::SYNCS)?);
    let (source, unseen) = match (jobs.len(), members.len()) {
        (0, 0) => return Err(unknown(&text)),
        (jobs, 0) => (
            format!("fio, {}", counted(jobs, "job")),
            "etcd's backend commits, what happens after so short a test",
        ),
        (0, members) => (
            format!("metrics, {}", counted(members, "member")),
            "when a sync was slow (it counts from the member's start)",
        ),
        _ => ("fio and metrics".to_owned(), "when a sync was slow"),
    };
    // Graven's metric of that name measures its checkpoints, which no write waits for.
    let is_graven = !members.is_empty() && text.contains("graven_wal_");
    let mut commits = if is_graven { Vec::new() } else { metrics::parse(&text, metrics::COMMITS)? };
    commits.retain(|commits| commits.count != Some(0.0));
    let all = [jobs, members].concat();
    if all.iter().all(|syncs| syncs.count == Some(0.0)) {
        return Err("counts no sync: save it again after some writes".to_owned());
    }
    let [graven, etcd] = Program::ALL.map(|program| judge_syncs(&all, &commits, program, is_graven));
    let count = all
        .iter()
        .map(|syncs| syncs.count)
        .sum::<Option<f64>>()
        .map_or("an unknown number of".to_owned(), number);
    let [p50, p99] = [worst(&all, |syncs| syncs.p50_us), worst(&all, |syncs| syncs.p99_us)];
    let of = if all.len() > 1 { "; the worst have" } else { "," };
    let mut summary =
        vec![format!("From {source}: {count} syncs{of} p50 {}, p99 {}", bounds_text(p50), bounds_text(p99))];
    summary.extend(judgment_lines([&graven.1, &etcd.1], |program| {
        let demands = &[&graven.0, &etcd.0][program as usize].demands[2 * program as usize..];
        demands.iter().map(|one| format!("{} {}", one.what, one.found)).collect::<Vec<_>>().join(", ")
    }));
    summary.push(format!("This file cannot tell: {unseen},"));
    summary.push("  how many nodes the disk carries, or whether syncs reach the medium.".to_owned());
    if commits.is_empty() && source.starts_with("metrics") && !is_graven {
        summary.push(format!("It lacks samples of {}, so backend commits are not judged.", metrics::COMMITS));
    }
    summary.push(format!(
        "Graven's syncs can be twice as fast as those of fio and etcd. To measure, {MEASURE}."
    ));
    let timeouts = Timeouts::of(p99[0] / 1e3, graven.1.longest_us / 1e3);
    let sizes = if program == Program::Graven { vec![graven.0, etcd.0] } else { vec![etcd.0, graven.0] };
    let (graven, etcd) = (Some(graven.1), Some(etcd.1));
    Ok(Verdict { outcome: sizes[0].fitness, doubts: Vec::new(), sizes, timeouts, graven, etcd, summary })
}

/// Undoes what saving and pasting do: encodings, line ends, quotation, colors, and typographic characters.
fn plain_text(bytes: &[u8]) -> String {
    let decoded = Encoding::detect(bytes).decode(bytes);
    let text = String::from_utf8_lossy(decoded.as_deref().unwrap_or(bytes));
    let text = text
        .replace(['\u{a0}', '\u{feff}', '\u{200b}'], " ")
        .replace(['\u{201c}', '\u{201d}'], "\"")
        .replace("\r\n", "\n");
    let uncolored =
        text.split("\x1b[").enumerate().map(|(index, part)| match part.split_once(char::is_alphabetic) {
            Some((_, rest)) if index > 0 => rest,
            _ => part,
        });
    let text: String = uncolored.collect();
    text.split(['\n', '\r'])
        .flat_map(|line| [without_time(line.trim_start_matches(['>', ' '])), "\n"])
        .collect()
}

/// Removes a time such as `2025-01-02T03:04:05.678Z`, which the logs of containers put before each line.
fn without_time(line: &str) -> &str {
    let (word, rest) = line.split_once(' ').unwrap_or((line, ""));
    if word.starts_with("20") && word.get(10..11) == Some("T") { rest } else { line }
}

fn unknown(text: &str) -> String {
    if text.trim().is_empty() {
        "is empty".to_owned()
    } else if text.contains("\"graven-disk\"") {
        "is a report of this program: show it with `graven-disk report`".to_owned()
    } else if text.contains("# TYPE ") || text.contains("etcd_disk_") {
        format!("has no lines of {}: save the page /metrics of an etcd member", metrics::SYNCS)
    } else if text.contains("fio-") || text.contains("fio:") {
        "has no results of fio: it failed, or its output is cut off or terse; use --output-format=json"
            .to_owned()
    } else {
        "is neither output of fio (JSON or text) nor the page /metrics of etcd; unpack it if it is compressed"
            .to_owned()
    }
}

fn judge_syncs(all: &[Syncs], commits: &[Syncs], program: Program, is_graven: bool) -> (Size, Judgment) {
    let write_us = worst(all, |syncs| [0, 1].map(|end| syncs.wait_us[end] + syncs.p50_us[end]));
    let [mut longest_us, _] = worst(all, |syncs| [syncs.longest_us; 2]);
    let mut guidance = Vec::new();
    if program == Program::Etcd {
        longest_us = commits.iter().map(|commits| commits.longest_us).fold(longest_us, f64::max);
        guidance.push(at_most("p99 of a sync", worst(all, |syncs| syncs.p99_us), SYNC_P99_US));
        if !commits.is_empty() {
            guidance.push(at_most(
                "p99 of a backend commit",
                worst(commits, |commits| commits.p99_us),
                COMMIT_P99_US,
            ));
        }
    }
    let own = vec![
        at_most("longest known sync", [longest_us; 2], STALL_US),
        at_most("estimated p99 of a write", write_us, P99_US),
    ];
    let size = size(program.name(), [own, guidance].concat());
    let deciding =
        size.demands.iter().find(|one| one.fitness == size.fitness).expect("the worst is among them");
    let missed = format!("the {} is {}, and must be {}", deciding.what, deciding.found, deciding.bound);
    let fewest = all.iter().filter_map(|syncs| syncs.count).fold(f64::INFINITY, f64::min);
    let doubt = |cause: String| (Fitness::CouldNotTell, cause, MEASURE);
    let too_few = || doubt(format!("{} syncs are too few for a p99", number(fewest)));
    // A few syncs do show a slow median.
    let is_too_short = |syncs: &Syncs| {
        syncs.count.is_some_and(|count| count < MIN_SAMPLES as f64) && syncs.p50_us[0] <= SYNC_P99_US
    };
    let (fitness, cause, remedy) = match size.fitness {
        Fitness::Unfit if longest_us > STALL_US => (Fitness::Unfit, missed, STALL_REMEDY),
        Fitness::Unfit if all.iter().all(is_too_short) => too_few(),
        Fitness::Unfit => (Fitness::Unfit, missed, LATENCY_REMEDY),
        _ if fewest < MIN_SAMPLES as f64 => too_few(),
        _ if all.iter().any(|syncs| syncs.p50_us[1] < MIN_SYNC_US) => {
            doubt("the syncs are too fast to have reached a disk".to_owned())
        }
        _ if is_graven && program == Program::Etcd => {
            doubt("these are Graven's metrics, and etcd writes differently".to_owned())
        }
        Fitness::CouldNotTell => doubt(format!("the file is too coarse: {missed}")),
        Fitness::Fit => (Fitness::Fit, String::new(), ""),
    };
    let p99_us = if write_us[1].is_finite() { write_us[1] } else { write_us[0] };
    (
        Size { fitness, ..size },
        Judgment {
            fitness,
            p99_us,
            longest_us,
            puts_per_second: None,
            cause,
            remedy: remedy.to_owned(),
            close: false,
            p99_range_us: None,
        },
    )
}

fn worst(all: &[Syncs], figure: fn(&Syncs) -> Bounds) -> Bounds {
    [0, 1].map(|end| all.iter().map(|syncs| figure(syncs)[end]).fold(0.0, f64::max))
}

fn at_most(what: &str, found: Bounds, bound_us: f64) -> Requirement {
    let fitness = match found.map(|us| us <= bound_us) {
        [true, true] => Fitness::Fit,
        [false, false] => Fitness::Unfit,
        _ => Fitness::CouldNotTell,
    };
    let bound = format!("<= {}", micros(bound_us));
    Requirement { what: what.to_owned(), found: bounds_text(found), lacks: String::new(), bound, fitness }
}

fn bounds_text(bounds: Bounds) -> String {
    match bounds {
        [low, high] if low == high => micros(low),
        [low, f64::INFINITY] => format!("over {}", micros(low)),
        [0.0, high] => format!("up to {}", micros(high)),
        [low, high] => format!("{} to {}", micros(low), micros(high)),
    }
}
