//! The `log` phase: measures Graven's commit path, with the real log, group commit and sync method. As in the server,
//! writers run on one thread and another thread commits.
//!
//! In the closed loop, each writer submits its next record as soon as the last is durable. This shows how well group
//! commit hides a slow sync. In the open loop, records arrive at random times at a fixed rate, and latency counts from
//! the intended start, which avoids coordinated omission. The rate increases up to the knee (see `knee.rs`).

mod cpu_wait;
mod knee;
mod load;
mod series;
mod show;
mod test_log;

use std::time::Duration;

use bench::measure::units::rounded;
use bench::measure::{Latencies, Progress, Result};
pub(crate) use knee::MIN_ACHIEVED;
pub(crate) use load::{Load, LoadResult};
use serde::{Deserialize, Serialize};
pub(crate) use series::{Interference, Second, SlowWrite, Span};
pub(crate) use show::{at_least, section, table};
pub(crate) use test_log::{TestLog, load_cost, sync_file_system};

use crate::phase::{Context, Cost, Settings};
use crate::terminal::counted;

/// The size of a proposal for a put with a 256-byte value.
pub(crate) const RECORD_BYTES: usize = 300;
pub(crate) const WRITERS: [usize; 6] = [1, 4, 16, 64, 256, 1024];
const POINT_TIME: Duration = Duration::from_millis(2_500);
/// The lower limit, even in a quick run.
const MIN_TIME: Duration = Duration::from_millis(300);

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
    /// Records made durable per second.
    pub(crate) achieved: f64,
    /// Record latency. In the open loop it counts from the intended start.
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
    fn of(result: LoadResult, load: Load) -> Point {
        let LoadResult { offered, achieved, latency, sync, syncs, bytes, .. } = result;
        let (writers, offered) = match load {
            Load::Writers(writers) => (Some(writers), None),
            Load::PerSecond(_) => (None, Some(offered)),
        };
        Point { writers, offered, achieved, latency, sync, syncs, bytes }
    }

    /// The mean number of records per durable write.
    pub(crate) fn batch(&self) -> f64 {
        self.latency.count() as f64 / self.syncs.max(1) as f64
    }
}

fn point(settings: &Settings) -> Duration {
    settings.scaled(POINT_TIME).max(MIN_TIME)
}

pub(crate) fn cost(settings: &Settings) -> Cost {
    let points = WRITERS.len() + knee::MAX_POINTS;
    load_cost(point(settings) * points as u32)
}

pub(crate) fn run(context: &Context, log: &mut TestLog) -> Result<Commit> {
    let time = point(&context.settings);

    let mut progress = Progress::new(WRITERS.len() + knee::MAX_POINTS);

    log.series.phase("log");
    let mut measure = |load: Load| -> Result<Point> {
        match load {
            Load::Writers(writers) => progress.stage(&format!("closed loop, {}", counted(writers, "writer"))),
            Load::PerSecond(rate) => progress.stage(&format!("open loop, {} records/s", rounded(rate))),
        }
        Ok(Point::of(log.run_load(load, time, &context.stop, &mut progress)?, load))
    };
    let mut closed = Vec::new();
    for writers in WRITERS {
        closed.push(measure(Load::Writers(writers))?);
    }
    let peak = closed.iter().map(|point| point.achieved).fold(1.0, f64::max);
    let mut open: Vec<Point> = Vec::new();
    let mut search = knee::KneeSearch::new(peak);
    while let Some(rate) = search.next() {
        let point = measure(Load::PerSecond(rate))?;
        search.record(knee::Trial::of(&point, rate));
        open.push(point);
    }
    open.sort_by(|one, other| one.offered.unwrap_or(0.0).total_cmp(&other.offered.unwrap_or(0.0)));
    let method = log.method();
    let knee = search.knee();
    Ok(Commit { method, record_bytes: RECORD_BYTES, closed, open, knee })
}
