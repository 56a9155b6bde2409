//! Renders the results of the `time` phase as text and as an HTML section.

use bench::measure::Tone;
use bench::measure::report::{Block, Figure, HeatMap, Line, Lines, Section};
use bench::measure::units::{micros, percent, rounded};

use super::detectors::MIN_SECONDS;
use super::{Finding, OverTime};
use crate::commit::{Interference, Second};
use crate::terminal::capitalize;

pub(crate) fn table(time: &OverTime) -> String {
    let (rate, seconds) = (rounded(time.rate), time.steady.len());
    let [p50, p99, p999, max] = time.steady.total().texts([0.5, 0.99, 0.999, 1.0]);
    let mut text = format!(
        "Over time: {rate} records/s for {seconds} s, p50 {p50}, p99 {p99}, p99.9 {p999}, max {max}\n"
    );
    for line in finding_lines(time).into_iter().chain(conditions(time)) {
        text += &format!("  {line}\n");
    }
    text
}

fn finding_lines(time: &OverTime) -> Vec<String> {
    if time.findings.is_empty() {
        let nothing = "nothing found: no lasting slowdown, no stalls, no noisy neighbor, no drift";
        return vec![reservation(time).unwrap_or(nothing).to_owned()];
    }
    time.findings.iter().map(Finding::text).collect()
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
        (Interference::CpuMissing, "this program waited for a CPU"),
        (Interference::OthersWrote, "other processes wrote to the device"),
    ];
    let shares = reasons.into_iter().map(|(doubt, text)| (time.unreliable(doubt), text));
    shares
        .filter(|(share, _)| *share > 0.0)
        .map(|(share, text)| {
            format!("in {} of the seconds {text}, so the findings ignore those seconds", percent(share))
        })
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
    Section::new("time", title)
        .with_all(time.findings.iter().map(|finding| Block::Note(Tone::Warn, finding.text())))
        .with_all(conditions(time))
        .with_all([whole_run(time), by_second(time), steady_load(time)])
}

fn whole_run(time: &OverTime) -> Figure {
    let [median, longest] = time.syncs.total().texts([0.5, 1.0]);
    let title = format!("Half of the durable writes take at most {median}, the longest {longest}");
    let caption = "Every durable write of the run. Each column is a second; the darker, the more writes took that long.";
    Figure::new(title, HeatMap { timeline: time.syncs.clone(), spans: time.spans.clone() }).caption(caption)
}

fn by_second(time: &OverTime) -> Figure {
    let line = |name: &str, value: fn(&Second) -> f64| {
        let seconds = time.seconds.iter().filter(|second| second.syncs > 0);
        Line::new(name, seconds.map(|second| (f64::from(second.at), value(second))))
    };
    let lines = [line("p50", |it| it.p50_us), line("p99", |it| it.p99_us), line("max", |it| it.max_us)];
    let title = time.findings.first().map_or("the latency by the second".to_owned(), headline);
    Figure::new(
        capitalize(&title),
        Lines { spans: time.spans.clone(), ..Lines::of_latencies("seconds", lines) },
    )
    .caption("Durable writes of small batches, by the second.")
}

fn steady_load(time: &OverTime) -> Figure {
    let (rate, p99) = (rounded(time.rate), micros(time.steady.total().micros(0.99)));
    let picture = HeatMap { timeline: time.steady.clone(), ..HeatMap::default() };
    Figure::new(format!("At a steady {rate} records/s, the p99 is {p99}"), picture)
        .caption("Record latency under the steady load, measured from the scheduled time.")
}

fn headline(finding: &Finding) -> String {
    finding.text().split([':', ';']).next().unwrap_or_default().to_owned()
}
