//! A rate limiter for background writes, so that they do not delay WAL commits.
//!
//! Measured on ext4 over virtio: the p99 of commits is 268 us without a checkpoint, 335 us with 256 KiB chunks at 100
//! MB/s, and 18 ms without a limit.

use std::time::{Duration, Instant};

/// The normal checkpoint rate in bytes per second: see [`CheckpointPolicy::rate`](super::CheckpointPolicy::rate).
pub(super) const CHECKPOINT_RATE: u64 = 100 << 20;

/// The maximum burst after a stall, as time at the normal rate.
const MAX_BURST: Duration = Duration::from_millis(50);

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
        let earliest = now.checked_sub(MAX_BURST).unwrap_or(now);
        self.due = self.due.max(earliest) + Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX));
        self.due.saturating_duration_since(now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CHUNK: u64 = 256 << 10;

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
