//! Finds the cgroups of this process, and reads their limits. Version 2 has one hierarchy, and version 1 has one per
//! controller.

use std::fmt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::measure::root::{Root, read_trimmed as read};

/// Version 1 reports "no limit" as a huge page-aligned number.
const NO_LIMIT: u64 = 1 << 60;

/// The directories of this process's cgroups and their ancestors. All their limits apply.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Cgroups {
    /// The directories of version 2.
    pub unified: Vec<PathBuf>,
    /// Those of version 1's `blkio` controller.
    pub io: Vec<PathBuf>,
    /// Those of its `cpu` controller.
    pub cpu: Vec<PathBuf>,
    /// Those of its `memory` controller.
    pub memory: Vec<PathBuf>,
}

impl Cgroups {
    /// Finds the cgroups below `root`.
    pub fn of(root: &Root) -> Cgroups {
        let mut groups = Cgroups::default();
        for line in root.read("proc/self/cgroup").unwrap_or_default().lines() {
            let mut parts = line.splitn(3, ':');
            let (Some(_), Some(controllers), Some(path)) = (parts.next(), parts.next(), parts.next()) else {
                continue;
            };
            let top = "sys/fs/cgroup";
            if controllers.is_empty() {
                // Version 2 is mounted either alone or under `unified`, next to version 1.
                let base = root.path(top);
                let base = if base.join("cgroup.controllers").exists() { base } else { base.join("unified") };
                groups.unified = with_ancestors(&base, path);
                continue;
            }
            for (controller, dirs) in
                [("blkio", &mut groups.io), ("cpu", &mut groups.cpu), ("memory", &mut groups.memory)]
            {
                if controllers.split(',').any(|found| found == controller) {
                    // The mount has the name of all its controllers (`cpu,cpuacct`) or of this one only.
                    let together = root.path(top).join(controllers);
                    let base = if together.exists() { together } else { root.path(top).join(controller) };
                    *dirs = with_ancestors(&base, path);
                }
            }
        }
        groups
    }

    /// The limits on I/O, for all devices.
    pub fn io_limits(&self) -> Vec<IoLimit> {
        let unified = self.unified.iter().flat_map(|dir| IoLimit::of_version_2(dir));
        unified.chain(self.io.iter().flat_map(|dir| IoLimit::of_version_1(dir))).collect()
    }

    /// The lowest quota of CPU time.
    pub fn cpu_quota(&self) -> Option<CpuQuota> {
        let unified = self.unified.iter().filter_map(|dir| {
            let text = read(&dir.join("cpu.max"))?;
            let (quota, period) = text.split_once(' ')?;
            CpuQuota::new(dir, quota, period)
        });
        let version_1 = self.cpu.iter().filter_map(|dir| {
            CpuQuota::new(dir, &read(&dir.join("cpu.cfs_quota_us"))?, &read(&dir.join("cpu.cfs_period_us"))?)
        });
        unified.chain(version_1).min_by(|one, other| one.cpus.total_cmp(&other.cpus))
    }

    /// The lowest limit on memory, in bytes.
    pub fn memory_limit(&self) -> Option<u64> {
        let unified = self.unified.iter().map(|dir| dir.join("memory.max"));
        let version_1 = self.memory.iter().map(|dir| dir.join("memory.limit_in_bytes"));
        let limits = unified.chain(version_1).filter_map(|file| read(&file)?.parse::<u64>().ok());
        limits.filter(|&limit| limit < NO_LIMIT).min()
    }
}

/// One limit of a cgroup on the I/O of one device.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct IoLimit {
    /// The major and minor number: `254:0`.
    pub device: String,
    /// What is limited.
    pub resource: IoResource,
    /// The most bytes or operations in a second.
    pub per_second: u64,
    dir: PathBuf,
    is_unified: bool,
}

/// What an [`IoLimit`] limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IoResource {
    /// Bytes read.
    ReadBytes,
    /// Bytes written.
    WrittenBytes,
    /// Requests to read.
    Reads,
    /// Requests to write.
    Writes,
}

impl IoResource {
    const ALL: [IoResource; 4] =
        [IoResource::ReadBytes, IoResource::WrittenBytes, IoResource::Reads, IoResource::Writes];

    /// Its keys in `io.max` and in `io.stat`.
    fn keys_of_version_2(self) -> (&'static str, &'static str) {
        match self {
            IoResource::ReadBytes => ("rbps", "rbytes"),
            IoResource::WrittenBytes => ("wbps", "wbytes"),
            IoResource::Reads => ("riops", "rios"),
            IoResource::Writes => ("wiops", "wios"),
        }
    }

    /// The ends of the names of the files with its limit and with its counter, and its word in the latter.
    fn names_of_version_1(self) -> (&'static str, &'static str, &'static str) {
        match self {
            IoResource::ReadBytes => ("read_bps_device", "io_service_bytes", "Read"),
            IoResource::WrittenBytes => ("write_bps_device", "io_service_bytes", "Write"),
            IoResource::Reads => ("read_iops_device", "io_serviced", "Read"),
            IoResource::Writes => ("write_iops_device", "io_serviced", "Write"),
        }
    }
}

impl IoLimit {
    /// A line of `io.max` is `254:0 rbps=max wbps=1048576 riops=max wiops=120`.
    fn of_version_2(dir: &Path) -> Vec<IoLimit> {
        let mut limits = Vec::new();
        for (device, settings) in lines_by_device(&read(&dir.join("io.max")).unwrap_or_default()) {
            for resource in IoResource::ALL {
                let found = value_of(settings, resource.keys_of_version_2().0);
                limits.extend(found.map(|per_second| IoLimit {
                    device: device.to_owned(),
                    resource,
                    per_second,
                    dir: dir.to_owned(),
                    is_unified: true,
                }));
            }
        }
        limits
    }

    /// Each resource has a file, with lines like `254:0 120`.
    fn of_version_1(dir: &Path) -> Vec<IoLimit> {
        let mut limits = Vec::new();
        for resource in IoResource::ALL {
            let file = dir.join(format!("blkio.throttle.{}", resource.names_of_version_1().0));
            for (device, limit) in lines_by_device(&read(&file).unwrap_or_default()) {
                limits.extend(limit.parse().ok().map(|per_second| IoLimit {
                    device: device.to_owned(),
                    resource,
                    per_second,
                    dir: dir.to_owned(),
                    is_unified: false,
                }));
            }
        }
        limits
    }

    /// The bytes or operations that all processes under this limit have used so far.
    pub fn used(&self) -> Option<u64> {
        let (_, counter, word) = self.resource.names_of_version_1();
        let file = if self.is_unified { "io.stat".to_owned() } else { format!("blkio.throttle.{counter}") };
        let text = read(&self.dir.join(file))?;
        let mut lines = lines_by_device(&text).filter(|(device, _)| *device == self.device);
        lines.find_map(|(_, rest)| match self.is_unified {
            true => value_of(rest, self.resource.keys_of_version_2().1),
            false => rest.strip_prefix(word)?.trim().parse().ok(),
        })
    }
}

/// The limit without its device: `wiops=120` as in version 2, or `120 writes/s`.
impl fmt::Display for IoLimit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_unified {
            return write!(f, "{}={}", self.resource.keys_of_version_2().0, self.per_second);
        }
        let unit = match self.resource {
            IoResource::ReadBytes => "B/s read",
            IoResource::WrittenBytes => "B/s written",
            IoResource::Reads => "reads/s",
            IoResource::Writes => "writes/s",
        };
        write!(f, "{} {unit}", self.per_second)
    }
}

fn lines_by_device(text: &str) -> impl Iterator<Item = (&str, &str)> {
    text.lines().filter_map(|line| line.split_once(' '))
}

/// The number of `key` among words like `key=5`.
fn value_of(words: &str, key: &str) -> Option<u64> {
    words.split(' ').find_map(|word| word.strip_prefix(key)?.strip_prefix('=')?.parse().ok())
}

/// A cgroup's quota of CPU time.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct CpuQuota {
    /// The processors that it can keep busy.
    pub cpus: f64,
    period: Duration,
    dir: PathBuf,
}

impl CpuQuota {
    /// The arguments are microseconds. Without a limit, the quota is `max` or -1.
    fn new(dir: &Path, quota: &str, period: &str) -> Option<CpuQuota> {
        let positive = |text: &str| text.parse::<u32>().ok().filter(|micros| *micros > 0);
        let (quota, period) = (positive(quota)?, positive(period)?);
        let cpus = f64::from(quota) / f64::from(period);
        Some(CpuQuota { cpus, period: Duration::from_micros(period.into()), dir: dir.to_owned() })
    }

    /// The total length of the periods so far in which the cgroup has used up its quota.
    pub fn exhausted_time(&self) -> Option<Duration> {
        let text = read(&self.dir.join("cpu.stat"))?;
        let periods: f64 = text.lines().find_map(|line| line.strip_prefix("nr_throttled ")?.parse().ok())?;
        Duration::try_from_secs_f64(periods * self.period.as_secs_f64()).ok()
    }
}

/// In a container, parts of the cgroup path may not be mounted. They are skipped.
fn with_ancestors(base: &Path, path: &str) -> Vec<PathBuf> {
    let own = Path::new(path.trim_start_matches('/'));
    own.ancestors().map(|part| base.join(part)).filter(|dir| dir.exists()).collect()
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn groups_with(files: &[(&str, &str)]) -> (tempfile::TempDir, Cgroups) {
        let dir = tempfile::tempdir().unwrap();
        for (name, text) in files {
            let path = dir.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        let groups = Cgroups::of(&Root(dir.path().to_owned()));
        (dir, groups)
    }

    fn limits_and_use(groups: &Cgroups) -> Vec<String> {
        let text = |limit: &IoLimit| format!("{} {limit} {:?}", limit.device, limit.used());
        groups.io_limits().iter().map(text).collect()
    }

    #[test]
    fn reads_the_limits_and_counters_of_version_2() {
        let (_dir, groups) = groups_with(&[
            ("proc/self/cgroup", "0::/a/b\n"),
            ("sys/fs/cgroup/cgroup.controllers", "cpu io"),
            ("sys/fs/cgroup/a/io.max", "8:0 rbps=max wbps=1000 riops=30 wiops=max\n"),
            ("sys/fs/cgroup/a/io.stat", "8:16 rbytes=9 wbytes=9\n8:0 rbytes=1 wbytes=2 rios=3 wios=4\n"),
            ("sys/fs/cgroup/a/cpu.max", "10000 50000"),
            ("sys/fs/cgroup/a/cpu.stat", "nr_periods 9\nnr_throttled 4\n"),
            ("sys/fs/cgroup/a/b/cpu.max", "50000 100000"),
        ]);
        assert_eq!(limits_and_use(&groups), ["8:0 wbps=1000 Some(2)", "8:0 riops=30 Some(3)"]);
        let quota = groups.cpu_quota().unwrap();
        assert_eq!((quota.cpus, quota.exhausted_time()), (0.2, Some(Duration::from_millis(200))));
    }

    #[test]
    fn reads_the_limits_and_counters_of_version_1() {
        let (_dir, groups) = groups_with(&[
            ("proc/self/cgroup", "2:blkio:/a\n1:cpu:/\n"),
            ("sys/fs/cgroup/blkio/a/blkio.throttle.read_bps_device", "7:0 4096\n"),
            ("sys/fs/cgroup/blkio/a/blkio.throttle.write_iops_device", "7:0 40\n"),
            ("sys/fs/cgroup/blkio/a/blkio.throttle.io_serviced", "7:1 Write 9\n7:0 Read 1\n7:0 Write 2\n"),
            ("sys/fs/cgroup/cpu/cpu.cfs_quota_us", "-1"),
            ("sys/fs/cgroup/cpu/cpu.cfs_period_us", "100000"),
        ]);
        assert_eq!(limits_and_use(&groups), ["7:0 4096 B/s read None", "7:0 40 writes/s Some(2)"]);
        assert!(groups.cpu_quota().is_none());
    }
}
