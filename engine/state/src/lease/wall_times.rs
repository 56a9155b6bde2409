//! Decides how much time has passed between a reading of the lease clock and now, without overstating it.
//!
//! While the machine has not been restarted, the boot clock says so exactly. Otherwise only the wall clock is left, and
//! it may have been wrong at the reading. So a store keeps a *wall time* for each setting of the wall clock that it has
//! seen, and advances them all. After a restart, the time counts from the latest one that has been reached:
//!
//! ```text
//!   the reading has       the wall clock shows    the time that has passed
//!   10:00                 12:00                   2 hours
//!   10:00, next year      12:00                   2 hours: the clock was ahead for a while
//!   last year, 10:00      12:00                   2 hours: the clock was behind for a while
//!   10:00                 last year               unknown, so none
//!   last year, 10:00      09:00                   none: the later time is nearer
//! ```
//!
//! The wall times that have not been reached cannot be advanced by the true time. From then on they are only minimums,
//! and no time counts from a minimum. So a lease of a run whose clock was behind survives the correction.
//!
//! A wall clock that is ahead for the first time after a restart cannot be told from time that has passed.

use std::time::Duration;

use super::clock::{ClockReading, Sample, micros};

/// Closer times are of the same setting.
const TOLERANCE_MICROS: u64 = 1_000_000;
/// A further one replaces the earliest, which can only make leases live longer.
const MAX_WALL_TIMES: usize = 8;
/// The year 2026. A clock that shows an earlier time is behind, as on a device without a battery.
const EARLIEST_MICROS: i64 = 1_767_225_600_000_000;

/// The wall times of one moment, such as an opening.
#[derive(Default)]
pub(super) struct WallTimes(Vec<WallTime>);

#[derive(Clone, Copy)]
struct WallTime {
    /// Since the Unix epoch.
    micros: i64,
    is_exact: bool,
}

impl WallTimes {
    /// The microseconds since `reading`, and the wall times of `now`.
    pub(super) fn after(reading: Option<&ClockReading>, now: Sample) -> (u64, WallTimes) {
        let wall_micros = now.wall_micros;
        let mut times = reading.map(WallTimes::of).unwrap_or_default();
        let passed_micros = match reading.and_then(|reading| boot_micros_since(reading, now)) {
            Some(passed_micros) => passed_micros,
            None => times.remove_reached(wall_micros),
        };

        for time in &mut times.0 {
            time.micros = time.micros.saturating_add(signed(passed_micros));
        }
        if times.0.iter().all(|time| time.micros < EARLIEST_MICROS) && wall_micros < EARLIEST_MICROS {
            times.0.push(WallTime { micros: EARLIEST_MICROS, is_exact: false });
        }
        times.add(wall_micros);
        (passed_micros, times)
    }

    fn of(reading: &ClockReading) -> WallTimes {
        let time = |is_exact| move |micros: &u64| WallTime { micros: signed(*micros), is_exact };
        let exact = reading.exact_wall_micros.iter().map(time(true));
        let mut times: Vec<_> = exact.chain(reading.min_wall_micros.iter().map(time(false))).collect();
        if times.is_empty() {
            times.push(time(true)(&reading.wall_micros));
        }
        WallTimes(times)
    }

    /// After a restart. Returns the time that has passed.
    fn remove_reached(&mut self, wall_micros: i64) -> u64 {
        let is_reached =
            |time: &mut WallTime| time.micros <= wall_micros.saturating_add_unsigned(TOLERANCE_MICROS);
        let latest = self.0.extract_if(.., is_reached).max_by_key(|time| time.micros);
        for time in &mut self.0 {
            time.is_exact = false;
        }
        let passed = latest.filter(|time| time.is_exact).map_or(0, |time| wall_micros - time.micros);
        let passed = passed.try_into().unwrap_or(0);
        // The wall clock may rather be behind a later time than ahead of this one.
        let is_nearest = self.0.iter().all(|later| later.micros.abs_diff(wall_micros) > passed);
        if is_nearest { passed } else { 0 }
    }

    /// Records what the wall clock, with its present setting, would have shown at their moment.
    pub(super) fn add(&mut self, micros: i64) {
        let same = self.0.extract_if(.., |time| time.micros.abs_diff(micros) < TOLERANCE_MICROS);
        let micros = same.map(|time| time.micros).fold(micros, i64::max);
        self.0.push(WallTime { micros, is_exact: true });
        self.0.sort_unstable_by_key(|time| std::cmp::Reverse(time.micros));
        self.0.truncate(MAX_WALL_TIMES);
    }

    /// Writes them into a reading that is `since_micros` after their moment.
    pub(super) fn write(&self, since_micros: u64, reading: &mut ClockReading) {
        for time in &self.0 {
            let now_micros = time.micros.saturating_add(signed(since_micros)).try_into().unwrap_or(0);
            let list =
                if time.is_exact { &mut reading.exact_wall_micros } else { &mut reading.min_wall_micros };
            list.push(now_micros);
            reading.wall_micros = reading.wall_micros.max(now_micros);
        }
    }
}

impl ClockReading {
    /// Whether an opening could tell as much from `earlier`, which must be at most `max_age` older. That is false
    /// after a restart, and after the wall clock was set.
    pub fn follows_from(&self, earlier: &ClockReading, max_age: Duration) -> bool {
        let Some(age) = self.elapsed_micros.checked_sub(earlier.elapsed_micros) else { return false };
        let is_known = |time: &u64| {
            let is_same = |known: &u64| known.saturating_add(age).abs_diff(*time) < TOLERANCE_MICROS;
            earlier.exact_wall_micros.iter().any(is_same)
        };
        earlier.continues
            && age <= micros(max_age)
            && self.boot_id == earlier.boot_id
            && self.boot_micros.checked_sub(earlier.boot_micros) == Some(age)
            && self.has_all_deadlines == earlier.has_all_deadlines
            && self.exact_wall_micros.iter().all(is_known)
    }
}

/// `None` if the machine may have been restarted.
fn boot_micros_since(reading: &ClockReading, now: Sample) -> Option<u64> {
    if reading.boot_id == 0 || reading.boot_id != now.boot_id {
        return None;
    }
    now.boot_micros.checked_sub(reading.boot_micros)
}

pub(super) fn signed(micros: u64) -> i64 {
    micros.try_into().unwrap_or(i64::MAX)
}
