//! The lines that `check --from` prints around the verdicts.

use bench::measure::units::number;

use super::judge::bounds_text;
use super::metrics::COMMITS;
use super::results::{MEASURE, Results, Source, worst};
use crate::document::{Fitness, Size};
use crate::terminal::counted;

const MAX_NAMED_PARTS: usize = 20;

pub(super) fn source(results: &Results) -> String {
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
    let [p50, p99] =
        [worst(&timed, |syncs| syncs.p50_us), worst(&timed, |syncs| syncs.p99_us)].map(bounds_text);
    let of = if all.len() > 1 { "; the worst have" } else { "," };
    format!("From {source}: {count} syncs{of} p50 {p50}, p99 {p99}")
}

pub(super) fn figures(size: &Size) -> String {
    Vec::from_iter(size.demands.iter().map(|one| format!("{} {}", one.what, one.found))).join(", ")
}

pub(super) fn guidance(guidance: &Size) -> String {
    let met = match guidance.fitness {
        Fitness::Fit => "met",
        Fitness::CouldNotTell => "not judged",
        Fitness::Unfit => "missed",
    };
    let figures = guidance.demands.iter().map(|one| format!("{} {} ({})", one.what, one.found, one.bound));
    format!("etcd's guidance is {met}: {}", Vec::from_iter(figures).join(", "))
}

/// The parts that look bad come first.
pub(super) fn left_out(results: &Results) -> Vec<String> {
    let mut parts = Vec::from_iter(&results.left_out);
    parts.sort_by_key(|part| !part.looks_bad);
    let named =
        parts.iter().take(MAX_NAMED_PARTS).map(|part| format!("Left out: {} {}.", part.name, part.why));
    let more = parts.len().saturating_sub(MAX_NAMED_PARTS);
    named.chain((more > 0).then(|| format!("Left out: {}.", counted(more, "more part")))).collect()
}

pub(super) fn limits(results: &Results, is_graven: bool) -> Vec<String> {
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
