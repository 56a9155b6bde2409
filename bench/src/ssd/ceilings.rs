//! Measures what the device does without the engine.

use std::sync::Mutex;
use std::time::Duration;

use super::commits::MAX_STORES;
use crate::measure::{BLOCK, DirectIo, DiskBaseline, Result, ScratchDir};
use crate::ssd::callers::{Caller, Callers, Calls, ratio, timed};
use crate::ssd::limit::{self, Ceilings};
use crate::ssd::report::{Ceiling, DeviceLoad, Limit};
use crate::ssd::session::Session;
use crate::ssd::test_files::{CHUNK_BYTES, TestFiles, WRITERS};
use crate::ssd::usage::Usage;

/// The shares of the run's time for each measurement.
const SYNCS_SHARE: f64 = 0.011;
const FILL_SHARE: f64 = 0.02;
const WRITES_SHARE: f64 = 0.02;
const READS_SHARE: f64 = 0.01;
/// The first part of a measurement is left out, because a throttle allows a burst.
const WARM_UP_SHARE: f64 = 0.25;

const BASELINE_BYTES: u64 = 256 << 10;
/// More than the DRAM of a drive can cache.
const MAX_FILES_BYTES: u64 = 8 << 30;
const LARGEST_WRITE_BYTES: u64 = 8 << 20;
const LARGE_READS: usize = 8;
/// Larger writes are tried if the syncs take more than this share of the time of those of one chunk.
const MAX_SYNC_SHARE: f64 = 0.1;
/// Large operations show the bytes of the device only at less than this share of the rate of small ones.
const MAX_OPERATIONS_SHARE: f64 = 0.3;

/// `ceilings` has what was measured, also after an error.
pub(crate) fn measure(
    session: &mut Session<'_>,
    direct_io: &DirectIo,
    read_depths: &[usize],
    ceilings: &mut Ceilings,
) -> Result<()> {
    small_writes(session, ceilings)?;
    let dir = session.create_dir("ceilings")?;
    let files = filled(session, &dir, direct_io, FILL_SHARE)?;
    large_writes(session, &files, ceilings)?;
    // Without direct I/O, the page cache would serve the reads.
    if direct_io.is_available() {
        reads(session, &files, read_depths, ceilings)?;
        ceilings.mixed_load = Some(reads_and_writes(session, &files, ceilings)?);
    }
    drop(files);
    session.remove_dir(dir)
}

/// Measures large writes of this size again, and returns their bytes a second.
pub(crate) fn repeat_writes(
    session: &mut Session<'_>,
    direct_io: &DirectIo,
    write_bytes: u64,
) -> Result<f64> {
    let dir = session.create_dir("ceilings")?;
    let files = filled(session, &dir, direct_io, FILL_SHARE / 2.0)?;
    let (calls, _) = warm_up_and_measure(session, WRITES_SHARE, || files.writers(write_bytes).collect())?;
    Ok(calls.per_second() * write_bytes as f64)
}

/// Durable writes of one block as the log makes them, for each number of stores that can be measured.
fn small_writes(session: &mut Session<'_>, ceilings: &mut Ceilings) -> Result<()> {
    let powers = (0..=MAX_STORES.ilog2()).map(|power| 1 << power);
    let mut depths: Vec<usize> = powers.chain(session.plan.stores).collect();
    depths.sort_unstable();
    depths.dedup();
    let mut files = Vec::new();
    for depth in depths {
        while files.len() < depth {
            let dir = session.create_dir(&format!("syncs-{}", files.len()))?;
            let baseline = DiskBaseline::create(dir.path(), BASELINE_BYTES, wal::Method::Auto)?;
            files.push((Mutex::new(baseline), dir));
        }
        let callers = || {
            let each = files.iter().map(|(baseline, _)| -> Caller<'_> {
                Box::new(move || {
                    let mut baseline = baseline.lock().expect("a panic ends the process");
                    Ok(Some(timed(|| baseline.overwrite_next())?.0))
                })
            });
            each.collect()
        };
        let measured = warm_up_and_measure(session, SYNCS_SHARE, callers)?;
        let operations = (DeviceLoad::DurableWrite, BLOCK as u64, depth);
        ceilings.all.push(ceiling(session, operations, measured, Limit::DeviceSyncs));
    }
    Ok(())
}

fn filled<'d>(
    session: &mut Session<'_>,
    dir: &'d ScratchDir,
    direct_io: &DirectIo,
    share: f64,
) -> Result<TestFiles<'d>> {
    let (files, time) = (TestFiles::create(dir.path(), direct_io)?, session.plan.share(share));
    let max_bytes = MAX_FILES_BYTES.min(session.plan.space_bytes / 2).min(session.allowance(time));
    session.measure(files.fillers(max_bytes).collect(), time, u64::MAX)?;
    Ok(files)
}

fn large_writes(session: &mut Session<'_>, files: &TestFiles<'_>, ceilings: &mut Ceilings) -> Result<()> {
    let max_bytes = session.plan.memory_bytes / 32 / WRITERS as u64;
    let largest = LARGEST_WRITE_BYTES.min(max_bytes / CHUNK_BYTES * CHUNK_BYTES);
    let small_rate =
        ceilings.small(DeviceLoad::DurableWrite, WRITERS).map_or(0.0, |it| it.operations_per_second);
    for write_bytes in [CHUNK_BYTES, largest] {
        let measured = warm_up_and_measure(session, WRITES_SHARE, || files.writers(write_bytes).collect())?;
        let sync_share = measured.0.per_second() / small_rate;
        let limit = if sync_share <= MAX_OPERATIONS_SHARE { Limit::DeviceBytes } else { Limit::Unknown };
        let operations = (DeviceLoad::DurableWrite, write_bytes, WRITERS);
        ceilings.all.push(ceiling(session, operations, measured, limit));
        if sync_share <= MAX_SYNC_SHARE || largest <= CHUNK_BYTES {
            break;
        }
    }
    Ok(())
}

fn reads(
    session: &mut Session<'_>,
    files: &TestFiles<'_>,
    depths: &[usize],
    ceilings: &mut Ceilings,
) -> Result<()> {
    let mut small_rate: f64 = 0.0;
    for &depth in depths {
        let measured =
            warm_up_and_measure(session, READS_SHARE, || files.readers(BLOCK as u64, depth).collect())?;
        // The rate that the latency of these reads would allow at the depth of the large ones.
        small_rate = small_rate.max(measured.0.per_second() * (LARGE_READS as f64 / depth as f64).min(1.0));
        let operations = (DeviceLoad::RandomRead, BLOCK as u64, depth);
        ceilings.all.push(ceiling(session, operations, measured, Limit::DeviceReads));
    }
    let measured =
        warm_up_and_measure(session, READS_SHARE, || files.readers(CHUNK_BYTES, LARGE_READS).collect())?;
    let shows_bytes = measured.0.per_second() <= MAX_OPERATIONS_SHARE * small_rate;
    let limit = if shows_bytes { Limit::DeviceBytes } else { Limit::Unknown };
    ceilings.all.push(ceiling(session, (DeviceLoad::RandomRead, CHUNK_BYTES, LARGE_READS), measured, limit));
    Ok(())
}

/// Returns [`Ceilings::mixed_load`].
fn reads_and_writes(session: &mut Session<'_>, files: &TestFiles<'_>, ceilings: &Ceilings) -> Result<f64> {
    let [Some(writes), Some(reads)] =
        [DeviceLoad::DurableWrite, DeviceLoad::RandomRead].map(|it| ceilings.large(it))
    else {
        return Ok(2.0);
    };
    let mut callers: Callers<'_> = files.readers(CHUNK_BYTES, LARGE_READS).collect();
    callers.background = files.writers(CHUNK_BYTES).collect();
    let (time, written_before) = (session.plan.share(READS_SHARE), files.written_bytes());
    let (calls, usage) = session.measure(callers, time, session.allowance(time))?;
    let written = usage.per_second((files.written_bytes() - written_before) as f64);
    let read = usage.per_second((calls.latencies.count() * CHUNK_BYTES) as f64);
    Ok((ratio(written, writes.bytes_per_second) + ratio(read, reads.bytes_per_second)).clamp(1.0, 2.0))
}

fn warm_up_and_measure<'c>(
    session: &mut Session<'_>,
    share: f64,
    callers: impl Fn() -> Callers<'c>,
) -> Result<(Calls, Usage)> {
    let time = session.plan.share(share);
    // Both are made first, so that the device has no time to rest between them.
    let [first, second] = [callers(), callers()];
    let mut measure = |callers, time: Duration| session.measure(callers, time, session.allowance(time));
    measure(first, time.mul_f64(WARM_UP_SHARE))?;
    measure(second, time.mul_f64(1.0 - WARM_UP_SHARE))
}

/// `limit` is that of the device, unless a cgroup or the CPU has kept the load from reaching it.
fn ceiling(
    session: &Session<'_>,
    (load, block_bytes, depth): (DeviceLoad, u64, usize),
    (calls, usage): (Calls, Usage),
    limit: Limit,
) -> Ceiling {
    Ceiling {
        load,
        block_bytes,
        depth,
        seconds: calls.seconds,
        operations_per_second: calls.per_second(),
        bytes_per_second: calls.per_second() * block_bytes as f64,
        device: usage.traffic(),
        limit: limit::outside_device(&session.machine.resources(), &calls, &usage).unwrap_or(limit),
        latency: calls.latencies,
    }
}
