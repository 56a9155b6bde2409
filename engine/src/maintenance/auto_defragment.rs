//! The policy for automatic defragmentation.
//!
//! The file should stay within 1.3 times its live data, or within 16 MiB. That is not possible at every moment: writes
//! need free pages, and space that a compaction has freed may be needed again a minute later. So a defragmentation
//! starts only after the waste has exceeded the threshold for a while, and those that repeat quickly back off. An idle
//! member needs no free pages and skips the backoff.
//!
//! Under a heavy load, most waste is pages that wait for a checkpoint and are then reused. A defragmentation would copy
//! much of the file, which would grow back at once. So a defragmentation waits while the current writes would soon fill
//! the waste, and ends if such writes begin.

use std::time::{Duration, Instant};

use base::thresholds::crossed;

use crate::mvcc::Sizes;
use crate::thresholds::SMALL_FILE_BYTES;

/// The threshold: the file exceeds its live data by more than a quarter. A defragmentation then shrinks it as far as
/// possible.
const SLACK_DIVISOR: u64 = 4;

/// How long waste must exceed the threshold before a defragmentation starts.
const WASTE_DELAY: Duration = Duration::from_secs(10);

/// Waste is left alone if the current writes add as many bytes within this time. A replaced page may wait for two
/// checkpoints that are a minute apart, and repacking doubles the bytes.
const REFILL_TIME: Duration = Duration::from_secs(240);

/// The backoff after the first defragmentation. It doubles while further ones are needed.
const INITIAL_BACKOFF: Duration = Duration::from_secs(30);

const MAX_BACKOFF: Duration = Duration::from_secs(600);

/// The rate of an automatic defragmentation, in bytes per second.
pub(super) const AUTO_DEFRAGMENT_RATE: u64 = 16 << 20;

/// Decides when an automatic defragmentation starts.
#[derive(Debug)]
pub(super) struct AutoDefragment {
    /// Since when the waste has exceeded the threshold. `None` while it does not.
    since: Option<Instant>,
    /// The bytes of all new records at that time.
    appended_before: u64,
    /// When the revision last changed.
    written: Instant,
    revision: i64,
    backoff: Duration,
    backoff_until: Instant,
    /// The last defragmentation did not shrink the file, so the backoff applies to an idle member too.
    last_run_gained_nothing: bool,
    /// The live bytes after the last defragmentation. `None` after a write or a compaction, which can make another one
    /// useful.
    unchanged_bytes: Option<u64>,
}

impl AutoDefragment {
    /// The policy for a store that was just opened.
    pub(super) fn new(now: Instant) -> AutoDefragment {
        AutoDefragment {
            since: None,
            appended_before: 0,
            written: now,
            revision: 0,
            backoff: INITIAL_BACKOFF,
            backoff_until: now,
            last_run_gained_nothing: false,
            unchanged_bytes: None,
        }
    }

    /// Whether a defragmentation should start. Call it a few times per second with the store's current revision.
    pub(super) fn is_due(&mut self, now: Instant, sizes: Sizes, revision: i64) -> bool {
        if revision != self.revision {
            self.revision = revision;
            self.written = now;
            self.unchanged_bytes = None;
        }
        let was_compacted = self.unchanged_bytes.is_some_and(|bytes| sizes.live_bytes < bytes);
        if was_compacted {
            self.unchanged_bytes = None;
        }

        if !exceeds_threshold(sizes) {
            self.since = None;
            if now >= self.backoff_until {
                self.backoff = INITIAL_BACKOFF;
            }
            return false;
        }
        crossed!(SMALL_FILE_BYTES);
        let since = *self.since.get_or_insert(now);
        now >= self.due_at(since)
    }

    /// Like [`AutoDefragment::is_due`], but waits for another [`WASTE_DELAY`] if the writes will soon fill the waste.
    /// `appended` counts the bytes of all new records.
    pub(super) fn is_due_under_load(
        &mut self,
        now: Instant,
        sizes: Sizes,
        revision: i64,
        appended: u64,
    ) -> bool {
        if self.since.is_none() {
            self.appended_before = appended;
        }
        if !self.is_due(now, sizes, revision) {
            return false;
        }
        let Some(since) = self.since else { return false };

        let new_bytes = appended.saturating_sub(self.appended_before);
        let has_recent_write = now - self.written < WASTE_DELAY / 2;
        if has_recent_write && would_refill(sizes, new_bytes, now - since) {
            self.since = Some(now);
            self.appended_before = appended;
            return false;
        }
        true
    }

    /// When a defragmentation starts for waste that has lasted from `since` on, if nothing more is written.
    fn due_at(&self, since: Instant) -> Instant {
        let backoff_end = if self.last_run_gained_nothing {
            self.backoff_until
        } else {
            // An idle member skips the backoff.
            self.backoff_until.min(self.written + WASTE_DELAY)
        };
        backoff_end.max(since + WASTE_DELAY)
    }

    /// The time until [`AutoDefragment::is_due`] returns true. `None` without waste, and from a defragmentation that
    /// gained nothing until the next change, because an idle store would wake up forever to repeat it.
    pub(super) fn due_in(&self, now: Instant) -> Option<Duration> {
        let since = self.since?;
        if self.last_run_gained_nothing && self.unchanged_bytes.is_some() {
            return None;
        }
        Some(self.due_at(since).saturating_duration_since(now))
    }

    /// Records the end of a defragmentation.
    pub(super) fn ended(&mut self, now: Instant, before: Sizes, after: Sizes) {
        self.since = None;
        self.last_run_gained_nothing = after.file_bytes >= before.file_bytes;
        self.unchanged_bytes = Some(after.live_bytes);
        self.backoff_until = now + self.backoff;
        self.backoff = (self.backoff * 2).min(MAX_BACKOFF);
    }
}

/// Whether writes that have added `new_bytes` in `time` would fill the waste within [`REFILL_TIME`].
pub(super) fn would_refill(sizes: Sizes, new_bytes: u64, time: Duration) -> bool {
    let refill_bytes = new_bytes as f64 * REFILL_TIME.div_duration_f64(time.max(WASTE_DELAY));
    refill_bytes >= sizes.file_bytes.saturating_sub(threshold(sizes)) as f64
}

/// The length of the file above which a defragmentation may start.
fn threshold(sizes: Sizes) -> u64 {
    (sizes.live_bytes + sizes.live_bytes / SLACK_DIVISOR).max(SMALL_FILE_BYTES.get())
}

fn exceeds_threshold(sizes: Sizes) -> bool {
    sizes.file_bytes > threshold(sizes)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    fn sizes(file: u64, live: u64) -> Sizes {
        Sizes { file_bytes: file * MIB, in_use_bytes: file * MIB, live_bytes: live * MIB, ..Sizes::default() }
    }

    #[test]
    fn the_threshold_is_a_quarter_of_the_live_bytes_or_16_mib() {
        for (file, live, expected) in [
            (16, 1, false),
            (17, 1, true),
            (100, 80, false),
            (101, 80, true),
            (1000, 799, true),
            (20, 17, false),
        ] {
            assert_eq!(exceeds_threshold(sizes(file, live)), expected, "{file} {live}");
        }
    }

    #[test]
    fn an_idle_member_is_defragmented_soon() {
        let begun = Instant::now();
        let mut auto = AutoDefragment::new(begun);
        let mut seconds = 0;
        while !auto.is_due(begun + Duration::from_secs(seconds), sizes(1000, 100), 7) {
            seconds += 1;
        }
        assert_eq!(seconds, 10);
        auto.ended(begun + Duration::from_secs(20), sizes(1000, 100), sizes(110, 100));
        assert!(!auto.is_due(begun + Duration::from_secs(3600), sizes(110, 100), 7));
        // A view pins the end of the file, so defragmentations are retried with backoff.
        let mut starts = Vec::new();
        for second in 3600..7200 {
            let now = begun + Duration::from_secs(second);
            if auto.is_due(now, sizes(1000, 100), 8) {
                starts.push(second - 3600);
                auto.ended(now, sizes(1000, 100), sizes(1000, 100));
            }
        }
        assert_eq!(starts, [10, 40, 100, 220, 460, 940, 1540, 2140, 2740, 3340]);
        assert_eq!(
            auto.due_in(begun + Duration::from_secs(7200)),
            None,
            "no wake-up for a useless defragmentation"
        );
        let later = begun + Duration::from_secs(7200);
        for (live, revision, change) in [(50, 8, "a compaction"), (100, 9, "a write")] {
            auto.ended(later, sizes(1000, 100), sizes(1000, 100));
            assert!(!auto.is_due(later, sizes(1000, live), revision));
            assert_eq!(auto.due_in(later), Some(MAX_BACKOFF), "{change} may make a defragmentation useful");
        }
    }

    #[test]
    fn a_run_waits_while_the_writes_would_soon_fill_the_waste() {
        // The waste exceeds the threshold by 600 MiB. The load ends after 100 seconds.
        for (mib_a_second, expected) in [(0, 10), (2, 10), (3, 110)] {
            let begun = Instant::now();
            let mut auto = AutoDefragment::new(begun);
            let start = (0..1000).find(|second| {
                let now = begun + Duration::from_secs(*second);
                let busy = (*second).min(100);
                auto.is_due_under_load(now, sizes(1600, 800), busy as i64, busy * mib_a_second * MIB)
            });
            assert_eq!(start, Some(expected), "{mib_a_second} MiB/s");
        }
    }

    #[test]
    fn backs_off_if_the_file_keeps_growing_back() {
        let begun = Instant::now();
        let mut auto = AutoDefragment::new(begun);
        let mut starts = Vec::new();
        let mut file = 100;
        for second in 0..3600 {
            let now = begun + Duration::from_secs(second);
            // The file grows back within twenty seconds of every defragmentation.
            if second % 20 == 0 {
                file = 200;
            }
            if auto.is_due(now, sizes(file, 100), second as i64) {
                starts.push(second);
                auto.ended(now, sizes(file, 100), sizes(100, 100));
                file = 100;
            }
        }
        let gaps: Vec<_> = starts.windows(2).map(|pair| pair[1] - pair[0]).collect();
        assert_eq!(starts[0], 10);
        assert!(gaps.windows(2).all(|pair| pair[1] >= pair[0]), "{gaps:?}");
        assert!(*gaps.last().unwrap() >= 600 && starts.len() < 12, "{gaps:?}");
        // An occasional burst does not keep the backoff high.
        assert!(!auto.is_due(begun + Duration::from_secs(9999), sizes(100, 100), 1));
        assert_eq!(auto.backoff, INITIAL_BACKOFF);
    }
}
