//! Durability parity: checks that each server makes a put durable before it responds. Otherwise the comparison is
//! meaningless.
//!
//! In each turn, idle windows alternate with windows in which one client sends puts. With one client there is no group
//! commit, so each durable put costs at least one device operation. The check therefore reads the counters of the
//! underlying disks: flushes if the disk has a volatile cache without FUA, otherwise writes. FUA writes are counted
//! like other writes, so on such a disk the check shows only that each put reaches the device.
//!
//! Background I/O is measured in the idle windows and subtracted. If it is too high or too variable, or if flushes are
//! not counted, the verdict is "unknown". Without a block device (tmpfs, network storage), latency can only disprove
//! durability: no server syncs faster than its storage.

use std::time::Instant;

use api::etcdserverpb::PutRequest;
use prost::Message;
use serde::{Deserialize, Serialize};

use crate::calls::{CallResult, CallSource, NextCall};
use crate::client::Method;
use crate::error::Result;
use crate::measure::Latencies;
use crate::measure::machine::{Counters, WriteCache};

/// The device operations per put that count as durable. Less than 1, because the block layer merges concurrent flushes.
const MIN_OPS_PER_PUT: f64 = 0.8;
/// If the background operations per put vary by more than this, the counters cannot prove durability.
const MAX_BACKGROUND_SPREAD: f64 = 0.5;
/// If there are more background operations per put than this, the counters cannot disprove durability.
const MAX_BACKGROUND_OPS: f64 = 0.25;
/// A put faster than this fraction of the fastest probe's write latency did not wait for a durable write.
const MIN_LATENCY_RATIO: f64 = 0.25;

/// An idle window and a put window of the same length.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct ParitySample {
    pub(super) puts: u64,
    /// The median put latency, in microseconds.
    pub(super) p50_us: f64,
    /// The device's operations during the puts. `None` without a device.
    pub(super) during: Option<Counters>,
    /// The device's operations during the idle window.
    pub(super) rest: Option<Counters>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Verdict {
    /// Every put waited for the device.
    Syncs,
    /// Puts are acknowledged before they are durable.
    DoesNotSync,
    Unknown,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Durability {
    pub(super) verdict: Verdict,
    /// The evidence, in one sentence.
    pub(super) how: String,
    /// Device operations per put, with the background subtracted. `None` without a device.
    pub(super) writes_each: Option<f64>,
    pub(super) flushes_each: Option<f64>,
}

/// Judges a server by its samples from all rounds. `fastest_us` is the write latency of the fastest baseline probe.
pub(super) fn judge(samples: &[ParitySample], cache: WriteCache, fastest_us: f64) -> Durability {
    let counted: Vec<(f64, Counters, Counters)> = samples
        .iter()
        .filter(|sample| sample.puts > 0)
        .filter_map(|sample| Some((sample.puts as f64, sample.during?, sample.rest?)))
        .collect();
    let each = |which: fn(&Counters) -> u64| {
        let more =
            counted.iter().map(|(puts, during, rest)| (which(during) as f64 - which(rest) as f64) / puts);
        median(more.collect())
    };
    let (writes, flushes) = (each(|counters| counters.writes), each(|counters| counters.flushes));
    let put_us =
        median(samples.iter().filter(|sample| sample.puts > 0).map(|sample| sample.p50_us).collect());
    let found = |verdict, how| Durability { verdict, how, writes_each: writes, flushes_each: flushes };

    let (seen, what, which): (_, _, fn(&Counters) -> u64) = match cache {
        WriteCache::Volatile => (flushes, "flushes of", |counters| counters.flushes),
        WriteCache::Forced => (writes, "writes that reach", |counters| counters.writes),
        WriteCache::Safe => (writes, "writes of", |counters| counters.writes),
        WriteCache::Unknown => (None, "", |counters| counters.writes),
    };
    if let Some(seen) = seen {
        let others: Vec<f64> = counted.iter().map(|(puts, _, rest)| which(rest) as f64 / puts).collect();
        let how =
            format!("{seen:.2} {what} the device per put of a single client, background I/O subtracted");
        if seen >= MIN_OPS_PER_PUT && interquartile_range(&others) <= MAX_BACKGROUND_SPREAD {
            return found(Verdict::Syncs, how);
        }
        // The block layer merges concurrent flushes, so a subtraction can remove the server's own. Only the total can
        // disprove durability.
        let total = median(counted.iter().map(|(puts, during, _)| which(during) as f64 / puts).collect());
        if total.is_some_and(|total| total < MIN_OPS_PER_PUT)
            && median(others).is_some_and(|others| others <= MAX_BACKGROUND_OPS)
        {
            return found(Verdict::DoesNotSync, how);
        }
    }
    match put_us {
        // The device may have been less busy during the puts than during the probes, so latency proves nothing here.
        _ if seen.is_some() => found(
            Verdict::Unknown,
            "there is too much background I/O on the device to count the server's operations".to_owned(),
        ),
        Some(put_us) if put_us < fastest_us * MIN_LATENCY_RATIO => found(
            Verdict::DoesNotSync,
            format!(
                "a put of a single client takes {put_us:.0} us, but a durable write takes at least {fastest_us:.0} us"
            ),
        ),
        _ => found(
            Verdict::Unknown,
            "the directory is not on a block device whose syncs can be counted".to_owned(),
        ),
    }
}

/// The worst verdict and a warning, unless all servers sync.
pub(super) fn durability_warning(servers: &[(&str, &Durability)]) -> Option<(Verdict, String)> {
    let named = |verdict| {
        let those: Vec<&str> =
            servers.iter().filter(|(_, found)| found.verdict == verdict).map(|(name, _)| *name).collect();
        (!those.is_empty()).then(|| those.join(", "))
    };
    if let Some(names) = named(Verdict::DoesNotSync) {
        let what =
            "acknowledges puts before they are durable, so it cannot be compared with servers that sync";
        return Some((Verdict::DoesNotSync, format!("{names}: {what}")));
    }
    let names = named(Verdict::Unknown)?;
    let what = "durability unknown: could not determine whether every put is synced";
    Some((Verdict::Unknown, format!("{names}: {what}")))
}

fn median(mut values: Vec<f64>) -> Option<f64> {
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied()
}

fn interquartile_range(values: &[f64]) -> f64 {
    let mut values = values.to_vec();
    values.sort_by(f64::total_cmp);
    let at =
        |share: f64| values.get(((values.len() - 1) as f64 * share) as usize).copied().unwrap_or(f64::MAX);
    if values.is_empty() { f64::MAX } else { at(0.75) - at(0.25) }
}

/// The puts of the durability check: one at a time, until a deadline.
pub(super) struct SequentialPuts {
    until: Instant,
    request: Vec<u8>,
    pub(super) latencies: Latencies,
    pub(super) failed: Option<String>,
}

impl SequentialPuts {
    pub(super) fn new(until: Instant) -> SequentialPuts {
        let (key, value) = (b"graven-bench/parity".to_vec().into(), vec![b'v'; 256].into());
        let request = PutRequest { key, value, ..PutRequest::default() }.encode_to_vec();
        SequentialPuts { until, request, latencies: Latencies::new(), failed: None }
    }
}

impl CallSource for SequentialPuts {
    fn next(&mut self, _: usize, now: Instant, message: &mut Vec<u8>) -> Result<NextCall> {
        if now >= self.until || self.failed.is_some() {
            return Ok(NextCall::End);
        }
        message.extend_from_slice(&self.request);
        Ok(NextCall::Call(Method::Put))
    }

    fn done(&mut self, done: CallResult<'_>) -> Result<()> {
        match done.response {
            Ok(_) => self.latencies.record(done.at.saturating_duration_since(done.sent)),
            Err(failure) => self.failed = Some(failure.to_string()),
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample(puts: u64, during: (u64, u64), rest: (u64, u64)) -> ParitySample {
        let counters = |(writes, flushes)| Some(Counters { writes, flushes });
        ParitySample { puts, p50_us: 200.0, during: counters(during), rest: counters(rest) }
    }

    fn verdict(samples: &[ParitySample], cache: WriteCache) -> Verdict {
        judge(samples, cache, 100.0).verdict
    }

    #[test]
    fn detects_puts_without_device_operations() {
        let durable = [sample(1000, (1500, 1010), (20, 10)), sample(900, (1400, 920), (30, 15))];
        assert_eq!(verdict(&durable, WriteCache::Volatile), Verdict::Syncs);
        assert_eq!(verdict(&durable, WriteCache::Forced), Verdict::Syncs);
        let not_durable = [sample(5000, (40, 12), (20, 10)), sample(5000, (10, 5), (30, 15))];
        assert_eq!(verdict(&not_durable, WriteCache::Volatile), Verdict::DoesNotSync);
        assert_eq!(verdict(&not_durable, WriteCache::Forced), Verdict::DoesNotSync);
        // The writes reach the device, but stay in its volatile cache.
        let half = [sample(1000, (1500, 10), (20, 10))];
        assert_eq!(verdict(&half, WriteCache::Volatile), Verdict::DoesNotSync);
        // A FUA write looks like any other, so the text states only what was observed.
        let found = judge(&half, WriteCache::Forced, 100.0);
        assert_eq!(found.verdict, Verdict::Syncs);
        assert!(found.how.contains("writes that reach the device"), "{}", found.how);
    }

    #[test]
    fn background_io_gives_unknown_instead_of_a_wrong_verdict() {
        // Steady background I/O is subtracted.
        let steady = [sample(1000, (1700, 1650), (700, 640)), sample(1000, (1720, 1660), (690, 650))];
        assert_eq!(verdict(&steady, WriteCache::Volatile), Verdict::Syncs);
        // Background I/O that saturates the device with flushes hides the server's.
        let full = [sample(1000, (900, 700), (880, 690)), sample(1000, (910, 720), (890, 700))];
        assert_eq!(verdict(&full, WriteCache::Volatile), Verdict::Unknown);
        // One flush per put, some of them shared with the background.
        let merged = [sample(100, (150, 100), (30, 24))];
        assert_eq!(verdict(&merged, WriteCache::Volatile), Verdict::Unknown);
        let noisy = [
            sample(1000, (1500, 1500), (100, 100)),
            sample(1000, (1500, 1500), (2000, 2000)),
            sample(1000, (1500, 1500), (4000, 4000)),
            sample(1000, (1500, 1500), (100, 100)),
        ];
        let found = judge(&noisy, WriteCache::Volatile, 100.0);
        assert_eq!(found.verdict, Verdict::Unknown);
        assert!(found.how.contains("too much background I/O"), "{}", found.how);
        // Latency is not used either, because probes and puts see a busy device at different times.
        assert_eq!(judge(&noisy, WriteCache::Volatile, 10_000.0).verdict, Verdict::Unknown);
    }

    #[test]
    fn latency_alone_can_only_disprove_durability() {
        let bare = ParitySample { puts: 100, p50_us: 20.0, during: None, rest: None };
        assert_eq!(judge(&[bare], WriteCache::Volatile, 100.0).verdict, Verdict::DoesNotSync);
        assert_eq!(judge(&[bare], WriteCache::Volatile, 50.0).verdict, Verdict::Unknown);
        assert_eq!(judge(&[], WriteCache::Volatile, 50.0).verdict, Verdict::Unknown);
    }

    #[test]
    fn ignores_flushes_if_the_device_does_not_count_them() {
        // A durable server on a volume that does not count flushes.
        let uncounted = [sample(1000, (1500, 0), (20, 0)), sample(900, (1400, 0), (30, 0))];
        assert_eq!(verdict(&uncounted, WriteCache::Unknown), Verdict::Unknown);
        assert_eq!(verdict(&uncounted, WriteCache::Safe), Verdict::Syncs);
        // Latency can still disprove durability.
        assert_eq!(judge(&uncounted, WriteCache::Unknown, 10_000.0).verdict, Verdict::DoesNotSync);
    }

    #[test]
    fn reports_the_worst_verdict() {
        let of = |verdict| Durability { verdict, how: String::new(), writes_each: None, flushes_each: None };
        let (good, bad, unknown) = (of(Verdict::Syncs), of(Verdict::DoesNotSync), of(Verdict::Unknown));
        assert_eq!(durability_warning(&[("a", &good), ("b", &good)]), None);
        let (verdict, text) = durability_warning(&[("a", &unknown), ("b", &bad)]).unwrap();
        assert_eq!(verdict, Verdict::DoesNotSync);
        assert!(text.starts_with("b: "), "{text}");
        assert_eq!(durability_warning(&[("a", &good), ("b", &unknown)]).unwrap().0, Verdict::Unknown);
    }
}
