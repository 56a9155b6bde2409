//! Measures the latency of a buffered write, a direct write and a sync.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Duration;

use bench::measure::{AlignedBuffer, BLOCK, DirectIo, Error, Latencies, Result, Stop};
use bench::runner::Runner;

use super::device_counts::Intervals;
use super::evidence::{Evidence, ServiceTime};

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
    /// A direct read. It is measured only above a disk whose storage cannot be followed.
    pub(super) read: Option<Duration>,
    /// A write and `fdatasync`, always to the same block.
    pub(super) sync: Duration,
    pub(super) calls: Option<Calls>,
    pub(super) syncs: u64,
    /// How often the thread left its CPU during the syncs, as it does to wait for a device or a server.
    pub(super) context_switches: Option<u64>,
}

/// Single calls that were made in turns. Each time is the lower quartile, since a busy CPU only adds time.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Calls {
    pub(super) write: Duration,
    pub(super) sync: Duration,
    /// It reaches the process or the server of a file system, and needs no disk.
    pub(super) statfs: Duration,
}

#[derive(Clone, Debug, Default)]
pub(super) struct IoCounts {
    /// While this process was idle.
    pub(super) idle: Intervals,
    /// While it was syncing.
    pub(super) syncs: Intervals,
    pub(super) service_times: Vec<ServiceTime>,
}

/// Measures in a temporary directory, each kind of write for at most `time`. `evidence` names the disks to count at.
pub(super) fn run(dir: &Path, time: Duration, stop: &Stop, evidence: &Evidence) -> Result<(Probe, IoCounts)> {
    let path = dir.join("honesty");
    let fail = || Error::io("write", &path);
    let file = File::options().create_new(true).read(true).write(true).open(&path).map_err(fail())?;
    let mut block = AlignedBuffer::new(BLOCK);
    for at in 0..BLOCKS {
        file.write_all_at(block.as_slice(), at * BLOCK as u64).map_err(fail())?;
    }
    file.sync_all().map_err(fail())?;
    let median = |time, call: &mut dyn FnMut(u64) -> std::io::Result<()>| {
        Runner::bounded(stop, MAX_SAMPLES, time).measure("write", &path, call).map(|all| all.quantile(0.5))
    };
    let copy = median(time, &mut |at| file.write_all_at(block.as_slice(), at % BLOCKS * BLOCK as u64))?;
    file.sync_all().map_err(fail())?;
    let mut probe = Probe { copy, ..Probe::default() };
    let direct = File::options().read(true).write(true).open(&path).map_err(fail())?;
    if DirectIo::probe(dir)?.is_available() && DirectIo::enable(&direct).is_ok() {
        probe.direct = Some(median(time, &mut |_| direct.write_all_at(block.as_slice(), 0))?);
        if !evidence.service_times.is_empty() {
            probe.read = Some(median(time / 4, &mut |_| direct.read_exact_at(block.as_mut_slice(), 0))?);
        }
    }
    file.sync_all().map_err(fail())?;
    let mut counted = IoCounts { service_times: evidence.service_times.clone(), ..IoCounts::default() };
    let counts = &|| evidence.counts();
    let [mut both, mut writes, mut syncs, mut statfs] = [(); 4].map(|()| Latencies::new());
    let switches_before = context_switches();
    for _ in 0..SLICES {
        counted.idle.measure_during(counts, || stop.sleep(time / (4 * SLICES as u32)))?;
        let slice = |time| Runner::bounded(stop, MAX_SAMPLES / SLICES, time / SLICES as u32);
        counted.syncs.measure_during(counts, || {
            slice(time).measure("write", &path, |_| {
                let at = both.count();
                counted.service_times.iter_mut().for_each(ServiceTime::sample);
                if evidence.storage.has_outer_journal {
                    // An overwrite alone does not reach the journal.
                    file.set_len(BYTES + at + 1)?;
                }
                // Change the contents every time, so that no layer can skip the write.
                block.as_mut_slice()[..8].copy_from_slice(&(at + 1).to_le_bytes());
                both.time(|| {
                    writes.time(|| file.write_all_at(block.as_slice(), 0))?;
                    syncs.time(|| file.sync_data())
                })
            })
        })?;
        if evidence.storage.unknown.is_some() {
            // Only the time of the call matters.
            let call = |_| rustix::fs::fstatfs(&file).map(drop).or(Ok(()));
            statfs.merge(&slice(time / 4).measure("examine", &path, call)?);
        }
    }
    let context_switches =
        context_switches().zip(switches_before).map(|(after, before)| after.saturating_sub(before));
    let calls = (statfs.count() > 0).then(|| {
        let [write, sync, statfs] = [writes, syncs, statfs].map(|latencies| latencies.quantile(0.25));
        Calls { write, sync, statfs }
    });
    Ok((Probe { sync: both.quantile(0.5), calls, syncs: both.count(), context_switches, ..probe }, counted))
}

/// Includes the involuntary ones, because a FUSE process can preempt the thread and respond before it sleeps.
fn context_switches() -> Option<u64> {
    base::host::context_switches("/proc/thread-self/status")
}
