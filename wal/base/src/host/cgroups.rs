//! The cgroups of this process and their limits, in both versions of cgroups.
//!
//! `/proc/self/cgroup` gives a group's path from the root of its hierarchy. Version 2 has one hierarchy, and version 1
//! has one for each set of controllers. A container often has only a part of a hierarchy mounted, and
//! `/proc/self/mountinfo` says which. The limits of a group and of all its ancestors apply.

use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use procfs_core::process::MountInfo;
use procfs_core::{MemoryPressure, ProcessCGroup, ProcessCGroups};

use super::{read, read_text};
use crate::files::open_to_read;

/// Where cgroups are looked for if no mount has them.
const USUAL_MOUNT_POINT: &str = "sys/fs/cgroup";
/// Version 1 reports "no limit" as a huge page-aligned number.
const NO_MEMORY_LIMIT: u64 = 1 << 60;
/// A group is short of memory if some of its threads wait for memory during this part of the time.
const MIN_PRESSURE_PERCENT: f32 = 1.0;

/// The cgroups that this process was in when the value was made. Each method reads several files.
#[derive(Debug)]
pub struct Cgroups {
    root: PathBuf,
    groups: Vec<ProcessCGroup>,
    mounts: Arc<[MountInfo]>,
}

/// The directory of a group or of one of its ancestors. It may not exist.
#[derive(Clone, Debug)]
pub(super) struct Directory {
    path: PathBuf,
    pub(super) version: Version,
}

/// It decides the names of the files. A process can have groups of both.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Version {
    V1,
    V2,
}

/// A cgroup's quota of CPU time.
#[derive(Clone, Debug)]
pub struct CpuQuota {
    /// The processors that it can keep busy.
    pub cpus: f64,
    period: Duration,
    directory: Directory,
}

impl Cgroups {
    /// There are none if they cannot be read.
    pub fn own() -> Cgroups {
        Cgroups::below(Path::new("/"))
    }

    /// Like [`Cgroups::own`], with `proc` and `sys` in another directory.
    pub fn below(root: &Path) -> Cgroups {
        let groups =
            read::<ProcessCGroups>(root.join("proc/self/cgroup")).map_or(Vec::new(), |groups| groups.0);
        Cgroups { root: root.to_owned(), groups, mounts: mounts(root).unwrap_or_default() }
    }

    /// Whether a missing limit means that there is none. After `chroot`, or without a free descriptor, it does not.
    pub fn are_readable(&self) -> bool {
        !self.groups.is_empty() && open_to_read(self.root.join(USUAL_MOUNT_POINT)).is_ok()
    }

    /// The lowest limit on memory, in bytes.
    pub fn memory_limit(&self) -> Option<u64> {
        let directories = self.directories("memory");
        let limits = directories.iter().flat_map(|directory| match directory.version {
            Version::V1 => [directory.number("memory.limit_in_bytes"), None],
            // Above `memory.high` the kernel throttles the process, and a member misses its timeouts.
            Version::V2 => [directory.number("memory.max"), directory.number("memory.high")],
        });
        // Version 1 also reports the lowest limit of the ancestors that are not mounted.
        let mut of_version_1 = directories.iter().filter(|directory| directory.version == Version::V1);
        let stat = of_version_1.find_map(|directory| directory.text("memory.stat"));
        let inherited = stat.and_then(|stat| counter(&stat, "hierarchical_memory_limit"));
        limits.chain([inherited]).flatten().filter(|limit| *limit < NO_MEMORY_LIMIT).min()
    }

    /// An estimate of a limit that [`Cgroups::memory_limit`] cannot see.
    ///
    /// Version 2 does not show the limit of an ancestor outside of the cgroup namespace. But at that limit the threads
    /// wait for memory, and what the namespace then has, with its page cache, is all that it can get.
    pub fn hidden_memory_limit(&self) -> Option<u64> {
        let mut directories = self.directories("memory").into_iter();
        let top = directories.rfind(|directory| directory.version == Version::V2)?;
        // The root of the whole hierarchy has no such file, and hides nothing.
        let bytes = top.number("memory.current")?;
        let waits = read::<MemoryPressure>(top.path.join("memory.pressure"))?.some;
        // The longer mean keeps the estimate while a lower use of memory eases the pressure.
        let is_short = waits.avg10.max(waits.avg300) >= MIN_PRESSURE_PERCENT;
        (is_short && self.memory_limit().is_none()).then_some(bytes)
    }

    /// The lowest quota of CPU time.
    pub fn cpu_quota(&self) -> Option<CpuQuota> {
        self.cpu_quotas().min_by(|one, other| one.cpus.total_cmp(&other.cpus))
    }

    /// Any of them can stop the process, because other processes use the quotas of ancestors too.
    pub fn cpu_quotas(&self) -> impl Iterator<Item = CpuQuota> {
        self.directories("cpu").into_iter().filter_map(CpuQuota::of)
    }

    /// The time for which the quotas have stopped threads so far.
    pub fn throttled_time(&self) -> Duration {
        let time = |directory: Directory| {
            let stat = directory.text("cpu.stat")?;
            match directory.version {
                Version::V1 => counter(&stat, "throttled_time").map(Duration::from_nanos),
                Version::V2 => counter(&stat, "throttled_usec").map(Duration::from_micros),
            }
        };
        self.directories("cpu").into_iter().filter_map(time).sum()
    }

    /// The limits on threads, each with its file.
    pub fn thread_limits(&self) -> Vec<(PathBuf, u64)> {
        let limit =
            |directory: Directory| Some((directory.path.join("pids.max"), directory.number("pids.max")?));
        self.directories("pids").into_iter().filter_map(limit).collect()
    }

    /// The directories that may have the files of `controller`. A group comes before its ancestors.
    pub(super) fn directories(&self, controller: &str) -> Vec<Directory> {
        let mut directories = Vec::new();
        for group in &self.groups {
            // Only version 2 names no controllers.
            let version = if group.controllers.is_empty() { Version::V2 } else { Version::V1 };
            if version == Version::V1 && !group.controllers.iter().any(|name| name == controller) {
                continue;
            }
            for (point, below) in self.mount_points(Path::new(&group.pathname), version, controller) {
                directories.extend(below.ancestors().map(|it| Directory { path: point.join(it), version }));
            }
        }
        directories
    }

    /// The mount points that have a group, each with the group's path below it.
    fn mount_points<'g>(
        &self,
        group: &'g Path,
        version: Version,
        controller: &str,
    ) -> Vec<(PathBuf, &'g Path)> {
        let mounts = self.mounts.iter().filter(|mount| match version {
            Version::V1 => mount.fs_type == "cgroup" && mount.super_options.contains_key(controller),
            Version::V2 => mount.fs_type == "cgroup2",
        });
        let mut points = Vec::from_iter(mounts.filter_map(|mount| {
            let below = group.strip_prefix(unescape(&mount.root)).ok()?;
            let point = unescape(mount.mount_point.to_str()?);
            Some((self.root.join(point.trim_start_matches('/')), below))
        }));
        if points.is_empty() {
            // The path may be the host's. The innermost directory that exists is then the container's.
            let usual = self.root.join(USUAL_MOUNT_POINT);
            let point = if version == Version::V1 { usual.join(controller) } else { usual };
            points.push((point, group.strip_prefix("/").unwrap_or(group)));
        }
        points
    }
}

impl Directory {
    pub(super) fn text(&self, file: &str) -> Option<String> {
        read_text(&self.path.join(file))
    }

    /// `None` also for `max` and `-1`, which stand for no limit.
    fn number(&self, file: &str) -> Option<u64> {
        self.text(file)?.trim().parse().ok()
    }
}

impl CpuQuota {
    fn of(directory: Directory) -> Option<CpuQuota> {
        let (micros, period) = match directory.version {
            Version::V1 => (directory.number("cpu.cfs_quota_us")?, directory.number("cpu.cfs_period_us")?),
            Version::V2 => {
                let text = directory.text("cpu.max")?;
                let (micros, period) = text.trim().split_once(' ')?;
                (micros.parse().ok()?, period.parse().ok()?)
            }
        };
        let cpus = micros as f64 / period as f64;
        (micros > 0 && period > 0).then(|| CpuQuota {
            cpus,
            period: Duration::from_micros(period),
            directory,
        })
    }

    /// The total length of the periods so far in which the cgroup has used up its quota.
    pub fn exhausted_time(&self) -> Option<Duration> {
        let periods = counter(&self.directory.text("cpu.stat")?, "nr_throttled")?;
        self.period.checked_mul(periods.try_into().ok()?)
    }
}

/// The number in the line `name 5`.
fn counter(stat: &str, name: &str) -> Option<u64> {
    stat.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok())
}

/// The mounts of cgroups. Limits are read every second, and a host can have thousands of other mounts. So the process
/// reads its own only once, and parses no others.
fn mounts(root: &Path) -> Option<Arc<[MountInfo]>> {
    static OWN: OnceLock<Arc<[MountInfo]>> = OnceLock::new();
    let is_own = root == Path::new("/");
    if is_own && let Some(mounts) = OWN.get() {
        return Some(Arc::clone(mounts));
    }
    let text = read_text(&root.join("proc/self/mountinfo"))?;
    let lines = text.lines().filter(|line| line.contains(" - cgroup"));
    let mounts = lines.filter_map(|line| MountInfo::from_line(line).ok()).collect();
    Some(if is_own { Arc::clone(OWN.get_or_init(|| mounts)) } else { mounts })
}

/// The kernel writes these characters of a path in octal. The names of systemd's groups often have a backslash.
pub(super) fn unescape(path: &str) -> String {
    path.replace("\\040", " ").replace("\\011", "\t").replace("\\012", "\n").replace("\\134", "\\")
}

#[cfg(test)]
mod tests {
    use super::super::tests::{Files, machine};
    use super::*;

    const GROUPS: &str = "proc/self/cgroup";
    const MOUNTS: &str = "proc/self/mountinfo";
    const V2_MOUNT: (&str, &str) = (MOUNTS, "1 0 0:1 / /cg rw - cgroup2 cgroup2 rw");

    fn with<T>(files: Files<'_>, read: impl FnOnce(&Cgroups) -> T) -> T {
        read(&Cgroups::below(machine(files).path()))
    }

    #[test]
    fn a_group_is_found_below_the_root_of_its_mount() {
        let cases: [(&str, &str, &[&str]); 9] = [
            ("0::/a/b", "1 0 0:1 / /cg rw shared:4 - cgroup2 cgroup2 rw", &["cg/a/b", "cg/a", "cg"]),
            (
                "4:cpu,cpuacct:/box/unit",
                "1 0 0:1 /box /cg ro - cgroup none rw,cpu,cpuacct",
                &["cg/unit", "cg"],
            ),
            ("0::/a\\x2db/c:d", "1 0 0:1 /a\\134x2db /c\\040g ro - cgroup2 none rw", &["c g/c:d", "c g"]),
            // These mounts do not have the group.
            (
                "4:cpu:/box2",
                "1 0 0:1 /box /cg ro - cgroup cgroup rw,cpu",
                &["sys/fs/cgroup/cpu/box2", "sys/fs/cgroup/cpu"],
            ),
            ("4:cpu:/", "1 0 0:1 / /cg ro - cgroup cgroup rw,cpuset", &["sys/fs/cgroup/cpu"]),
            ("0::/", "1 0 0:1 / /cg ro - cgroup cgroup rw,cpu", &["sys/fs/cgroup"]),
            ("0::/", "1 0 - cgroup2 cgroup2 rw", &["sys/fs/cgroup"]),
            ("4:cpuset:/", "", &[]),
            ("nonsense", "", &[]),
        ];
        for (line, mount, expected) in cases {
            with(&[(GROUPS, line), (MOUNTS, mount)], |groups| {
                let found = Vec::from_iter(groups.directories("cpu").into_iter().map(|it| it.path));
                assert_eq!(
                    found,
                    Vec::from_iter(expected.iter().map(|it| groups.root.join(it))),
                    "{line}; {mount}"
                );
            });
        }
    }

    #[test]
    fn the_lowest_memory_limit_applies() {
        const NONE: &str = "9223372036854771712\n";
        let v2 = (GROUPS, "0::/a/b\n");
        let v1 = (GROUPS, "9:cpu,cpuacct:/a\n4:memory:/box/a\n");
        let v1_mount = (MOUNTS, "1 0 0:1 /box /cg ro - cgroup cgroup rw,memory\n");
        let cases: [(Files<'_>, Option<u64>); 11] = [
            (&[], None),
            (&[v2], None),
            (&[v2, V2_MOUNT, ("cg/a/memory.max", "9\n"), ("cg/a/b/memory.max", "max\n")], Some(9)),
            (&[v2, V2_MOUNT, ("cg/a/memory.high", "5\n"), ("cg/a/b/memory.max", "9\n")], Some(5)),
            (&[v2, (MOUNTS, "1 0 0:1 /a /cg ro - cgroup2 cgroup2 rw"), ("cg/b/memory.max", "9\n")], Some(9)),
            // A container that sees its own cgroup at the root, under the host's path.
            (&[v2, ("sys/fs/cgroup/memory.max", "9\n")], Some(9)),
            (&[v1, v1_mount, ("cg/a/memory.limit_in_bytes", NONE)], None),
            (
                &[v1, v1_mount, ("cg/memory.limit_in_bytes", "9\n"), ("cg/a/memory.limit_in_bytes", NONE)],
                Some(9),
            ),
            (
                &[v1, v1_mount, ("cg/memory.limit_in_bytes", "9\n"), ("cg/a/memory.limit_in_bytes", "5\n")],
                Some(5),
            ),
            // The limit is on a parent that is not mounted.
            (&[v1, v1_mount, ("cg/a/memory.stat", "rss 0\nhierarchical_memory_limit 9\n")], Some(9)),
            (&[(GROUPS, "nonsense"), ("sys/fs/cgroup/memory.max", "1")], None),
        ];
        for (files, expected) in cases {
            assert_eq!(with(files, Cgroups::memory_limit), expected, "{files:?}");
        }
    }

    #[test]
    fn pressure_shows_a_limit_above_the_namespace() {
        for (avg10, avg300, file, text, expected) in [
            (0.5, 0.5, "cg/memory.current", "700\n", None),
            (3.0, 0.0, "cg/memory.current", "700\n", Some(700)),
            (0.0, 1.5, "cg/memory.current", "700\n", Some(700)),
            // The whole hierarchy is mounted.
            (3.0, 3.0, "cg/a/memory.current", "700\n", None),
        ] {
            let means = format!("avg10={avg10} avg60=0.00 avg300={avg300} total=1");
            let pressure = ("cg/memory.pressure", &*format!("some {means}\nfull {means}\n"));
            let mut files = vec![(GROUPS, "0::/a"), V2_MOUNT, pressure, (file, text)];
            assert_eq!(with(&files, Cgroups::hidden_memory_limit), expected, "{files:?}");
            files.push(("cg/a/memory.max", "900\n"));
            assert_eq!(with(&files, Cgroups::hidden_memory_limit), None, "a visible limit explains it");
        }
    }

    #[test]
    fn the_lowest_cpu_quota_applies() {
        let mut files = Vec::new();
        for (path, text, expected) in [
            (GROUPS, "3:cpu,cpuacct:/box/unit\n0::/pod/own\n", None),
            (MOUNTS, "1 0 0:1 /box /v1 ro - cgroup cgroup rw,cpu,cpuacct\n", None),
            ("sys/fs/cgroup/pod/own/cpu.max", "max 100000\n", None),
            ("sys/fs/cgroup/pod/own/cpu.max", "100000 0\n", None),
            ("sys/fs/cgroup/pod/own/cpu.max", "190000 100000\n", Some(1.9)),
            ("sys/fs/cgroup/pod/own/cpu.max", "800000 100000\n", Some(8.0)),
            ("sys/fs/cgroup/pod/cpu.max", "200000 50000\n", Some(4.0)),
            ("v1/unit/cpu.cfs_period_us", "100000\n", Some(4.0)),
            ("v1/unit/cpu.cfs_quota_us", "-1\n", Some(4.0)),
            ("v1/unit/cpu.cfs_quota_us", "50000\n", Some(0.5)),
        ] {
            files.push((path, text));
            assert_eq!(with(&files, Cgroups::cpu_quota).map(|quota| quota.cpus), expected, "{path}: {text}");
        }
        files.push(("v1/unit/cpu.stat", "nr_periods 9\nnr_throttled 4\nthrottled_time 50000\n"));
        files.push(("sys/fs/cgroup/pod/cpu.stat", "nr_throttled 3\nthrottled_usec 700\n"));
        with(&files, |groups| {
            assert_eq!(groups.cpu_quota().unwrap().exhausted_time(), Some(Duration::from_millis(400)));
            assert_eq!(groups.throttled_time(), Duration::from_micros(750));
        });
    }

    #[test]
    fn a_limit_on_threads_comes_with_its_file() {
        for (line, limited) in [
            ("0::/pod/own", "sys/fs/cgroup/pod/pids.max"),
            ("0::/path/of/the/host", "sys/fs/cgroup/pids.max"),
            ("4:memory:/pod\n3:pids:/pod/own\n0::/", "sys/fs/cgroup/pids/pod/own/pids.max"),
        ] {
            with(
                &[(GROUPS, line), (limited, "9\n"), ("sys/fs/cgroup/pod/own/pids.max", "max\n")],
                |groups| {
                    assert_eq!(groups.thread_limits(), [(groups.root.join(limited), 9)]);
                },
            );
        }
    }
}
