//! Renders the results of the `time` phase as text and as an HTML section.

use bench::measure::Tone;
use bench::measure::report::{Block, Figure, HeatMap, Line, Lines, Scale, Section, Span as PageSpan};
use bench::measure::units::{micros, percent, rounded};

use super::OverTime;
use super::detectors::MIN_SECONDS;
use crate::commit::{Interference, Second};
use crate::terminal::capitalize;

pub(crate) fn table(time: &OverTime) -> String {
    let latency = time.steady.total().summary();
    let mut text = format!(
        "Over time: {} records/s for {} s, p50 {}, p99 {}, p99.9 {}, max {}\n",
        rounded(time.rate),
        time.steady.len(),
        micros(latency.p50_us),
        micros(latency.p99_us),
        micros(latency.p999_us),
        micros(latency.max_us)
    );
    for line in findings(time).into_iter().chain(conditions(time)) {
        text += &format!("  {line}\n");
    }
    text
}

fn findings(time: &OverTime) -> Vec<String> {
    if time.findings.is_empty() {
        let nothing = "nothing found: no lasting slowdown, no stalls, no noisy neighbor, no drift";
        return vec![reservation(time).unwrap_or(nothing).to_owned()];
    }
    time.findings.iter().map(super::Finding::text).collect()
}

/// Why a run without findings does not show that the disk is stable.
fn reservation(time: &OverTime) -> Option<&'static str> {
    let left_out = time.unreliable(Interference::CpuMissing) + time.unreliable(Interference::OthersWrote);
    if !time.neighbors.is_empty() {
        Some("the disk is shared, so its latency depends on other processes")
    } else if left_out > 0.1
        || time.seconds.iter().filter(|second| second.doubt.is_none()).count() < MIN_SECONDS
    {
        Some("too few seconds count to rule out a slowdown, stalls or a neighbor")
    } else {
        None
    }
}

/// Describes how other activity on the machine affected the measurement.
fn conditions(time: &OverTime) -> Vec<String> {
    let reasons = [
        (Interference::CpuMissing, "this program waited for a CPU, so the findings ignore those seconds"),
        (
            Interference::OthersWrote,
            "other processes wrote to the device, so the findings ignore those seconds",
        ),
    ];
    let shares = reasons.into_iter().map(|(doubt, text)| (time.unreliable(doubt), text));
    shares
        .filter(|(share, _)| *share > 0.0)
        .map(|(share, text)| format!("in {} of the seconds {text}", percent(share)))
        .chain(time.neighbors.iter().map(|name| format!("a neighbor: {name} wrote to the same disk")))
        .chain(time.pause_warning())
        .collect()
}

pub(crate) fn section(time: &OverTime) -> Section {
    let title = match &time.findings[..] {
        [] => capitalize(reservation(time).unwrap_or("the disk is stable over time")),
        [one] => format!("Over time: {}", headline(one)),
        [one, more @ ..] => format!("Over time: {}, and {} more", headline(one), more.len()),
    };
    let mut section = Section::new("time", title);
    section.blocks.extend(time.findings.iter().map(|finding| Block::Note(Tone::Warn, finding.text())));
    section.blocks.extend(conditions(time).into_iter().map(Block::from));
    let spans: Vec<PageSpan> = time
        .spans
        .iter()
        .map(|span| PageSpan { from: span.from, to: span.to, label: span.name.clone() })
        .collect();
    let whole = HeatMap { timeline: time.syncs.clone(), spans: spans.clone() };
    let steady = HeatMap { timeline: time.steady.clone(), ..HeatMap::default() };
    let line = |name: &str, value: fn(&Second) -> f64| Line {
        name: name.to_owned(),
        points: time
            .seconds
            .iter()
            .filter(|second| second.syncs > 0)
            .map(|second| (f64::from(second.at), value(second)))
            .collect(),
    };
    let lines = Lines {
        x: "seconds".into(),
        unit: "us".into(),
        scale: Scale::Log,
        lines: vec![
            line("p50", |second| second.p50_us),
            line("p99", |second| second.p99_us),
            line("max", |second| second.max_us),
        ],
        spans,
        ..Lines::default()
    };

    section
            .with(
                Figure::new(
                    format!(
                        "Half of the durable writes take at most {}, the longest {}",
                        micros(time.syncs.total().micros(0.5)),
                        micros(time.syncs.total().micros(1.0))
                    ),
                    whole,
                )
                .caption("Every durable write of the run. Each column is a second; the darker, the more writes took that long."),
            )
            .with(
                Figure::new(level_title(time), lines)
                    .caption("Durable writes of small batches, by the second."),
            )
            .with(
                Figure::new(
                    format!(
                        "At a steady {} records/s, the p99 is {}",
                        rounded(time.rate),
                        micros(time.steady.total().micros(0.99))
                    ),
                    steady,
                )
                .caption("Record latency under the steady load, measured from the scheduled time."),
            )
}

fn level_title(time: &OverTime) -> String {
    match &time.findings[..] {
        [] => "The latency by the second".to_owned(),
        [first, ..] => capitalize(&headline(first)),
    }
}

fn headline(finding: &super::Finding) -> String {
    finding.text().split([':', ';']).next().unwrap_or_default().to_owned()
}
