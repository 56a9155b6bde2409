//! Runs a steady load and collects the series of the whole run.

use std::time::Duration;

use bench::measure::units::rounded;
use bench::measure::{Latencies, PauseMonitor, Pauses, Progress, Result, Timeline};
use serde::{Deserialize, Serialize};

use super::{Finding, findings};
use crate::commit::{Interference, Knee, Load, Second, SlowWrite, Span, TestLog, load_cost};
use crate::neighbors::Neighbors;
use crate::phase::{Context, Cost, Settings};

const STEADY_TIME: Duration = Duration::from_secs(60);
const MIN_TIME: Duration = Duration::from_secs(2);
/// The load, as a share of the knee.
const KNEE_SHARE: f64 = 0.5;
/// In records per second. No control plane needs more, and at higher rates the CPU becomes the bottleneck.
const MAX_RATE: f64 = 20_000.0;
/// Used if no knee is known.
const DEFAULT_RATE: f64 = 200.0;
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
        let (mut unreliable, mut all) = (0.0, 0.0);
        for second in seconds {
            all += 1.0;
            unreliable += f64::from(second.doubt == Some(doubt));
        }
        if all == 0.0 { 0.0 } else { unreliable / all }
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

pub(crate) fn run(context: &Context, log: &mut TestLog, knee: Option<Knee>) -> Result<OverTime> {
    let time = context.settings.scaled(STEADY_TIME).max(MIN_TIME);

    let rate = knee.map_or(DEFAULT_RATE, |knee| (knee.per_second * KNEE_SHARE).min(MAX_RATE));
    let mut progress = Progress::new(1);
    progress.stage(&format!("steady load, {} records/s", rounded(rate)));

    log.series.phase("time");
    log.series.is_steady = true;
    let (monitor, neighbors) = (PauseMonitor::start(), Neighbors::watch(context.dir.path()));
    let result = log.run_load(Load::PerSecond(rate), time, &context.stop, &mut progress)?;
    let pauses = Some(monitor.pauses());
    let seconds = log.series.seconds().to_vec();
    let mut long = log.series.long();
    let findings = findings(&seconds, &long);
    long.sort_by(|one, other| other.ms.total_cmp(&one.ms));
    long.truncate(MAX_SLOW_WRITES);
    Ok(OverTime {
        rate,
        achieved: result.achieved,
        steady: result.timeline,
        sync: result.sync,
        syncs: log.series.timeline().clone(),
        spans: log.series.spans(),
        seconds,
        long,
        findings,
        pauses,
        neighbors: neighbors.finish(),
    })
}
