//! Signs that storage which cannot be followed drops its syncs. None is a proof: a server may have a protected cache.

use std::time::Duration;

use bench::measure::disks::WriteCache;

use super::evidence::{Device, Evidence};
use super::judge::{MAX_FOREIGN_FLUSHES, micros};
use super::service_times::ServiceTime;

/// A sync that takes at most this many calls to the file system's process or server has waited for nothing else.
const FREE_CALLS: f64 = 1.5;
/// With a write-back cache, a sync on FUSE also sends the data and the file's times.
const FREE_CALLS_OF_CACHING_FUSE: f64 = 4.0;
/// A disk's flush is free if it takes at most this many reads.
const FREE_READS: u32 = 2;
/// The bounds of that limit, since a read can come from a cache above the disk, or wait for a slow medium.
const MIN_FREE_FLUSH: Duration = Duration::from_micros(150);
const MAX_FREE_FLUSH: Duration = Duration::from_micros(500);

/// The first sign, as a sentence.
pub(super) fn find(evidence: &Evidence) -> Option<String> {
    let rules = [known_from_the_layers, missing_below_fuse, free_flush, free_sync];
    rules.iter().find_map(|rule| rule(evidence))
}

fn known_from_the_layers(evidence: &Evidence) -> Option<String> {
    evidence.storage.doubt.clone()
}

fn missing_below_fuse(evidence: &Evidence) -> Option<String> {
    let syncs = evidence.probe.syncs;
    evidence.below_fuse.iter().find_map(|devices| {
        let arrived = Arrivals::at(devices).filter(|arrivals| arrivals.all < syncs / 2)?.all;
        let names: Vec<_> = devices.iter().map(|device| device.name.as_str()).collect();
        Some(format!(
            "Of {syncs} syncs, at most {arrived} reached {}, below the FUSE mount.",
            names.join(" and ")
        ))
    })
}

fn free_flush(evidence: &Evidence) -> Option<String> {
    let read = evidence.probe.read.unwrap_or_default();
    let limit = (read * FREE_READS).clamp(MIN_FREE_FLUSH, MAX_FREE_FLUSH);
    evidence.service_times.iter().find_map(|service| {
        let time = micros(durable_request_time(evidence, service).filter(|time| *time <= limit)?);
        let name = &service.disk.name;
        Some(format!("{name} reports data as durable after {time}, so it may wait for no device."))
    })
}

fn durable_request_time(evidence: &Evidence, service: &ServiceTime) -> Option<Duration> {
    let is_only_disk = matches!(evidence.devices.as_slice(), [device] if device.name == service.disk.name);
    // A FUSE process may buffer a direct write.
    let is_durable = evidence.below_fuse.is_empty() && service.disk.write_cache() == WriteCache::Safe;
    // The kernel's time includes the queue, which the parallel writes of a sync can fill.
    let direct = evidence.probe.direct.filter(|_| is_only_disk && is_durable);
    service.shortest().into_iter().chain(direct).min()
}

fn free_sync(evidence: &Evidence) -> Option<String> {
    let (storage, calls) = (&evidence.storage, evidence.probe.calls?);
    if storage.unknown.is_none() || do_syncs_pass_fuse(evidence) {
        return None;
    }
    let is_fuse = storage.mount.as_ref().is_some_and(|mount| mount.kind.starts_with("fuse"));
    // Even a cached write can make a short call, for the file's capabilities.
    let caches_writes = calls.write < calls.statfs.mul_f64(0.75);
    let (free_calls, write) = if is_fuse && caches_writes {
        // A direct write reaches the process, but it may also wait for a disk.
        (FREE_CALLS_OF_CACHING_FUSE, evidence.probe.direct.unwrap_or_default().min(2 * calls.statfs))
    } else {
        (FREE_CALLS, calls.write)
    };
    let plain = write.max(calls.statfs);
    (calls.sync <= plain.mul_f64(free_calls)).then(|| {
        format!(
            "A sync takes {}, about as long as a call that needs no disk ({}), so it may wait for no device.",
            micros(calls.sync),
            micros(plain)
        )
    })
}

/// Whether the disks below each FUSE mount have counted the syncs, which are then cheap for a good reason.
fn do_syncs_pass_fuse(evidence: &Evidence) -> bool {
    let syncs = evidence.probe.syncs;
    let are_counted = |Arrivals { all, of_others }| {
        of_others <= syncs * MAX_FOREIGN_FLUSHES && all.saturating_sub(of_others) >= syncs - syncs / 10
    };
    !evidence.below_fuse.is_empty()
        && evidence.below_fuse.iter().all(|devices| Arrivals::at(devices).is_some_and(are_counted))
}

/// The flushes of some disks during the syncs, and the writes of those without a cache.
struct Arrivals {
    all: u64,
    of_others: u64,
}

impl Arrivals {
    /// `None` if a disk does not count them.
    fn at(devices: &[Device]) -> Option<Arrivals> {
        let mut sum = Arrivals { all: 0, of_others: 0 };
        for device in devices {
            let (all, of_others) = match device.disk.write_cache() {
                WriteCache::Safe => (device.counts?.writes, device.others.writes),
                WriteCache::Volatile | WriteCache::Forced => {
                    (device.counts?.flushes?, device.others.flushes?)
                }
                WriteCache::Unknown => return None,
            };
            sum.all += all;
            sum.of_others += of_others;
        }
        Some(sum)
    }
}
