//! Collects the evidence: the properties of the devices, and their I/O counters during timed writes and syncs.

use std::time::Duration;

use base::text::count;
use bench::measure::disks::{Counts, Disk, WriteCache};
use bench::measure::{DirLocation, Root, Storage, printable, virtualization};

use super::judge::micros;
use super::probe::{IoCounts, Probe};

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
