//! The `time` phase: analyzes the log's durable writes per second to find behavior that appears only over minutes.
//!
//! The detectors are pure functions of the per-second statistics and the slow writes. They use sync latency, not
//! request latency: a durable write of a small batch costs the same under any load, so the whole run forms one series.
//! The findings are:
//!
//! | finding | symptom |
//! |---|---|
//! | [`Finding::Fall`] | syncs become at least twice as slow and stay so: burst credits or a cache are used up |
//! | [`Finding::PeriodicStalls`] | slow writes at regular intervals |
//! | [`Finding::Stall`] | one very slow write |
//! | [`Finding::Neighbor`] | an irregular, raised tail in many seconds: another user's syncs, or the device's own maintenance |
//! | [`Finding::Drift`] | sync latency rises steadily, without a step |
//!
//! A second in which this process waited for a CPU is unreliable. Such seconds are marked
//! ([`crate::commit::Interference`]) and excluded, together with their slow writes. The thresholds are set so that a
//! normal disk on a noisy machine has no finding in ten runs.

mod detectors;
mod episodes;
mod pattern;
mod show;
#[cfg(test)]
mod tests;

use std::time::Duration;

use bench::measure::report::Span;
use bench::measure::units::rounded;
use bench::measure::{Latencies, PauseMonitor, Pauses, Progress, Result, Timeline};
use serde::{Deserialize, Serialize};

use crate::commit::{Interference, Knee, Load, Second, SlowWrite, TestLog, load_cost, rate_below};
use crate::neighbors::Neighbors;
use crate::phase::{Context, Cost, Settings};
pub(crate) use show::{section, table};

/// An anomaly of the disk. `at` is in seconds since the start of the run.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "kebab-case")]
pub(crate) enum Finding {
    /// A lasting slowdown.
    Fall {
        /// The first slow second.
        at: u32,
        before_us: f64,
        after_us: f64,
    },
    PeriodicStalls {
        period_s: f64,
        /// The median stall length.
        length_ms: f64,
        count: usize,
    },
    Stall {
        at: f64,
        length_ms: f64,
    },
    /// Syncs by another user of the device.
    Neighbor {
        /// The share of affected seconds.
        share: f64,
        /// The baseline sync latency.
        quiet_us: f64,
        /// The median p99 of the affected seconds.
        p99_us: f64,
    },
    /// Steadily rising latency.
    Drift {
        /// The median sync latency at the start.
        from_us: f64,
        /// The median sync latency at the end.
        to_us: f64,
        seconds: u32,
    },
}

/// Runs all detectors. The most significant finding comes first.
pub(crate) fn findings(seconds: &[Second], long: &[SlowWrite]) -> Vec<Finding> {
    // If each write takes several seconds, only the last of them has an entry.
    let usable = seconds.iter().filter(|second| second.doubt.is_none());
    let usable: Vec<&Second> =
        usable.flat_map(|second| vec![second; (second.p50_us / 1e6).round().max(1.0) as usize]).collect();
    let Some(baseline) = detectors::baseline(&usable) else { return Vec::new() };
    let mut found = Vec::new();
    let fall = detectors::fall(&usable);
    let (slow_from, drift) = match &fall {
        Some(Finding::Fall { at, .. }) => (*at, None),
        _ => (u32::MAX, detectors::drift(&usable)),
    };
    let episodes = episodes::episodes(seconds, long, baseline, slow_from);
    let periodic = pattern::find_period(&episodes, seconds);
    found.extend(fall);
    found.extend(periodic.iter().map(|periodic| periodic.finding()));
    let isolated =
        episodes.iter().filter(|one| !periodic.as_ref().is_some_and(|periodic| periodic.explains(one)));
    found.extend(episodes::isolated(isolated, baseline));
    // Do not blame a neighbor for tails that a slowdown or a stall explains.
    let before: Vec<&Second> = usable
        .iter()
        .copied()
        .filter(|second| second.at < slow_from && !episodes::touches(&episodes, second.at))
        .collect();
    found.extend(detectors::neighbor(&before));
    found.extend(drift);
    found
}

/// The median sync of the slowest 1 % of the seconds from `from` on, if the disk recovered from them, or else 0. A
/// lasting slowdown may be the effect of this load, so the verdict measures it under its own.
pub(crate) fn passing_slowdown_us(seconds: &[Second], from: f64) -> f64 {
    const MIN_RATIO: f64 = 8.0;
    let usable = seconds.iter().filter(|second| second.doubt.is_none() && f64::from(second.at) >= from);
    let mut medians: Vec<f64> = usable.map(|second| second.p50_us).collect();
    let last_us = medians.last().copied().unwrap_or(0.0);
    medians.sort_by(|one, other| other.total_cmp(one));
    medians.get(medians.len() / 100).copied().filter(|us| *us >= MIN_RATIO * last_us).unwrap_or(0.0)
}

impl Finding {
    /// The length of a stall, and 0 for other findings.
    pub(crate) fn stall_us(&self) -> f64 {
        match self {
            Finding::PeriodicStalls { length_ms, .. } | Finding::Stall { length_ms, .. } => length_ms * 1e3,
            _ => 0.0,
        }
    }

    /// Describes the finding and its likely cause in one sentence.
    pub(crate) fn text(&self) -> String {
        match self {
            Finding::Fall { at, before_us, after_us } => format!(
                "lasting slowdown after {at} s: a sync took {} before and {} afterwards ({:.0} and {:.0} sequential \
                 syncs per second); burst credits or a cache are used up, so plan with the lower rate",
                format_micros(*before_us),
                format_micros(*after_us),
                1e6 / before_us,
                1e6 / after_us
            ),
            Finding::PeriodicStalls { period_s, length_ms, count } => format!(
                "periodic stalls: every {period_s:.1} s the disk stalls for {} ({count} times); the likely cause is \
                 a periodic job in a lower layer, such as a snapshot, a scrub or a flush",
                format_micros(length_ms * 1e3)
            ),
            Finding::Stall { at, length_ms } => format!(
                "a stall: at {at:.0} s one write took {}; it is not periodic; a longer run (--duration) may show more",
                format_micros(length_ms * 1e3)
            ),
            Finding::Neighbor { share, quiet_us, p99_us } => format!(
                "a noisy neighbor: in {:.0} % of the seconds the p99 is {} or more while the median is {}, at \
                 irregular times; the device is shared, or busy with internal maintenance",
                share * 100.0,
                format_micros(*p99_us),
                format_micros(*quiet_us)
            ),
            Finding::Drift { from_us, to_us, seconds } => format!(
                "drift: a sync took {} at first and {} after {seconds} s, and the latency kept rising; a longer run \
                 (--duration) shows where it ends",
                format_micros(*from_us),
                format_micros(*to_us)
            ),
        }
    }
}

pub(crate) fn format_micros(us: f64) -> String {
    match us {
        us if us < 100.0 => format!("{us:.1} us"),
        us if us < 1e3 => format!("{us:.0} us"),
        us if us < 1e4 => format!("{:.2} ms", us / 1e3),
        us if us < 1e6 => format!("{:.0} ms", us / 1e3),
        us => format!("{:.2} s", us / 1e6),
    }
}

const STEADY_TIME: Duration = Duration::from_secs(60);
const MIN_TIME: Duration = Duration::from_secs(2);
/// The load, as a share of the knee.
const KNEE_SHARE: f64 = 0.5;
/// The maximum number of slow writes stored in a report.
const MAX_SLOW_WRITES: usize = 1_000;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct OverTime {
    /// The offered rate of the steady load in records per second.
    pub(crate) rate: f64,
    /// The rate at which records became durable.
    pub(crate) achieved: f64,
    /// Record latencies of the steady load, by the second of their intended start.
    pub(crate) steady: Timeline,
    /// Sync latencies of the steady load.
    pub(crate) sync: Latencies,
    /// Sync latencies of the whole run.
    pub(crate) syncs: Timeline,
    pub(crate) spans: Vec<Span>,
    /// The input of the detectors.
    pub(crate) seconds: Vec<Second>,
    pub(crate) long: Vec<SlowWrite>,
    pub(crate) findings: Vec<Finding>,
    /// The pauses of the machine during the steady load. Older reports lack them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) pauses: Option<Pauses>,
    /// Other processes that wrote to the disk during the steady load.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) neighbors: Vec<String>,
}

impl OverTime {
    /// Describes the pauses of the machine, if they matter.
    pub(crate) fn pause_warning(&self) -> Option<String> {
        self.pauses.as_ref()?.warning()
    }

    /// A quantile of the steady load's writes, from their due time.
    ///
    /// Their own latencies include the pauses of the machine. The disk explains at most two syncs, the running one and
    /// the next, of the length that syncs had for this share of the time.
    pub(crate) fn write_us(&self, share: f64) -> f64 {
        let mut left_us =
            (1.0 - share) * self.steady.len() as f64 * self.steady.interval().as_secs_f64() * 1e6;
        let syncs = self.sync.histogram().iter_recorded();
        let syncs: Vec<_> =
            syncs.map(|one| (one.value_iterated_to() as f64 / 1e3, one.count_at_value())).collect();
        let slow = syncs.iter().rev().find(|(us, count)| {
            left_us -= us * *count as f64;
            left_us < 0.0
        });
        let sync_us = slow.map_or(0.0, |(us, _)| *us).max(self.sync.micros(share));
        self.steady.total().micros(share).min(2.0 * sync_us)
    }

    /// The share of seconds with this kind of interference. Seconds disturbed on purpose are not counted.
    pub(crate) fn unreliable(&self, doubt: Interference) -> f64 {
        let seconds = self.seconds.iter().filter(|second| second.doubt != Some(Interference::Disturbed));
        let unreliable = seconds.clone().filter(|second| second.doubt == Some(doubt)).count();
        unreliable as f64 / seconds.count().max(1) as f64
    }

    /// The slowest durable write that is not explained by a CPU wait or a deliberate disturbance.
    pub(crate) fn longest_ms(&self) -> f64 {
        let disturbed = |at: f64| {
            self.seconds
                .iter()
                .any(|second| second.at == at as u32 && second.doubt == Some(Interference::Disturbed))
        };
        let (of_cpu, of_disk): (Vec<&SlowWrite>, Vec<&SlowWrite>) =
            self.long.iter().partition(|one| one.cpu_ms >= one.ms * 0.3);
        let long = of_disk.iter().filter(|one| !disturbed(one.at)).map(|one| one.ms);
        // Only the slowest writes are kept, and all of them may be disturbed. So use the per-second maxima too.
        let seconds =
            self.seconds.iter().filter(|second| matches!(second.doubt, None | Some(Interference::Quiet)));
        let seconds = seconds.map(|second| second.max_us / 1e3);
        let seconds = seconds.filter(|ms| !of_cpu.iter().any(|one| (one.ms - ms).abs() < ms * 1e-3));
        long.chain(seconds).fold(self.sync.micros(0.999) / 1e3, f64::max)
    }
}

pub(crate) fn cost(settings: &Settings) -> Cost {
    let time = settings.scaled(STEADY_TIME).max(MIN_TIME);
    let log = load_cost(time);
    Cost { written: log.written / 4, ..log }
}

/// Runs a steady load and collects the series of the whole run.
pub(crate) fn run(context: &Context, log: &mut TestLog, knee: Option<Knee>) -> Result<OverTime> {
    let time = context.settings.scaled(STEADY_TIME).max(MIN_TIME);

    let rate = rate_below(knee, KNEE_SHARE);
    let mut progress = Progress::new(1);
    progress.stage(&format!("steady load, {} records/s", rounded(rate)));

    log.series.phase("time");
    log.series.is_steady = true;
    let (monitor, neighbors) = (PauseMonitor::start(), Neighbors::watch(context.dir.path()));
    let (result, steady) = log.run_load(Load::PerSecond(rate), time, &context.stop, &mut progress)?;
    let pauses = Some(monitor.pauses());
    let seconds = log.series.seconds.clone();
    let mut long = log.series.long();
    let findings = findings(&seconds, &long);
    long.sort_by(|one, other| other.ms.total_cmp(&one.ms));
    long.truncate(MAX_SLOW_WRITES);
    Ok(OverTime {
        rate,
        achieved: result.achieved,
        steady,
        sync: result.sync,
        syncs: log.series.timeline.clone(),
        spans: log.series.spans(),
        seconds,
        long,
        findings,
        pauses,
        neighbors: neighbors.finish(),
    })
}
