//! The number of cores that a member or a store uses. It selects the write mode and sizes the thread pools.
//!
//! Only this file asks the machine. A member or a store decides its count once, and passes the value to its parts. So
//! two of them in one process may differ.

use std::path::Path;
use std::sync::LazyLock;
use std::{env, fs, thread};

use crate::threads::cgroups::{Cgroup, CgroupVersion};
use crate::threads::system;

/// As in Go, a quota gives at least this many cores. It limits the time of all threads, and not how many run at once.
const MIN_QUOTA_CORES: usize = 2;

/// Memory is allocated for each core, so a count exceeds this only if the machine's does.
const MAX_CORES: usize = 256;

/// A positive number of cores. It may be more than the machine has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CoreCount(usize);

impl CoreCount {
    /// The environment variable that limits the cores of etcd.
    pub const VARIABLE: &str = "GOMAXPROCS";

    /// `None` for 0. A huge count is lowered to 256, or to the machine's count if that is higher.
    pub fn new(count: usize) -> Option<CoreCount> {
        if count == 0 {
            return None;
        }
        let limit = MAX_CORES.max(CoreCount::detected().get());
        Some(CoreCount(count.min(limit)))
    }

    /// [`current_cores`], as of the first call.
    pub fn detected() -> CoreCount {
        static COUNT: LazyLock<CoreCount> = LazyLock::new(current_cores);
        *COUNT
    }

    /// Parses a value of [`CoreCount::VARIABLE`]. As in Go, anything but a positive decimal `i32` is ignored.
    pub fn from_variable(value: &str) -> Option<CoreCount> {
        let count: i32 = value.parse().ok()?;
        CoreCount::new(usize::try_from(count).ok()?)
    }

    /// For a program without `--cores`: the count in [`CoreCount::VARIABLE`], or else the machine's.
    pub fn from_environment() -> CoreCount {
        let value = env::var(CoreCount::VARIABLE).unwrap_or_default();
        CoreCount::from_variable(&value).unwrap_or_else(CoreCount::detected)
    }

    /// At least 1.
    pub fn get(self) -> usize {
        self.0
    }

    /// The threads for work that must leave cores for requests. At least 1.
    pub fn half(self) -> usize {
        (self.0 / 2).max(1)
    }
}

/// The cores that the calling thread's CPU affinity and the cgroups' quota allow now. Each call reads several files.
pub fn current_cores() -> CoreCount {
    let of_system = || thread::available_parallelism().map_or(1, usize::from);
    limit_by_quota(system::affinity_cores().unwrap_or_else(of_system), cpu_quota())
}

/// The lowest CPU quota of this process's cgroups, in cores. Each call reads several files.
pub fn cpu_quota() -> Option<f64> {
    min_quota(&Cgroup::find(Path::new("/"), "cpu"))
}

/// Rounds the quota up, as Go does, so that all of it can be used.
fn limit_by_quota(cores: usize, quota: Option<f64>) -> CoreCount {
    let Some(quota) = quota else { return CoreCount(cores) };
    let allowed = (quota.ceil() as usize).max(MIN_QUOTA_CORES);
    CoreCount(cores.min(allowed))
}

fn min_quota(groups: &[Cgroup]) -> Option<f64> {
    let quotas =
        groups.iter().flat_map(|group| group.dirs.iter().filter_map(|dir| quota_in(dir, group.version)));
    quotas.min_by(f64::total_cmp)
}

fn quota_in(dir: &Path, version: CgroupVersion) -> Option<f64> {
    let read = |file: &str| fs::read_to_string(dir.join(file)).ok();
    // Without a quota, the file has `-1` or `max`.
    let positive = |text: &str| text.trim().parse::<u64>().ok().filter(|number| *number > 0);
    let (time, period) = match version {
        CgroupVersion::V1 => (positive(&read("cpu.cfs_quota_us")?)?, positive(&read("cpu.cfs_period_us")?)?),
        CgroupVersion::V2 => {
            let text = read("cpu.max")?;
            let (time, period) = text.split_once(' ')?;
            (positive(time)?, positive(period)?)
        }
    };
    Some(time as f64 / period as f64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_quota_is_rounded_up_to_at_least_two_cores() {
        for (cores, quota, expected) in [
            (8, None, 8),
            (8, Some(0.1), 2),
            (8, Some(1.9), 2),
            (8, Some(2.0), 2),
            (8, Some(2.01), 3),
            (8, Some(1e30), 8),
            (1, Some(1.9), 1),
        ] {
            assert_eq!(limit_by_quota(cores, quota), CoreCount(expected), "{cores}, {quota:?}");
        }
    }

    #[test]
    fn the_lowest_quota_is_read_again_on_each_call() {
        let root = tempfile::tempdir().unwrap();
        for (path, text, expected) in [
            ("proc/self/cgroup", "3:cpu,cpuacct:/box/unit\n0::/pod/own\n", None),
            ("proc/self/mountinfo", "1 0 0:1 /box /v1 ro - cgroup cgroup rw,cpu,cpuacct\n", None),
            ("sys/fs/cgroup/pod/own/cpu.max", "max 100000\n", None),
            ("sys/fs/cgroup/pod/own/cpu.max", "100000 0\n", None),
            ("sys/fs/cgroup/pod/own/cpu.max", "190000 100000\n", Some(1.9)),
            ("sys/fs/cgroup/pod/own/cpu.max", "800000 100000\n", Some(8.0)),
            ("sys/fs/cgroup/pod/cpu.max", "200000 50000\n", Some(4.0)),
            ("v1/unit/cpu.cfs_period_us", "100000\n", Some(4.0)),
            ("v1/unit/cpu.cfs_quota_us", "-1\n", Some(4.0)),
            ("v1/unit/cpu.cfs_quota_us", "50000\n", Some(0.5)),
        ] {
            let file = root.path().join(path);
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, text).unwrap();
            assert_eq!(min_quota(&Cgroup::find(root.path(), "cpu")), expected, "{path}: {text}");
        }
    }

    #[test]
    fn the_count_is_that_of_the_standard_library_but_for_the_rounding() {
        let rounded_down = thread::available_parallelism().unwrap().get();
        let rounding = usize::from(cpu_quota().is_some());
        assert!((rounded_down..=rounded_down + rounding).contains(&current_cores().get()));
    }

    #[test]
    fn the_variable_is_parsed_as_in_go() {
        for (value, count) in [("1", 1), ("+6", 6), ("010", 10)] {
            assert_eq!(CoreCount::from_variable(value), Some(CoreCount(count)), "{value}");
        }
        for value in ["", "0", "-4", " 4", "4\n", "4.0", "0x4", "1_0", "500m", "2147483648"] {
            assert_eq!(CoreCount::from_variable(value), None, "{value:?}");
        }
    }

    #[test]
    fn a_huge_count_is_lowered() {
        let max = Some(CoreCount(CoreCount::detected().get().max(256)));
        assert_eq!(CoreCount::new(usize::MAX), max);
        assert_eq!(CoreCount::from_variable("2147483647"), max);
    }
}
