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

use std::time::{Duration, Instant};

use api::etcdserverpb::PutRequest;

use super::disks::Disks;
use super::maintenance::call_on;
use crate::client::{Client, Method, Target};
use crate::compare::{Durability, ParitySample, Verdict, median};
use crate::error::Result;
use crate::measure::machine::{Counters, WriteCache};
use crate::measure::{Latencies, Stop};

/// The length of each idle window and each put window.
const WINDOW: Duration = Duration::from_millis(250);
/// The device operations per put that count as durable. Less than 1, because the block layer merges concurrent flushes.
const MIN_OPS_PER_PUT: f64 = 0.8;
/// If the background operations per put vary by more than this, the counters cannot prove durability.
const MAX_BACKGROUND_SPREAD: f64 = 0.5;
/// If there are more background operations per put than this, the counters cannot disprove durability.
const MAX_BACKGROUND_OPS: f64 = 0.25;
/// A put faster than this fraction of the fastest probe's write latency did not wait for a durable write.
const MIN_LATENCY_RATIO: f64 = 0.25;

/// Measures an idle window and a put window, and reads the device's counters around them.
pub(super) fn sample(leader: &Target, disks: &Disks, stop: &Stop) -> Result<ParitySample> {
    let (key, value) = (b"graven-bench/parity".to_vec().into(), vec![b'v'; 256].into());
    let (request, mut latencies) = (PutRequest { key, value, ..PutRequest::default() }, Latencies::new());
    let first = disks.counters();
    stop.sleep(WINDOW)?;
    let second = disks.counters();
    let mut client = Client::connect(leader, 1)?;
    let until = Instant::now() + WINDOW;
    while let Some(sent) = Some(Instant::now()).filter(|now| *now < until) {
        call_on(&mut client, Method::Put, &request, stop)?;
        latencies.record(sent.elapsed());
    }
    let between = |before: Option<Counters>, after: Option<Counters>| Some(after?.since(before?));
    let (rest, during) = (between(first, second), between(second, disks.counters()));
    Ok(ParitySample { puts: latencies.count(), p50_us: latencies.micros(0.5), during, rest })
}

/// Judges a server by its samples from all rounds. `fastest_us` is the write latency of the fastest baseline probe.
pub(super) fn judge(samples: &[ParitySample], cache: WriteCache, fastest_us: f64) -> Durability {
    let counted: Vec<(f64, Counters, Counters)> = samples
        .iter()
        .filter(|sample| sample.puts > 0)
        .filter_map(|sample| Some((sample.puts as f64, sample.during?, sample.rest?)))
        .collect();
    let each = |which: fn(&Counters) -> u64| {
        median(counted.iter().map(|(puts, during, rest)| (which(during) as f64 - which(rest) as f64) / puts))
    };
    let (writes, flushes) = (each(|counters| counters.writes), each(|counters| counters.flushes));
    let put_us = median(samples.iter().filter(|sample| sample.puts > 0).map(|sample| sample.p50_us));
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
        let total = median(counted.iter().map(|(puts, during, _)| which(during) as f64 / puts));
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

fn interquartile_range(values: &[f64]) -> f64 {
    let mut values = values.to_vec();
    values.sort_by(f64::total_cmp);
    let at =
        |share: f64| values.get(((values.len() - 1) as f64 * share) as usize).copied().unwrap_or(f64::MAX);
    if values.is_empty() { f64::MAX } else { at(0.75) - at(0.25) }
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
