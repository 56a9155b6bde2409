//! What Linux reports about the machine and its processes: the files of `/proc`, and the limits of cgroups.
//!
//! `procfs-core` parses the files and opens none, so the parsers also work below another root, and compile on every
//! system. A file that is missing or malformed is `None`, never an error.

mod cgroups;
mod io_limits;
mod journals;

use std::io::Read as _;
use std::path::Path;
use std::time::Duration;

pub use procfs_core::net::{TcpNetEntries, TcpState};
use procfs_core::process::Schedstat;
pub use procfs_core::process::{Io, Stat, Status};
pub use procfs_core::{CpuInfo, KernelStats, LockType, Locks};
use procfs_core::{ExplicitSystemInfo, FromRead, FromReadSI};

use crate::files::open_to_read;

pub use cgroups::{Cgroups, CpuQuota};
pub use io_limits::{IoLimit, IoResource};
pub use journals::{Journaling, file_system_without_journal};

/// Parses a file of `/proc`: `read::<Stat>("/proc/self/stat")`.
pub fn read<T: FromRead>(path: impl AsRef<Path>) -> Option<T> {
    T::from_read(read_text(path.as_ref())?.as_bytes()).ok()
}

/// Like [`read`], for the files that are in units of this machine.
pub fn read_in_units<T: FromReadSI>(path: impl AsRef<Path>) -> Option<T> {
    parse_in_units(&read_text(path.as_ref())?)
}

/// Like [`read_in_units`], for the text of a file.
pub fn parse_in_units<T: FromReadSI>(text: &str) -> Option<T> {
    let system = ExplicitSystemInfo {
        // No parser uses it.
        boot_time_secs: 0,
        ticks_per_second: rustix::param::clock_ticks_per_second(),
        page_size: rustix::param::page_size() as u64,
        is_little_endian: cfg!(target_endian = "little"),
    };
    T::from_read(text.as_bytes(), &system).ok()
}

/// The name of a thread, a mount or a cgroup need not be UTF-8.
fn read_text(path: &Path) -> Option<String> {
    // These files report no length, and a short buffer would take several reads.
    let mut bytes = Vec::with_capacity(4096);
    open_to_read(path).ok()?.read_to_end(&mut bytes).ok()?;
    Some(String::from_utf8_lossy(&bytes).into_owned())
}

/// The machine's memory in bytes. `root` is `/`, except in tests. A sandbox omits fields of `/proc/meminfo` that the
/// parser of `procfs-core` requires.
pub fn total_memory(root: &Path) -> Option<u64> {
    let text = read_text(&root.join("proc/meminfo"))?;
    let line = text.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    line.split_whitespace().next()?.parse::<u64>().ok()?.checked_mul(1024)
}

/// The time for which the calling thread has waited for a CPU, if the kernel counts it.
pub fn run_queue_wait() -> Option<Duration> {
    read::<Schedstat>("/proc/thread-self/schedstat").map(|stat| Duration::from_nanos(stat.run_delay))
}

/// The user and system time of a process or a thread.
pub fn cpu_time(stat: &Stat) -> Duration {
    duration_of(stat.utime + stat.stime)
}

/// Converts the clock ticks of `/proc`.
pub fn duration_of(ticks: u64) -> Duration {
    Duration::from_micros(ticks.saturating_mul(1_000_000) / rustix::param::clock_ticks_per_second())
}

/// The voluntary and involuntary context switches of the thread with this `status` file.
pub fn context_switches(status: impl AsRef<Path>) -> Option<u64> {
    let status: Status = read(status)?;
    Some(status.voluntary_ctxt_switches? + status.nonvoluntary_ctxt_switches?)
}

/// The time of all CPUs together since the boot, in clock ticks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CpuTicks {
    /// Includes the other two.
    pub all: u64,
    /// Includes the time in which an idle CPU had a thread that waited for I/O.
    pub idle: u64,
    /// The hypervisor has run other machines.
    pub steal: u64,
}

impl CpuTicks {
    /// Reads `/proc/stat`. `root` is `/`, except in tests.
    pub fn read(root: &Path) -> Option<CpuTicks> {
        read_in_units(root.join("proc/stat")).as_ref().map(CpuTicks::of)
    }

    /// The totals of `/proc/stat`.
    pub fn of(stats: &KernelStats) -> CpuTicks {
        let time = &stats.total;
        let idle = time.idle + time.iowait.unwrap_or(0);
        let steal = time.steal.unwrap_or(0);
        // The time of guests is part of the first two.
        let busy = time.user + time.nice + time.system + time.irq.unwrap_or(0) + time.softirq.unwrap_or(0);
        CpuTicks { all: busy + idle + steal, idle, steal }
    }

    /// The increase since `before`.
    #[must_use]
    pub fn since(self, before: CpuTicks) -> CpuTicks {
        CpuTicks {
            all: self.all.saturating_sub(before.all),
            idle: self.idle.saturating_sub(before.idle),
            steal: self.steal.saturating_sub(before.steal),
        }
    }

    /// The share of `ticks` in all ticks.
    pub fn share_of(self, ticks: u64) -> f64 {
        ticks as f64 / self.all.max(1) as f64
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    pub(super) type Files<'a> = &'a [(&'a str, &'a str)];

    /// A root directory with these files.
    pub(super) fn machine(files: Files<'_>) -> tempfile::TempDir {
        let root = tempfile::tempdir().unwrap();
        for (path, text) in files {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        root
    }

    #[test]
    fn the_ticks_of_guests_count_once() {
        let root =
            machine(&[("proc/stat", "cpu  100 10 50 800 40 5 15 20 7 0\nctxt 1\nbtime 2\nprocesses 3\n")]);
        assert_eq!(CpuTicks::read(root.path()), Some(CpuTicks { all: 1040, idle: 840, steal: 20 }));
        assert_eq!(CpuTicks::read(machine(&[("proc/stat", "cpu 1 2 3\n")]).path()), None);
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn reads_a_thread_whose_name_is_not_utf8() {
        let thread = std::thread::spawn(|| {
            fs::write("/proc/thread-self/comm", b"a) \xff").unwrap();
            assert_eq!(read::<Stat>("/proc/thread-self/stat").unwrap().comm, "a) \u{fffd}");
            assert!(context_switches("/proc/thread-self/status").is_some());
        });
        thread.join().unwrap();
    }

    #[test]
    fn the_total_memory_needs_no_other_field() {
        let root = machine(&[("proc/meminfo", "MemTotal:    2048 kB\nMemFree:     1024 kB\n")]);
        assert_eq!(total_memory(root.path()), Some(2 << 20));
        assert_eq!(total_memory(machine(&[]).path()), None);
    }
}
