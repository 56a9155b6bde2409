//! Measures what this process uses during one operation, and the machine's steal time.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};
use std::{fs, thread};

use anyhow::{Context, Result};
use base::host::{self, CpuTicks, Io, Status};
use rustix::fs::{major, minor};
use rustix::time::{ClockId, clock_gettime};

/// The pause between two samples of the memory.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(20);

pub struct Usage {
    pub time: Duration,
    /// Of all threads, in the program and in the kernel.
    pub cpu_time: Duration,
    /// The largest sample. The kernel records only a peak that includes mapped files.
    pub anonymous_bytes: u64,
    /// The largest sample, with the mapped pages of files.
    pub resident_bytes: u64,
    /// As the kernel counts them for a block device. On tmpfs there are none.
    pub written_bytes: u64,
    pub read_bytes: u64,
}

impl Usage {
    /// Counts the bytes of the whole block device of `path`, if it has one. The counter of a process is too high for
    /// small writes: it counts the whole folio, which may have 2 MiB.
    pub fn of<T>(path: &Path, operation: impl FnOnce() -> Result<T>) -> Result<(T, Usage)> {
        let (mut anonymous_kib, mut resident_kib) = (0, 0);
        let sample = || {
            let status =
                host::read::<Status>("/proc/self/status").context("cannot read /proc/self/status")?;
            anonymous_kib = anonymous_kib.max(status.rssanon.context("/proc has no RssAnon")?);
            resident_kib = resident_kib.max(status.vmrss.context("/proc has no VmRSS")?);
            Ok(())
        };
        let own_bytes = || host::read::<Io>("/proc/self/io").map(|io| (io.read_bytes, io.write_bytes));
        let counters = || device_bytes(path).or_else(own_bytes).context("cannot read /proc/self/io");
        let cpu_time = || Duration::try_from(clock_gettime(ClockId::ProcessCPUTime));
        let ((read_before, written_before), cpu_before) = (counters()?, cpu_time()?);
        let (value, time) = repeat_during(SAMPLE_INTERVAL, sample, || timed(operation))?;
        let (read, written) = counters()?;
        let usage = Usage {
            time,
            cpu_time: cpu_time()? - cpu_before,
            anonymous_bytes: anonymous_kib << 10,
            resident_bytes: resident_kib << 10,
            written_bytes: written - written_before,
            read_bytes: read - read_before,
        };
        Ok((value, usage))
    }
}

pub fn timed<T>(operation: impl FnOnce() -> Result<T>) -> Result<(T, Duration)> {
    let start = Instant::now();
    let value = operation()?;
    Ok((value, start.elapsed()))
}

/// Also returns the percentage of all cores' time that the hypervisor has given to other machines meanwhile.
pub fn with_steal_percent<T>(operation: impl FnOnce() -> Result<T>) -> Result<(T, f64)> {
    let ticks = || CpuTicks::read(Path::new("/")).context("cannot read /proc/stat");
    let (before, value) = (ticks()?, operation()?);
    let passed = ticks()?.since(before);
    Ok((value, 100.0 * passed.share_of(passed.steal)))
}

/// Another thread calls `step` at least once, and until `operation` has returned.
pub fn repeat_during<T>(
    pause: Duration,
    mut step: impl FnMut() -> Result<()> + Send,
    operation: impl FnOnce() -> Result<T>,
) -> Result<T> {
    let (running, ended) = mpsc::channel::<()>();
    thread::scope(|scope| {
        let repeater = scope.spawn(move || {
            step()?;
            while ended.recv_timeout(pause) == Err(RecvTimeoutError::Timeout) {
                step()?;
            }
            anyhow::Ok(())
        });
        let result = operation();
        drop(running);
        let repeated = repeater.join().expect("a panic aborts");
        let value = result?;
        repeated?;
        Ok(value)
    })
}

/// The bytes that all processes have read from the block device of `path`, and written to it, if it has one.
pub fn device_bytes(path: &Path) -> Option<(u64, u64)> {
    let device = fs::metadata(path).ok()?.dev();
    let counters =
        fs::read_to_string(format!("/sys/dev/block/{}:{}/stat", major(device), minor(device))).ok()?;
    let sectors = |column| counters.split_whitespace().nth(column)?.parse::<u64>().ok();
    Some((sectors(2)? * 512, sectors(6)? * 512))
}

/// Runs `work` on this many threads, each with its number, and returns their results.
pub fn on_threads<T: Send>(threads: u64, work: impl Fn(u64) -> Result<T> + Copy + Send) -> Result<Vec<T>> {
    thread::scope(|scope| {
        let running = Vec::from_iter((0..threads).map(|thread| scope.spawn(move || work(thread))));
        running.into_iter().map(|thread| thread.join().expect("a panic aborts")).collect()
    })
}
