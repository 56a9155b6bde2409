//! Measures reads of keys that are not in the page cache, alone and beside commits to another store.
//!
//! A measurement has *rounds*. Before each, the store is closed, evicted from the page cache and opened again, which is
//! not timed. A round reads keys that lie so far apart that no two share a page, each at most once. The device's counters
//! then show whether it has really served the reads.

use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use graven::{Batch, Options, View};

use crate::measure::{BLOCK, Result};
use crate::ssd::callers::{Caller, Callers, timed};
use crate::ssd::commits::{self, Puts, RECORD_OVERHEAD_BYTES, SPACE_FACTOR, WRITE_FACTOR};
use crate::ssd::limit::{self, Ceilings, Measured};
use crate::ssd::plan::{EMPTY_STORE_BYTES, Plan, Shape};
use crate::ssd::report::{Load, Row};
use crate::ssd::session::{SMALL_MEMORY_BYTES, Session, failed, open_uncached};
use crate::ssd::values::{Values, scramble};

/// The share of the time of a size for writing the store. Closing it can take as long again.
const FILL_SHARE: f64 = 0.2;
const MAX_FILL_BYTES: u64 = 4 << 30;
const BATCH_BYTES: u64 = 512 << 10;
/// The engine reads the whole extent of a value. Small values have extents of one page, and no extent with several
/// values is longer than this.
const MAX_EXTENT_BYTES: u64 = 64 << 10;
const MAX_SMALL_VALUE_BYTES: u64 = 384;
/// A round must have this many keys for each one in flight, or it would hardly reach its depth.
const MIN_KEYS_PER_DEPTH: u64 = 4;
/// Opening a store maps its newest extent and the pages around it, which then cannot be evicted.
const SKIPPED_LAST_KEYS: u64 = 2;
const MAX_DEPTH: usize = 256;
/// The threads and the size of the commits beside the reads.
const WRITERS: Shape = Shape { stores: 1, threads_per_store: 16 };
const WRITTEN_VALUE_BYTES: u64 = 64 << 10;
/// The device must deliver this share of the bytes that the keys need.
const MIN_DEVICE_SHARE: f64 = 0.9;

/// The threads of one measurement, and the keys that each asks for at once.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Readers {
    threads: usize,
    keys_per_call: usize,
}

impl Readers {
    /// By rising depth.
    pub(crate) fn all(plan: &Plan) -> Vec<Readers> {
        let shapes = match plan.threads_per_store {
            Some(threads) => vec![(threads, 1), (threads, 8), (threads, 32)],
            None => vec![(1, 1), (1, 8), (4, 8), (16, 8)],
        };
        let all = shapes.into_iter().map(|(threads, keys_per_call)| Readers { threads, keys_per_call });
        all.filter(|readers| readers.keys_per_call == 1 || readers.depth() <= MAX_DEPTH).collect()
    }

    pub(crate) fn depth(self) -> usize {
        self.threads * self.keys_per_call
    }
}

/// Whether a cache has served reads, whose rows are then left out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Source {
    Device,
    Cache,
}

/// Adds the rows of one size.
pub(crate) fn measure(
    session: &mut Session<'_>,
    ceilings: &Ceilings,
    value_bytes: u64,
    time: Duration,
    rows: &mut Vec<Row>,
) -> Result<Source> {
    let end = Instant::now() + time;
    let dir = session.create_dir("reads")?;
    let data = Data::write(session, dir.path(), value_bytes, time.mul_f64(FILL_SHARE))?;
    let mut alone = Readers::all(session.plan);
    let reachable =
        alone.iter().filter(|readers| readers.depth() as u64 * MIN_KEYS_PER_DEPTH <= data.spaced_keys());
    alone.truncate(reachable.count().max(1));
    let mut beside_writes = alone.clone();
    beside_writes.drain(1..alone.len().max(2) - 1);

    let mut steps_left = (alone.len() + beside_writes.len()) as u32;
    let min_step = time / (4 * steps_left);
    for (load, all_readers) in [(Load::Read, alone), (Load::ReadBesideWrites, beside_writes)] {
        let first_row = rows.len();
        for readers in all_readers {
            let step = (end.saturating_duration_since(Instant::now()) / steps_left).max(min_step);
            steps_left -= 1;
            let measured = match load {
                Load::ReadBesideWrites => read_beside_writes(session, &data, readers, step)?,
                _ => read(session, &data, readers, step)?,
            };
            if measured.keys == 0 {
                continue;
            }
            if source(&measured, value_bytes) == Source::Cache {
                return Ok(Source::Cache);
            }
            let Readers { threads, keys_per_call } = readers;
            let row = Row { load, value_bytes, stores: 1, threads, keys_per_call, ..Row::default() };
            rows.push(limit::complete(row, measured, ceilings, &session.machine.resources()));
        }
        let by_rate = |one: &&mut Row, other: &&mut Row| {
            one.operations_per_second.total_cmp(&other.operations_per_second)
        };
        if let Some(best) = rows[first_row..].iter_mut().max_by(by_rate) {
            best.best = true;
        }
    }
    session.remove_dir(dir)?;
    Ok(Source::Device)
}

/// Without counters, the caller remarks that the source is not certain.
fn source(measured: &Measured, value_bytes: u64) -> Source {
    let needed = (measured.keys * value_bytes.max(BLOCK as u64)) as f64;
    let is_short = measured.usage.device.is_some_and(|it| (it.read_bytes as f64) < needed * MIN_DEVICE_SHARE);
    if is_short { Source::Cache } else { Source::Device }
}

fn read(session: &mut Session<'_>, data: &Data<'_>, readers: Readers, time: Duration) -> Result<Measured> {
    let (end, mut measured) = (Instant::now() + time, Measured::default());
    while measured.keys == 0 || Instant::now() < end {
        read_round(session, data, readers, Vec::new(), round_time(end, time), &mut measured)?;
    }
    Ok(measured)
}

/// It reads no key if the budget of writes is spent.
fn read_beside_writes(
    session: &mut Session<'_>,
    data: &Data<'_>,
    readers: Readers,
    time: Duration,
) -> Result<Measured> {
    let (end, mut measured) = (Instant::now() + time.mul_f64(commits::PUTS_SHARE), Measured::default());
    let max_written = session.written_bytes() + session.allowance(time).max(2 * EMPTY_STORE_BYTES);
    // Without the read-back, the device counts only the readers' reads.
    let options = commits::options(session.plan, 2).read_back(false);
    while measured.keys == 0 || Instant::now() < end {
        let allowance = max_written.saturating_sub(session.written_bytes()).min(session.writable_bytes());
        if allowance < EMPTY_STORE_BYTES {
            break;
        }
        let dir = session.create_dir("commits")?;
        let mut puts = Puts::open(dir.path(), &options, WRITERS, WRITTEN_VALUE_BYTES)?;
        puts.limit_to(session.plan.space_bytes.saturating_sub(data.file_bytes), allowance);
        loop {
            read_round(
                session,
                data,
                readers,
                puts.callers().collect(),
                round_time(end, time),
                &mut measured,
            )?;
            if puts.is_full() || Instant::now() >= end {
                break;
            }
        }
        puts.close()?;
        puts.verify(Duration::ZERO)?;
        session.remove_dir(dir)?;
    }
    Ok(measured)
}

/// Opening can take all the time of a measurement that ends at `end`, and its round still gets a part of it.
fn round_time(end: Instant, time: Duration) -> Duration {
    end.saturating_duration_since(Instant::now()).max(time / 4)
}

fn read_round(
    session: &mut Session<'_>,
    data: &Data<'_>,
    readers: Readers,
    background: Vec<Caller<'_>>,
    time: Duration,
    measured: &mut Measured,
) -> Result<()> {
    let store = open_uncached(data.dir)?;
    let round = Round::new(data, measured.keys);
    let mut callers = Callers { measured: Vec::new(), background };
    for _ in 0..readers.threads {
        callers.measured.push(round.caller(store.view().map_err(failed)?, readers.keys_per_call));
    }
    let (calls, usage) = session.measure(callers, time, u64::MAX)?;
    measured.calls.add(&calls);
    measured.usage.add(&usage);
    measured.keys += round.next.load(Ordering::Relaxed).min(round.keys);
    Ok(())
}

/// A closed store whose keys were written once, in order.
struct Data<'a> {
    dir: &'a Path,
    values: Values,
    keys: u64,
    file_bytes: u64,
}

impl<'a> Data<'a> {
    fn write(session: &mut Session<'_>, dir: &'a Path, value_bytes: u64, time: Duration) -> Result<Data<'a>> {
        let plan = session.plan;
        let options = commits::options(plan, 1).total_memory_bytes(SMALL_MEMORY_BYTES).compression(false);
        exceed_memory(&options, dir)?;
        let by_space = (plan.space_bytes - EMPTY_STORE_BYTES) / SPACE_FACTOR;
        let max_bytes = MAX_FILL_BYTES.min(by_space).min(session.allowance(time * 2) / WRITE_FACTOR);
        let record_bytes = value_bytes + RECORD_OVERHEAD_BYTES;
        let (max_keys, batch_keys) = (max_bytes / record_bytes, BATCH_BYTES.div_ceil(record_bytes));

        let (store, values) = (options.open(dir).map_err(failed)?, Values::new(value_bytes));
        let (mut keys, mut batch, mut value) = (0, Batch::new(), vec![0; values.bytes]);
        let write_batch: Caller<'_> = Box::new(|| {
            if keys > 0 && keys + batch_keys > max_keys {
                return Ok(None);
            }
            batch.clear();
            for number in keys..keys + batch_keys {
                values.fill(number, 0, &mut value);
                batch.put(key(number), &value);
            }
            keys += batch_keys;
            Ok(Some(timed(|| store.write(&batch)).map_err(failed)?.0))
        });
        session.measure([write_batch].into_iter().collect(), time, u64::MAX)?;
        store.close().map_err(failed)?;
        let file_bytes = open_uncached(dir)?.database_bytes().map_err(failed)?;
        Ok(Data { dir, values, keys, file_bytes })
    }

    /// The distance between keys that share no extent.
    fn stride(&self) -> u64 {
        let value_bytes = self.values.bytes as u64;
        let extent_bytes = if value_bytes <= MAX_SMALL_VALUE_BYTES { BLOCK as u64 } else { MAX_EXTENT_BYTES };
        extent_bytes.div_ceil(value_bytes)
    }

    fn spaced_keys(&self) -> u64 {
        (self.keys / self.stride()).saturating_sub(SKIPPED_LAST_KEYS).max(1)
    }
}

/// Makes the database larger than the memory that it plans for, so that it lays out all further values as a large one does.
fn exceed_memory(options: &Options, dir: &Path) -> Result<()> {
    let store = options.open(dir).map_err(failed)?;
    let mut padding = vec![0; SMALL_MEMORY_BYTES as usize];
    Values::new(SMALL_MEMORY_BYTES).fill(0, 0, &mut padding);
    store.put("padding", padding).map_err(failed)?;
    store.close().map_err(failed)
}

fn key(number: u64) -> [u8; 16] {
    u128::from(number).to_be_bytes()
}

/// The keys of one round, in random order.
struct Round {
    values: Values,
    keys: u64,
    stride: u64,
    seed: u64,
    next: AtomicU64,
}

impl Round {
    fn new(data: &Data<'_>, seed: u64) -> Round {
        let (keys, stride) = (data.spaced_keys(), data.stride());
        Round { values: data.values, keys, stride, seed: scramble(seed + 1), next: 0.into() }
    }

    /// Different positions give different keys.
    fn key_at(&self, position: u64) -> u64 {
        // Each step is a permutation of the numbers below a power of two. It is repeated until the result is in range.
        let mask = self.keys.next_power_of_two() - 1;
        let shift = mask.count_ones().div_ceil(2).max(1);
        let mut index = position;
        loop {
            for _ in 0..3 {
                index = index.wrapping_mul(0x9e37_79b9_7f4a_7c15).wrapping_add(self.seed) & mask;
                index ^= index >> shift;
            }
            if index < self.keys {
                return index * self.stride;
            }
        }
    }

    fn caller(&self, view: View, keys_per_call: usize) -> Caller<'_> {
        let mut scratch = vec![0; self.values.bytes];
        Box::new(move || {
            let first = self.next.fetch_add(keys_per_call as u64, Ordering::Relaxed);
            let positions = first..self.keys.min(first + keys_per_call as u64);
            let numbers: Vec<u64> = positions.map(|position| self.key_at(position)).collect();
            let keys: Vec<_> = numbers.iter().copied().map(key).collect();
            let read = match keys.as_slice() {
                [] => return Ok(None),
                [key] => timed(|| view.get(key).map(|value| vec![value])),
                _ => timed(|| view.get_many(&keys)),
            };
            let (latency, found) = read.map_err(failed)?;
            for (number, value) in numbers.into_iter().zip(found) {
                self.values.verify(number, 0, value, &mut scratch)?;
            }
            Ok(Some(latency))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_round_reads_each_spaced_key_once_except_the_last_two() {
        for keys in [1, 2, 3, 64, 1000] {
            let data =
                Data { dir: Path::new(""), values: Values::new(256), keys: (keys + 2) * 16, file_bytes: 0 };
            let round = Round::new(&data, keys);
            let mut read = Vec::from_iter((0..keys).map(|position| round.key_at(position)));
            assert!(keys < 64 || !read.is_sorted());
            read.sort_unstable();
            assert_eq!(read, Vec::from_iter((0..keys).map(|index| index * 16)));
        }
    }

    #[test]
    fn reads_that_the_device_has_not_counted_are_from_a_cache() {
        for (pages, expected) in [(100, Source::Device), (80, Source::Cache)] {
            let traffic = crate::measure::Traffic { read_bytes: pages * 4096, ..Default::default() };
            let mut measured = Measured { keys: 100, ..Measured::default() };
            measured.usage.device = Some(traffic);
            assert_eq!(source(&measured, 256), expected);
        }
    }
}
