//! The `log` phase: measures Graven's commit path, with the real log, group commit and sync method. As in the server,
//! writers run on one thread and another thread commits.
//!
//! In the closed loop, each writer submits its next record as soon as the last is durable. This shows how well group
//! commit hides a slow sync. In the open loop, records arrive at random times at a fixed rate, and latency counts from
//! the intended start, which avoids coordinated omission. The rate increases up to the knee.

mod load;
mod series;

use std::time::Duration;

use bench::measure::report::{
    Curve, Figure, Knee as KneePicture, KneeSeries, Load as KneeLoad, Percentiles, Section,
};
use bench::measure::units::{bytes, counted, micros, number, rounded};
use bench::measure::{Latencies, Progress, Result, Table};
use serde::{Deserialize, Serialize};

use crate::phase::{Context, Cost, Settings};
pub(crate) use load::{Load, TestLog, load_cost};
pub(crate) use series::{Interference, Second, SlowWrite};

/// The size of a proposal for a put with a 256-byte value.
pub(crate) const RECORD_BYTES: usize = 300;
pub(crate) const WRITERS: [usize; 6] = [1, 4, 16, 64, 256, 1024];
const POINT_TIME: Duration = Duration::from_millis(2_500);
/// The lower limit, even in a quick run.
const MIN_TIME: Duration = Duration::from_millis(300);
/// In records per second. No control plane needs more, and at higher rates the CPU becomes the bottleneck.
const MAX_RATE: f64 = 20_000.0;
/// Used if no knee is known.
const DEFAULT_RATE: f64 = 200.0;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Commit {
    pub(crate) method: String,
    pub(crate) record_bytes: usize,
    /// Closed-loop results, ordered by the number of writers.
    pub(crate) closed: Vec<Point>,
    /// Open-loop results, ordered by the offered rate.
    pub(crate) open: Vec<Point>,
    pub(crate) knee: Option<Knee>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Point {
    /// Closed loop only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) writers: Option<usize>,
    /// Open loop only: records offered per second.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) offered: Option<f64>,
    /// Records made durable per second. An open loop counts those that are durable soon after the last arrival.
    pub(crate) achieved: f64,
    /// Record latency. In the open loop it counts from the intended start. Records that never completed count with
    /// the time that they waited.
    pub(crate) latency: Latencies,
    pub(crate) sync: Latencies,
    pub(crate) syncs: u64,
    /// The total size of those writes.
    pub(crate) bytes: u64,
}

/// The highest rate that the log sustains without a sharp rise in latency.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Knee {
    pub(crate) per_second: f64,
    /// The p99 at that rate.
    pub(crate) p99_us: f64,
    /// The p99 at low load.
    pub(crate) low_p99_us: f64,
}

impl Point {
    /// The mean number of records per durable write.
    pub(crate) fn batch(&self) -> f64 {
        self.latency.count() as f64 / self.syncs.max(1) as f64
    }
}

/// A share of the knee, for the steady loads of later phases.
pub(crate) fn rate_below(knee: Option<Knee>, share: f64) -> f64 {
    knee.map_or(DEFAULT_RATE, |knee| (knee.per_second * share).min(MAX_RATE))
}

fn point(settings: &Settings) -> Duration {
    settings.scaled(POINT_TIME).max(MIN_TIME)
}

pub(crate) fn cost(settings: &Settings) -> Cost {
    let points = WRITERS.len() + MAX_POINTS;
    load_cost(point(settings) * points as u32)
}

/// `max_p99_us` is the fixed bound by which disks are compared.
pub(crate) fn run(context: &Context, log: &mut TestLog, max_p99_us: f64) -> Result<Commit> {
    let time = point(&context.settings);

    let mut progress = Progress::new(WRITERS.len() + MAX_POINTS);

    log.series.phase("log");
    let mut measure = |load: Load| -> Result<Point> {
        match load {
            Load::Writers(writers) => progress.stage(&format!("closed loop, {}", counted(writers, "writer"))),
            Load::PerSecond(rate) => progress.stage(&format!("open loop, {} records/s", rounded(rate))),
        }
        Ok(log.run_load(load, time, &context.stop, &mut progress)?.0)
    };
    let closed: Vec<Point> =
        WRITERS.map(Load::Writers).into_iter().map(&mut measure).collect::<Result<_>>()?;
    let peak = closed.iter().map(|point| point.achieved).fold(1.0, f64::max);
    let mut open: Vec<Point> = Vec::new();
    let mut run = |search: &mut KneeSearch| -> Result<()> {
        while let Some(rate) = search.next() {
            let point = measure(Load::PerSecond(rate))?;
            search.trials.push(Trial::of(&point, rate));
            open.push(point);
        }
        Ok(())
    };
    let mut search = KneeSearch::new(peak);
    run(&mut search)?;
    let knee = search.knee();
    run(&mut search.within(max_p99_us))?;
    open.sort_by(|one, other| one.offered.unwrap_or(0.0).total_cmp(&other.offered.unwrap_or(0.0)));
    Ok(Commit { method: log.method(), record_bytes: RECORD_BYTES, closed, open, knee })
}

// Finds the knee: the rate above which latency rises sharply.
//
// The knee is the highest rate at which 99 % of the offered records are achieved and the p99 is at most four times
// that at low load. Low load is 5 % of the peak, or less if that rate fails. A p99 of up to 1 ms always passes,
// because ratios of microseconds do not matter. A record is achieved if it is durable within two sync times after the
// last arrival; missing that means a growing backlog. The search raises the rate in steps until one fails, then
// bisects geometrically down to 10 %. It then goes on to the highest rate within a fixed p99, by which disks are compared.

/// The rates to try, as shares of the closed-loop peak.
const SHARES: [f64; 7] = [0.05, 0.1, 0.2, 0.4, 0.6, 0.8, 1.0];
/// Tried if even the first rate fails. A device that stalls cannot sustain its peak.
const LOWER_SHARES: [f64; 2] = [0.01, 0.002];
/// The allowed p99, as a multiple of the p99 at low load.
const MAX_P99_RATIO: f64 = 4.0;
/// A p99 up to this many microseconds always passes.
const ALLOWED_P99_US: f64 = 1_000.0;
/// The share of offered records that must be achieved.
pub(crate) const MIN_ACHIEVED: f64 = 0.99;
/// The search ends when the ratio of its bounds is this small.
const RESOLUTION: f64 = 1.1;
const MAX_BISECTIONS: usize = 4;
/// The maximum number of rates that a search tries.
const MAX_POINTS: usize = SHARES.len() + LOWER_SHARES.len() + 2 * MAX_BISECTIONS;

/// The result at one rate.
#[derive(Clone, Copy, Debug)]
struct Trial {
    rate: f64,
    offered: f64,
    achieved: f64,
    p99_us: f64,
}

impl Trial {
    fn of(point: &Point, rate: f64) -> Trial {
        let offered = point.offered.unwrap_or(rate);
        Trial { rate, offered, achieved: point.achieved, p99_us: point.latency.micros(0.99) }
    }
}

/// Chooses the next rate to try.
struct KneeSearch {
    peak: f64,
    trials: Vec<Trial>,
    bisections: usize,
    /// Replaces the bound that follows from the p99 at low load.
    max_p99_us: Option<f64>,
}

impl KneeSearch {
    /// `peak` is the highest closed-loop rate in records per second.
    fn new(peak: f64) -> KneeSearch {
        KneeSearch { peak: peak.max(1.0), trials: Vec::new(), bisections: 0, max_p99_us: None }
    }

    /// Continues with a fixed bound on the p99.
    fn within(self, p99_us: f64) -> KneeSearch {
        KneeSearch { bisections: 0, max_p99_us: Some(p99_us), ..self }
    }

    /// Returns `None` when the search is finished.
    fn next(&mut self) -> Option<f64> {
        let best = self.best().map(|trial| trial.rate);
        let rate = |share: &f64| share * self.peak;
        match (best, self.lowest_failing_rate()) {
            (None, Some(worst)) => LOWER_SHARES.iter().map(rate).find(|rate| *rate < worst),
            (_, None) => SHARES.iter().map(rate).find(|rate| Some(*rate) > best),
            (Some(best), Some(worst)) if worst / best > RESOLUTION && self.bisections < MAX_BISECTIONS => {
                self.bisections += 1;
                Some((best * worst).sqrt())
            }
            _ => None,
        }
    }

    fn lowest_failing_rate(&self) -> Option<f64> {
        self.trials.iter().filter(|trial| !self.passes(trial)).map(|trial| trial.rate).reduce(f64::min)
    }

    /// The highest passing rate below the lowest failing one.
    fn best(&self) -> Option<&Trial> {
        let failed = self.lowest_failing_rate().unwrap_or(f64::INFINITY);
        let passing = self.trials.iter().filter(|trial| trial.rate < failed && self.passes(trial));
        passing.max_by(|one, other| one.rate.total_cmp(&other.rate))
    }

    fn passes(&self, trial: &Trial) -> bool {
        let limit = self.max_p99_us.unwrap_or((self.low_p99_us() * MAX_P99_RATIO).max(ALLOWED_P99_US));
        trial.achieved >= trial.offered * MIN_ACHIEVED && trial.p99_us <= limit
    }

    fn low_p99_us(&self) -> f64 {
        let lowest = self.trials.iter().min_by(|one, other| one.rate.total_cmp(&other.rate));
        lowest.map_or(0.0, |trial| trial.p99_us)
    }

    /// `None` if even the lowest rate failed.
    fn knee(&self) -> Option<Knee> {
        self.best().map(|trial| Knee {
            per_second: trial.achieved,
            p99_us: trial.p99_us,
            low_p99_us: self.low_p99_us(),
        })
    }
}

// Renders the results of the `log` phase as a table and as an HTML section.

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
    use bench::measure::Latencies;
    use std::time::Duration;

    use super::*;

    /// Searches against a queueing model that serves `capacity` records per second.
    fn find_knee(peak: f64, capacity: f64, base_us: f64) -> (Option<Knee>, usize) {
        let mut search = KneeSearch::new(peak);
        search_in_model(&mut search, capacity, base_us);
        (search.knee(), search.trials.len())
    }

    fn search_in_model(search: &mut KneeSearch, capacity: f64, base_us: f64) {
        while let Some(rate) = search.next() {
            let load = rate / capacity;
            let p99_us = if load < 1.0 { base_us / (1.0 - load) } else { 1e6 };
            search.trials.push(Trial { rate, offered: rate, achieved: rate.min(capacity), p99_us });
        }
    }

    #[test]
    fn a_fixed_bound_favors_the_disk_with_faster_syncs() {
        const P99_US: f64 = 50_000.0;
        let [fast, slow] = [2_000.0, 9_000.0].map(|base_us| {
            let mut search = KneeSearch::new(100_000.0);
            search_in_model(&mut search, 100_000.0, base_us);
            let mut search = search.within(P99_US);
            search_in_model(&mut search, 100_000.0, base_us);
            assert!(search.trials.len() <= MAX_POINTS);
            let (found, highest) = (search.best().unwrap().rate, 100_000.0 * (1.0 - base_us / P99_US));
            assert!((highest / RESOLUTION..=highest).contains(&found), "{found} of {highest}");
            found
        });
        assert!(fast > slow);
    }

    #[test]
    fn finds_the_knee_of_a_queueing_model() {
        for (peak, capacity, base_us) in [(100_000.0, 100_000.0, 10_000.0), (9_000.0, 7_000.0, 2_000.0)] {
            let (knee, points) = find_knee(peak, capacity, base_us);
            let knee = knee.unwrap();
            // Latency quadruples at 75 % of the capacity, or a little later because low load is not zero load.
            let share = knee.per_second / capacity;
            assert!((0.65..0.78).contains(&share), "{knee:?}");
            assert!(points <= MAX_POINTS, "{points}");
        }
    }

    #[test]
    fn the_knee_is_the_highest_rate_if_all_pass() {
        let (knee, points) = find_knee(1_000.0, 100_000.0, 100.0);
        assert_eq!((knee.unwrap().per_second, points), (1_000.0, SHARES.len()));
    }

    #[test]
    fn there_is_no_knee_if_all_rates_fail() {
        let (knee, points) = find_knee(10_000.0, 10.0, 100.0);
        assert_eq!((knee, points), (None, 1 + LOWER_SHARES.len()));
    }

    #[test]
    fn tries_lower_rates_if_the_first_fails() {
        let (knee, points) = find_knee(10_000.0, 200.0, 10_000.0);
        assert!((100.0..200.0).contains(&knee.unwrap().per_second), "{knee:?}");
        assert!(points <= MAX_POINTS, "{points}");
    }

    #[test]
    fn bisects_below_the_first_failing_rate() {
        let mut search = KneeSearch::new(1_000.0);
        for p99_us in [100.0, 100.0, 50_000.0] {
            let rate = search.next().unwrap();
            search.trials.push(Trial { rate, offered: rate, achieved: rate, p99_us });
        }
        let next = search.next().unwrap();
        assert!((100.0..200.0).contains(&next), "{next}");
    }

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
