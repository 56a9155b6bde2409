//! Bounds the freed memory that glibc's allocator keeps, and returns it to the system.
//!
//! Nothing changes before [`configure`], which only `graven` and `graven-bench ssd` call. So a program that embeds a
//! member keeps its own settings. With another C library this crate does nothing.

#[cfg(all(target_os = "linux", target_env = "gnu"))]
mod glibc;

#[cfg(not(all(target_os = "linux", target_env = "gnu")))]
mod glibc {
    pub fn configure(_memory_bytes: u64) {}
    pub fn register_thread() {}
    pub(crate) fn trim() {}
}

use std::time::{Duration, Instant};

pub use glibc::{configure, register_thread};

const MIN_INTERVAL: Duration = Duration::from_secs(10);
const MAX_INTERVAL: Duration = Duration::from_secs(40);
/// Threads wait while their arena is trimmed, so the interval is this many times the duration of the last trim.
const INTERVAL_FACTOR: u32 = 1000;
/// Buffers and threads are freed within this time after the last request.
const SETTLING_TIME: Duration = Duration::from_secs(60);
const IDLE_INTERVAL: Duration = Duration::from_secs(600);

/// Decides when freed memory is returned. It has no timer of its own.
pub struct Trimmer {
    trimmed_at: Instant,
    active_at: Instant,
    interval: Duration,
}

impl Default for Trimmer {
    fn default() -> Trimmer {
        let now = Instant::now();
        Trimmer { trimmed_at: now, active_at: now, interval: MIN_INTERVAL }
    }
}

impl Trimmer {
    /// Call this every few seconds.
    pub fn step(&mut self, is_idle: bool) {
        let now = Instant::now();
        if self.take_due(now, is_idle) {
            glibc::trim();
            self.interval = (now.elapsed() * INTERVAL_FACTOR).clamp(MIN_INTERVAL, MAX_INTERVAL);
        }
    }

    fn take_due(&mut self, now: Instant, is_idle: bool) -> bool {
        if !is_idle {
            self.active_at = now;
        }
        let interval = match is_idle {
            true if self.trimmed_at >= self.active_at + SETTLING_TIME => IDLE_INTERVAL,
            true => MIN_INTERVAL,
            false => self.interval,
        };
        let is_due = now >= self.trimmed_at + interval;
        if is_due {
            self.trimmed_at = now;
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_idle_member_trims_for_a_minute_and_then_rarely() {
        let mut trimmer = Trimmer::default();
        let start = trimmer.active_at;
        let is_due =
            |second: &u64| trimmer.take_due(start + Duration::from_secs(*second), (16..700).contains(second));
        assert_eq!(Vec::from_iter((0..715).filter(is_due)), [10, 20, 30, 40, 50, 60, 70, 80, 680, 700, 710]);
    }
}
