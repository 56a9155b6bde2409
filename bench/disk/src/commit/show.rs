//! Renders the results of the `log` phase as a table and as an HTML section.

use bench::measure::Table;
use bench::measure::report::{
    Curve, Figure, Knee as KneePicture, KneeSeries, Load as KneeLoad, Percentiles, Section,
};
use bench::measure::units::{bytes, counted, micros, number, rounded};

use super::{Commit, Knee, Point};

pub(crate) fn table(commit: &Commit) -> String {
    let Commit { method, record_bytes, .. } = commit;
    format!(
        "Graven's own log ({method}), records of {record_bytes} bytes\n{}\n{}\n",
        points(commit),
        knee_text(commit)
    )
}

fn points(commit: &Commit) -> Table {
    let mut table =
        Table::labeled(1, ["load", "records/s", "p50", "p99", "p99.9", "p99.99", "max", "batch", "written"]);
    for point in commit.closed.iter().chain(&commit.open) {
        let times = point.latency.texts([0.5, 0.99, 0.999, 0.9999, 1.0]);
        let writes = [format!("{:.1}", point.batch()), bytes(point.bytes)];
        table.row([load_text(point), rounded(point.achieved)].into_iter().chain(times).chain(writes));
    }
    table
}

fn load_text(point: &Point) -> String {
    match (point.writers, point.offered) {
        (Some(writers), _) => counted(writers, "writer"),
        (_, Some(offered)) => format!("{}/s offered", rounded(offered)),
        _ => String::new(),
    }
}

/// Returns `at least ` if no rate above the knee was tried, so that the real knee may be higher.
pub(crate) fn at_least(commit: &Commit, knee: Knee) -> &'static str {
    let offered = || commit.open.iter().filter_map(|point| Some((point.achieved, point.offered?)));
    let there = offered().find(|(achieved, _)| *achieved == knee.per_second);
    match there {
        Some((_, at)) if offered().all(|(_, other)| other <= at) => "at least ",
        _ => "",
    }
}

/// If the p99 at low load is this many times the median, the measurement is noisy.
const NOISY_RATIO: f64 = 10.0;
/// A p99 below this is never considered noisy.
const MIN_NOISY_US: f64 = 1_000.0;

/// Warns that the knee may be too high if its baseline, the latency at low load, is noisy.
fn noise_warning(commit: &Commit, knee: Knee) -> String {
    let offered = |point: &Point| point.offered.unwrap_or(f64::MAX);
    let low = commit.open.iter().min_by(|one, other| offered(one).total_cmp(&offered(other)));
    let median = low.map_or(0.0, |low| low.latency.micros(0.5));
    match knee.low_p99_us > MIN_NOISY_US.max(NOISY_RATIO * median) {
        true => format!(
            " Uncertain: at low load the p99 is {} and the median {}, so the disk or the machine was unstable, and \
             the knee may be too high.",
            micros(knee.low_p99_us),
            micros(median)
        ),
        false => String::new(),
    }
}

/// Describes the knee in a sentence.
fn knee_text(commit: &Commit) -> String {
    let Some(knee) = commit.knee else {
        return "No knee: the open loop did not sustain even 1/500 of the closed loop's rate.".to_owned();
    };
    let (rate, warning) = (rounded(knee.per_second), noise_warning(commit, knee));
    let p99 = format!("with a p99 of {} ({} at low load)", micros(knee.p99_us), micros(knee.low_p99_us));
    if !at_least(commit, knee).is_empty() {
        return format!("Knee: at least {rate} records/s, the highest rate that was tried, {p99}.{warning}");
    }
    format!(
        "Knee: {rate} records/s {p99}. This is the highest rate at which 99 % of the records complete in time, and \
         the p99 is at most 1 ms or four times that at low load.{warning}"
    )
}

fn knee_title(commit: &Commit) -> String {
    let Some(knee) = commit.knee else { return "The log sustained none of the tested rates".to_owned() };
    let (at_least, rate) = (at_least(commit, knee), rounded(knee.per_second));
    format!("Up to {at_least}{rate} records/s, 99 % of them wait no longer than {}", micros(knee.p99_us))
}

fn group_title(commit: &Commit) -> String {
    match (commit.closed.first(), commit.closed.last()) {
        (Some(one), Some(all)) if all.writers != one.writers => {
            let times = number(all.achieved / one.achieved.max(1e-9));
            format!("{} reach {times} times the throughput of {}", load_text(all), load_text(one))
        }
        _ => "The effect of group commit".to_owned(),
    }
}

fn percentiles_title(commit: &Commit) -> String {
    let Some(one) = commit.closed.first() else { return "Latency of a record".to_owned() };
    let [median, p999] = one.latency.texts([0.5, 0.999]);
    format!("With {}, the median latency is {median} and the p99.9 is {p999}", load_text(one))
}

/// The points for a chart of throughput against latency, without a mark at the knee.
pub(crate) fn knee_series(name: &str, points: &[Point]) -> KneeSeries {
    let load = |point: &Point| KneeLoad {
        label: load_text(point),
        per_second: point.achieved,
        latency: point.latency.summary(),
    };
    KneeSeries { name: name.to_owned(), loads: points.iter().map(load).collect(), knee: None }
}

pub(crate) fn section(commit: &Commit) -> Section {
    let title = match commit.knee {
        Some(knee) => {
            let (at_least, rate) = (at_least(commit, knee), rounded(knee.per_second));
            format!("The log sustains {at_least}{rate} records/s before its latency rises")
        }
        None => "The log sustains no steady load".to_owned(),
    };
    // The chart marks the measured point closest to the knee.
    let knee = commit.knee.and_then(|knee| {
        let away = |point: &Point| (point.achieved - knee.per_second).abs();
        (0..commit.open.len())
            .min_by(|&one, &other| away(&commit.open[one]).total_cmp(&away(&commit.open[other])))
    });
    let figure =
        |title, series| Figure::new(title, KneePicture { unit: "records/s".into(), series: vec![series] });
    let open = figure(knee_title(commit), KneeSeries { knee, ..knee_series("open loop", &commit.open) });
    let closed = figure(group_title(commit), knee_series("closed loop", &commit.closed));
    let curve = |point: &Point| Curve { name: load_text(point), latencies: point.latency.clone() };
    let curves = Percentiles { curves: commit.closed.iter().map(curve).collect(), ..Percentiles::default() };
    let percentiles = Figure::new(percentiles_title(commit), curves);
    let text = "Graven's own commit path: its log with segments and group commit, and writers on a separate thread. \
        In the open loop, records arrive at random times, and latency is measured from the scheduled time. \
        So a stall affects every record that was scheduled during it.";
    Section::new("log", title)
        .with(text)
        .with(open.caption(format!("Throughput against latency, open loop. {}", knee_text(commit))))
        .with(closed.caption("Throughput against latency, closed loop: 1 to 1,024 writers."))
        .with(percentiles.caption("Latency of a record by percentile, closed loop."))
        .with(points(commit))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use bench::measure::Latencies;

    use super::*;

    /// Open-loop results in which all `rates` are achieved. 5 % of the records take `tail_us` and the rest 100 us.
    fn commit(rates: [f64; 3], knee: f64, tail_us: u64) -> Commit {
        let mut latency = Latencies::new();
        latency.record_many(Duration::from_micros(100), 95);
        latency.record_many(Duration::from_micros(tail_us), 5);
        let point = |offered| Point {
            writers: None,
            offered: Some(offered),
            achieved: offered,
            latency: latency.clone(),
            sync: Latencies::new(),
            syncs: 0,
            bytes: 0,
        };
        let p99_us = latency.micros(0.99);
        Commit {
            method: "dsync".to_owned(),
            record_bytes: 300,
            closed: Vec::new(),
            open: rates.map(point).into(),
            knee: Some(Knee { per_second: knee, p99_us, low_p99_us: p99_us }),
        }
    }

    #[test]
    fn a_knee_at_the_highest_rate_is_a_lower_bound() {
        let below_top = knee_text(&commit([100.0, 400.0, 200.0], 200.0, 150));
        assert!(
            below_top.starts_with("Knee: 200 records/s") && !below_top.contains("Uncertain"),
            "{below_top}"
        );
        let top = commit([100.0, 200.0, 400.0], 400.0, 150);
        let text = knee_text(&top);
        assert!(text.contains("at least 400 records/s, the highest rate that was tried"), "{text}");
        assert!(knee_title(&top).starts_with("Up to at least 400"), "{}", knee_title(&top));
    }

    #[test]
    fn warns_about_a_noisy_baseline() {
        for rates in [[100.0, 200.0, 400.0], [100.0, 400.0, 200.0]] {
            let text = knee_text(&commit(rates, rates[2], 22_800));
            assert!(
                text.contains("Uncertain: at low load the p99 is 22.8 ms and the median 100 us"),
                "{text}"
            );
        }
        // A tail below one millisecond causes no warning.
        assert!(!knee_text(&commit([1.0, 2.0, 3.0], 2.0, 900)).contains("Uncertain"));
    }
}
