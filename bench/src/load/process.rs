//! Monitors the server's process during a load.

use crate::error::{Error, Result};
use crate::measure::note;
use crate::process::{self, Usage};

#[derive(Clone, Copy, Debug)]
pub(crate) struct Process {
    pid: u32,
}

impl Process {
    /// Fails with [`Error::Usage`] if the process does not exist or cannot be inspected.
    pub(crate) fn find(pid: u32) -> Result<Process> {
        let process = Process { pid };
        match process.usage() {
            Some(_) => Ok(process),
            None => Err(Error::Usage(format!(
                "--pid {pid}: there is no such process here; it must run on this machine"
            ))),
        }
    }

    /// Checks that the process can be the server, because `pidof` may have returned another one. Fails with
    /// [`Error::Usage`] if it listens on no port. A different port is only a warning, because there may be a proxy.
    pub(crate) fn check_listens(self, ports: &[u16]) -> Result<()> {
        let Some(own) = process::listening_ports(self.pid) else { return Ok(()) };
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

    /// Its resource usage, or `None` after it has exited.
    pub(crate) fn usage(self) -> Option<Usage> {
        process::usage(self.pid)
    }
}

/// The resource usage of a process during the measurement.
pub(super) struct ProcessMonitor {
    process: Process,
    is_measuring: bool,
    /// The usage at the start of the measurement.
    pub(super) before: Usage,
    /// The latest sample. It is kept after the process exits.
    pub(super) last: Usage,
    pub(super) peak_rss_anon_bytes: u64,
}

impl ProcessMonitor {
    /// Takes the first sample, just before the warm-up or the measurement. `None` if the process has exited.
    pub(super) fn new(process: Process, is_measuring: bool) -> Option<ProcessMonitor> {
        let before = process.usage()?;
        let peak_rss_anon_bytes = before.rss_anon_bytes;
        Some(ProcessMonitor { process, is_measuring, before, last: before, peak_rss_anon_bytes })
    }

    /// Takes a sample. `is_measuring` is true after the warm-up.
    pub(super) fn sample(&mut self, is_measuring: bool) {
        if let Some(usage) = self.process.usage() {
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
    use super::*;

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
