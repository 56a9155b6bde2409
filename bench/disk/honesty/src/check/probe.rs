//! Measures the latency of a buffered write, a direct write and a sync.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::{Duration, Instant};

use measure::{AlignedBuffer, DirectIo, Error, Latencies, Result, Stop};

use super::intervals::{DeviceCounts, Intervals};

const BLOCK: usize = 4096;
/// The maximum number of samples for each kind of write.
const MAX_SAMPLES: u64 = 400;
/// Syncing alternates with idle intervals, which reveal the I/O of other processes.
const SLICES: u64 = 4;
const BLOCKS: u64 = 64;
pub(super) const BYTES: u64 = BLOCKS * BLOCK as u64;

/// Median latencies.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct Probe {
    /// A write into the page cache.
    pub(super) copy: Duration,
    /// A direct write without a sync, if the file system supports it.
    pub(super) direct: Option<Duration>,
    /// A write and `fdatasync`, always to the same block.
    pub(super) sync: Duration,
    pub(super) syncs: u64,
    /// How often the thread left its CPU during the syncs, as it does to wait for a device or a server.
    pub(super) context_switches: Option<u64>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct IoCounts {
    /// While this process was idle.
    pub(super) idle: Intervals,
    /// While it was syncing.
    pub(super) syncs: Intervals,
}

/// Measures in a temporary directory, each kind of write for at most `time`. `counts` reads the kernel's counters.
pub(super) fn run(
    dir: &Path,
    time: Duration,
    stop: &Stop,
    counts: &dyn Fn() -> DeviceCounts,
) -> Result<(Probe, IoCounts)> {
    let path = dir.join("honesty");
    let fail = || Error::io("write", &path);
    let file = File::options().create_new(true).read(true).write(true).open(&path).map_err(fail())?;
    let mut block = AlignedBuffer::new(BLOCK);
    for at in 0..BLOCKS {
        file.write_all_at(block.as_slice(), at * BLOCK as u64).map_err(fail())?;
    }
    file.sync_all().map_err(fail())?;
    let copy = median(stop, time, |at| file.write_all_at(block.as_slice(), at % BLOCKS * BLOCK as u64))?;
    file.sync_all().map_err(fail())?;
    let direct = File::options().write(true).open(&path).map_err(fail())?;
    let direct = if DirectIo::probe(dir)?.is_available() && DirectIo::enable(&direct).is_ok() {
        Some(median(stop, time, |_| direct.write_all_at(block.as_slice(), 0))?)
    } else {
        None
    };
    file.sync_all().map_err(fail())?;
    let mut counted = IoCounts::default();
    let mut latencies = Latencies::new();
    let switches_before = context_switches();
    for _ in 0..SLICES {
        counted.idle.measure_during(counts, || stop.sleep(time / (4 * SLICES as u32)))?;
        let bounds = (MAX_SAMPLES / SLICES, time / SLICES as u32);
        counted.syncs.measure_during(counts, || {
            sample(stop, bounds, &mut latencies, |at| {
                // Change the contents every time, so that no layer can skip the write.
                block.as_mut_slice()[..8].copy_from_slice(&(at + 1).to_le_bytes());
                file.write_all_at(block.as_slice(), 0)?;
                file.sync_data()
            })
        })?;
    }
    let (sync, syncs) = (latencies.quantile(0.5), latencies.count());
    let context_switches =
        context_switches().zip(switches_before).map(|(after, before)| after.saturating_sub(before));
    Ok((Probe { copy, direct, sync, syncs, context_switches }, counted))
}

/// Includes the involuntary ones, because a FUSE process can preempt the thread and respond before it sleeps.
fn context_switches() -> Option<u64> {
    let status = fs::read_to_string("/proc/thread-self/status").ok()?;
    let counts =
        status.lines().filter_map(|line| line.split_once("_ctxt_switches:")?.1.trim().parse::<u64>().ok());
    counts.reduce(u64::saturating_add)
}

fn median(stop: &Stop, time: Duration, call: impl FnMut(u64) -> io::Result<()>) -> Result<Duration> {
    let mut latencies = Latencies::new();
    sample(stop, (MAX_SAMPLES, time), &mut latencies, call)?;
    Ok(latencies.quantile(0.5))
}

/// Calls `call` up to `times` times within `time`, passing it the number of earlier samples.
fn sample(
    stop: &Stop,
    (times, time): (u64, Duration),
    latencies: &mut Latencies,
    mut call: impl FnMut(u64) -> io::Result<()>,
) -> Result<()> {
    let (started, before) = (Instant::now(), latencies.count());
    while latencies.count() - before < times && started.elapsed() < time {
        stop.check()?;
        let start = Instant::now();
        call(latencies.count()).map_err(Error::io("write", Path::new("the test file")))?;
        latencies.record(start.elapsed());
    }
    Ok(())
}
