//! `process_*` and `os_*`: the kernel's statistics for this process, read at each scrape.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::fs;
use std::path::Path;
use std::time::Duration;

use features::usage::{Figure, Figures};
use rustix::process::{Resource, getrlimit};

/// Writes the families in the text format, and omits those that cannot be read.
pub(super) fn render(out: &mut String) {
    let mut gauge = |name: &str, kind: &str, help: &str, value: f64| {
        let _ = writeln!(out, "# HELP {name} {help}\n# TYPE {name} {kind}\n{name} {value}");
    };
    let help = "Threads that the system has refused to start.";
    gauge("graven_thread_start_failures_total", "counter", help, base::threads::failed_starts() as f64);
    if let Some((open, files)) = open_and_max_files() {
        let (open, files) = (open as f64, files as f64);
        gauge("os_fd_limit", "gauge", "The file descriptor limit.", files);
        gauge("os_fd_used", "gauge", "The number of used file descriptors.", open);
        gauge("process_max_fds", "gauge", "Maximum number of open file descriptors.", files);
        gauge("process_open_fds", "gauge", "Number of open file descriptors.", open);
    }
    let Some(stat) = Stat::read(Path::new("/proc/self/stat")) else { return };
    let ticks = rustix::param::clock_ticks_per_second() as f64;
    gauge(
        "process_cpu_seconds_total",
        "counter",
        "Total user and system CPU time spent in seconds.",
        stat.cpu_ticks as f64 / ticks,
    );
    if let Some((received, sent)) = network_bytes() {
        let help = "Number of bytes received by the process over the network.";
        gauge("process_network_receive_bytes_total", "counter", help, received as f64);
        let help = "Number of bytes sent by the process over the network.";
        gauge("process_network_transmit_bytes_total", "counter", help, sent as f64);
    }
    let resident = stat.resident_pages as f64 * rustix::param::page_size() as f64;
    gauge("process_resident_memory_bytes", "gauge", "Resident memory size in bytes.", resident);
    if let Some(boot) = boot_time() {
        let start = boot as f64 + stat.start_ticks as f64 / ticks;
        let help = "Start time of the process since unix epoch in seconds.";
        gauge("process_start_time_seconds", "gauge", help, start);
    }
    let virtual_bytes = stat.virtual_bytes as f64;
    gauge("process_virtual_memory_bytes", "gauge", "Virtual memory size in bytes.", virtual_bytes);
    let max = getrlimit(Resource::As).current.map_or(-1.0, |limit| limit as f64);
    let help = "Maximum amount of virtual memory available in bytes.";
    gauge("process_virtual_memory_max_bytes", "gauge", help, max);
}

pub(super) fn add_figures(figures: &mut Figures) {
    if let Some(stat) = Stat::read(Path::new("/proc/self/stat")) {
        figures.add(Figure::Cpu, "", stat.cpu_ticks * 1_000_000 / rustix::param::clock_ticks_per_second());
        figures.add(Figure::MemoryBytes, "", stat.resident_pages * rustix::param::page_size() as u64);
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
        let stat = Stat::read(&entry.path().join("stat"))?;
        let micros = stat.cpu_ticks * 1_000_000 / rustix::param::clock_ticks_per_second();
        let id = (entry.file_name().to_str()?.parse().ok()?, stat.start_ticks);
        Some(ThreadTime { id, name: stat.name, cpu: Duration::from_micros(micros) })
    };
    fs::read_dir("/proc/self/task").into_iter().flatten().flatten().filter_map(read).collect()
}

struct Stat {
    name: String,
    cpu_ticks: u64,
    start_ticks: u64,
    virtual_bytes: u64,
    resident_pages: u64,
}

impl Stat {
    fn read(path: &Path) -> Option<Stat> {
        let text = fs::read_to_string(path).ok()?;
        // The second field is the name in parentheses, which may contain anything. The third starts after the last `)`.
        let (name, rest) = text.split_once('(')?.1.rsplit_once(')')?;
        let fields: Vec<&str> = rest.split_whitespace().collect();
        let field = |number: usize| fields.get(number - 3)?.parse::<u64>().ok();
        Some(Stat {
            name: name.to_owned(),
            cpu_ticks: field(14)? + field(15)?,
            start_ticks: field(22)?,
            virtual_bytes: field(23)?,
            resident_pages: field(24)?,
        })
    }
}

fn boot_time() -> Option<u64> {
    let text = fs::read_to_string("/proc/stat").ok()?;
    text.lines().find_map(|line| line.strip_prefix("btime "))?.trim().parse().ok()
}
