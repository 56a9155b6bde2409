//! Tests every branch of the verdict on fake /sys and /proc trees.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::time::Duration;

use bench::measure::{DirLocation, Root};

use super::evidence::{Evidence, ServiceTime};
use super::judge::{Plausibility, Verdict, judge};
use super::probe::{Calls, IoCounts, Probe};

const SYNCS: u64 = 400;

/// A machine with one disk, and the changes of its counters during the syncs.
#[derive(Clone)]
struct Machine {
    disk: &'static str,
    /// The directory of the disk under /sys/devices.
    bus: &'static str,
    file_system: &'static str,
    source: &'static str,
    options: &'static str,
    cache: Option<&'static str>,
    reported_cache: Option<&'static str>,
    vendor: Option<&'static str>,
    rotational: bool,
    virtualized: bool,
    /// Writes and flushes per sync.
    writes: f64,
    flushes: f64,
    /// Writes and flushes of other processes per second.
    others: f64,
    context_switches: u64,
    old_kernel: bool,
    iostats: &'static str,
    partition: bool,
    /// A copy, a direct write and a write with a sync.
    micros: (f64, Option<f64>, f64),
    statfs_micros: f64,
    /// The time of a write or a flush by the kernel's counters.
    service_micros: f64,
}

/// A desktop NVMe disk with a volatile cache and slow flushes.
const NVME: Machine = Machine {
    disk: "nvme0n1",
    bus: "pci0/nvme/nvme0",
    file_system: "ext4",
    source: "/dev/nvme0n1",
    options: "rw,relatime",
    cache: Some("write back"),
    reported_cache: None,
    vendor: None,
    rotational: false,
    virtualized: false,
    writes: 1.0,
    flushes: 1.0,
    others: 0.0,
    context_switches: SYNCS,
    old_kernel: false,
    iostats: "1",
    partition: true,
    micros: (1.5, Some(20.0), 900.0),
    statfs_micros: 1.0,
    service_micros: 850.0,
};
/// A rotational SATA disk.
const SATA: Machine = Machine {
    disk: "sda",
    bus: "pci0/ata1/host0/target0/0:0:0:0",
    source: "/dev/sda1",
    vendor: Some("ATA"),
    reported_cache: Some("write back"),
    rotational: true,
    micros: (1.5, Some(90.0), 8_400.0),
    ..NVME
};
const VIRTIO: Machine = Machine {
    disk: "vda",
    bus: "pci0/virtio1",
    source: "/dev/vda",
    vendor: Some("0x1af4"),
    rotational: true,
    virtualized: true,
    partition: false,
    micros: (1.5, Some(120.0), 300.0),
    ..NVME
};

impl Machine {
    fn stat(&self, disk: &Path, syncs: u64, seconds: f64) {
        let count = |each: f64| (each * (1000 + syncs) as f64 + self.others * seconds) as u64;
        let busy_ms = (self.service_micros * syncs as f64 / 1e3) as u64;
        let flushes =
            if self.old_kernel { String::new() } else { format!(" {} {busy_ms}", count(self.flushes)) };
        let text = format!("1 2 3 4 {} 6 7 {busy_ms} 9 10 11 12 13 14 15{flushes}\n", count(self.writes));
        fs::write(disk.join("stat"), text).unwrap();
    }

    fn judge(&self) -> Verdict {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path();
        let disk = root.join("sys/devices").join(self.bus).join("block").join(self.disk);
        let write = |path: &Path, text: &str| {
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, format!("{text}\n")).unwrap();
        };
        write(&disk.join("queue/rotational"), if self.rotational { "1" } else { "0" });
        write(&disk.join("dev"), "8:0");
        write(&disk.join("queue/iostats"), self.iostats);
        let optional = [("queue/write_cache", self.cache), ("device/vendor", self.vendor)];
        for (file, text) in optional.into_iter().filter_map(|(file, text)| Some((file, text?))) {
            write(&disk.join(file), text);
        }
        if let Some(word) = self.reported_cache {
            write(&disk.join("device/scsi_disk/0:0:0:0/cache_type"), word);
        }
        let mut place = disk.clone();
        if self.partition {
            place = disk.join("part1");
            write(&place.join("partition"), "1");
        }
        fs::create_dir_all(root.join("sys/dev/block")).unwrap();
        if self.disk != "none" {
            symlink(&place, root.join("sys/dev/block/8:1")).unwrap();
        }
        let mount =
            format!("30 1 8:1 / / {} shared:1 - {} {} rw", self.options, self.file_system, self.source);
        write(&root.join("proc/self/mountinfo"), &mount);
        write(&root.join("sys/fs/ext4").join(place.file_name().unwrap()).join("journal_task"), "7");
        let flags = if self.virtualized { "flags : fpu hypervisor" } else { "flags : fpu" };
        write(&root.join("proc/cpuinfo"), &format!("processor : 0\n{flags}"));
        self.stat(&disk, 0, 0.0);

        let at = DirLocation { path: "/data".into(), device: (8, 1) };
        let mut evidence = Evidence::gather(&Root(root.to_owned()), &at);
        let mut counted = IoCounts { service_times: evidence.service_times.clone(), ..IoCounts::default() };
        let begin = evidence.counts();
        self.stat(&disk, 0, 1.0);
        let between = evidence.counts();
        counted.idle.add(Duration::from_secs(1), &begin, &between);
        counted.service_times.iter_mut().for_each(ServiceTime::sample);
        self.stat(&disk, SYNCS, 2.0);
        counted.service_times.iter_mut().for_each(ServiceTime::sample);
        counted.syncs.add(Duration::from_secs(1), &between, &evidence.counts());
        let micros = |micros: f64| Duration::from_secs_f64(micros / 1e6);
        let (copy, direct, sync) = self.micros;
        let probe = Probe {
            copy: micros(copy),
            direct: direct.map(micros),
            read: direct.map(micros),
            sync: micros(sync),
            calls: Some(Calls {
                write: micros(copy),
                sync: micros(sync - copy),
                statfs: micros(self.statfs_micros),
            }),
            syncs: SYNCS,
            context_switches: Some(self.context_switches),
        };
        evidence.measured(&counted, probe);
        assert!(evidence.figures().len() > 3);
        judge(&evidence)
    }

    fn expect(&self, result: Plausibility, text: &str) {
        let verdict = self.judge();
        assert_eq!(verdict.result, result, "{verdict:?}");
        assert!(verdict.reasons.join(" ").contains(text), "{text} is not in {verdict:?}");
    }
}

#[test]
fn honest_devices_are_never_suspicious() {
    use Plausibility::{CannotTell, Plausible};
    NVME.expect(Plausible, "400 syncs flushed the volatile cache of nvme0n1 400 times");
    // Two journal writes per sync, plus other processes.
    Machine { writes: 3.0, flushes: 2.7, ..NVME }.expect(Plausible, "1,080 times");
    SATA.expect(Plausible, "flushed");
    VIRTIO.expect(Plausible, "what the host does with a flush");
    // Power-loss protection: no volatile cache, no flushes, fast syncs.
    Machine { cache: Some("write through"), flushes: 0.0, micros: (1.5, Some(15.0), 18.0), ..NVME }
        .expect(Plausible, "power-loss protection");
    // The same, but the device reports a cache and flushes are free.
    Machine { micros: (1.5, Some(15.0), 18.0), ..NVME }.expect(CannotTell, "either power-loss protection");
    // The disk itself reports that its write cache is off.
    let off =
        Machine { cache: Some("write through"), reported_cache: Some("write through"), flushes: 0.0, ..SATA };
    off.expect(Plausible, "no volatile write cache");
    // Flushes show that it was on, and `temporary write through` would have left it on.
    Machine { flushes: 1.0, ..off }.expect(Plausibility::Doubtful, "install sdparm");
    // A battery-backed controller that reports a rotational disk and responds from memory, in either cache mode.
    for cache in ["write back", "write through"] {
        let raid = Machine { cache: Some(cache), reported_cache: None, vendor: Some("AVAGO"), ..SATA };
        Machine { micros: (1.5, Some(40.0), 60.0), ..raid }.expect(CannotTell, "if the cache has a battery");
    }
    // A virtual disk without a cache is plausible only if it is slower than the host's memory.
    let through = Machine { cache: Some("write through"), flushes: 0.0, ..VIRTIO };
    through.expect(Plausible, "what the host does");
    Machine { micros: (1.5, Some(20.0), 25.0), ..through }.expect(CannotTell, "unsafe if it only copies");
    Machine { micros: (1.5, Some(24.0), 25.0), ..VIRTIO }.expect(CannotTell, "or they are ignored");
    // The rotational flag of a virtual disk is ignored.
    Machine { micros: (1.5, Some(20.0), 150.0), ..VIRTIO }.expect(Plausible, "flushed");
    // nobarrier is harmless without a volatile cache.
    Machine { options: "rw,nobarrier", cache: Some("write through"), flushes: 0.0, ..NVME }
        .expect(Plausible, "no volatile write cache");
}

#[test]
fn is_inconclusive_without_kernel_counters() {
    use Plausibility::CannotTell;
    for (file_system, text) in [
        ("nfs4", "depends on the file server"),
        ("fuse.sshfs", "depends on the process"),
        ("9p", "the file server or the host"),
        ("zfs", "several devices"),
        ("overlay", "upper directory is not visible"),
        ("ubifs", "no block device"),
    ] {
        Machine { file_system, disk: "none", source: "none", ..NVME }.expect(CannotTell, text);
    }
    Machine { old_kernel: true, ..NVME }.expect(CannotTell, "does not count flushes");
    Machine { cache: None, ..NVME }
        .expect(CannotTell, "does not report whether the device has a volatile cache");
    Machine { bus: "pci0/usb1/1-1/host6", cache: Some("write through"), flushes: 0.0, ..NVME }
        .expect(CannotTell, "USB adapters");
}

#[test]
fn doubts_unknown_storage_whose_syncs_cost_nothing() {
    use Plausibility::{CannotTell, Doubtful};
    for (file_system, write, sync, result) in [
        ("fuse.a", 40.0, 34.0, Doubtful),
        ("fuse.a", 40.0, 250.0, CannotTell),
        // With a write-back cache, the sync makes several calls.
        ("fuse.a", 2.0, 100.0, Doubtful),
        ("fuse.a", 18.0, 100.0, Doubtful),
        ("fuse.a", 2.0, 250.0, CannotTell),
        ("nfs4", 2.0, 35.0, Doubtful),
        ("nfs4", 2.0, 100.0, CannotTell),
    ] {
        let micros = (write, None, write + sync);
        Machine { file_system, disk: "none", source: "none", micros, statfs_micros: 30.0, ..NVME }.expect(
            result,
            if result == Doubtful { "a call that needs no disk" } else { "cannot be followed" },
        );
    }
    for cache in ["write back", "write through"] {
        let served = Machine { disk: "nbd0", cache: Some(cache), micros: (1.5, Some(600.0), 1200.0), ..NVME };
        served.expect(CannotTell, "below nbd0");
        Machine { service_micros: 60.0, ..served }
            .expect(Doubtful, "nbd0 reports data as durable after 62.5 us");
    }
    // A disk that the kernel knows may be that fast.
    Machine { service_micros: 60.0, ..NVME }.expect(Plausibility::Plausible, "flushed");
}

#[test]
fn disabled_counters_are_no_evidence() {
    use Plausibility::{CannotTell, Suspicious};
    let uncounted = Machine { iostats: "0", writes: 0.0, ..NVME };
    uncounted.expect(CannotTell, "no I/O counters");
    let copying = Machine { context_switches: 0, micros: (1.5, None, 3.0), ..uncounted };
    copying.expect(Suspicious, "a copy in memory");
    Machine { disk: "pmem0", ..copying }.expect(CannotTell, "no I/O counters");
}

#[test]
fn finds_memory_by_its_name_or_by_syncs_that_do_not_wait() {
    use Plausibility::{CannotTell, InMemory, Suspicious};
    Machine { file_system: "tmpfs", ..NVME }.expect(InMemory, "on a tmpfs");
    Machine { disk: "zram0", bus: "virtual", ..NVME }.expect(InMemory, "on a RAM disk");
    let hidden = Machine { file_system: "overlay", micros: (1.5, None, 20.0), ..NVME };
    hidden.expect(CannotTell, "not visible");
    let copying = Machine { context_switches: 5, ..hidden };
    copying.expect(InMemory, "waits for no device");
    // The writes of other processes do not hide that syncs are intercepted.
    Machine { file_system: "ext4", others: 400.0, writes: 0.0, ..copying }
        .expect(Suspicious, "a copy in memory");
}

/// If other processes flush the disk, the raw count cannot show whether our syncs do.
#[test]
fn foreign_flushes_do_not_hide_missing_ones() {
    use Plausibility::{CannotTell, Plausible, Suspicious};
    Machine { others: 477.0, ..NVME }.expect(Plausible, "877 times (about 477 of them by other processes)");
    Machine { others: 100.0, flushes: 0.0, ..NVME }.expect(Suspicious, "flushed it only 100 times");
    for (others, flushes) in [(400.0, 0.0), (700.0, 0.0), (400.0, 0.5), (5_000.0, 0.0), (5_000.0, 1.0)] {
        Machine { others, flushes, ..NVME }.expect(CannotTell, "hides the flushes of the syncs");
    }
    // The same applies to their writes.
    let through = Machine { cache: Some("write through"), flushes: 0.0, ..NVME };
    Machine { others: 400.0, ..through.clone() }.expect(Plausible, "no volatile write cache");
    Machine { others: 400.0, writes: 0.0, ..through }.expect(CannotTell, "hides the writes of the syncs");
}

#[test]
fn reports_each_kind_of_dishonest_setup() {
    use Plausibility::Suspicious;
    Machine { options: "rw,nobarrier", ..NVME }.expect(Suspicious, "Mounted with nobarrier");
    Machine { file_system: "overlay", options: "rw,volatile", ..NVME }.expect(Suspicious, "syncs do nothing");
    Machine { flushes: 0.0, ..NVME }.expect(Suspicious, "flushed it only 0 times");
    Machine { flushes: 0.5, ..NVME }.expect(Suspicious, "flushed it only 200 times");
    Machine { writes: 0.0, flushes: 0.0, ..NVME }.expect(Suspicious, "received only 0 writes");
    Machine { micros: (1.5, None, 2.5), ..NVME }.expect(Suspicious, "about as long as a copy in memory");
    Machine { cache: Some("write through"), flushes: 0.0, ..SATA }
        .expect(Suspicious, "is configured not to flush");
    Machine { micros: (1.5, Some(50.0), 120.0), ..SATA }.expect(Suspicious, "less than half a rotation");
    let usb = Machine { bus: "pci0/usb1/1-1/host6", vendor: Some("WD"), reported_cache: None, ..SATA };
    Machine { cache: Some("write through"), flushes: 0.0, micros: (1.5, Some(200.0), 220.0), ..usb }
        .expect(Suspicious, "acknowledges from its cache");
}
