//! Adjusts the prediction if the run found a lasting slowdown.
//!
//! Each put of a single client is one small durable write, like the writes that revealed the slowdown, so its sync
//! latency is near one of the two levels. If it is near the faster level, the disk has recovered and the rates are
//! scaled down. The disk's part of a put's time grows by the ratio of the sync latencies, and the rest is unchanged:
//!
//! ```text
//! rate after = rate / (busy * (sync after / sync seen) + idle)
//! ```

use serde::{Deserialize, Serialize};

use super::{Prediction, Puts};
use crate::overtime::{Finding, OverTime};

/// Compares the latency of a small durable write during the prediction with the sustained level.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Level {
    /// The latency after the slowdown.
    pub(crate) sustained_us: f64,
    /// The latency in the member's log with a single client.
    pub(crate) seen_us: f64,
    /// The factor applied to the measured sync latency. It is 1 if the member saw the slower level.
    pub(crate) scaled: f64,
}

/// `None` if there was no slowdown or no single-client result.
pub(super) fn sustained_level(prediction: &Prediction, time: &OverTime) -> Option<Level> {
    let fall = time.findings.iter().find_map(|finding| match finding {
        Finding::Fall { before_us, after_us, .. } => Some((*before_us, *after_us)),
        _ => None,
    });
    let (before_us, sustained_us) = fall?;
    let seen_us = prediction.at(1)?.sync_us;
    // Choose the nearer level on a logarithmic scale, as the detector does.
    let recovered = seen_us < (before_us * sustained_us).sqrt();
    let scaled = if recovered { (sustained_us / seen_us.max(1e-3)).max(1.0) } else { 1.0 };
    Some(Level { sustained_us, seen_us, scaled })
}

/// Recomputes the disk-dependent figures for syncs that take `level.scaled` times as long.
pub(super) fn scale_down(puts: &mut [Puts], level: Level) {
    for one in puts {
        let longer = (1.0 - one.disk_idle) * level.scaled + one.disk_idle;
        one.per_second /= longer;
        one.mean_us *= longer;
        one.disk_idle /= longer;
        one.sync_us *= level.scaled;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn puts(clients: usize, per_second: f64, sync_us: f64, disk_idle: f64) -> Puts {
        let mean_us = clients as f64 * 1e6 / per_second;
        Puts { clients, per_second, mean_us, sync_us, disk_idle, batch: 1.0, ..Puts::default() }
    }

    #[test]
    fn scales_down_the_rates_of_a_recovered_disk() {
        // Syncs took 2 ms before the slowdown and 10 ms after. The single client saw 2 ms syncs in puts of 2.5 ms.
        let level = Level { sustained_us: 10_000.0, seen_us: 2_000.0, scaled: 5.0 };
        let mut all = [puts(1, 400.0, 2_000.0, 0.2), puts(64, 10_000.0, 2_000.0, 1.0)];
        scale_down(&mut all, level);
        assert!((all[0].per_second - 1e6 / 10_500.0).abs() < 0.1, "{all:?}");
        assert!(
            (all[0].mean_us - 10_500.0).abs() < 1.0 && (all[0].disk_idle - 0.5 / 10.5).abs() < 1e-3,
            "{all:?}"
        );
        assert!(
            (all[1].per_second - 10_000.0).abs() < 1.0,
            "the rate with an idle disk is unchanged: {all:?}"
        );
        let same = all.clone();
        scale_down(&mut all, Level { scaled: 1.0, ..level });
        assert_eq!(all, same);
    }
}
