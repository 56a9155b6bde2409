//! `process_*` and `os_*`: the kernel's statistics for this process, read at each scrape.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::fs;
use std::time::Duration;

use base::host::{self, KernelStats, Stat};
use features::diagnosis::ThrottledTimes;
use features::usage::{Figure, Figures};
use rustix::process::{Resource, getrlimit};

use super::{declare, render_value};

/// Writes the families in the text format, and omits those that cannot be read.
pub(super) fn render(out: &mut String) {
    let mut write = |name: &str, help: &str, value: f64| render_value(out, name, help, value);
    let help = "Threads that the system has refused to start.";
    write("graven_thread_start_failures_total", help, base::threads::failed_starts() as f64);
    if let Some((open, files)) = open_and_max_files() {
        let (open, files) = (open as f64, files as f64);
        write("os_fd_limit", "The file descriptor limit.", files);
        write("os_fd_used", "The number of used file descriptors.", open);
        write("process_max_fds", "Maximum number of open file descriptors.", files);
        write("process_open_fds", "Number of open file descriptors.", open);
    }
    let Some(stat) = host::read::<Stat>("/proc/self/stat") else { return };
    let help = "Total user and system CPU time spent in seconds.";
    write("process_cpu_seconds_total", help, host::cpu_time(&stat).as_secs_f64());
    if let Some((received, sent)) = network_bytes() {
        let help = "Number of bytes received by the process over the network.";
        write("process_network_receive_bytes_total", help, received as f64);
        let help = "Number of bytes sent by the process over the network.";
        write("process_network_transmit_bytes_total", help, sent as f64);
    }
    let resident = stat.rss as f64 * rustix::param::page_size() as f64;
    write("process_resident_memory_bytes", "Resident memory size in bytes.", resident);
    if let Some(kernel) = host::read_in_units::<KernelStats>("/proc/stat") {
        let start = kernel.btime as f64 + host::duration_of(stat.starttime).as_secs_f64();
        let help = "Start time of the process since unix epoch in seconds.";
        write("process_start_time_seconds", help, start);
    }
    write("process_virtual_memory_bytes", "Virtual memory size in bytes.", stat.vsize as f64);
    let max = getrlimit(Resource::As).current.map_or(-1.0, |limit| limit as f64);
    let help = "Maximum amount of virtual memory available in bytes.";
    write("process_virtual_memory_max_bytes", help, max);
}

/// One series for each limit of the process's cgroups.
pub(crate) fn render_throttling(times: &ThrottledTimes, out: &mut String) {
    let (name, help) = (ThrottledTimes::METRIC, "Time during which a limit of a cgroup was used up.");
    declare(out, name, help);
    for (limit, time) in &times.0 {
        let (resource, limit) = limit.labels();
        let _ = writeln!(out, "{name}{{limit=\"{limit}\",resource=\"{resource}\"}} {}", time.as_secs_f64());
    }
}

pub(super) fn add_figures(figures: &mut Figures) {
    if let Some(stat) = host::read::<Stat>("/proc/self/stat") {
        figures.add(Figure::Cpu, "", host::cpu_time(&stat).as_micros() as u64);
        figures.add(Figure::MemoryBytes, "", stat.rss * rustix::param::page_size() as u64);
    }
    // Listing many descriptors is slow. From Linux 6.2 on their number is the directory's size, which was 0 before.
    figures.add(Figure::OpenFiles, "", fs::metadata("/proc/self/fd").map_or(0, |found| found.len()));
}

/// The number of open file descriptors, and its limit.
pub(crate) fn open_and_max_files() -> Option<(u64, u64)> {
    // Exclude the descriptor that reads this directory.
    let open = fs::read_dir("/proc/self/fd").ok()?.count().saturating_sub(1);
    Some((open as u64, getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)))
}

/// The bytes received and sent in this process's network namespace, as etcd counts them.
fn network_bytes() -> Option<(u64, u64)> {
    let text = fs::read_to_string("/proc/self/net/netstat").ok()?;
    // A line of names, followed by a line of numbers.
    let mut lines = text.lines().filter_map(|line| line.strip_prefix("IpExt: "));
    let (names, numbers) = (lines.next()?.split(' '), lines.next()?.split(' '));
    let found: BTreeMap<&str, &str> = names.zip(numbers).collect();
    Some((found.get("InOctets")?.parse().ok()?, found.get("OutOctets")?.parse().ok()?))
}

/// The CPU time of a running thread.
pub(super) struct ThreadTime {
    /// The thread's id and start time, because ids are reused.
    pub(super) id: (u64, u64),
    /// At most the first 15 bytes.
    pub(super) name: String,
    pub(super) cpu: Duration,
}

/// The threads of this process. Empty if they cannot be read.
pub(super) fn thread_times() -> Vec<ThreadTime> {
    let read = |entry: fs::DirEntry| {
        let stat: Stat = host::read(entry.path().join("stat"))?;
        Some(ThreadTime {
            id: (stat.pid as u64, stat.starttime),
            cpu: host::cpu_time(&stat),
            name: stat.comm,
        })
    };
    fs::read_dir("/proc/self/task").into_iter().flatten().flatten().filter_map(read).collect()
}
