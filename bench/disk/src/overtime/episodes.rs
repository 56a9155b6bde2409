//! Groups slow writes into episodes, and finds the isolated stalls.

use super::Finding;
use super::detectors::median;
use crate::commit::{Interference, Second, SlowWrite};

const MIN_STALL_MS: f64 = 20.0;
/// It also takes at least this multiple of the baseline.
const MIN_BASELINE_RATIO: f64 = 10.0;
/// It also takes at least this multiple of the usual p99, so that it stands out even with a noisy neighbor.
const MIN_STALL_TAIL_RATIO: f64 = 3.0;
/// An isolated stall is reported only above both of these limits. etcd's heartbeat interval is 100 ms.
const MIN_ISOLATED_MS: f64 = 250.0;
const MIN_ISOLATED_BASELINE_RATIO: f64 = 50.0;
/// A write that waited for a CPU for more than this share of its time is not blamed on the disk.
const CPU_SHARE: f64 = 0.3;
/// Only this many isolated stalls are reported, the longest ones.
const MAX_ISOLATED: usize = 3;

/// Selects the slow writes that are stalls of the disk. From second `slow_from` on, a slowdown explains them.
pub(super) fn episodes(
    seconds: &[Second],
    long: &[SlowWrite],
    quiet_us: f64,
    slow_from: u32,
) -> Vec<SlowWrite> {
    let tails: Vec<f64> = seconds.iter().filter(|one| one.doubt.is_none()).map(|one| one.p99_us).collect();
    let tail_us = median(&tails);
    let shortest =
        MIN_STALL_MS.max(quiet_us * MIN_BASELINE_RATIO / 1e3).max(tail_us * MIN_STALL_TAIL_RATIO / 1e3);
    let is_unreliable = |at: u32| {
        let doubt = seconds.iter().find(|second| second.at == at).and_then(|second| second.doubt);
        // A second filled by one stall naturally has too few writes.
        doubt.is_some_and(|doubt| doubt != Interference::Quiet)
    };
    long.iter()
        .copied()
        .filter(|write| write.ms >= shortest && write.cpu_ms < write.ms * CPU_SHARE)
        .filter(|write| write.at < f64::from(slow_from))
        .filter(|write| !is_unreliable(write.at as u32) && !is_unreliable((write.at + write.ms / 1e3) as u32))
        .collect()
}

/// Whether any stall overlaps this second.
pub(super) fn touches(episodes: &[SlowWrite], second: u32) -> bool {
    let (from, to) = (f64::from(second), f64::from(second) + 1.0);
    episodes.iter().any(|one| one.at < to && one.at + one.ms / 1e3 >= from)
}

/// The isolated stalls that are long enough to report.
pub(super) fn isolated<'l>(episodes: impl Iterator<Item = &'l SlowWrite>, quiet_us: f64) -> Vec<Finding> {
    let min_ms = MIN_ISOLATED_MS.max(quiet_us * MIN_ISOLATED_BASELINE_RATIO / 1e3);
    let mut long: Vec<SlowWrite> = episodes.copied().filter(|one| one.ms >= min_ms).collect();
    long.sort_by(|one, other| other.ms.total_cmp(&one.ms));
    long.truncate(MAX_ISOLATED);
    long.sort_by(|one, other| one.at.total_cmp(&other.at));
    long.into_iter().map(|one| Finding::Stall { at: one.at, length_ms: one.ms }).collect()
}
