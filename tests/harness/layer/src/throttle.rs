//! The device's timing model: computes when an operation finishes. It takes the time as an argument, so tests need no
//! clock.

use std::time::Duration;

use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};

use crate::faults::Faults;

/// An operation that reaches the device.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Operation {
    Read(u64),
    Write(u64),
    /// A durable write, or a sync, of this many bytes.
    Sync(u64),
}

/// The device's queue.
#[derive(Debug)]
pub(crate) struct Throttle {
    faults: Faults,
    /// When these settings took effect.
    since: f64,
    syncs: Bucket,
    bytes: Bucket,
    read_bytes: Bucket,
    neighbor: Queue,
    /// When the last sync finishes.
    last_sync_end: f64,
    rng: ChaCha8Rng,
}

impl Throttle {
    /// Times count from any fixed instant.
    pub(crate) fn new(faults: Faults, now: Duration) -> Throttle {
        let now = now.as_secs_f64();
        Throttle {
            since: now,
            syncs: Bucket::new(faults.sync_rate, faults.sync_peak, &faults, now),
            bytes: Bucket::new(faults.byte_rate, faults.byte_peak, &faults, now),
            read_bytes: Bucket::new(faults.read_byte_rate, None, &faults, now),
            neighbor: Queue { generated: now, free: now },
            last_sync_end: now,
            rng: ChaCha8Rng::seed_from_u64(faults.seed),
            faults,
        }
    }

    /// The completion time of an operation that arrives at `now`.
    pub(crate) fn finish(&mut self, now: Duration, operation: Operation) -> Duration {
        let mut at = now.as_secs_f64();
        let mut latency = self.faults.latency;
        match operation {
            Operation::Read(bytes) => {
                at = self.read_bytes.take(at, bytes as f64);
                latency = self.faults.read_latency;
            }
            Operation::Write(bytes) => {
                at = self.after_stall(at);
                at = self.bytes.take(at, bytes as f64);
                at = self.behind_neighbor(at);
            }
            Operation::Sync(bytes) => {
                if !self.faults.parallel_syncs {
                    at = at.max(self.last_sync_end);
                }
                at = self.after_stall(at);
                at = self.syncs.take(at, 1.0).max(self.bytes.take(at, bytes as f64));
                at = self.behind_neighbor(at);
                latency += self.faults.sync_latency;
            }
        }
        if !self.faults.jitter.is_zero() {
            latency += self.faults.jitter.mul_f64(unit(&mut self.rng));
        }
        // A stall that begins before the completion delays it too.
        let done = self.after_stall(at + latency.as_secs_f64());
        if let Operation::Sync(_) = operation {
            self.last_sync_end = done;
        }
        let is_read = matches!(operation, Operation::Read(_));
        Duration::from_secs_f64(if is_read { at + latency.as_secs_f64() } else { done })
    }

    /// Whether this operation is among the faulty ones, whose fraction `share` selects.
    pub(crate) fn is_faulty(&mut self, share: fn(&Faults) -> f64) -> bool {
        let share = share(&self.faults);
        share > 0.0 && (share >= 1.0 || unit(&mut self.rng) < share)
    }

    /// Changes one random bit, if this read is among the corrupt ones.
    pub(crate) fn corrupt(&mut self, bytes: &mut [u8]) {
        if !bytes.is_empty() && self.is_faulty(|faults| faults.corrupt_reads) {
            let bit = self.rng.next_u64() as usize % (bytes.len() * 8);
            bytes[bit / 8] ^= 1 << (bit % 8);
        }
    }

    fn after_stall(&self, at: f64) -> f64 {
        let Some(stall) = self.faults.stall else { return at };
        let (length, every) = (stall.length.as_secs_f64(), stall.every.as_secs_f64());
        let begin = every - length;
        let into = (at - self.since).rem_euclid(every);
        if into >= begin { at + (every - into) } else { at }
    }

    fn behind_neighbor(&mut self, at: f64) -> f64 {
        let Some(neighbor) = self.faults.neighbor else { return at };
        let service = neighbor.service.as_secs_f64();
        // No backlog lasts longer than this, so older arrivals need not be generated.
        self.neighbor.generated = self.neighbor.generated.max(at - 10.0);
        loop {
            let gap = -(1.0 - unit(&mut self.rng)).ln() / neighbor.rate;
            if self.neighbor.generated + gap > at {
                // Arrivals are memoryless, so the next one is drawn again from here.
                self.neighbor.generated = at;
                break;
            }
            self.neighbor.generated += gap;
            self.neighbor.free = self.neighbor.free.max(self.neighbor.generated) + service;
        }
        at.max(self.neighbor.free)
    }
}

/// The neighbor's syncs: up to when they are generated, and when the device has finished them.
#[derive(Debug)]
struct Queue {
    generated: f64,
    free: f64,
}

/// A token bucket, stored as the time at which its debt is paid.
#[derive(Debug)]
struct Bucket {
    rate: Option<f64>,
    peak: Option<f64>,
    /// The burst credit, in seconds at the rate.
    credit: f64,
    paid_until: f64,
    peak_paid_until: f64,
}

impl Bucket {
    fn new(rate: Option<f64>, peak: Option<f64>, faults: &Faults, now: f64) -> Bucket {
        let burst = faults.burst.as_secs_f64();
        let credit = match (rate, peak) {
            // Credit drains at the difference between the peak and the rate.
            (Some(rate), Some(peak)) if peak > rate => burst * (peak - rate) / rate,
            _ => burst,
        };
        let paid_until = if faults.rested { now - credit } else { now };
        Bucket { rate, peak, credit, paid_until, peak_paid_until: now }
    }

    /// The time at which `tokens`, requested at `now`, are granted.
    fn take(&mut self, now: f64, tokens: f64) -> f64 {
        let mut at = now;
        if let Some(rate) = self.rate {
            self.paid_until = self.paid_until.max(now - self.credit) + tokens / rate;
            at = at.max(self.paid_until);
        }
        if let Some(peak) = self.peak {
            self.peak_paid_until = self.peak_paid_until.max(now) + tokens / peak;
            at = at.max(self.peak_paid_until);
        }
        at
    }
}

/// Uniform in [0, 1).
fn unit(rng: &mut ChaCha8Rng) -> f64 {
    (rng.next_u64() >> 11) as f64 / (1u64 << 53) as f64
}

#[cfg(test)]
mod tests {
    use super::*;

    fn throttle(settings: &[(&str, &str)]) -> Throttle {
        let mut faults = Faults::default();
        for (name, value) in settings {
            faults.set(name, value).unwrap();
        }
        Throttle::new(faults, Duration::ZERO)
    }

    /// Runs operations back to back, and returns the count for each second.
    fn closed_loop(throttle: &mut Throttle, operation: Operation, seconds: usize) -> Vec<usize> {
        let mut done = vec![0; seconds];
        let mut now = Duration::ZERO;
        loop {
            now = throttle.finish(now, operation) + Duration::from_micros(10);
            match done.get_mut(now.as_secs() as usize) {
                Some(count) => *count += 1,
                None => return done,
            }
        }
    }

    #[test]
    fn latency_is_added_once_and_more_to_syncs() {
        let mut throttle = throttle(&[("latency", "2ms"), ("sync-latency", "3ms"), ("read-latency", "1ms")]);
        let now = Duration::from_secs(5);
        let cost = |throttle: &mut Throttle, operation| (throttle.finish(now, operation) - now).as_micros();
        assert_eq!(cost(&mut throttle, Operation::Write(1 << 20)), 2000);
        assert_eq!(cost(&mut throttle, Operation::Sync(4096)), 5000);
        assert_eq!(cost(&mut throttle, Operation::Read(1)), 1000);
    }

    #[test]
    fn syncs_overlap_unless_the_device_serves_one_at_a_time() {
        for (parallel, expected) in [("yes", [5, 6, 7, 25]), ("no", [5, 10, 15, 25])] {
            let mut throttle = throttle(&[("sync-latency", "5s"), ("parallel-syncs", parallel)]);
            let ends = [0, 1, 2, 20].map(|at| throttle.finish(Duration::from_secs(at), Operation::Sync(0)));
            assert_eq!(ends, expected.map(Duration::from_secs), "{parallel}");
        }
    }

    #[test]
    fn enforces_the_rate_after_the_burst() {
        let mut throttle = throttle(&[("sync-rate", "100/s"), ("sync-peak", "500/s"), ("burst", "3s")]);
        let done = closed_loop(&mut throttle, Operation::Sync(0), 8);
        for (second, count) in done.iter().enumerate() {
            let expected = if second < 3 { 500 } else { 100 };
            assert!(count.abs_diff(expected) <= 12, "{done:?}");
        }
    }

    #[test]
    fn a_disk_that_has_not_rested_has_no_credit() {
        let mut throttle = throttle(&[("sync-rate", "100/s"), ("burst", "3s"), ("rested", "no")]);
        assert!(closed_loop(&mut throttle, Operation::Sync(0), 1)[0].abs_diff(100) <= 1);
    }

    #[test]
    fn bytes_are_counted_whether_synced_or_direct() {
        for operation in [Operation::Write(10_000), Operation::Sync(10_000)] {
            let mut throttle = throttle(&[("byte-rate", "1000000/s")]);
            let done = closed_loop(&mut throttle, operation, 4);
            assert!(done.iter().all(|count| count.abs_diff(100) <= 2), "{done:?}");
        }
    }

    #[test]
    fn reads_have_their_own_byte_rate() {
        let mut throttle = throttle(&[("read-byte-rate", "1000000/s"), ("byte-rate", "1/s")]);
        let done = closed_loop(&mut throttle, Operation::Read(10_000), 4);
        assert!(done.iter().all(|count| count.abs_diff(100) <= 2), "{done:?}");
    }

    #[test]
    fn nothing_completes_during_a_stall() {
        let mut throttle = throttle(&[("latency", "1ms"), ("stall", "1s/5s")]);
        let done = closed_loop(&mut throttle, Operation::Sync(0), 10);
        // A completion at the very end of the stall counts for the next second.
        assert_eq!((done[4], done[9]), (0, 0), "{done:?}");
        assert!(done[3] > 900 && done[5] > 900, "{done:?}");
        assert!(
            throttle.finish(Duration::from_millis(14_500), Operation::Read(1))
                < Duration::from_millis(14_501)
        );
    }

    #[test]
    fn neighbor_delays_match_queueing_theory() {
        let mut throttle = throttle(&[("neighbor", "100/s:5ms")]);
        let waits: Vec<_> = (0..20_000)
            .map(|i| {
                let now = Duration::from_millis(7 * i);
                (throttle.finish(now, Operation::Sync(0)) - now).as_secs_f64()
            })
            .collect();
        // M/D/1 at half load: the mean wait is half a service time, and half of the arrivals find the device idle.
        let mean = waits.iter().sum::<f64>() / waits.len() as f64;
        assert!((0.0022..0.0028).contains(&mean), "mean wait {mean}");
        let idle = waits.iter().filter(|wait| **wait == 0.0).count();
        assert!((9_000..11_000).contains(&idle), "{idle}");
    }

    #[test]
    fn drops_the_configured_fraction_of_syncs() {
        let count = |share| {
            let mut throttle = throttle(&[("drop-syncs", share)]);
            (0..10_000).filter(|_| throttle.is_faulty(|faults| faults.drop_syncs)).count()
        };
        assert_eq!((count("0"), count("1")), (0, 10_000));
        assert!((80..120).contains(&count("0.01")));
    }
}
