//! The fill, the random overwrites of its files, and reads beside those overwrites.

use std::io;
use std::os::unix::fs::FileExt;
use std::time::Instant;

use bench::measure::{
    AlignedBuffer, BLOCK, DeviceCounter, DirectIo, Error, Latencies, Result, Space, Storage,
};
use bench::runner::Runner;
use rand::SeedableRng;
use rand_chacha::ChaCha8Rng;

use super::budget::min_steady_bytes;
use super::session::{AFTER_VERDICT, Session, unless_interrupted, update_free_space};
use super::writers::{Files, Recording, Writers};
use crate::document::Measurement;
use crate::endurance::{EndedBy, Endurance, Load, Reads, TestFiles, is_at_rate, last};
use crate::stall_monitor::StallMonitor;

const FILL_WRITERS: usize = 4;
/// The rates of writes beside the reads, as shares of the last level. They fall, so that the drive cannot recover
/// before a higher one.
const WRITE_SHARES: [f64; 5] = [1.0, 0.75, 0.5, 0.25, 0.0];

/// Writes every block of new files once, and subtracts that from the budget `left`.
pub(super) fn fill(session: &Session<'_>, left: &mut u64, endurance: &mut Endurance) -> Result<Files> {
    let (arguments, dir, bytes) = (session.arguments, session.work.path(), session.budget.fill_bytes);
    let write_bytes = Load::Fill.default_write_bytes();
    // Each writer of the overwrites gets the same number of files, and each file has at least one block.
    let count = FILL_WRITERS.next_multiple_of(arguments.depth()) as u64;
    let count = count.min(bytes / arguments.block_bytes().next_multiple_of(write_bytes));
    let files = Files::create(dir, Load::Fill, count, bytes, &session.direct_io)?;
    // Without direct I/O, each write is synced, so no cache can keep it.
    let buffering = Storage::of(dir).buffering.filter(|_| files.direct);
    endurance.write_doubt = buffering.map(|reason| format!("The rates may be those of memory: {reason}."));
    for file in &files.all {
        session.ensure_may_take(file.bytes)?;
        file.preallocate();
    }
    if arguments.fill.is_some() {
        update_free_space(dir, &session.stalls)?;
    }
    let mut writers = Writers::new(dir, &files, Load::Fill, write_bytes, FILL_WRITERS, *left)?;
    if session.run_load(&mut writers, &mut endurance.loads, 0, |_, _| false)?.ended_by != Some(EndedBy::Done)
    {
        let problem = "metadata or other programs used up the budget during the fill: give a larger --write";
        return Err(Error::Wrong(problem.to_owned()));
    }
    *left = writers.budget_bytes;
    session.sync("the sync after the fill", &files)?;
    let reached = Space::of(dir)?.percent_with(0);
    endurance.files = Some(TestFiles { bytes, fill_percent: arguments.fill.map(|_| reached) });
    Ok(files)
}

/// `left` is the budget without the verdict, which follows the overwrites at once.
pub(super) fn measure(
    session: &Session<'_>,
    files: &Files,
    left: u64,
    endurance: &mut Endurance,
) -> Result<Measurement> {
    let (arguments, dir, space) = (session.arguments, session.work.path(), session.space);
    let kept_for_reads = if files.direct { left / 5 } else { 0 };
    let mut writers = Writers::new(
        dir,
        files,
        Load::Random,
        arguments.block_bytes(),
        arguments.depth(),
        left - kept_for_reads,
    )?;
    let min_steady_bytes = arguments.fill.map_or(0, |_| min_steady_bytes(space, files.bytes()));
    let result =
        session.run_load(&mut writers, &mut endurance.loads, min_steady_bytes, |level, written| {
            // SNIA's test also writes twice the capacity.
            match arguments.fill {
                Some(_) => written / 2 >= space.size,
                None => written / 2 >= files.bytes() && level.fall.is_some(),
            }
        })?;
    let rate = result.level.writes_per_second;
    session.sync("the sync after the overwrites", files)?;

    let counter = DeviceCounter::start(dir);
    let mut measurement = session.measure_for_verdict()?;
    measurement.credit_ended |= endurance.loads.iter().any(|load| load.level.fall.is_some());
    let excess_bytes = counter.max_written_bytes().saturating_sub(session.budget.check_bytes);
    writers.budget_bytes = (writers.budget_bytes + kept_for_reads).saturating_sub(excess_bytes);
    // Without direct I/O, the page cache would serve the reads.
    if files.direct && rate > 0.0 {
        let counter = DeviceCounter::start(dir);
        let measured = measure_reads(session, &mut writers, rate, &mut endurance.reads);
        compare_reads_with_device(&counter, &session.direct_io, endurance);
        unless_interrupted(measured)?;
    }
    Ok(measurement)
}

/// Drops the reads if a cache has served them. `counter` was started before them.
fn compare_reads_with_device(counter: &DeviceCounter, direct_io: &DirectIo, endurance: &mut Endurance) {
    let reads: u64 = endurance.reads.iter().map(|reads| reads.latency.count).sum();
    if counter.were_reads_cached(reads * BLOCK as u64) == Some(true) {
        endurance.reads.clear();
        endurance.read_doubt = Some("The reads are left out: the device got only a part of them.".to_owned());
    } else if let DirectIo::Unverified(reason) = direct_io {
        endurance.read_doubt = Some(format!("A cache may have served the reads: {reason}."));
    }
}

/// `rate` is the last level of the overwrites, in writes a second.
fn measure_reads(
    session: &Session<'_>,
    writers: &mut Writers<'_>,
    rate: f64,
    results: &mut Vec<Reads>,
) -> Result<()> {
    let (round, files, write_bytes) = (session.arguments.round, writers.files, writers.write_bytes);
    // The shares add up to 2.5 parts. The others are for what the drive has regained.
    let part_bytes = writers.budget_bytes / 5;
    writers.budget_bytes = 2 * part_bytes;
    session.write(
        AFTER_VERDICT,
        writers,
        round.saturating_mul(6),
        &mut Recording::new(round),
        |samples| is_at_rate(samples, round.as_secs_f64(), rate),
    )?;
    for share in WRITE_SHARES {
        writers.budget_bytes = (part_bytes as f64 * share) as u64;
        writers.writes_per_second = (share < 1.0).then_some(rate * share);
        if share > 0.0 && writers.budget_bytes < write_bytes * writers.count() as u64 {
            continue;
        }
        if share == 0.0 {
            session.sync("the sync before the last reads", files)?;
        }
        // Beside writes, a read may wait in a long queue, and the writes show a stall.
        let stalls = (share == 0.0).then_some(&session.stalls);
        let (mut recording, runner) = (Recording::new(round), Runner::endless(&session.stop));
        let write = || {
            if share == 0.0 {
                return session.wait("reading without writes", round, || Ok(()));
            }
            let name = format!("reads beside {} % of the writes", share * 100.0);
            session.write(&name, writers, round, &mut recording, |_| false).map(drop)
        };
        let (written, read) =
            runner.beside(|| read_randomly(files, share.to_bits(), stalls, &runner), write)?;
        let latencies = written.and(read.map_err(Error::io("read in", session.work.path())))?;
        let end = last(&recording.samples);
        let written_bytes_per_second =
            if end.writes > 0.0 { end.writes * write_bytes as f64 / end.seconds } else { 0.0 };
        results.insert(0, Reads { share, written_bytes_per_second, latency: latencies.summary() });
    }
    // The last reads do not show a stall that stops only writes.
    session.stalls.time_test_sync(&session.work)
}

/// Reads random blocks, one at a time and at least one.
fn read_randomly(
    files: &Files,
    seed: u64,
    stalls: Option<&StallMonitor>,
    runner: &Runner<'_>,
) -> io::Result<Latencies> {
    let (mut buffer, mut latencies) = (AlignedBuffer::new(BLOCK), Latencies::new());
    let mut random = ChaCha8Rng::seed_from_u64(seed);
    for one in files.all.iter().cycle() {
        let offset = one.random_offset(BLOCK as u64, &mut random);
        let started = Instant::now();
        one.file.read_exact_at(buffer.as_mut_slice(), offset)?;
        let latency = started.elapsed();
        latencies.record(latency);
        if let Some(stalls) = stalls {
            stalls.add_wait(latency);
        }
        if !runner.is_running() {
            break;
        }
    }
    Ok(latencies)
}
