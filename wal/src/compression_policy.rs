//! Decides whether compression saves time on a disk or a link, from measured times. Uses no clock.
//!
//! The policy compresses, and measures the time for that and for the transfer. If compression takes a noticeable share,
//! it skips compression for as long as a plain transfer takes no longer than compression and transfer together did. If
//! plain transfers are slower, it compresses again, and retries with exponential backoff.
//!
//! A stall or a preemption during the measurement would make plain transfers look good, at a several times lower rate.
//! So outliers count little, and the first period without compression is short.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use base::thresholds::crossed;

use crate::thresholds::{MAX_SLOW_TRANSFERS, MEASURED_TRANSFERS, PLAIN_TRANSFERS};

/// The backoff doubles the compressed transfers before the next decision, up to this number.
const MAX_COMPRESSED_TRANSFERS: u32 = 8192;
/// Compression is also measured again after the plain transfers have taken this long.
const PLAIN_SECONDS: f64 = 2.0;
/// Both limits of a period double after each one that reaches them, up to this factor.
const MAX_PERIOD_FACTOR: u32 = 8;
/// A longer transfer is slow, apart from its compression.
const MAX_FAST_TRANSFER_SECONDS: f64 = 0.002;
/// A measurement counts as at most this multiple of the median.
const MAX_OUTLIER: f64 = 4.0;
/// zstd is faster than 100 MB/s while its thread runs.
const MAX_SECONDS_PER_BYTE: f64 = 1e-8;
/// Plain transfers may be late by this many typical transfers in total, at first and at most. So one stall decides
/// nothing, and a device whose burst allowance has ended is noticed soon.
const INITIAL_CREDIT: f64 = 6.0;
const MAX_CREDIT: f64 = 32.0;
/// A plain transfer may be late by this part of a typical one, so that noise does not use up the credit. Unlike the
/// typical transfer, its time includes stalls in full.
const TOLERANCE: f64 = 0.35;

/// Set while a member has no free core for compression. Only then do its writers follow their [`CompressionPolicy`].
/// All clones share the value.
#[derive(Clone, Debug, Default)]
pub struct CpuShortage(Arc<AtomicBool>);

impl CpuShortage {
    /// Applies to the next transfers.
    pub fn set(&self, lacks_cpu: bool) {
        self.0.store(lacks_cpu, Ordering::Relaxed);
    }

    /// False at first.
    pub fn is_set(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

/// Tells a writer when to skip compression because its device is faster.
#[derive(Debug)]
pub struct CompressionPolicy {
    min_share: f64,
    /// How many transfers are compressed before the next decision.
    compressed_transfers: u32,
    /// Multiplies the length of a period without compression.
    period_factor: u32,
    /// The transfers since the last fast one.
    slow_transfers: u32,
    state: State,
}

#[derive(Debug)]
enum State {
    /// Only the last transfers before the decision are measured.
    Compressing {
        transfers: u32,
        samples: Vec<Sample>,
    },
    Skipping(PlainPeriod),
}

/// Times are in seconds.
#[derive(Debug)]
struct Sample {
    bytes: f64,
    compression: f64,
    transfer: f64,
}

/// Times are in seconds.
#[derive(Debug, Default)]
struct PlainPeriod {
    typical_transfer: f64,
    compression_per_byte: f64,
    /// By how much the plain transfers may still be late. The period fails once this is negative.
    credit: f64,
    transfers: u32,
    seconds: f64,
}

impl CompressionPolicy {
    /// Compression is never skipped while it takes less than `min_share` of the time of the transfers.
    pub fn new(min_share: f64) -> Self {
        Self {
            min_share,
            compressed_transfers: MEASURED_TRANSFERS.get(),
            period_factor: 1,
            slow_transfers: MAX_SLOW_TRANSFERS.get(),
            state: State::compressing(),
        }
    }

    /// Whether the next transfer should be plain during a [`CpuShortage`].
    pub fn skips(&self) -> bool {
        matches!(self.state, State::Skipping(_))
    }

    /// Records a transfer with its `bytes` before compression, and the time of its compression, if it had any.
    pub fn record(&mut self, bytes: u64, compression: Option<Duration>, transfer: Duration) {
        let bytes = bytes.max(1) as f64;
        let transfer = transfer.as_secs_f64();
        let compression = compression.map(|time| time.as_secs_f64());

        let compression_allowance = compression.unwrap_or(0.0).min(MAX_SECONDS_PER_BYTE * bytes);
        if transfer <= MAX_FAST_TRANSFER_SECONDS + compression_allowance {
            self.slow_transfers = 0;
        } else {
            self.slow_transfers = self.slow_transfers.saturating_add(1);
        }

        // A transfer that does not match the state is ignored: it began before the last decision, a core was free, or
        // its data was short or incompressible.
        match compression {
            Some(compression) => self.record_compressed(Sample { bytes, compression, transfer }),
            None => self.record_plain(bytes, transfer),
        }
    }

    fn record_compressed(&mut self, sample: Sample) {
        let State::Compressing { transfers, samples } = &mut self.state else { return };
        *transfers += 1;
        if *transfers + MEASURED_TRANSFERS.get() > self.compressed_transfers {
            samples.push(sample);
        }
        if *transfers < self.compressed_transfers {
            return;
        }
        crossed!(MEASURED_TRANSFERS);
        if self.slow_transfers >= MAX_SLOW_TRANSFERS.get() {
            crossed!(MAX_SLOW_TRANSFERS);
            self.state = State::compressing();
            return;
        }
        self.state =
            PlainPeriod::after(samples, self.min_share).map_or_else(State::compressing, State::Skipping);
    }

    fn record_plain(&mut self, bytes: f64, transfer: f64) {
        let State::Skipping(period) = &mut self.state else { return };
        period.record(bytes, transfer);
        if period.credit < 0.0 {
            // Plain transfers are slower. A period that fails in its first quarter doubles the backoff.
            self.compressed_transfers = if period.transfers < PLAIN_TRANSFERS.get() / 4 {
                (2 * self.compressed_transfers).min(MAX_COMPRESSED_TRANSFERS)
            } else {
                MEASURED_TRANSFERS.get()
            };
            self.period_factor = 1;
            self.state = State::compressing();
        } else if period.is_complete(self.period_factor) {
            crossed!(PLAIN_TRANSFERS);
            // Plain transfers have kept up, so the next period may be longer.
            self.compressed_transfers = MEASURED_TRANSFERS.get();
            self.period_factor = (2 * self.period_factor).min(MAX_PERIOD_FACTOR);
            self.state = State::compressing();
        }
    }
}

impl State {
    fn compressing() -> State {
        State::Compressing { transfers: 0, samples: Vec::new() }
    }
}

impl PlainPeriod {
    /// `None` if compression is worth its time.
    fn after(samples: &[Sample], min_share: f64) -> Option<PlainPeriod> {
        let max_per_byte =
            outlier_limit(samples, |sample| sample.compression / sample.bytes).min(MAX_SECONDS_PER_BYTE);
        let max_transfer = outlier_limit(samples, |sample| sample.transfer);
        let mut total = Sample { bytes: 0.0, compression: 0.0, transfer: 0.0 };
        for sample in samples {
            total.bytes += sample.bytes;
            total.compression += sample.compression.min(max_per_byte * sample.bytes);
            total.transfer += sample.transfer.min(max_transfer);
        }

        let is_noticeable = total.compression > total.transfer * min_share;
        if !is_noticeable {
            return None;
        }
        let typical_transfer = total.transfer / samples.len() as f64;
        Some(PlainPeriod {
            typical_transfer,
            compression_per_byte: total.compression / total.bytes,
            credit: typical_transfer * INITIAL_CREDIT,
            ..PlainPeriod::default()
        })
    }

    fn record(&mut self, bytes: f64, transfer: f64) {
        let allowed = self.typical_transfer * (1.0 + TOLERANCE) + self.compression_per_byte * bytes;
        self.credit = (self.credit + allowed - transfer).min(self.typical_transfer * MAX_CREDIT);
        self.transfers += 1;
        self.seconds += transfer;
    }

    fn is_complete(&self, factor: u32) -> bool {
        self.transfers >= PLAIN_TRANSFERS.get() * factor || self.seconds >= PLAIN_SECONDS * f64::from(factor)
    }
}

fn outlier_limit(samples: &[Sample], value: impl Fn(&Sample) -> f64) -> f64 {
    let mut values: Vec<f64> = samples.iter().map(value).collect();
    values.sort_unstable_by(f64::total_cmp);
    let median = values[values.len() / 2];
    MAX_OUTLIER * median
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Transfers batches that shrink to a tenth, at 500 MB/s. Returns the percentage that was not compressed.
    fn percent_skipped(
        policy: &mut CompressionPolicy,
        bytes: u64,
        latency_micros: u64,
        megabytes: u64,
    ) -> usize {
        let transfer = |bytes| Duration::from_micros(latency_micros + bytes / megabytes);
        let is_skipped = |_: &u32| {
            let skips = policy.skips();
            match skips {
                true => policy.record(bytes, None, transfer(bytes)),
                false => policy.record(bytes, Some(Duration::from_micros(bytes / 500)), transfer(bytes / 10)),
            }
            skips
        };
        (0..20_000).filter(is_skipped).count() / 200
    }

    #[test]
    fn compression_is_skipped_only_under_load_on_a_fast_and_near_device() {
        for (bytes, latency_micros, megabytes, min_share, expected) in [
            (200_000, 100, 2000, 0.25, 95..100),
            (3000, 100, 2000, 0.25, 0..1),
            (200_000, 100, 125, 0.25, 0..1),
            (200_000, 1000, 25, 0.25, 0..1),
            (50_000, 1000, 1200, 0.01, 95..100),
            (50_000, 500, 12, 0.01, 0..1),
            (500_000, 10_000, 1200, 0.01, 0..1),
        ] {
            let skipped =
                percent_skipped(&mut CompressionPolicy::new(min_share), bytes, latency_micros, megabytes);
            assert!(
                expected.contains(&skipped),
                "{skipped} % of {bytes}, {latency_micros} us, {megabytes} MB/s"
            );
        }
    }

    /// The disk takes 25 MB/s, and has a burst allowance for the compressed writes.
    #[test]
    fn a_disturbed_measurement_costs_few_slow_transfers() {
        let millis = Duration::from_millis;
        let plain_transfers = |measure: &dyn Fn(u32) -> (Duration, Duration)| {
            let mut policy = CompressionPolicy::new(0.1);
            for (compression, transfer) in (0..MEASURED_TRANSFERS.get()).map(measure) {
                policy.record(200_000, Some(compression), transfer);
            }
            let is_skipped = |_: &u32| {
                let skips = policy.skips();
                policy.record(200_000, None, millis(8));
                skips
            };
            (0..2000).take_while(is_skipped).count()
        };
        let one_preemption = |number: u32| (millis(if number == 7 { 300 } else { 1 }), millis(1));
        let many_preemptions = |_: u32| (millis(20), millis(1));
        let one_pause =
            |number: u32| if number == 7 { (millis(100), millis(300)) } else { (millis(1), millis(1)) };
        assert_eq!(plain_transfers(&one_preemption), 2);
        assert_eq!(plain_transfers(&many_preemptions), 2);
        assert_eq!(plain_transfers(&one_pause), 2);
        let long_stall = |number: u32| (millis(2), millis(if number == 7 { 1 } else { 7 }));
        assert!((250..=251).contains(&plain_transfers(&long_stall)), "two seconds");
    }

    #[test]
    fn a_fast_link_between_busy_members_stays_plain() {
        let mut policy = CompressionPolicy::new(0.01);
        let is_skipped = |number: &u32| {
            let skips = policy.skips();
            let micros = Duration::from_micros;
            let transfer = match number % 100 {
                0 => 1500,
                50 | 51 => 20_000,
                _ if skips => 3800,
                _ => 3500,
            };
            policy.record(100_000, (!skips).then_some(micros(500)), micros(transfer));
            skips
        };
        let skipped = (0..1400).filter(is_skipped).count();
        assert!(skipped >= 1300, "{skipped}");
    }

    #[test]
    fn follows_a_device_that_changes() {
        let mut policy = CompressionPolicy::new(0.25);
        let skipped = [2000, 50, 2000].map(|megabytes| percent_skipped(&mut policy, 200_000, 100, megabytes));
        assert!(skipped[0] >= 95 && skipped[1] == 0 && skipped[2] >= 50, "{skipped:?}");
    }
}
