//! Keeps writes from outrunning the background writer.
//!
//! The log writes a value once and in order, so it can be much faster than the database, which also reads it back and
//! may compress it. Meanwhile the new extents wait in memory, and during a checkpoint none of them is written. So the
//! allowed rate of new records halves with each *unit* of waiting extents:
//!
//! | waiting, with the largest unit | new records |
//! |--:|---|
//! | up to 32 MiB | any rate |
//! | 48 MiB | 1 GiB/s |
//! | 96 MiB | 128 MiB/s |
//! | 144 MiB | 16 MiB/s |
//! | 192 MiB | none |
//!
//! This needs no knowledge of the device: the backlog settles where the allowed rate is that of the background writer.
//! If that writes no extents for `t` seconds, the rate falls to about 1.4 units in `t` seconds, so writers get many
//! short pauses instead of one long one.
//!
//! Extents no longer count once a background write has taken them. A checkpoint takes all, so the memory can hold twice
//! the backlog. A replay has no pauses, so the first writes after it may wait for its extents.

use std::time::{Duration, Instant};

/// A unit is this fraction of the limit for all changes in memory, up to [`MAX_UNIT_BYTES`].
const UNIT_DIVISOR: usize = 16;
const MAX_UNIT_BYTES: usize = 16 << 20;
/// The backlog at which the rate is [`FIRST_RATE`], and that at which writes stop.
const FIRST_UNITS: f64 = 2.0;
const LAST_UNITS: f64 = 12.0;
/// In bytes per second.
const FIRST_RATE: f64 = (2_u64 << 30) as f64;

/// Shorter pauses are added up.
const MIN_PAUSE: Duration = Duration::from_millis(1);
/// Only the stop at [`LAST_UNITS`] takes longer.
const MAX_PAUSE: Duration = Duration::from_millis(100);

/// Slows writes down to the rate at which their extents are written.
#[derive(Debug)]
pub struct Backpressure {
    last_step: Instant,
    /// The bytes of all new records at the last step.
    appended_bytes: u64,
    /// The bytes of new records beyond those that the rate has allowed so far.
    excess_bytes: f64,
    /// Since when every step has asked for a pause.
    paused_since: Option<Instant>,
    /// The waiting extents.
    units: f64,
}

impl Backpressure {
    pub(super) fn new(now: Instant) -> Backpressure {
        Backpressure { last_step: now, appended_bytes: 0, excess_bytes: 0.0, paused_since: None, units: 0.0 }
    }

    /// Call it in each step. `appended_bytes` counts all new records, and `max_dirty_bytes` is the limit for changes.
    pub(super) fn observe(
        &mut self,
        waiting_bytes: usize,
        appended_bytes: u64,
        max_dirty_bytes: usize,
        now: Instant,
    ) {
        let elapsed = now.saturating_duration_since(self.last_step);
        let new_bytes = appended_bytes.saturating_sub(self.appended_bytes);
        let unit_bytes = (max_dirty_bytes / UNIT_DIVISOR).clamp(1, MAX_UNIT_BYTES);
        self.last_step = now;
        self.appended_bytes = appended_bytes;
        self.units = waiting_bytes as f64 / unit_bytes as f64;

        // The writes of other members do not pause, and must not prolong a pause without end.
        let has_paused_enough = self.paused_since.is_some_and(|since| now >= since + MAX_PAUSE);
        if self.units <= FIRST_UNITS || has_paused_enough {
            self.excess_bytes = 0.0;
        } else {
            let rate = self.allowed_rate();
            let excess_bytes = self.excess_bytes + new_bytes as f64 - rate * elapsed.as_secs_f64();
            self.excess_bytes = excess_bytes.clamp(0.0, rate * MAX_PAUSE.as_secs_f64());
        }
        self.paused_since = self.pause().map(|_| self.paused_since.unwrap_or(now));
    }

    /// By how much the allowed rate is below the first one. The background writer may be that much faster than usual.
    pub(super) fn factor(&self) -> f64 {
        (self.units.clamp(FIRST_UNITS, LAST_UNITS) - FIRST_UNITS).exp2()
    }

    fn allowed_rate(&self) -> f64 {
        FIRST_RATE / self.factor()
    }

    /// How long the writes that add data should wait after the last step.
    pub fn pause(&self) -> Option<Duration> {
        if self.excess_bytes == 0.0 {
            return None;
        }
        let pause = Duration::from_secs_f64(self.excess_bytes / self.allowed_rate());
        (pause >= MIN_PAUSE).then_some(pause)
    }

    /// Whether they must wait until extents are written.
    pub fn is_at_limit(&self) -> bool {
        self.units >= LAST_UNITS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    #[derive(Default)]
    struct Outcome {
        commits: usize,
        longest_wait: Duration,
        max_waiting_bytes: usize,
    }

    /// A writer commits 1 MiB in a millisecond, for ten seconds. `drained` gives the bytes written in each millisecond.
    fn run(drained: impl Fn(u64) -> usize) -> Outcome {
        let start = Instant::now();
        let mut backpressure = Backpressure::new(start);
        let mut outcome = Outcome::default();
        let mut waiting = 0_usize;
        let mut last_commit = start;
        for millis in 1..=10_000 {
            let now = start + Duration::from_millis(millis);
            if backpressure.pause().is_none() && !backpressure.is_at_limit() {
                waiting += MIB;
                outcome.commits += 1;
                outcome.longest_wait = outcome.longest_wait.max(now - last_commit);
                last_commit = now;
            }
            waiting = waiting.saturating_sub(drained(millis));
            outcome.max_waiting_bytes = outcome.max_waiting_bytes.max(waiting);
            backpressure.observe(waiting, (outcome.commits * MIB) as u64, 1 << 30, now);
        }
        outcome
    }

    #[test]
    fn a_writer_gets_the_rate_of_the_device_with_a_small_backlog() {
        for mebibytes in [20, 150, 600, 2000] {
            let outcome = run(|_| mebibytes * MIB / 1000);
            assert!(outcome.commits >= mebibytes.min(1000) * 10, "{mebibytes}: {} commits", outcome.commits);
            assert!(outcome.max_waiting_bytes < 145 * MIB, "{mebibytes} MiB/s");
            assert!(outcome.longest_wait <= Duration::from_millis(55), "{mebibytes} MiB/s");
        }
    }

    #[test]
    fn a_checkpoint_of_three_seconds_causes_only_short_pauses() {
        let outcome = run(|millis| if (4000..7000).contains(&millis) { 0 } else { MIB / 4 });
        assert!(outcome.longest_wait <= MAX_PAUSE + MIN_PAUSE, "{:?}", outcome.longest_wait);
    }

    #[test]
    fn a_pause_ends_although_other_writes_continue() {
        let start = Instant::now();
        let mut backpressure = Backpressure::new(start);
        let is_free_at = |millis: &u64| {
            backpressure.observe(
                150 * MIB,
                millis * MIB as u64,
                1 << 30,
                start + Duration::from_millis(*millis),
            );
            backpressure.pause().is_none()
        };
        assert_eq!(Vec::from_iter((1..400).filter(is_free_at)), [101, 202, 303]);
    }

    #[test]
    fn writes_stop_if_no_extent_is_written() {
        assert_eq!(run(|_| 0).max_waiting_bytes, 192 * MIB);
    }
}
