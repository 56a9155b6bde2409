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
mod run;
mod show;
mod stalls;

pub(crate) use run::{OverTime, cost, run};
use serde::{Deserialize, Serialize};
pub(crate) use show::{section, table};

use crate::commit::{Second, SlowWrite};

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
    let episodes = stalls::episodes(seconds, long, baseline, slow_from);
    let periodic = detectors::find_period(&episodes, seconds);
    found.extend(fall);
    if let Some(periodic) = &periodic {
        found.push(periodic.finding());
    }
    let isolated =
        episodes.iter().filter(|one| !periodic.as_ref().is_some_and(|periodic| periodic.explains(one)));
    found.extend(stalls::isolated(isolated, baseline));
    // Do not blame a neighbor for tails that a slowdown or a stall explains.
    let before: Vec<&Second> = usable
        .iter()
        .copied()
        .filter(|second| second.at < slow_from && !stalls::touches(&episodes, second.at))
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

#[cfg(test)]
mod tests;
