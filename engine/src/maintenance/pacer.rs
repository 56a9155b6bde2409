//! A rate limiter for background writes, so that they do not delay WAL commits.
//!
//! Measured on ext4 over virtio: the p99 of commits is 268 us without a checkpoint, 335 us with 256 KiB chunks at 100
//! MB/s, and 18 ms without a limit.

use std::time::{Duration, Instant};

/// The normal checkpoint rate in bytes per second: see [`CheckpointPolicy::rate`](super::CheckpointPolicy::rate).
/// Measured on one machine.
pub(super) const CHECKPOINT_RATE: u64 = 100 << 20;

/// The maximum burst after a stall, as time at the normal rate.
const MAX_BURST: Duration = Duration::from_millis(50);

/// A background write may be this many times as fast as new records arrive. The writer reads back what it writes,
/// also stores repacked extents and the tree, and must catch up after each checkpoint.
const INFLOW_FACTOR: u64 = 4;
/// The rate of new records is measured over periods of at least this length.
const INFLOW_PERIOD: Duration = Duration::from_millis(250);

/// Up to this many bytes of new records in a second, latency matters more than the speed of background writes.
const MAX_LIGHT_INFLOW: u64 = 2 << 20;

/// The longest pause of a [`DeviceShare`], because the write may become urgent meanwhile.
const MAX_SHARE_PAUSE: Duration = Duration::from_millis(10);

/// Measures how fast new records arrive.
#[derive(Debug, Default)]
pub(super) struct Inflow {
    /// The start of the current period, and the bytes that were appended until then.
    start: Option<(Instant, u64)>,
    bytes_a_second: u64,
}

impl Inflow {
    /// The write rate that keeps up with the last period, in bytes per second. `appended` counts all records.
    pub(super) fn needed_rate(&mut self, appended: u64, now: Instant) -> u64 {
        let (since, before) = *self.start.get_or_insert((now, appended));
        let elapsed = now.saturating_duration_since(since);
        if elapsed >= INFLOW_PERIOD {
            self.bytes_a_second = (appended.saturating_sub(before) as f64 / elapsed.as_secs_f64()) as u64;
            self.start = Some((now, appended));
        }
        self.bytes_a_second.saturating_mul(INFLOW_FACTOR)
    }

    /// Whether the last period had new records, but few.
    pub(super) fn is_light(&self) -> bool {
        (1..=MAX_LIGHT_INFLOW).contains(&self.bytes_a_second)
    }
}

/// Leaves the device to the log for half of the time. A rate in bytes does not: scattered pages keep a device busy far
/// below it.
#[derive(Debug, Default)]
pub(super) struct DeviceShare {
    /// Delays that later pauses are shortened by, so that the write takes at most twice as long.
    credit: Duration,
}

impl DeviceShare {
    /// How long to sleep after a chunk that `took` this time, of which the thread has `yielded` a part.
    pub(super) fn pause(&mut self, took: Duration, yielded: Duration) -> Duration {
        let worked = took.saturating_sub(yielded);
        let credit = self.credit + yielded;
        self.credit = credit.saturating_sub(worked);
        worked.saturating_sub(credit).min(MAX_SHARE_PAUSE)
    }

    /// A sleep has ended late by this time.
    pub(super) fn overslept(&mut self, time: Duration) {
        self.credit += time;
    }
}

/// A rate limiter that computes how long to sleep.
#[derive(Debug)]
pub struct Pacer {
    bytes_a_second: u64,
    /// The earliest time at which the rate allows the bytes written so far.
    due: Instant,
}

impl Pacer {
    /// A limiter with this rate and no bytes written.
    pub fn new(bytes_a_second: u64, now: Instant) -> Pacer {
        Pacer { bytes_a_second: bytes_a_second.max(1), due: now }
    }

    /// Changes the rate for later writes.
    pub fn set_rate(&mut self, bytes_a_second: u64) {
        self.bytes_a_second = bytes_a_second.max(1);
    }

    /// How long to sleep after writing `bytes` more bytes.
    pub fn pause(&mut self, bytes: u64, now: Instant) -> Duration {
        let nanos = u128::from(bytes) * 1_000_000_000 / u128::from(self.bytes_a_second);
        let time_for_bytes = Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX));
        // Time that was not used counts only up to `MAX_BURST`.
        let earliest = now.checked_sub(MAX_BURST).unwrap_or(now);
        self.due = self.due.max(earliest) + time_for_bytes;
        self.due.saturating_duration_since(now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CHUNK: u64 = 256 << 10;

    #[test]
    fn the_needed_rate_follows_the_new_records() {
        let mut inflow = Inflow::default();
        let mut now = Instant::now();
        let mut appended = 1 << 40;
        assert_eq!(inflow.needed_rate(appended, now), 0);
        for bytes in [1 << 20, 300 << 20, 0] {
            now += Duration::from_secs(1);
            appended += bytes;
            assert_eq!(inflow.needed_rate(appended, now), INFLOW_FACTOR * bytes);
            assert_eq!(inflow.needed_rate(appended, now + INFLOW_PERIOD / 2), INFLOW_FACTOR * bytes);
        }
    }

    #[test]
    fn sharing_the_device_doubles_the_time_including_yields_and_late_wake_ups() {
        for micros in
            [[100, 0, 0], [100, 0, 60], [100, 0, 4_000], [100, 70, 60], [100, 100, 0], [5_000, 0, 60]]
        {
            let [worked, yielded, late] = micros.map(Duration::from_micros);
            let mut share = DeviceShare::default();
            let mut took = Duration::ZERO;
            for _ in 0..1000 {
                let pause = share.pause(worked + yielded, yielded);
                let late = if pause.is_zero() { Duration::ZERO } else { late };
                share.overslept(late);
                took += worked + yielded + pause + late;
            }
            assert!((worked * 2000..=worked * 2000 + late).contains(&took), "{micros:?}: {took:?}");
        }
        assert_eq!(DeviceShare::default().pause(Duration::from_secs(1), Duration::ZERO), MAX_SHARE_PAUSE);
    }

    #[test]
    fn limits_chunks_to_the_rate() {
        let begun = Instant::now();
        let mut now = begun;
        let mut pace = Pacer::new(CHECKPOINT_RATE, now);
        for _ in 0..400 {
            // The write itself is quick.
            now += Duration::from_micros(300);
            now += pace.pause(CHUNK, now);
        }
        let took = (now - begun).as_secs_f64();
        assert!((0.99..1.01).contains(&took), "100 MiB took {took} s");
    }

    #[test]
    fn a_slow_disk_gets_no_pauses_and_a_bounded_burst() {
        let mut now = Instant::now();
        let mut pace = Pacer::new(CHECKPOINT_RATE, now);
        for _ in 0..10 {
            now += Duration::from_millis(10);
            assert_eq!(pace.pause(CHUNK, now), Duration::ZERO);
        }
        now += Duration::from_secs(10);
        let mut free = 0;
        while pace.pause(CHUNK, now).is_zero() {
            free += 1;
        }
        assert!((15..=20).contains(&free), "after ten seconds {free} chunks were written at once");
    }
}
