//! The `log` phase: measures Graven's commit path, with the real log, group commit and sync method. As in the server,
//! writers run on one thread and another thread commits.
//!
//! In the closed loop, each writer submits its next record as soon as the last is durable. This shows how well group
//! commit hides a slow sync. In the open loop, records arrive at random times at a fixed rate, and latency counts from
//! the intended start, which avoids coordinated omission. The rate increases up to the knee.

mod knee;
mod load;
mod series;
mod show;

use std::time::Duration;

use bench::measure::units::{counted, rounded};
use bench::measure::{Latencies, Progress, Result};
use serde::{Deserialize, Serialize};

use crate::phase::{Context, Cost, Settings};
pub(crate) use knee::MIN_ACHIEVED;
use knee::{KneeSearch, LOWER_SHARES, MAX_BISECTIONS, SHARES, Trial};
pub(crate) use load::{Load, TestLog, load_cost};
pub(crate) use series::{Interference, Second, SlowWrite};
pub(crate) use show::{at_least, knee_series, section, table};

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

/// The maximum number of rates that a search tries.
const MAX_POINTS: usize = SHARES.len() + LOWER_SHARES.len() + 2 * MAX_BISECTIONS;
