//! The `log` phase: measures Graven's commit path, with the real log, group commit and sync method. As in the server,
//! writers run on one thread and another thread commits.
//!
//! In the closed loop, each writer submits its next record as soon as the last is durable. This shows how well group
//! commit hides a slow sync. In the open loop, records arrive at random times at a fixed rate, and latency counts from
//! the intended start, which avoids coordinated omission. The rate increases up to the knee.

mod load;
mod series;
mod show;

use std::sync::Arc;
use std::time::{Duration, Instant};

use bench::measure::units::{counted, rounded};
use bench::measure::{Error, Latencies, Progress, Result, ScratchDir, WalMethod};
use bytes::{BufMut, BytesMut};
use serde::{Deserialize, Serialize};
use wal::{Entry, HardState, Metadata, Method, OsIo, Position, Wal};

use crate::phase::{Context, Cost, Settings};
use crate::runner::{scramble, sync_file_system};
use series::{CpuWait, Series};

pub(crate) use load::{Load, LoadResult};
pub(crate) use series::{Interference, Second, SlowWrite, Span};
pub(crate) use show::{at_least, knee_series, section, table};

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
        Ok(Point::of(log.run_load(load, time, &context.stop, &mut progress)?, load))
    };
    let mut closed = Vec::new();
    for writers in WRITERS {
        closed.push(measure(Load::Writers(writers))?);
    }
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
        let worst =
            self.trials.iter().filter(|trial| !self.passes(trial)).map(|trial| trial.rate).reduce(f64::min);
        let rate = |share: &f64| share * self.peak;
        match (best, worst) {
            (None, Some(worst)) => LOWER_SHARES.iter().map(rate).find(|rate| *rate < worst),
            (_, None) => SHARES.iter().map(rate).find(|rate| Some(*rate) > best),
            (Some(best), Some(worst)) if worst / best > RESOLUTION && self.bisections < MAX_BISECTIONS => {
                self.bisections += 1;
                Some((best * worst).sqrt())
            }
            _ => None,
        }
    }

    /// The highest passing rate below the lowest failing one.
    fn best(&self) -> Option<&Trial> {
        let failed = self.trials.iter().filter(|trial| !self.passes(trial)).map(|trial| trial.rate);
        let failed = failed.fold(f64::INFINITY, f64::min);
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

/// Limits the bytes that one measurement writes. On a faster disk the measurement ends early.
const MAX_BYTES_PER_SECOND: u64 = 300_000_000;
/// After this many bytes, old segments are released, as after a checkpoint.
const RELEASE_BYTES: u64 = 32 << 20;
/// The maximum number of segment files: the current one, the next one, those released last, and two spares.
const SEGMENTS: u64 = 6;
/// The most records that the server puts into one entry.
const MAX_BATCH_RECORDS: usize = (1 << 20) / (RECORD_BYTES + 4);
/// The size of the incompressible source data.
const NOISE_BYTES: usize = (1 << 20) + 61;

/// The log under test, with its measurements since the start of the run. It is created once and shared by all phases
/// that need it.
pub(crate) struct TestLog {
    log: Wal,
    index: u64,
    unreleased: u64,
    noise: Vec<u8>,
    cursor: usize,
    pub(crate) series: Series,
    /// Declared last, so that it is removed after the log is closed.
    dir: ScratchDir,
}

pub(crate) fn load_cost(time: Duration) -> Cost {
    Cost {
        written: (time.as_secs_f64() * MAX_BYTES_PER_SECOND as f64) as u64,
        peak_bytes: SEGMENTS * wal::Options::default().segment_bytes,
        time,
    }
}

impl TestLog {
    /// `dir` must be empty.
    pub(crate) fn create(dir: ScratchDir, method: Method, started: Instant) -> Result<TestLog> {
        let io = Arc::new(OsIo::new());
        let options = wal::Options { method, ..wal::Options::default() };
        let metadata = Metadata("graven-disk".into());
        let all_zeros = wal::Fill::Zeros { pace: 0 };
        let mut log =
            Wal::create_with_first_fill(dir.path(), io, metadata, Position::default(), options, all_zeros)?;
        // Wait for preallocation, which is not part of the measurement.
        log.await_segment()?;
        let mut noise = vec![0; NOISE_BYTES];
        scramble(&mut noise, 1);
        let series = Series::new(started);
        Ok(TestLog { log, index: 0, unreleased: 0, noise, cursor: 0, series, dir })
    }

    /// The sync method in use, with the reason if it is a fallback.
    pub(crate) fn method(&self) -> String {
        let chosen = self.log.stats().chosen;
        let name = WalMethod::from(chosen.method).name();
        match chosen.refused {
            Some(why) => format!("{name} ({why})"),
            None => name,
        }
    }

    /// The total bytes written and the number of durable writes.
    fn written(&self) -> (u64, u64) {
        let stats = self.log.stats();
        (stats.bytes, stats.syncs)
    }

    /// Commits `records` records with one durable write and returns its latency, unless a pause distorted it.
    fn commit(&mut self, records: usize, cpu_wait: &mut CpuWait) -> Result<Option<Duration>> {
        let entry = Entry { index: self.index + 1, term: 1, kind: 0, data: self.records(records) };
        let hard_state = HardState { term: 1, vote: 1, commit: self.index };
        let bytes = entry.data.len() as u64;
        let began = Instant::now();
        let entries = std::slice::from_ref(&entry);
        self.log.append(&wal::Batch { entries, hard_state: Some(hard_state) }).map_err(failed)?;
        let took = began.elapsed();
        self.index += 1;
        let is_valid = self.series.record(began, took, bytes, cpu_wait);
        self.unreleased += bytes;
        if self.unreleased >= RELEASE_BYTES {
            self.unreleased = 0;
            self.log.release_before(self.index)?;
        }
        Ok(is_valid.then_some(took))
    }

    /// Waits for work left by earlier loads: log maintenance, and deferred file system work such as freeing space.
    pub(crate) fn wait_until_idle(&mut self) -> Result<()> {
        self.log.await_idle().map_err(failed)?;
        sync_file_system(self.dir.path())
    }

    fn records(&mut self, count: usize) -> bytes::Bytes {
        let mut data = BytesMut::with_capacity(count * (RECORD_BYTES + 4));
        for _ in 0..count {
            if self.cursor + RECORD_BYTES > self.noise.len() {
                self.cursor = self.cursor % 61 + 1;
            }
            data.put_u32_le(RECORD_BYTES as u32);
            data.put_slice(&self.noise[self.cursor..self.cursor + RECORD_BYTES]);
            self.cursor += RECORD_BYTES;
        }
        data.freeze()
    }
}

fn failed(error: wal::Error) -> Error {
    match error {
        wal::Error::NoSegment { .. } => Error::Usage(format!("the disk is full: {error}")),
        other => Error::Wal(other),
    }
}

#[cfg(test)]
mod tests {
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
}
