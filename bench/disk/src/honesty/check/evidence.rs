//! Collects the evidence: the properties of the devices, and their I/O counters during timed writes and syncs.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::{Duration, Instant};

use base::text::count;
use bench::measure::disks::{Counts, Disk, WriteCache};
use bench::measure::{
    AlignedBuffer, BLOCK, DirLocation, DirectIo, Error, Latencies, Result, Root, Stop, Storage, printable,
    virtualization,
};
use bench::runner::Runner;

use super::judge::micros;

#[derive(Clone, Debug)]
pub(super) struct Evidence {
    pub(super) storage: Storage,
    /// The hypervisor, if this is a virtual machine.
    pub(super) virtualized: Option<String>,
    pub(super) devices: Vec<Device>,
    /// For each FUSE mount that passes its files on, the devices that its syncs must reach.
    pub(super) below_fuse: Vec<Vec<Device>>,
    /// Of each disk whose own storage cannot be followed.
    pub(super) service_times: Vec<ServiceTime>,
    pub(super) probe: Probe,
}

/// A device at the bottom of the block device stack.
#[derive(Clone, Debug)]
pub(super) struct Device {
    pub(super) name: String,
    pub(super) model: String,
    /// The kernel's view of the write cache, which decides whether it sends flushes.
    pub(super) cache: Cache,
    pub(super) rotational: bool,
    pub(super) link: Link,
    /// The I/O counted during the syncs, including that of other processes.
    pub(super) counts: Option<Counts>,
    /// The estimated part of `counts` due to other processes, extrapolated from the idle intervals.
    pub(super) others: Counts,
    pub(super) disk: Disk,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cache {
    Volatile,
    /// No cache, or one that survives power loss.
    Safe,
    Unknown,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Link {
    /// A SATA disk that is not behind a caching controller.
    Ata,
    Usb,
    /// Anything else, such as NVMe, a battery-backed controller or a virtual disk.
    Other,
}

impl Evidence {
    /// Collects everything except the measurements.
    pub(super) fn gather(root: &Root, place: &DirLocation) -> Evidence {
        let storage = Storage::at(&root.0, place);
        let devices = |disks: &Vec<Disk>| disks.iter().cloned().map(Device::of).collect();
        Evidence {
            virtualized: virtualization(root),
            devices: devices(&storage.top_devices().disks),
            below_fuse: storage.below_fuse.iter().map(devices).collect(),
            service_times: storage.opaque_disks.iter().cloned().map(ServiceTime::new).collect(),
            probe: Probe::default(),
            storage,
        }
    }

    /// The current kernel counters of each device.
    pub(super) fn counts(&self) -> Vec<Option<Counts>> {
        let devices = self.devices.iter().chain(self.below_fuse.iter().flatten());
        devices.map(|device| device.disk.counts()).collect()
    }

    /// Adds the measured latencies and I/O counts.
    pub(super) fn measured(&mut self, counted: &IoCounts, probe: Probe) {
        self.probe = probe;
        let others = counted.idle.scaled_to(&counted.syncs);
        self.service_times.clone_from(&counted.service_times);
        let devices = self.devices.iter_mut().chain(self.below_fuse.iter_mut().flatten());
        for (device, (counts, others)) in devices.zip(counted.syncs.counts.iter().zip(others)) {
            device.counts = *counts;
            device.others = others.unwrap_or_default();
        }
    }

    /// Name and value pairs for the terminal.
    pub(super) fn figures(&self) -> Vec<(&str, String)> {
        let Probe { copy, direct, sync, syncs, calls, .. } = self.probe;
        let machine = self.virtualized.as_deref().unwrap_or("not virtualized");
        let mut figures = vec![("machine", machine.to_owned())];
        for device in &self.devices {
            let cache = match device.cache {
                Cache::Volatile => "a volatile write cache",
                Cache::Safe => "no volatile write cache",
                Cache::Unknown => "write cache unknown",
            };
            let spins = if device.rotational { ", rotational" } else { "" };
            figures.push((&device.name, format!("{}, {cache}{spins}", device.model)));
            let counted = match device.counts.map(|counts| (count(counts.writes), counts.flushes.map(count)))
            {
                Some((writes, Some(flushes))) => format!("{writes} writes, {flushes} flushes"),
                Some((writes, None)) => format!("{writes} writes; flushes are not counted"),
                None => "no counters".to_owned(),
            };
            figures.push(("", format!("counted during {syncs} syncs: {counted}")));
            let others = [device.others.writes, device.others.flushes.unwrap_or(0)];
            if others != [0, 0] {
                let [writes, flushes] = others.map(count);
                figures.push((
                    "",
                    format!("estimated I/O of other processes: {writes} writes, {flushes} flushes"),
                ));
            }
        }
        figures.push(("copy", format!("{} (a write into memory, median)", micros(copy))));
        let direct = direct.map_or_else(|| "not supported".to_owned(), micros);
        figures.push(("write", format!("{direct} (4 KiB to the device, no sync)")));
        figures.push(("sync", format!("{} (4 KiB and fdatasync)", micros(sync))));
        if let Some(calls) = calls {
            let [write, sync, statfs] = [calls.write, calls.sync, calls.statfs].map(micros);
            figures.push((
                "calls",
                format!("write {write}, fdatasync {sync}, statfs {statfs} (lower quartiles)"),
            ));
        }
        for service in &self.service_times {
            let time =
                service.shortest().map(|time| format!("{} (a flush or a durable write)", micros(time)));
            figures.extend(time.map(|time| (service.disk.name.as_str(), time)));
        }
        figures
    }
}

impl Device {
    fn of(disk: Disk) -> Device {
        let file = |name: &str| disk.read(name);
        let cache = match file("queue/write_cache").as_deref() {
            Some(word) if word.starts_with("write back") => Cache::Volatile,
            Some("write through" | "none") => Cache::Safe,
            _ => Cache::Unknown,
        };
        let vendor = file("device/vendor").filter(|vendor| !vendor.starts_with("0x"));
        let path = disk.path.to_string_lossy();
        let link = match &vendor {
            _ if path.contains("/usb") => Link::Usb,
            Some(vendor) if vendor == "ATA" => Link::Ata,
            _ => Link::Other,
        };
        let names = [vendor, file("device/model")].into_iter().flatten();
        let model = names.collect::<Vec<_>>().join(" ");
        Device {
            model: if model.is_empty() { "unknown model".to_owned() } else { printable(&model) },
            cache,
            rotational: file("queue/rotational").as_deref() == Some("1"),
            link,
            counts: None,
            others: Counts::default(),
            name: disk.name.clone(),
            disk,
        }
    }
}

/// The positions in `/sys/block/*/stat` of a count of requests. Their milliseconds are in the second position.
const WRITES: [usize; 2] = [4, 7];
const FLUSHES: [usize; 2] = [15, 16];

/// A disk's durable requests since the boot: its flushes, or its writes if it has no cache.
#[derive(Clone, Copy, Debug)]
struct Requests {
    count: u64,
    milliseconds: u64,
}

impl Requests {
    /// An upper bound, because the kernel rounds its sum to milliseconds.
    fn mean_since(self, earlier: Requests) -> Option<Duration> {
        let count = u32::try_from(self.count.checked_sub(earlier.count)?).ok()?;
        Duration::from_millis(self.milliseconds.checked_sub(earlier.milliseconds)? + 1).checked_div(count)
    }
}

/// The time that a disk takes to make data durable, by the kernel's counters. It can be measured for each disk of a
/// stack, whatever the file system above it does for a sync.
#[derive(Clone, Debug)]
pub(super) struct ServiceTime {
    pub(super) disk: Disk,
    fields: [usize; 2],
    samples: Vec<Requests>,
}

impl ServiceTime {
    pub(super) fn new(disk: Disk) -> ServiceTime {
        let fields = if disk.write_cache() == WriteCache::Safe { WRITES } else { FLUSHES };
        ServiceTime { disk, fields, samples: Vec::new() }
    }

    pub(super) fn sample(&mut self) {
        let stat = self.disk.read("stat").unwrap_or_default();
        let [count, milliseconds] = self.fields.map(|at| stat.split_whitespace().nth(at)?.parse().ok());
        self.samples
            .extend(count.zip(milliseconds).map(|(count, milliseconds)| Requests { count, milliseconds }));
    }

    /// The lowest mean between any two samples, since a busy CPU only adds time. `None` without requests.
    pub(super) fn shortest(&self) -> Option<Duration> {
        let means_since = |(at, earlier): (usize, &Requests)| {
            self.samples[at..].iter().filter_map(|later| later.mean_since(*earlier)).min()
        };
        self.samples.iter().enumerate().filter_map(means_since).min()
    }
}

// Measures the latency of a buffered write, a direct write and a sync.

/// The maximum number of samples for each kind of write.
const MAX_SAMPLES: u64 = 400;
/// Syncing alternates with idle intervals, which reveal the I/O of other processes.
const SLICES: u64 = 4;
const BLOCKS: u64 = 64;
pub(super) const BYTES: u64 = BLOCKS * BLOCK as u64;

/// Median latencies.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct Probe {
    /// A write into the page cache.
    pub(super) copy: Duration,
    /// A direct write without a sync, if the file system supports it.
    pub(super) direct: Option<Duration>,
    /// A direct read. It is measured only above a disk whose storage cannot be followed.
    pub(super) read: Option<Duration>,
    /// A write and `fdatasync`, always to the same block.
    pub(super) sync: Duration,
    pub(super) calls: Option<Calls>,
    pub(super) syncs: u64,
    /// How often the thread left its CPU during the syncs, as it does to wait for a device or a server.
    pub(super) context_switches: Option<u64>,
}

/// Single calls that were made in turns. Each time is the lower quartile, since a busy CPU only adds time.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Calls {
    pub(super) write: Duration,
    pub(super) sync: Duration,
    /// It reaches the process or the server of a file system, and needs no disk.
    pub(super) statfs: Duration,
}

#[derive(Clone, Debug, Default)]
pub(super) struct IoCounts {
    /// While this process was idle.
    pub(super) idle: Intervals,
    /// While it was syncing.
    pub(super) syncs: Intervals,
    pub(super) service_times: Vec<ServiceTime>,
}

/// Measures in a temporary directory, each kind of write for at most `time`. `evidence` names the disks to count at.
pub(super) fn run(dir: &Path, time: Duration, stop: &Stop, evidence: &Evidence) -> Result<(Probe, IoCounts)> {
    let path = dir.join("honesty");
    let fail = || Error::io("write", &path);
    let file = File::options().create_new(true).read(true).write(true).open(&path).map_err(fail())?;
    let mut block = AlignedBuffer::new(BLOCK);
    for at in 0..BLOCKS {
        file.write_all_at(block.as_slice(), at * BLOCK as u64).map_err(fail())?;
    }
    file.sync_all().map_err(fail())?;
    let median = |time, call: &mut dyn FnMut(u64) -> std::io::Result<()>| {
        Runner::bounded(stop, MAX_SAMPLES, time).measure("write", &path, call).map(|all| all.quantile(0.5))
    };
    let copy = median(time, &mut |at| file.write_all_at(block.as_slice(), at % BLOCKS * BLOCK as u64))?;
    file.sync_all().map_err(fail())?;
    let mut probe = Probe { copy, ..Probe::default() };
    let direct = File::options().read(true).write(true).open(&path).map_err(fail())?;
    if DirectIo::probe(dir)?.is_available() && DirectIo::enable(&direct).is_ok() {
        probe.direct = Some(median(time, &mut |_| direct.write_all_at(block.as_slice(), 0))?);
        if !evidence.service_times.is_empty() {
            probe.read = Some(median(time / 4, &mut |_| direct.read_exact_at(block.as_mut_slice(), 0))?);
        }
    }
    file.sync_all().map_err(fail())?;
    let mut counted = IoCounts { service_times: evidence.service_times.clone(), ..IoCounts::default() };
    let counts = &|| evidence.counts();
    let [mut both, mut writes, mut syncs, mut statfs] = [(); 4].map(|()| Latencies::new());
    let switches_before = context_switches();
    for _ in 0..SLICES {
        counted.idle.measure_during(counts, || stop.sleep(time / (4 * SLICES as u32)))?;
        let slice = |time| Runner::bounded(stop, MAX_SAMPLES / SLICES, time / SLICES as u32);
        counted.syncs.measure_during(counts, || {
            slice(time).measure("write", &path, |_| {
                let at = both.count();
                counted.service_times.iter_mut().for_each(ServiceTime::sample);
                if evidence.storage.has_outer_journal {
                    // An overwrite alone does not reach the journal.
                    file.set_len(BYTES + at + 1)?;
                }
                // Change the contents every time, so that no layer can skip the write.
                block.as_mut_slice()[..8].copy_from_slice(&(at + 1).to_le_bytes());
                both.time(|| {
                    writes.time(|| file.write_all_at(block.as_slice(), 0))?;
                    syncs.time(|| file.sync_data())
                })
            })
        })?;
        if evidence.storage.unknown.is_some() {
            // Only the time of the call matters.
            let call = |_| rustix::fs::fstatfs(&file).map(drop).or(Ok(()));
            statfs.merge(&slice(time / 4).measure("examine", &path, call)?);
        }
    }
    let context_switches =
        context_switches().zip(switches_before).map(|(after, before)| after.saturating_sub(before));
    let calls = (statfs.count() > 0).then(|| {
        let [write, sync, statfs] = [writes, syncs, statfs].map(|latencies| latencies.quantile(0.25));
        Calls { write, sync, statfs }
    });
    Ok((Probe { sync: both.quantile(0.5), calls, syncs: both.count(), context_switches, ..probe }, counted))
}

/// Includes the involuntary ones, because a FUSE process can preempt the thread and respond before it sleeps.
fn context_switches() -> Option<u64> {
    base::host::context_switches("/proc/thread-self/status")
}

// Sums the kernel's device counters over several intervals.

/// The counters of each device, always in the same order.
pub(super) type DeviceCounts = Vec<Option<Counts>>;

/// The sum of several intervals.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Intervals {
    pub(super) time: Duration,
    /// Per device. `None` if a counter was unavailable in any interval.
    pub(super) counts: DeviceCounts,
}

impl Intervals {
    pub(super) fn measure_during<T>(
        &mut self,
        counts: &dyn Fn() -> DeviceCounts,
        work: impl FnOnce() -> Result<T>,
    ) -> Result<T> {
        let (before, started) = (counts(), Instant::now());
        let done = work()?;
        self.add(started.elapsed(), &before, &counts());
        Ok(done)
    }

    pub(super) fn add(&mut self, time: Duration, before: &[Option<Counts>], after: &[Option<Counts>]) {
        let each = before.iter().zip(after).map(|(before, after)| Some(after.as_ref()?.since((*before)?)));
        self.counts = match self.time.is_zero() {
            true => each.collect(),
            false => self
                .counts
                .iter()
                .zip(each)
                .map(|(sum, one)| Some((*sum)?.combine(one?, u64::saturating_add)))
                .collect(),
        };
        self.time += time;
    }

    /// Scales the counts to the duration of `other`. For idle intervals, this estimates the I/O of other processes.
    pub(super) fn scaled_to(&self, other: &Intervals) -> DeviceCounts {
        let times = other.time.as_secs_f64() / self.time.as_secs_f64().max(1e-9);
        let scaled = |count: u64, _| (count as f64 * times).round() as u64;
        self.counts.iter().map(|counts| counts.map(|counts| counts.combine(counts, scaled))).collect()
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    fn counts(writes: u64) -> DeviceCounts {
        vec![Some(Counts { writes, flushes: Some(2 * writes), ..Counts::default() }), None]
    }

    #[test]
    fn sums_and_scales_intervals() {
        let (mut idle, mut syncs) = (Intervals::default(), Intervals::default());
        idle.add(Duration::from_millis(250), &counts(10), &counts(20));
        idle.add(Duration::from_millis(250), &counts(100), &counts(130));
        syncs.add(Duration::from_secs(2), &counts(20), &counts(100));
        assert_eq!((idle.time, &idle.counts), (Duration::from_millis(500), &counts(40)));
        assert_eq!(idle.scaled_to(&syncs), counts(160));
    }
}
