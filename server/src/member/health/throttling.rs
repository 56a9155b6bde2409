//! Measures for how long the limits of the member's cgroups were used up.
//!
//! For a CPU quota, the kernel counts the periods in which it has stopped the threads. For I/O it only counts bytes and
//! requests, so a limit counts as used up between two readings that show nearly its rate.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use base::host::{Cgroups, IoLimit};
use features::diagnosis::{CgroupLimit, ThrottledTimes};
use rustix::fs::{major, minor};

const FULL_SHARE: f64 = 0.9;
const SLICES_PER_SECOND: f64 = 10.0;
/// Of a stack of block devices.
const MAX_DEPTH: usize = 8;

/// Of a quota, the time of its throttled periods. Of a limit on I/O, the time that the I/O so far takes at its rate.
/// Nested cgroups can have equal limits, so each has a list.
type Counters = BTreeMap<CgroupLimit, Vec<Duration>>;

pub(super) struct ThrottleMeter {
    /// `/`, except in tests.
    root: PathBuf,
    /// The numbers of the devices below the member's files. `None` if they are unknown, as on btrfs.
    devices: Option<BTreeSet<String>>,
    last: Option<(Instant, Counters)>,
    times: ThrottledTimes,
}

impl ThrottleMeter {
    /// It may wait for the file systems of `directories`.
    pub(super) fn new(root: &Path, directories: &[PathBuf]) -> ThrottleMeter {
        let mut devices = BTreeSet::new();
        let are_known = directories.iter().all(|directory| {
            let Ok(number) = fs::metadata(directory).map(|found| found.dev() as _) else { return false };
            let device = root.join(format!("sys/dev/block/{}:{}", major(number), minor(number)));
            add_devices(&device, MAX_DEPTH, &mut devices);
            device.exists()
        });
        let devices = are_known.then_some(devices);
        ThrottleMeter { root: root.to_owned(), devices, last: None, times: ThrottledTimes::default() }
    }

    /// The totals of the limits that apply now. Limits can change, and the process can move to another cgroup.
    pub(super) fn read(&mut self, now: Instant) -> ThrottledTimes {
        let counters = self.counters();
        let (then, earlier) = self.last.take().unwrap_or((now, Counters::new()));
        let totals = counters.iter().map(|(limit, counters)| {
            let pairs = counters.iter().zip(earlier.get(limit).into_iter().flatten());
            let rise = pairs.map(|(later, earlier)| later.saturating_sub(*earlier)).max().unwrap_or_default();
            let throttled = match limit {
                CgroupLimit::Cpu(_) => rise,
                CgroupLimit::Io(_) if rise >= (now - then).mul_f64(FULL_SHARE) => now - then,
                CgroupLimit::Io(_) => Duration::ZERO,
            };
            let total = self.times.0.get(limit).copied().unwrap_or_default();
            (limit.clone(), total.saturating_add(throttled))
        });
        self.times = ThrottledTimes(totals.collect());
        self.last = Some((now, counters));
        self.times.clone()
    }

    fn counters(&self) -> Counters {
        let (groups, mut counters) = (Cgroups::below(&self.root), Counters::new());
        for quota in groups.cpu_quotas() {
            let cpus = (quota.cpus * 1000.0).round() / 1000.0;
            counters.entry(CgroupLimit::Cpu(cpus.to_string())).or_default().extend(quota.exhausted_time());
        }
        for limit in groups.io_limits() {
            if self.devices.as_ref().is_none_or(|devices| devices.contains(&limit.device)) {
                // A device has no counters before its first request.
                let seconds = limit.used().unwrap_or(0) as f64 / assured_rate(&limit);
                let name = CgroupLimit::Io(format!("{limit} on device {}", limit.device));
                counters.entry(name).or_default().extend(Duration::try_from_secs_f64(seconds).ok());
            }
        }
        counters
    }
}

/// The kernel allows a whole number of requests in each slice of time, so a limit of 16 can pass only 10 a second.
fn assured_rate(limit: &IoLimit) -> f64 {
    let rate = limit.per_second as f64;
    (rate - SLICES_PER_SECOND).max(rate / 2.0)
}

/// Adds the number of a device of sysfs, of its disk if it is a partition, and of the devices that it consists of.
fn add_devices(device: &Path, depth: usize, numbers: &mut BTreeSet<String>) {
    let disk = device.join("partition").exists().then(|| device.join(".."));
    numbers.extend(fs::read_to_string(device.join("dev")).ok().map(|number| number.trim().to_owned()));
    let parts = fs::read_dir(device.join("slaves")).into_iter().flatten().flatten().map(|part| part.path());
    for below in parts.chain(disk).filter(|_| depth > 0) {
        add_devices(&below, depth - 1, numbers);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    type Files<'a> = &'a [(&'a str, &'a str)];

    fn write(root: &Path, files: Files<'_>) {
        for (path, text) in files {
            fs::create_dir_all(root.join(path).parent().unwrap()).unwrap();
            fs::write(root.join(path), text).unwrap();
        }
    }

    /// The totals after each change of the files below `/sys/fs/cgroup`, a second apart. The member's files are on a
    /// volume that consists of a partition of the disk 8:0.
    fn totals(groups: &str, changes: &[Files<'_>]) -> Vec<String> {
        let dir = tempfile::tempdir().unwrap();
        let (root, start) = (dir.path(), Instant::now());
        let number = fs::metadata(root).unwrap().dev() as _;
        let volume = root.join(format!("sys/dev/block/{}:{}", major(number), minor(number)));
        write(root, &[("proc/self/cgroup", groups), ("sda/dev", "8:0\n"), ("sda/sda1/partition", "1\n")]);
        fs::create_dir_all(volume.join("slaves")).unwrap();
        std::os::unix::fs::symlink(root.join("sda/sda1"), volume.join("slaves/sda1")).unwrap();
        let mut meter = ThrottleMeter::new(root, &[root.to_owned()]);
        let read = |(second, files): (u64, &Files<'_>)| {
            write(&root.join("sys/fs/cgroup"), files);
            let times = meter.read(start + Duration::from_secs(second)).0;
            let texts = times.iter().map(|(limit, time)| format!("{}: {time:?}", limit.labels().1));
            Vec::from_iter(texts).join(", ")
        };
        (0..).zip(changes).map(read).collect()
    }

    #[test]
    fn the_quota_that_throttles_need_not_be_the_lowest() {
        let changes: [Files<'_>; 3] = [
            &[
                ("pod/own/cpu.max", "100000 100000"),
                ("pod/own/cpu.stat", "nr_throttled 70"),
                ("pod/cpu.max", "100000 50000"),
                ("pod/cpu.stat", "nr_throttled 0"),
            ],
            &[("pod/cpu.stat", "nr_throttled 8")],
            &[("pod/cpu.max", "max 50000")],
        ];
        assert_eq!(totals("0::/pod/own", &changes), ["1: 0ns, 2: 0ns", "1: 0ns, 2: 400ms", "1: 0ns"]);
    }

    #[test]
    fn equal_quotas_of_nested_groups_count_once() {
        let limits = ["cpu/a/", "cpu/a/b/"].map(|group| {
            [("cpu.cfs_quota_us", "10000"), ("cpu.cfs_period_us", "100000"), ("cpu.stat", "nr_throttled 0")]
                .map(|(file, text)| (format!("{group}{file}"), text))
        });
        let limits = Vec::from_iter(limits.iter().flatten().map(|(path, text)| (path.as_str(), *text)));
        let stats = [("cpu/a/cpu.stat", "nr_throttled 9"), ("cpu/a/b/cpu.stat", "nr_throttled 5")];
        assert_eq!(totals("3:cpu,cpuacct:/a/b", &[&limits, &stats]), ["0.1: 0ns", "0.1: 900ms"]);
    }

    #[test]
    fn a_limit_on_io_counts_at_its_rate_and_only_on_the_members_devices() {
        let changes: [Files<'_>; 3] = [
            &[("a/io.max", "8:0 wiops=100\n8:16 wiops=5\n")],
            &[("a/io.stat", "8:0 wios=50\n8:16 wios=5\n")],
            &[("a/io.stat", "8:0 wios=150\n8:16 wios=10\n")],
        ];
        let expected = ["0ns", "0ns", "1s"].map(|time| format!("wiops=100 on device 8:0: {time}"));
        assert_eq!(totals("0::/a/b", &changes), expected);
        let changes: [Files<'_>; 2] = [&[("io.max", "8:0 wiops=16\n")], &[("io.stat", "8:0 wios=10\n")]];
        assert_eq!(totals("0::/", &changes)[1], "wiops=16 on device 8:0: 1s");
        let changes: [Files<'_>; 2] = [
            &[("blkio/a/blkio.throttle.read_bps_device", "8:0 4096\n")],
            &[("blkio/a/blkio.throttle.io_service_bytes", "8:0 Read 8192\n")],
        ];
        assert_eq!(totals("2:blkio:/a", &changes)[1], "4096 B/s read on device 8:0: 1s");
    }
}
