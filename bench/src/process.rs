//! Reads the resource usage of local processes from `/proc`.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;

use base::host::{self, Io, Stat, Status, TcpNetEntries, TcpState};
use rustix::process::Pid;

use crate::error::{Error, Result};
use crate::measure::note;

/// The resource usage of a process, or the sum over several.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Usage {
    /// User and system time of all its threads.
    pub(crate) cpu_seconds: f64,
    pub(crate) rss_anon_bytes: u64,
    pub(crate) rss_file_bytes: u64,
    /// Bytes written to storage. `None` if the counter is not readable.
    pub(crate) written_bytes: Option<u64>,
}

/// `None` if the process has exited.
pub(crate) fn usage(pid: u32) -> Option<Usage> {
    let status: Status = host::read(format!("/proc/{pid}/status"))?;
    Some(Usage {
        cpu_seconds: host::cpu_time(&stat(pid)?).as_secs_f64(),
        rss_anon_bytes: status.rssanon? << 10,
        rss_file_bytes: status.rssfile? << 10,
        written_bytes: written(pid),
    })
}

/// The sum over the processes that are still running.
pub(crate) fn usage_of_all(pids: &[u32]) -> Usage {
    let mut sum = Usage { written_bytes: Some(0), ..Usage::default() };
    for one in pids.iter().filter_map(|pid| usage(*pid)) {
        sum.cpu_seconds += one.cpu_seconds;
        sum.rss_anon_bytes += one.rss_anon_bytes;
        sum.rss_file_bytes += one.rss_file_bytes;
        sum.written_bytes = sum.written_bytes.zip(one.written_bytes).map(|(sum, one)| sum + one);
    }
    sum
}

/// The voluntary and involuntary context switches of each thread. Linux has no total for a running process.
pub(crate) struct ContextSwitches(BTreeMap<PathBuf, u64>);

impl ContextSwitches {
    pub(crate) fn of_all(pids: &[u32]) -> ContextSwitches {
        let threads = pids.iter().filter_map(|pid| fs::read_dir(format!("/proc/{pid}/task")).ok()).flatten();
        let count =
            |thread: PathBuf| host::context_switches(thread.join("status")).map(|count| (thread, count));
        ContextSwitches(threads.filter_map(|thread| count(thread.ok()?.path())).collect())
    }

    /// The switches since `before`, without those of threads that have exited.
    pub(crate) fn since(&self, before: &ContextSwitches) -> u64 {
        let earlier = |thread| before.0.get(thread).copied().unwrap_or(0);
        self.0.iter().map(|(thread, count)| count.saturating_sub(earlier(thread))).sum()
    }
}

pub(crate) fn members(group: Pid) -> Vec<u32> {
    let Ok(entries) = fs::read_dir("/proc") else { return Vec::new() };
    let pids = entries.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse::<u32>().ok());
    pids.filter(|pid| stat(*pid).is_some_and(|stat| stat.pgrp == group.as_raw_pid())).collect()
}

/// The TCP ports on which a process listens. `None` if it cannot be inspected, or if it is in another network
/// namespace, where port numbers differ.
fn listening_ports(pid: u32) -> Option<Vec<u16>> {
    let network = |pid: &str| fs::read_link(format!("/proc/{pid}/ns/net")).ok();
    if network(&pid.to_string())? != network("self")? {
        return None;
    }
    let mut sockets = Vec::new();
    for entry in fs::read_dir(format!("/proc/{pid}/fd")).ok()? {
        // The descriptor may have been closed meanwhile.
        let Ok(link) = fs::read_link(entry.ok()?.path()) else { continue };
        let inode = link.to_str().and_then(|link| link.strip_prefix("socket:[")?.strip_suffix(']'));
        sockets.extend(inode.and_then(|inode| inode.parse::<u64>().ok()));
    }
    let tables =
        ["tcp", "tcp6"].map(|table| host::read_in_units::<TcpNetEntries>(format!("/proc/self/net/{table}")));
    let entries = tables.into_iter().flatten().flat_map(|table| table.0);
    let listeners = entries.filter(|entry| entry.state == TcpState::Listen && sockets.contains(&entry.inode));
    Some(listeners.map(|entry| entry.local_address.port()).collect())
}

/// `None` if the process has exited, whether or not it was reaped.
fn stat(pid: u32) -> Option<Stat> {
    host::read::<Stat>(format!("/proc/{pid}/stat")).filter(|stat| stat.state != 'Z')
}

/// The bytes that a process has written to storage. It works until the process is reaped.
pub(crate) fn written(pid: u32) -> Option<u64> {
    host::read::<Io>(format!("/proc/{pid}/io")).map(|io| io.write_bytes)
}

/// The server's process, from `--pid`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Process {
    pid: u32,
}

impl Process {
    /// Fails with [`Error::Usage`] if the process does not exist or cannot be inspected.
    pub(crate) fn find(pid: u32) -> Result<Process> {
        let problem = format!("--pid {pid}: there is no such process here; it must run on this machine");
        usage(pid).map(|_| Process { pid }).ok_or(Error::Usage(problem))
    }

    /// Checks that the process can be the server, because `pidof` may have returned another one. Fails with
    /// [`Error::Usage`] if it listens on no port. A different port is only a warning, because there may be a proxy.
    pub(crate) fn check_listens(self, ports: &[u16]) -> Result<()> {
        let Some(own) = listening_ports(self.pid) else { return Ok(()) };
        if ports.iter().any(|port| own.contains(port)) {
            return Ok(());
        }
        let ports: Vec<String> = ports.iter().map(u16::to_string).collect();
        let (pid, ports) = (self.pid, ports.join(" or "));
        if own.is_empty() {
            return Err(Error::Usage(format!(
                "--pid {pid}: this process does not listen on port {ports} or any other port; give the process of \
                 the server under test"
            )));
        }
        note(format_args!("process {pid} does not listen on port {ports}: is it the server under test?"));
        Ok(())
    }
}

/// The resource usage of a process during the measurement.
pub(crate) struct ProcessMonitor {
    process: Process,
    is_measuring: bool,
    /// The usage at the start of the measurement.
    pub(crate) before: Usage,
    /// The latest sample. It is kept after the process exits.
    pub(crate) last: Usage,
    pub(crate) peak_rss_anon_bytes: u64,
}

impl ProcessMonitor {
    /// Takes the first sample, just before the warm-up or the measurement. `None` if the process has exited.
    pub(crate) fn new(process: Process, is_measuring: bool) -> Option<ProcessMonitor> {
        let before = usage(process.pid)?;
        let peak_rss_anon_bytes = before.rss_anon_bytes;
        Some(ProcessMonitor { process, is_measuring, before, last: before, peak_rss_anon_bytes })
    }

    /// Takes a sample. `is_measuring` is true after the warm-up.
    pub(crate) fn sample(&mut self, is_measuring: bool) {
        if let Some(usage) = usage(self.process.pid) {
            self.record(usage, is_measuring);
        }
    }

    fn record(&mut self, usage: Usage, is_measuring: bool) {
        if !self.is_measuring {
            self.before = usage;
            self.is_measuring = is_measuring;
        }
        self.last = usage;
        self.peak_rss_anon_bytes = self.peak_rss_anon_bytes.max(usage.rss_anon_bytes);
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::os::unix::process::CommandExt;
    use std::process::{Child, Command, Stdio};

    use super::*;

    fn piped(command: &mut Command) -> Child {
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap()
    }

    /// Sends an empty line and waits for one.
    fn round_trip(child: &mut Child) {
        child.stdin.as_mut().unwrap().write_all(b"\n").unwrap();
        child.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
    }

    #[test]
    fn reports_usage_of_existing_processes_only() {
        // A child process, because concurrent tests change the memory of this one.
        let mut shell = piped(
            Command::new("sh").args(["-c", "read a; echo; read a; v=$(yes | head -c 64M); echo; read a"]),
        );
        round_trip(&mut shell);
        let before = usage(shell.id()).unwrap();
        assert!(before.rss_anon_bytes > 4096, "{before:?}");
        round_trip(&mut shell);
        let after = usage(shell.id()).unwrap();
        shell.wait().unwrap();
        assert!(after.rss_anon_bytes >= before.rss_anon_bytes + (32 << 20), "{before:?} {after:?}");
        assert!(after.cpu_seconds >= before.cpu_seconds);
        assert_eq!(usage(u32::MAX >> 1), None);
        assert_eq!(usage_of_all(&[u32::MAX >> 1]).cpu_seconds, 0.0);
    }

    #[test]
    fn counts_the_context_switches_of_all_threads() {
        let own = [std::process::id()];
        let before = ContextSwitches::of_all(&own);
        let sleeper = std::thread::spawn(move || {
            (0..100).for_each(|_| std::thread::sleep(std::time::Duration::from_millis(1)));
            ContextSwitches::of_all(&own)
        });
        let after = sleeper.join().unwrap();
        assert!(after.since(&before) >= 50, "{}", after.since(&before));
        assert_eq!(after.since(&after), 0);
    }

    #[test]
    fn finds_the_listening_ports() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        assert!(listening_ports(std::process::id()).unwrap().contains(&port));
        let mut other = piped(&mut Command::new("cat"));
        // The child has the inherited listener open until its exec completes.
        round_trip(&mut other);
        let ports = listening_ports(other.id());

        other.wait().unwrap();
        assert!(!ports.unwrap().contains(&port));
    }

    #[test]
    fn sums_the_usage_of_a_process_group() {
        // A shell and its child in one process group. The shell first uses some CPU time.
        let script = "i=0; while [ $i -lt 200000 ]; do i=$((i+1)); done; echo; sleep 60 & wait";
        let mut shell = piped(Command::new("sh").args(["-c", script]).process_group(0));
        let group = Pid::from_child(&shell);
        round_trip(&mut shell);
        let pids = members(group);
        let usage = usage_of_all(&pids);
        rustix::process::kill_process_group(group, rustix::process::Signal::KILL).unwrap();
        shell.wait().unwrap();
        assert!(pids.contains(&shell.id()), "{pids:?}");
        assert!(usage.cpu_seconds > 0.0 && usage.rss_anon_bytes > 4096, "{usage:?}");
    }

    /// The baseline is the first sample after the warm-up or, without a warm-up, the sample before the first request.
    #[test]
    fn measurement_starts_after_the_warm_up() {
        let at = |cpu_seconds| Usage { cpu_seconds, rss_anon_bytes: 5, ..Usage::default() };
        for (warm, expected) in [(true, [3.0, 9.0]), (false, [0.0, 9.0])] {
            let process = Process { pid: 0 };
            let before = at(0.0);
            let mut monitor =
                ProcessMonitor { process, is_measuring: !warm, before, last: before, peak_rss_anon_bytes: 5 };
            for (cpu_seconds, is_measuring) in [(1.0, !warm), (2.0, !warm), (3.0, true), (9.0, true)] {
                monitor.record(at(cpu_seconds), is_measuring);
            }
            assert_eq!([monitor.before.cpu_seconds, monitor.last.cpu_seconds], expected, "warm-up: {warm}");
        }
    }
}
