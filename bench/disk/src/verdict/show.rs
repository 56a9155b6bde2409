//! Renders the verdict as a few lines, a table, an HTML section and the headline of the HTML page.

use bench::measure::report::{
    Bar, Bars, Fact, Figure, Line, Lines, Section, Threshold, Verdict as PageVerdict,
};
use bench::measure::units::{bytes, counted, micros, number, rounded};
use bench::measure::{Cell, Table};

use super::nodes;
use super::rules::{COMMIT_P99_US, P99_US, STALL_US, SYNC_P99_US};
use crate::document::{Document, Fitness, Judgment, Kind, LongestWaits, Measurement, Program, Size, Verdict};
use crate::overtime;

/// The space that docs/INSTALL.md asks for: the log, and four times the default quota.
const LOG_BYTES: u64 = 3 << 29;
const NEEDED_BYTES: u64 = LOG_BYTES + 4 * (2 << 30);

pub(super) fn lines(
    measurement: &Measurement,
    judgments: &[Judgment; 2],
    guidance: &Size,
    kind: Kind,
) -> Vec<String> {
    let (nodes, rate) =
        (counted(measurement.nodes as usize, "node"), number(measurement.writes_per_second.round()));
    let (p99, longest) = (micros(P99_US), micros(STALL_US));
    let mut lines = vec![format!(
        "Kubernetes with {nodes}: {rate} writes a second, 99 % within {p99} and all within {longest}"
    )];
    lines.extend(judgment_lines(judgments.each_ref(), |program| {
        if measurement.of(program).writes == 0 {
            return "no write was measured".to_owned();
        }
        let Judgment { p99_us, longest_us, puts_per_second, .. } = judgments[program as usize];
        let puts = puts_per_second.map(|puts| format!("; {} puts a second for one client", rounded(puts)));
        format!("p99 {}, longest {}{}", micros(p99_us), micros(longest_us), puts.unwrap_or_default())
    }));
    let met = match guidance.fitness {
        Fitness::Fit => "met",
        Fitness::CouldNotTell => "not judged, with so few writes",
        Fitness::Unfit => "missed",
    };
    let [sync, commit] = [0_usize, 1].map(|at| guidance.demands[at].found_text());
    let [max_sync, max_commit] = [SYNC_P99_US, COMMIT_P99_US].map(micros);
    lines.push(format!("etcd's guidance is {met}: p99 of a sync {sync} (at most {max_sync}), of a backend commit {commit} ({max_commit})"));
    lines.extend(conditions(measurement, kind));
    lines
}

/// What the reader must know besides the verdict.
pub(super) fn conditions(measurement: &Measurement, kind: Kind) -> Vec<String> {
    let mut lines = Vec::new();
    if let Some(reason) = &measurement.unknown_durability {
        lines.push(format!("Cannot tell whether syncs reach a disk. {reason}"));
    }
    if let Some(free) = measurement.free_bytes.filter(|free| *free < NEEDED_BYTES && !measurement.in_memory) {
        let [free, log, all] = [free, LOG_BYTES, NEEDED_BYTES].map(bytes);
        lines.push(format!("Little space: {free} are free; a member needs {log} for its log, and {all} with the default quota"));
    }
    if !measurement.neighbors.is_empty() {
        lines.push(format!("The disk is shared with {}", measurement.neighbors.join(", ")));
    }
    lines.extend(measurement.pauses.warning().map(|warning| format!("but: {warning}")));
    let unseen = match kind {
        Kind::Endure => "This test cannot see: a later fall (a longer --round), rare stalls and",
        _ => {
            "So short a test cannot see: credit or a cache that lasts longer (graven-disk endure), rare stalls and"
        }
    };
    let more =
        "  neighbors (graven-disk watch), or a device that only pretends to flush (graven-disk honesty).";
    lines.extend([unseen, more].map(str::to_owned));
    lines
}

/// A line for each program, with the cause and the remedy below it.
pub(crate) fn judgment_lines(judgments: [&Judgment; 2], figures: impl Fn(Program) -> String) -> Vec<String> {
    let mut lines = Vec::new();
    for (program, judgment) in Program::ALL.into_iter().zip(judgments) {
        let Judgment { fitness, cause, remedy, .. } = judgment;
        lines.push(format!("{}: {} ({})", program.name(), fitness.text(), figures(program)));
        if judgment.close {
            let figure = match judgment.p99_range_us {
                Some([low, high]) if (low..high).contains(&P99_US) => {
                    format!("a member's p99 may be {} to {}", micros(low), micros(high))
                }
                Some(_) => format!("the longest write is near {}", micros(STALL_US)),
                None => "a member's p99 may be on either side of the bound".to_owned(),
            };
            lines.push(format!("  close: this verdict is within the error of the measurement; {figure}"));
        }
        if !cause.is_empty() {
            lines.extend([format!("  cause: {cause}"), format!("  remedy: {remedy}")]);
        }
    }
    lines
}

pub(crate) fn table(document: &Document, verdict: &Verdict) -> String {
    if let Some(search) = &document.node_search {
        return format!("{}\n{}", nodes::table(search), verdict.summary.join("\n"));
    }
    if document.kind != Kind::Qualify {
        return verdict.summary.join("\n");
    }
    let mut text =
        format!("Verdict: {}{}\n{}\n", verdict.outcome.text(), scope_text(verdict), demands(verdict));
    let doubts = verdict.doubts.iter().map(|doubt| format!("  but: {doubt}"));
    let lines = verdict.summary.iter().cloned().chain(doubts).chain(timeouts(document, verdict));
    text.extend(lines.map(|line| line + "\n"));
    text
}

/// Names the requirements that the verdict refers to, and a size for which it differs.
fn scope_text(verdict: &Verdict) -> String {
    let requested = verdict.sizes.first().map_or(String::new(), |size| format!(", for {}", size.name));
    requested + &exception(verdict).map_or(String::new(), |size| format!("; unfit for {}", size.name))
}

/// The first program or size for which the disk is unfit, if the overall verdict is fit.
fn exception(verdict: &Verdict) -> Option<&Size> {
    let unfit = |size: &&Size| size.fitness == Fitness::Unfit && size.name != "etcd's guidance";
    verdict.sizes.iter().skip(1).find(unfit).filter(|_| verdict.outcome == Fitness::Fit)
}

/// `None` without syncs from the `time` phase, on which the recommendation is based.
fn timeouts(document: &Document, verdict: &Verdict) -> Option<String> {
    document.over_time.as_ref().filter(|time| time.sync.count() > 0)?;
    Some(format!(
        "For a cluster on such disks: --heartbeat-interval {} --election-timeout {} (milliseconds), if the network \
         latency is low",
        verdict.timeouts.heartbeat_ms, verdict.timeouts.election_ms
    ))
}

fn demands(verdict: &Verdict) -> Table {
    let mut table = Table::labeled(2, ["for", "requirement", "bound", "measured"]).with_label("");
    for size in &verdict.sizes {
        for (number, requirement) in size.demands.iter().enumerate() {
            let name = if number == 0 { size.name.as_str() } else { "" };
            let cells =
                [name, &requirement.what, &requirement.bound, requirement.found_text()].map(Cell::from);
            table.row(
                cells.into_iter().chain([Cell::new(requirement.fitness.text(), requirement.fitness.tone())]),
            );
        }
    }
    table
}

pub(crate) fn section(document: &Document, verdict: &Verdict) -> Section {
    if let Some(search) = &document.node_search {
        return nodes::section(search);
    }
    let mut section = Section::new("verdict", "Requirements").with(demands(verdict));
    if let (Some(graven), Some(etcd)) = (&verdict.graven, &verdict.etcd) {
        let bars = Vec::from_iter(Program::ALL.into_iter().zip([graven, etcd]).map(|(program, one)| Bar {
            name: program.name().to_owned(),
            value: one.p99_us,
            range: None,
            tone: one.fitness.tone(),
        }));
        let thresholds = vec![Threshold { at: P99_US, label: "bound".to_owned() }];
        let bars = Bars { unit: "us".to_owned(), bars, thresholds, ..Bars::default() };
        section = section.with(Figure::new("p99 of a write", bars));
    }
    let timeline =
        document.check.as_ref().map(|check| &check.timeline).filter(|all| !all.longest_us.is_empty());
    section.with_all(timeline.map(latency_over_time)).with_all(timeouts(document, verdict))
}

fn latency_over_time(timeline: &LongestWaits) -> Figure {
    let line = |(name, series): (&String, &Vec<f64>)| {
        // Each interval is a horizontal step, so that a single one is visible too.
        let points = series.iter().enumerate().flat_map(|(at, us)| {
            [at, at + 1]
                .map(|at| (at as f64 * timeline.interval_seconds, if *us > 0.0 { *us } else { f64::NAN }))
        });
        Line::new(name, points)
    };
    let mut lines: Vec<Line> = timeline.longest_us.iter().map(line).collect();
    lines.sort_by_key(|line| Program::ALL.iter().all(|program| program.name() != line.name));
    let bounds = [(P99_US, "the p99"), (STALL_US, "every write")];
    let thresholds = bounds.map(|(at, what)| Threshold { at, label: format!("bound for {what}") }).into();
    let lines = Lines { thresholds, ..Lines::of_latencies("seconds", lines) };
    Figure::new("Latency over time", lines).caption(format!(
        "The longest wait in each {}. A burst uses up the disk's credit, and then the programs take turns.",
        micros(timeline.interval_seconds * 1e6)
    ))
}

pub(crate) fn headline(document: &Document, verdict: &Verdict) -> PageVerdict {
    let requested = verdict.sizes.first().map_or("", |size| size.name.as_str());
    let mut headline = match (verdict.outcome, exception(verdict)) {
        (Fitness::Fit, Some(size)) => format!("Fit for {requested}; unfit for {}", size.name),
        (Fitness::Fit, None) => format!("Fit for {requested}"),
        (Fitness::Unfit, _) => format!("Unfit for {requested}"),
        (Fitness::CouldNotTell, _) => format!("Could not tell whether it is fit for {requested}"),
    };
    let mut judgments = Program::ALL.into_iter().zip([&verdict.graven, &verdict.etcd]);
    if judgments.any(|(program, one)| {
        requested.starts_with(program.name()) && one.as_ref().is_some_and(|one| one.close)
    }) {
        headline = headline.replacen(requested, &format!("{requested} (close)"), 1);
    }
    let findings =
        document.over_time.iter().flat_map(|time| time.findings.iter().map(overtime::Finding::text));
    let failed = verdict.sizes.first().into_iter().flat_map(|size| &size.demands);
    let failed = failed.filter(|requirement| requirement.fitness != Fitness::Fit).map(|requirement| {
        format!("{}: {}, the bound is {}", requirement.what, requirement.found_text(), requirement.bound)
    });
    // An indented line continues the one before it.
    let summary = verdict
        .summary
        .join("\n")
        .replace("\n  close", ". Close")
        .replace("\n  cause", ". Cause")
        .replace("\n  remedy", ". Remedy")
        .replace("\n  ", " ");
    let mut figures = Vec::from_iter(document.node_search.iter().flat_map(nodes::figures));
    if let Some(time) = &document.over_time {
        figures.push(Fact::new("p99 of a sync", micros(time.sync.micros(0.99))));
    }
    if let Some(knee) = document.commit.as_ref().and_then(|commit| commit.knee) {
        figures.push(Fact::new("records/s at the knee", rounded(knee.per_second)));
    }
    for puts in document.prediction.iter().flat_map(|prediction| &prediction.puts) {
        let name = format!("puts/s, {}", counted(puts.clients, "client"));
        figures.push(Fact::new(name, rounded(puts.per_second)));
    }
    let doubts = verdict.doubts.iter().filter(|doubt| !summary.contains(*doubt)).cloned();
    let reasons = failed.chain(summary.lines().map(str::to_owned)).chain(findings).chain(doubts).collect();
    PageVerdict { tone: verdict.outcome.tone(), headline, reasons, figures }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::document::Timeouts;

    fn verdict(outcome: Fitness, kubernetes: Fitness) -> Verdict {
        let size = |name: &str, fitness| Size { name: name.to_owned(), fitness, demands: Vec::new() };
        let sizes = vec![size("etcd's guidance", outcome), size("Kubernetes, 100 nodes", kubernetes)];
        Verdict {
            outcome,
            doubts: Vec::new(),
            sizes,
            graven: None,
            etcd: None,
            summary: Vec::new(),
            timeouts: Timeouts { heartbeat_ms: 100, election_ms: 1000 },
        }
    }

    #[test]
    fn names_a_size_with_a_different_result() {
        let text = |outcome, kubernetes| scope_text(&verdict(outcome, kubernetes));
        assert_eq!(text(Fitness::Fit, Fitness::Fit), ", for etcd's guidance");
        assert_eq!(text(Fitness::Unfit, Fitness::Unfit), ", for etcd's guidance");
        assert_eq!(
            text(Fitness::Fit, Fitness::Unfit),
            ", for etcd's guidance; unfit for Kubernetes, 100 nodes"
        );
    }
}
