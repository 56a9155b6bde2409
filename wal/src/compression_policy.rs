//! Decides whether compression saves time on a disk or a link, from measured times. Uses no clock.
//!
//! The policy compresses, and measures the time for that and for the transfer. If compression takes a noticeable share,
//! it skips compression for as long as a plain transfer takes no longer than compression and transfer together did. If
//! plain transfers are slower, it compresses again, and retries with exponential backoff.

use std::time::Duration;

/// The compressed transfers that are measured before compression is skipped. Doubles after each slow attempt.
const MIN_COMPRESSED_TRANSFERS: u32 = 32;
const MAX_COMPRESSED_TRANSFERS: u32 = 8192;
/// After this many plain transfers, compression is measured again.
const PLAIN_TRANSFERS: u32 = 1024;
/// A device whose transfers all take longer than this, apart from their compression, is slow or distant.
const MAX_FAST_TRANSFER: Duration = Duration::from_millis(2);
/// Plain transfers may be late by this many typical transfers in total, at first and at most. So one stall decides
/// nothing, and a device whose burst allowance has ended is noticed soon.
const INITIAL_CREDIT: f64 = 4.0;
const MAX_CREDIT: f64 = 32.0;
/// A plain transfer may be late by this part of a typical one, so that noise does not use up the credit.
const TOLERANCE: f64 = 0.125;

/// Tells a writer when to skip compression because its device is faster.
#[derive(Debug)]
pub struct CompressionPolicy {
    min_share: f64,
    compressed_transfers: u32,
    state: State,
}

/// Times are in seconds.
#[derive(Debug)]
enum State {
    Compressing(Totals),
    Skipping { transfers_left: u32, typical_transfer: f64, compression_per_byte: f64, credit: f64 },
}

#[derive(Debug, Default)]
struct Totals {
    transfers: u32,
    bytes: f64,
    compression: f64,
    transfer: f64,
    had_fast_transfer: bool,
}

impl CompressionPolicy {
    /// Compression is never skipped while it takes less than `min_share` of the time of the transfers.
    pub fn new(min_share: f64) -> Self {
        Self {
            min_share,
            compressed_transfers: MIN_COMPRESSED_TRANSFERS,
            state: State::Compressing(Totals::default()),
        }
    }

    /// Whether the next transfer should be plain.
    pub fn skips(&self) -> bool {
        matches!(self.state, State::Skipping { .. })
    }

    /// Records a transfer with its `bytes` before compression, and the time of its compression, if it had any.
    pub fn record(&mut self, bytes: u64, compression: Option<Duration>, transfer: Duration) {
        match (&mut self.state, compression) {
            (State::Compressing(totals), Some(compression)) => {
                totals.transfers += 1;
                totals.bytes += bytes as f64;
                totals.compression += compression.as_secs_f64();
                totals.transfer += transfer.as_secs_f64();
                totals.had_fast_transfer |= transfer <= MAX_FAST_TRANSFER.saturating_add(compression);
                if totals.transfers >= self.compressed_transfers {
                    self.state = totals.next_state(self.min_share);
                }
            }
            (State::Skipping { transfers_left, typical_transfer, compression_per_byte, credit }, None) => {
                let allowed = *typical_transfer * (1.0 + TOLERANCE) + *compression_per_byte * bytes as f64;
                *credit = (*credit + allowed - transfer.as_secs_f64()).min(*typical_transfer * MAX_CREDIT);
                *transfers_left -= 1;
                self.compressed_transfers = match (*credit < 0.0, *transfers_left) {
                    (false, 1..) => return,
                    (true, left) if left > PLAIN_TRANSFERS * 3 / 4 => {
                        (2 * self.compressed_transfers).min(MAX_COMPRESSED_TRANSFERS)
                    }
                    _ => MIN_COMPRESSED_TRANSFERS,
                };
                self.state = State::Compressing(Totals::default());
            }
            // It began before the last decision, or its data was short or incompressible.
            _ => {}
        }
    }
}

impl Totals {
    fn next_state(&self, min_share: f64) -> State {
        if !self.had_fast_transfer || self.compression <= self.transfer * min_share {
            return State::Compressing(Totals::default());
        }
        let typical_transfer = self.transfer / f64::from(self.transfers);
        State::Skipping {
            transfers_left: PLAIN_TRANSFERS,
            typical_transfer,
            compression_per_byte: self.compression / self.bytes,
            credit: typical_transfer * INITIAL_CREDIT,
        }
    }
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

    #[test]
    fn follows_a_device_that_changes() {
        let mut policy = CompressionPolicy::new(0.25);
        let skipped = [2000, 50, 2000].map(|megabytes| percent_skipped(&mut policy, 200_000, 100, megabytes));
        assert!(skipped[0] >= 95 && skipped[1] == 0 && skipped[2] >= 50, "{skipped:?}");
    }
}
