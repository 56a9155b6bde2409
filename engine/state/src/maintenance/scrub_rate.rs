//! The rate of scrubbing: fast enough to finish in time, slow enough not to affect requests.

use std::time::Duration;

/// The minimum in bytes a second, so that a small store finishes quickly.
const MIN_RATE: u64 = 1 << 20;

/// The minimum is lower if it would read more than this in one interval. At the default interval, an idle member then
/// wakes up for about one slice a minute.
const MIN_PASS_BYTES: u64 = 512 << 20;

/// The maximum in bytes a second. A store that is too large for its interval takes longer.
const MAX_RATE: u64 = 64 << 20;

/// The bytes read in one slice.
pub(super) const SLICE_BYTES: usize = 256 << 10;

/// Bytes a second for a pass over `bytes` that starts every `interval`.
pub(super) fn rate(bytes: u64, interval: Duration) -> u64 {
    // Leave a tenth of the time for interruptions.
    let seconds = (interval.as_secs_f64() * 0.9).max(1.0);
    let rate_for = |bytes: u64| (bytes as f64 / seconds) as u64;
    let min_rate = rate_for(MIN_PASS_BYTES).min(MIN_RATE);
    rate_for(bytes).clamp(min_rate, MAX_RATE)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pass_is_done_within_its_interval() {
        let day = Duration::from_secs(24 * 3600);
        for (bytes, interval, expected) in [
            (0, day, MIN_PASS_BYTES * 10 / 9 / 86_400),
            (50 << 30, day, (50 << 30) * 10 / 9 / 86_400),
            (0, Duration::from_secs(60), MIN_RATE),
            (1 << 40, day, (1u64 << 40) * 10 / 9 / 86_400),
            (4 << 30, Duration::from_secs(600), (4u64 << 30) / 540),
            (1 << 40, Duration::from_secs(60), MAX_RATE),
            (1 << 20, Duration::from_nanos(1), MIN_RATE),
        ] {
            let found = rate(bytes, interval);
            assert!(found.abs_diff(expected) <= 1, "{bytes} in {interval:?}: {found}");
        }
    }
}
