//! Derives a verdict from the evidence.

use std::time::Duration;

use base::text::count;
use bench::measure::disks::WriteCache;
use bench::measure::{opaque_reason, units};

use super::evidence::{Cache, Device, Evidence, Link, ServiceTime};

/// Whether synced data survives a power cut.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Plausibility {
    Plausible,
    /// Syncs do not reach the medium.
    Suspicious,
    InMemory,
    /// The syncs may arrive, but the file system cannot find its files again.
    NoJournal,
    /// The storage cannot be followed to a disk, or the evidence is inconclusive.
    CannotTell,
    /// As `CannotTell`, but there is a sign that synced data can be lost.
    Doubtful,
}

/// Each reason is one sentence.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Verdict {
    pub(super) result: Plausibility,
    pub(super) reasons: Vec<String>,
}

/// Half a rotation at 15,000 rpm. Overwriting the same block takes a full rotation.
const HALF_ROTATION: Duration = Duration::from_millis(2);
/// No device completes a request faster than this.
const MIN_DEVICE_LATENCY: Duration = Duration::from_micros(5);
/// A sync that is faster than this, and never gives up the CPU, has only copied the data.
const MAX_COPY_LATENCY: Duration = Duration::from_micros(50);
/// A hypervisor that only copies to its memory responds faster than this.
const HOST_MEMORY_LATENCY: Duration = Duration::from_micros(100);

/// With more foreign flushes per sync than this, the estimate of our own flushes is too noisy.
pub(super) const MAX_FOREIGN_FLUSHES: u64 = 2;

/// The first rule that applies decides.
pub(super) fn judge(evidence: &Evidence) -> Verdict {
    let rules = [unsafe_layer, no_counters, missing_writes, missing_flushes, implausible_latency];
    let found = rules.iter().find_map(|rule| rule(evidence));
    let (result, reason) = match (found, &evidence.storage.unknown) {
        (None | Some((Plausibility::CannotTell, _)), Some(unknown)) => {
            (Plausibility::CannotTell, unknown.clone())
        }
        (Some(found), _) => found,
        (None, None) => (Plausibility::Plausible, plausible(evidence)),
    };
    if matches!(result, Plausibility::Plausible | Plausibility::CannotTell)
        && let Some(doubt) = first_doubt(evidence)
    {
        let reasons = evidence.storage.unknown.clone().into_iter().chain([doubt]).collect();
        return Verdict { result: Plausibility::Doubtful, reasons };
    }
    let mut reasons = vec![reason];
    if result == Plausibility::Plausible
        && let Some(name) = &evidence.virtualized
    {
        reasons
            .push(format!("This check runs inside {name}, and cannot see what the host does with a flush."));
    }
    Verdict { result, reasons }
}

type RuleResult = Option<(Plausibility, String)>;

/// A layer that is known to keep the data in memory, to drop syncs, or to have no journal.
fn unsafe_layer(Evidence { storage, .. }: &Evidence) -> RuleResult {
    let memory =
        storage.memory.as_ref().map(|memory| format!("The data is on {memory}, which is in memory."));
    let causes = [
        (Plausibility::InMemory, memory),
        (Plausibility::Suspicious, storage.dropped_syncs.clone()),
        (Plausibility::NoJournal, storage.missing_journal.clone()),
    ];
    causes.into_iter().find_map(|(result, reason)| Some((result, reason?)))
}

/// Where the kernel's counters are missing or meaningless, only the syncs themselves are evidence.
fn no_counters(evidence: &Evidence) -> RuleResult {
    let storage = &evidence.storage;
    let is_opaque = storage.mount.as_ref().is_some_and(|mount| opaque_reason(&mount.kind).is_some());
    if !is_opaque && !evidence.devices.is_empty() {
        return None;
    }
    if waits_for_no_device(evidence) {
        let sync = micros(evidence.probe.sync);
        let text = format!(
            "A sync on {} takes {sync} and waits for no device: the data stays in memory.",
            storage.text
        );
        return Some((Plausibility::InMemory, text));
    }
    Some((Plausibility::CannotTell, storage.unknown.clone()?))
}

fn waits_for_no_device(evidence: &Evidence) -> bool {
    let probe = evidence.probe;
    let kept_cpu = probe.context_switches.is_some_and(|switches| switches < probe.syncs / 4);
    probe.syncs > 0 && (probe.sync < MIN_DEVICE_LATENCY || (kept_cpu && probe.sync < MAX_COPY_LATENCY))
}

fn missing_writes(evidence: &Evidence) -> RuleResult {
    let writes: Option<u64> = evidence.devices.iter().map(|device| Some(device.counts?.writes)).sum();
    let syncs = evidence.probe.syncs;
    let Some(writes) = writes else {
        // A write to persistent memory is a copy.
        let is_persistent_memory = evidence.devices.iter().any(|device| device.name.starts_with("pmem"));
        if waits_for_no_device(evidence) && !is_persistent_memory {
            return Some(too_fast(evidence));
        }
        return Some((Plausibility::CannotTell, "The kernel has no I/O counters for the device.".to_owned()));
    };
    if writes < syncs / 2 {
        let text = format!(
            "{syncs} syncs returned, but the device received only {writes} writes: something (eatmydata, a sandbox, \
             a layer) intercepts the syncs."
        );
        return Some((Plausibility::Suspicious, text));
    }
    // Writes of other processes could hide missing writes, so subtract them.
    let others: u64 = evidence.devices.iter().map(|device| device.others.writes).sum();
    let own = writes.saturating_sub(others);
    let is_hidden = own < syncs / 2;
    if is_hidden && !waits_for_no_device(evidence) {
        let text = format!(
            "The device received {} writes during {syncs} syncs, and other processes cause about {} in that time, \
             which hides the writes of the syncs. Run the check again on an idle machine.",
            count(writes),
            count(others)
        );
        return Some((Plausibility::CannotTell, text));
    }
    (is_hidden || evidence.probe.sync < MIN_DEVICE_LATENCY).then(|| too_fast(evidence))
}

fn too_fast(evidence: &Evidence) -> (Plausibility, String) {
    let text = format!(
        "A sync takes {}, about as long as a copy in memory ({}): no device is that fast.",
        micros(evidence.probe.sync),
        micros(evidence.probe.copy)
    );
    (Plausibility::Suspicious, text)
}

/// A device with a volatile cache needs about one flush per sync.
fn missing_flushes(evidence: &Evidence) -> RuleResult {
    let volatile: Vec<_> = evidence.devices.iter().filter(|device| device.cache == Cache::Volatile).collect();
    let syncs = evidence.probe.syncs;
    if volatile.is_empty() {
        return None;
    }
    let flushes: Option<Vec<_>> = volatile.iter().map(|device| device.counts?.flushes).collect();
    let Some(flushes) = flushes else {
        let text = "The device has a volatile write cache, and this kernel does not count flushes (that needs Linux 5.5).";
        return Some((Plausibility::CannotTell, text.to_owned()));
    };
    let enough = syncs - syncs / 10;
    // Other processes can only increase the count. With multipath or mirrors, one device with enough flushes suffices.
    let most = flushes.iter().copied().max().unwrap_or(0);
    if most < enough {
        let text = format!(
            "{} has a volatile write cache, and {syncs} syncs flushed it only {most} times: synced data may still be \
             in the cache.",
            volatile[0].name
        );
        return Some((Plausibility::Suspicious, text));
    }
    // Flushes of other processes could hide missing flushes, so subtract them.
    let is_conclusive = |(device, flushes): (&&Device, &u64)| {
        let others = device.others.flushes.unwrap_or(0);
        others <= syncs * MAX_FOREIGN_FLUSHES && flushes.saturating_sub(others) >= enough
    };
    if volatile.iter().zip(&flushes).any(is_conclusive) {
        return None;
    }
    let others = volatile.iter().filter_map(|device| device.others.flushes).max().unwrap_or(0);
    let text = format!(
        "{} was flushed {} times during {syncs} syncs, and other processes cause about {} flushes in that time, \
         which hides the flushes of the syncs. Run the check again on an idle machine.",
        volatile[0].name,
        count(most),
        count(others)
    );
    Some((Plausibility::CannotTell, text))
}

/// Syncs that are implausibly fast for the kind of device.
fn implausible_latency(evidence: &Evidence) -> RuleResult {
    let sync = evidence.probe.sync;
    let virtualized = evidence.virtualized.is_some();
    let rotating = evidence.devices.iter().find(|device| device.rotational);
    if let Some(device) = rotating.filter(|_| !virtualized && sync < HALF_ROTATION) {
        let (result, what, cause) = match device.link {
            Link::Ata | Link::Usb => {
                (Plausibility::Suspicious, "a synced overwrite", "the disk acknowledges from its cache.")
            }
            Link::Other => {
                let cause =
                    "a controller acknowledges from its cache. That is safe if the cache has a battery.";
                (Plausibility::CannotTell, "a sync", cause)
            }
        };
        let (name, sync) = (&device.name, micros(sync));
        let text =
            format!("{name} is rotational, and {what} takes {sync}, less than half a rotation: {cause}");
        return Some((result, text));
    }
    if evidence.devices.iter().any(|device| device.cache == Cache::Unknown) {
        let text = "The kernel does not report whether the device has a volatile cache.";
        return Some((Plausibility::CannotTell, text.to_owned()));
    }
    let volatile = evidence.devices.iter().any(|device| device.cache == Cache::Volatile);
    if let Some(direct) = evidence.probe.direct.filter(|direct| volatile && sync < direct.mul_f64(1.25)) {
        let text = format!(
            "The device has a volatile write cache, and a write with a sync ({}) takes no longer than one without ({}): \
             either power-loss protection makes flushes free (see the data sheet), or they are ignored.",
            micros(sync),
            micros(direct)
        );
        return Some((Plausibility::CannotTell, text));
    }
    if volatile {
        return None;
    }
    if evidence.devices.iter().any(|device| device.link == Link::Usb) {
        let text = "The device reports no write cache, so the kernel sends no flushes. USB adapters often hide a cache that \
             exists.";
        return Some((Plausibility::CannotTell, text.to_owned()));
    }
    (virtualized && sync < HOST_MEMORY_LATENCY).then(|| {
        let text = format!(
            "The virtual disk reports no write cache, so the kernel sends no flushes, and a sync takes {}. That is \
             safe if the host writes through to a fast device, and unsafe if it only copies the data to its memory.",
            micros(sync)
        );
        (Plausibility::CannotTell, text)
    })
}

fn plausible(evidence: &Evidence) -> String {
    let (syncs, sync) = (evidence.probe.syncs, micros(evidence.probe.sync));
    let Some(device) = evidence.devices.iter().find(|device| device.cache == Cache::Volatile) else {
        return format!(
            "The device has no volatile write cache (it has none, it is off, or it has power-loss protection), so a \
             completed write is durable; {syncs} syncs wrote to it, each in {sync}."
        );
    };
    let (name, flushes) = (&device.name, count(device.counts.and_then(|counts| counts.flushes).unwrap_or(0)));
    let write = match evidence.probe.direct {
        Some(direct) => format!(", longer than a write without it ({})", micros(direct)),
        None => String::new(),
    };
    let others = match device.others.flushes {
        Some(others @ 1..) => format!(" (about {} of them by other processes)", count(others)),
        _ => String::new(),
    };
    format!(
        "{syncs} syncs flushed the volatile cache of {name} {flushes} times{others}; a sync takes {sync}{write}."
    )
}

pub(super) fn micros(time: Duration) -> String {
    units::micros(time.as_nanos() as f64 / 1000.0)
}

/// A sync that takes at most this many calls to the file system's process or server has waited for nothing else.
const FREE_CALLS: f64 = 1.5;
/// With a write-back cache, a sync on FUSE also sends the data and the file's times.
const FREE_CALLS_OF_CACHING_FUSE: f64 = 4.0;
/// A disk's flush is free if it takes at most this many reads.
const FREE_READS: u32 = 2;
/// The bounds of that limit, since a read can come from a cache above the disk, or wait for a slow medium.
const MIN_FREE_FLUSH: Duration = Duration::from_micros(150);
const MAX_FREE_FLUSH: Duration = Duration::from_micros(500);

/// Signs that storage which cannot be followed drops its syncs. None is a proof: a server may have a protected cache.
///
/// The first sign, as a sentence.
fn first_doubt(evidence: &Evidence) -> Option<String> {
    let rules = [missing_below_fuse, free_flush, free_sync];
    evidence.storage.doubt.clone().or_else(|| rules.iter().find_map(|rule| rule(evidence)))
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
