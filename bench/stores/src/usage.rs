//! Measures what this process uses during one operation, and the machine's steal time.

use std::path::Path;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};
use std::{fs, thread};

use anyhow::{Context, Result, ensure};
use rustix::time::{ClockId, clock_gettime};

use crate::files::device_bytes;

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
    pub fn of<T>(operation: impl FnOnce() -> Result<T>) -> Result<(T, Usage)> {
        let (mut anonymous_kib, mut resident_kib) = (0, 0);
        let sample = || {
            let status = read("/proc/self/status")?;
            anonymous_kib = anonymous_kib.max(number_after("RssAnon:", &status)?);
            resident_kib = resident_kib.max(number_after("VmRSS:", &status)?);
            Ok(())
        };
        let ((read_before, written_before), cpu_before) = (process_bytes()?, cpu_time()?);
        let (value, time) = repeat_during(SAMPLE_INTERVAL, sample, || timed(operation))?;
        let (read, written) = process_bytes()?;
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

    /// Like `of`, but counts the bytes of the whole block device of `path`, if it has one. The counter of a process is
    /// too high for small writes: it counts the whole folio, which may have 2 MiB.
    pub fn with_device<T>(path: &Path, operation: impl FnOnce() -> Result<T>) -> Result<(T, Usage)> {
        let before = device_bytes(path);
        let (value, mut usage) = Usage::of(operation)?;
        if let Some(((read_before, written_before), (read, written))) = before.zip(device_bytes(path)) {
            usage.read_bytes = read - read_before;
            usage.written_bytes = written - written_before;
        }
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
    let (stolen_before, all_before) = stolen_and_all_ticks()?;
    let value = operation()?;
    let (stolen, all) = stolen_and_all_ticks()?;
    Ok((
        value,
        100.0 * stolen.saturating_sub(stolen_before) as f64 / all.saturating_sub(all_before).max(1) as f64,
    ))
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

fn stolen_and_all_ticks() -> Result<(u64, u64)> {
    // The columns are user, nice, system, idle, iowait, irq, softirq and steal.
    let text = read("/proc/stat")?;
    let ticks = text.split_whitespace().skip(1).take(8).map(str::parse).collect::<Result<Vec<u64>, _>>()?;
    ensure!(ticks.len() == 8, "/proc/stat has no steal time");
    Ok((ticks[7], ticks.iter().sum()))
}

fn cpu_time() -> Result<Duration> {
    Ok(clock_gettime(ClockId::ProcessCPUTime).try_into()?)
}

/// The bytes that this process has read from block devices, and written to them.
fn process_bytes() -> Result<(u64, u64)> {
    let counters = read("/proc/self/io")?;
    Ok((number_after("read_bytes:", &counters)?, number_after("write_bytes:", &counters)?))
}

fn read(path: &str) -> Result<String> {
    fs::read_to_string(path).with_context(|| format!("cannot read {path}"))
}

/// The number after `name` at the start of a line.
fn number_after(name: &str, text: &str) -> Result<u64> {
    let number = text.lines().find_map(|line| line.strip_prefix(name)?.split_whitespace().next());
    Ok(number.with_context(|| format!("/proc has no {name}"))?.parse()?)
}
