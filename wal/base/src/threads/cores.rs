//! The number of cores that a member or a store uses. It selects the write mode and sizes the thread pools.
//!
//! Only this file asks the machine. A member or a store decides its count once, and passes the value to its parts. So
//! two of them in one process may differ.

use std::sync::LazyLock;
use std::{env, thread};

use crate::host::Cgroups;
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
    let quota = Cgroups::own().cpu_quota().map(|quota| quota.cpus);
    limit_by_quota(system::affinity_cores().unwrap_or_else(of_system), quota)
}

/// Rounds the quota up, as Go does, so that all of it can be used.
fn limit_by_quota(cores: usize, quota: Option<f64>) -> CoreCount {
    let Some(quota) = quota else { return CoreCount(cores) };
    let allowed = (quota.ceil() as usize).max(MIN_QUOTA_CORES);
    CoreCount(cores.min(allowed))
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
    fn the_count_is_that_of_the_standard_library_but_for_the_rounding() {
        let rounded_down = thread::available_parallelism().unwrap().get();
        let rounding = usize::from(Cgroups::own().cpu_quota().is_some());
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
