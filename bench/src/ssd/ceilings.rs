//! Measures what the device does without the engine.

use std::time::Duration;

use base::threads::lock;

use super::aio::Direction;
use super::session::{MAX_SHARE, Session};
use super::test_files::{CHUNK_BYTES, TestFiles, WRITERS};
use crate::measure::{BLOCK, DiskBaseline, Result};
use crate::runner::counters::ratio;
use crate::runner::limit::{Ceiling, Ceilings, DeviceLoad, Limit, SLOWER_SHARE, Traffic, Work};
use crate::runner::{Call, Caller, Callers, Measured};

/// The shares of the run's time for each measurement.
const FILL_SHARE: f64 = 0.015;
const LARGE_WRITES_SHARE: f64 = 0.014;
const OTHER_SHARE: f64 = 0.007;
/// The first part of a measurement is left out, because a throttle allows a burst.
const WARM_UP_SHARE: f64 = 0.25;

const SMALL_BYTES: u64 = BLOCK as u64;
const BASELINE_BYTES: u64 = 256 << 10;
/// More than the DRAM of a drive can cache.
const MAX_FILES_BYTES: u64 = 8 << 30;
const LARGEST_WRITE_BYTES: u64 = 8 << 20;
/// The depth grows by this factor for as long as the rate rises by the second.
const DEPTH_FACTOR: usize = 4;
const MIN_RISE: f64 = 1.05;
const MAX_DEPTH: usize = 2048;
/// A further thread helps from about this many requests in flight on.
const DEPTH_PER_THREAD: usize = 8;
/// Larger writes are also tried on a slow device, if the syncs take more than this share of the time of a chunk.
const MAX_SYNC_SHARE: f64 = 0.1;
/// Large operations show the bytes of the device only at less than this share of the rate of small ones.
const MAX_OPERATIONS_SHARE: f64 = 0.3;
/// Writes with this share of the most that the device takes are limited by their number.
const MIN_WRITES_SHARE: f64 = 0.7;
const MAX_REPEATS: usize = 4;

/// The operations of a ceiling: their kind, size and depth.
type Operations = (DeviceLoad, u64, usize);

/// `read_depths` is `None` without direct I/O. The session has what was measured, also after an error.
pub(super) fn measure(
    session: &mut Session<'_>,
    files: &TestFiles,
    read_depths: Option<&[usize]>,
) -> Result<()> {
    let plan = session.plan;
    let schedule = session.schedule(plan.share(FILL_SHARE));
    let max_bytes = MAX_FILES_BYTES.min(plan.space_bytes / 8).min(schedule.written_bytes);
    session.runner.run(&mut files.fillers(max_bytes).collect(), schedule)?;
    // These come first, because they show the speed of a drive's cache.
    let chunks = add(session, files, (DeviceLoad::DurableWrite, CHUNK_BYTES, WRITERS))?;
    let mut depths = vec![1, WRITERS, 16, plan.stores];
    depths.sort_unstable();
    depths.dedup();
    for depth in depths {
        add(session, files, (DeviceLoad::DurableWrite, SMALL_BYTES, depth))?;
    }
    let largest =
        LARGEST_WRITE_BYTES.min(plan.memory_bytes / 32 / WRITERS as u64 / CHUNK_BYTES * CHUNK_BYTES);
    let syncs =
        session.ceilings.small(DeviceLoad::DurableWrite, WRITERS).map_or(0.0, |it| it.operations_per_second);
    let has_time = is_quick(&chunks, (largest / CHUNK_BYTES) as usize);
    if largest > CHUNK_BYTES && (has_time || chunks.operations_per_second > MAX_SYNC_SHARE * syncs) {
        add(session, files, (DeviceLoad::DurableWrite, largest, WRITERS))?;
    }
    let Some(read_depths) = read_depths else { return Ok(()) };
    deepen(session, files, DeviceLoad::RandomWrite, SMALL_BYTES, &[1, 16])?;
    deepen(session, files, DeviceLoad::RandomRead, SMALL_BYTES, &[&[1], read_depths].concat())?;
    deepen(session, files, DeviceLoad::RandomRead, CHUNK_BYTES, &[8.min(largest as usize >> 18).max(1)])?;
    session.ceilings.mixed_load = Some(reads_and_writes(session, files)?);
    Ok(())
}

/// Shows whether the device still has its speed. If not, the ceilings of small writes are repeated too.
pub(super) fn repeat_writes(session: &mut Session<'_>, files: &TestFiles) -> Result<()> {
    let Some(best) = session.ceilings.large(DeviceLoad::DurableWrite).cloned() else { return Ok(()) };
    let share = ratio(add(session, files, operations_of(&best))?.bytes_per_second, best.bytes_per_second);
    let small = small_repeats(&session.ceilings, session.plan.stores, share);
    small.into_iter().try_for_each(|operations| add(session, files, operations).map(drop))
}

/// `share` is what the large writes have kept of their best rate.
fn small_repeats(ceilings: &Ceilings, stores: usize, share: f64) -> Vec<Operations> {
    let small = [
        ceilings.small(DeviceLoad::DurableWrite, stores),
        ceilings.best(|it| it.load == DeviceLoad::RandomWrite),
    ];
    small.into_iter().flatten().filter(|_| share < SLOWER_SHARE).map(operations_of).collect()
}

/// Measures the ceilings again that rows of this size have exceeded.
pub(super) fn repeat_exceeded(session: &mut Session<'_>, files: &TestFiles, value_bytes: u64) -> Result<()> {
    let mut repeated = Vec::new();
    while repeated.len() < MAX_REPEATS {
        let nearest = session
            .findings()
            .filter(|(row, _)| row.value_bytes == value_bytes)
            .filter_map(|it| it.1.nearest);
        let exceeded =
            nearest.filter(|(_, share)| *share > MAX_SHARE).map(|(ceiling, _)| operations_of(ceiling));
        let Some(operations) = exceeded.min_by_key(|it| repeated.iter().filter(|done| *done == it).count())
        else {
            break;
        };
        add(session, files, operations)?;
        repeated.push(operations);
    }
    Ok(())
}

fn operations_of(ceiling: &Ceiling) -> Operations {
    (ceiling.load, ceiling.block_bytes, ceiling.depth)
}

/// Whether requests that take `factor` times as long would still fit into a measurement a few times.
fn is_quick(ceiling: &Ceiling, factor: usize) -> bool {
    ceiling.latency.quantile(0.5).as_secs_f64() * (3 * factor) as f64 <= ceiling.seconds
}

/// Measures at `depths`, and then deeper until the rate has not risen twice, because one step can be disturbed.
fn deepen(
    session: &mut Session<'_>,
    files: &TestFiles,
    load: DeviceLoad,
    bytes: u64,
    depths: &[usize],
) -> Result<()> {
    let max_depth = MAX_DEPTH.min((session.plan.memory_bytes / 16 / bytes) as usize);
    let (mut depths, mut best_rate, mut flat_steps) = (Vec::from(depths), 0.0, 0);
    depths.dedup();
    depths.reverse();
    while let Some(depth) = depths.pop() {
        let ceiling = add(session, files, (load, bytes, depth))?;
        flat_steps = if ceiling.operations_per_second > MIN_RISE * best_rate { 0 } else { flat_steps + 1 };
        best_rate = ceiling.operations_per_second.max(best_rate);
        if depths.is_empty()
            && flat_steps < 2
            && is_quick(&ceiling, DEPTH_FACTOR)
            && depth * DEPTH_FACTOR <= max_depth
        {
            depths.push(depth * DEPTH_FACTOR);
        }
    }
    Ok(())
}

/// Measures one ceiling, and names the limits of all again.
fn add(session: &mut Session<'_>, files: &TestFiles, operations: Operations) -> Result<Ceiling> {
    let (load, block_bytes, depth) = operations;
    let is_repeat = session.ceilings.all.iter().any(|it| operations_of(it) == operations);
    let measured = match load {
        DeviceLoad::DurableWrite if block_bytes == SMALL_BYTES => small_durable_writes(session, depth)?,
        DeviceLoad::DurableWrite => {
            warm_up_and_measure(session, LARGE_WRITES_SHARE, |_| Ok(files.writers(block_bytes).collect()))?
        }
        _ => warm_up_and_measure(session, OTHER_SHARE, |session| random(session, files, operations))?,
    };
    let total = measured.total();
    let outside = session.evidence(Work::Mixed, &total, measured.runnable_share()).outside_device();
    let ceiling = Ceiling {
        load,
        block_bytes,
        depth,
        repeated_at: is_repeat.then_some(total.start),
        seconds: total.seconds,
        operations_per_second: total.per_second(total.calls),
        bytes_per_second: total.per_second(total.calls) * block_bytes as f64,
        latency: measured.latencies(),
        device: Traffic::of(&total),
        limit: outside.unwrap_or_default(),
        is_of_device: outside.is_none(),
    };
    let ceilings = &mut session.ceilings;
    ceilings.all.push(ceiling.clone());
    for index in 0..ceilings.all.len() {
        if ceilings.all[index].is_of_device {
            ceilings.all[index].limit = limit_of_device(ceilings, &ceilings.all[index]);
        }
    }
    Ok(ceiling)
}

/// Which of the device's limits a ceiling shows, beside the others.
fn limit_of_device(ceilings: &Ceilings, ceiling: &Ceiling) -> Limit {
    let writes = |it: &Ceiling| it.device.map_or(0.0, Traffic::data_writes_per_second);
    let small_writes = ceilings.best(|it| it.load == DeviceLoad::RandomWrite);
    let most_writes = small_writes.filter(|it| it.limit == Limit::DeviceWrites).map_or(0.0, writes);
    // The rate that the latency of small operations would allow at this depth.
    let small = ceilings.all.iter().filter(|it| it.load == ceiling.load && !it.is_large());
    let small_rate =
        small.map(|it| it.operations_per_second * (ceiling.depth as f64 / it.depth as f64).min(1.0));
    let shows_bytes = ceiling.operations_per_second <= MAX_OPERATIONS_SHARE * small_rate.fold(0.0, f64::max);
    match (ceiling.load, ceiling.is_large()) {
        (_, false) if !ceilings.is_fixed_cost(ceiling) => Limit::DeviceBytes,
        (DeviceLoad::RandomWrite, _) => Limit::DeviceWrites,
        (DeviceLoad::DurableWrite, _) if ratio(writes(ceiling), most_writes) >= MIN_WRITES_SHARE => {
            Limit::DeviceWrites
        }
        (DeviceLoad::DurableWrite, false) => Limit::DeviceSyncs,
        (DeviceLoad::RandomRead, false) => Limit::DeviceReads,
        (_, true) if shows_bytes => Limit::DeviceBytes,
        (_, true) => Limit::Unknown,
    }
}

/// Durable writes of one block as the logs of so many stores make them.
fn small_durable_writes(session: &mut Session<'_>, depth: usize) -> Result<Measured> {
    let create = |number| {
        let dir = session.runner.create_dir(&format!("syncs-{number}"))?;
        Ok((DiskBaseline::create(dir.path(), BASELINE_BYTES, wal::Method::Auto)?.into(), dir))
    };
    let files: Vec<(std::sync::Mutex<DiskBaseline>, _)> = (0..depth).map(create).collect::<Result<_>>()?;
    let callers = || {
        let each =
            files.iter().map(|(file, _)| move || lock(file).overwrite_next().map(|()| Some(Call::default())));
        each.collect()
    };
    warm_up_and_measure(session, OTHER_SHARE, |_| Ok(callers()))
}

fn random<'f>(
    session: &mut Session<'_>,
    files: &'f TestFiles,
    (load, bytes, depth): Operations,
) -> Result<Callers<'f>> {
    let direction = if load == DeviceLoad::RandomRead { Direction::Read } else { Direction::Write };
    let threads = (depth / DEPTH_PER_THREAD).clamp(1, session.runner.machine.resources.cpus);
    let own_depth = |thread| depth / threads + usize::from(thread < depth % threads);
    (0..threads).map(|thread| files.random(direction, bytes, own_depth(thread), session.new_seed())).collect()
}

/// Returns [`Ceilings::mixed_load`].
fn reads_and_writes(session: &mut Session<'_>, files: &TestFiles) -> Result<f64> {
    let large =
        [DeviceLoad::DurableWrite, DeviceLoad::RandomRead].map(|load| session.ceilings.large(load).cloned());
    let [Some(writes), Some(reads)] = large else { return Ok(2.0) };
    let mut callers = random(session, files, operations_of(&reads))?;
    callers.background = files.writers(CHUNK_BYTES).map(|it| Box::new(it) as Box<dyn Caller>).collect();
    let (schedule, written_before) =
        (session.schedule(session.plan.share(OTHER_SHARE)), files.written_bytes());
    let started = session.runner.machine.elapsed();
    let total = session.runner.run(&mut callers, schedule)?.total();
    // The writers end after the readers.
    let seconds = (session.runner.machine.elapsed() - started).as_secs_f64();
    let written = ratio((files.written_bytes() - written_before) as f64, seconds);
    let read = total.per_second(total.calls * CHUNK_BYTES as f64);
    Ok((ratio(written, writes.bytes_per_second) + ratio(read, reads.bytes_per_second)).clamp(1.0, 2.0))
}

/// The two are separate runs, so that the second counts only whole requests.
fn warm_up_and_measure<'c>(
    session: &mut Session<'_>,
    share: f64,
    callers: impl Fn(&mut Session<'_>) -> Result<Callers<'c>>,
) -> Result<Measured> {
    let time = session.plan.share(share);
    // Both exist throughout, so that the device has no time to rest between them.
    let (mut first, mut second) = (callers(session)?, callers(session)?);
    let mut measure =
        |callers: &mut Callers<'_>, time: Duration| session.runner.run(callers, session.schedule(time));
    measure(&mut first, time.mul_f64(WARM_UP_SHARE))?;
    measure(&mut second, time.mul_f64(1.0 - WARM_UP_SHARE))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn after_a_fall_the_syncs_of_the_stores_and_the_fastest_small_writes_are_repeated() {
        let (syncs, writes) = (DeviceLoad::DurableWrite, DeviceLoad::RandomWrite);
        let all = [(syncs, 2, 1e6), (syncs, 16, 9e6), (writes, 16, 9e7), (writes, 64, 8e7)].map(
            |(load, depth, bytes_per_second)| Ceiling {
                load,
                block_bytes: SMALL_BYTES,
                depth,
                bytes_per_second,
                ..Ceiling::default()
            },
        );
        let ceilings = Ceilings { all: all.into(), mixed_load: None };
        assert_eq!(small_repeats(&ceilings, 2, 0.9), []);
        assert_eq!(small_repeats(&ceilings, 2, 0.5), [(syncs, SMALL_BYTES, 2), (writes, SMALL_BYTES, 16)]);
    }
}
