//! The calls of each row, and their time.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::Result;

use crate::Args;
use crate::data::{self, Checksum, Data};
use crate::rows::{Row, Stage};
use crate::stores::Store;
use crate::usage::{on_threads, repeat_during, timed};

/// About as many keys are read in one read transaction.
const KEYS_PER_READ: usize = 10_000;
const GETS_PER_READ: usize = 1000;
const LARGE_COMMIT_BYTES: usize = 1 << 20;
const RATE_SAMPLE_INTERVAL: Duration = Duration::from_millis(100);
/// The length of the periods whose rates are compared.
const WINDOW: Duration = Duration::from_secs(10);

#[derive(Clone, Copy)]
pub struct Workload<'a> {
    pub args: &'a Args,
    pub row: Row,
    pub data: Data,
    /// How many keys were loaded.
    pub keys: u64,
    pub seed: u64,
    pub duration: Duration,
    /// A row of large commits also runs until it has written this many keys.
    pub min_keys: u64,
}

#[derive(Default)]
pub struct Outcome {
    /// How many keys were read, written, deleted, or kept by a compaction.
    pub keys: u64,
    /// How many gets or ranges a row of reads has made.
    pub lookups: u64,
    pub time: Duration,
    /// From the beginning of a transaction until it is durable.
    pub longest_commit: Option<Duration>,
    /// Only of `Row::Updates`, in keys a second: without the first quarter of the time, and in the worst ten seconds
    /// of the rest, if it is that long.
    pub steady_rate: Option<f64>,
    pub worst_rate: Option<f64>,
    /// The checksum of each group of reads. The same seed gives the same groups in every store.
    pub checksums: Vec<Checksum>,
}

impl Workload<'_> {
    pub fn run(self, store: &mut dyn Store) -> Result<Outcome> {
        let Workload { row, data, keys, .. } = self;
        let (before, after) = (row.stage_before().keys(keys), row.stage_after().keys(keys));
        let changed = before.abs_diff(after);
        let commit = |pairs: &[(&[u8], &[u8])]| store.commit(pairs);
        let length = self.args.range_keys;
        let ranges = (KEYS_PER_READ / length).clamp(1, GETS_PER_READ);
        match row {
            Row::ReplaceRanges => {
                transaction(changed, || store.replace_ranges(&data.pairs(0..keys / 2)).map(|()| None))
            }
            Row::Load => transaction(keys, || store.put_all(&data.pairs(0..keys)).map(|()| None)),
            Row::AscendingLoad => transaction(keys, || store.append_all(&data.pairs(0..keys)).map(|()| None)),
            Row::DeleteRandom => {
                transaction(changed, || store.delete_all(&data.pairs(0..changed)).map(|()| None))
            }
            Row::DeleteAlternate => transaction(changed, || store.delete_alternate().map(Some)),
            Row::Pop => transaction(changed, || store.pop(changed).map(Some)),
            Row::Compact => {
                Ok(Outcome { keys: after, time: timed(|| store.maintain())?.1, ..Outcome::default() })
            }

            Row::LoadedGet | Row::AscendingGet | Row::UpdatedGet => self.gets(store),
            Row::Range | Row::AscendingRange | Row::UpdatedRange | Row::Scan => {
                self.read(ranges, |starts| store.scan(starts, length))
            }

            Row::Insert1000 => self.write(1, 1000, commit),
            Row::Insert1 => self.write(1, 1, commit),
            Row::Commit64 | Row::OpenAfterKill => self.write(1, 64, commit),
            Row::AscendingCommit1Mib => {
                self.write(2, LARGE_COMMIT_BYTES.div_ceil(data.pair_bytes()) as u64, commit)
            }
            Row::Updates => Workload { min_keys: 0, ..self }.updates(store),
        }
    }

    pub fn gets(self, store: &dyn Store) -> Result<Outcome> {
        self.read(GETS_PER_READ, |keys| store.get(keys))
    }

    fn updates(self, store: &dyn Store) -> Result<Outcome> {
        let (start, durable_keys) = (Instant::now(), AtomicU64::new(0));
        let mut samples = vec![(Duration::ZERO, 0)];
        let mut record = || {
            samples.push((start.elapsed(), durable_keys.load(Ordering::Relaxed)));
            Ok(())
        };
        let commit = |pairs: &[(&[u8], &[u8])]| {
            store.commit(pairs)?;
            durable_keys.fetch_add(self.args.commit_keys, Ordering::Relaxed);
            Ok(())
        };
        let write = || self.write(self.args.threads, self.args.commit_keys, commit);
        let outcome = repeat_during(RATE_SAMPLE_INTERVAL, &mut record, write)?;
        record()?;

        // In the first quarter of the time, a store's buffers and its memory are still filling.
        let last = *samples.last().expect("it has the start");
        let steady = &samples[samples.partition_point(|(time, _)| *time <= last.0 / 4) - 1..];
        let windows = steady.iter().filter_map(|&start| {
            let end = steady.partition_point(|(time, _)| *time < start.0 + WINDOW);
            Some(rate(start, *steady.get(end)?))
        });
        Ok(Outcome {
            steady_rate: Some(rate(steady[0], last)),
            worst_rate: windows.reduce(f64::min),
            ..outcome
        })
    }

    /// Calls `read` with groups of `group` random keys. Only these calls are timed.
    fn read(self, group: usize, read: impl Fn(&[Vec<u8>]) -> Result<Checksum>) -> Result<Outcome> {
        let mut numbers = data::random_numbers(self.seed, self.keys);
        let mut outcome = Outcome::default();
        while outcome.time < self.duration {
            let keys: Vec<_> = numbers.by_ref().take(group).map(|number| self.data.key(number)).collect();
            let (checksum, time) = timed(|| read(&keys))?;
            outcome.keys += checksum.values;
            outcome.lookups += group as u64;
            outcome.time += time;
            outcome.checksums.push(checksum);
        }
        Ok(outcome)
    }

    /// Each of the threads calls `write` with `puts` pairs, again and again.
    fn write(
        self,
        threads: u64,
        puts: u64,
        write: impl Fn(&[(&[u8], &[u8])]) -> Result<()> + Sync,
    ) -> Result<Outcome> {
        // Commits of one key would take many minutes to get that far.
        let min_keys = if puts > 1 { self.min_keys } else { 0 };
        let (start, written) = (Instant::now(), AtomicU64::new(0));
        let writer = |thread: u64| -> Result<Duration> {
            let mut random = data::random_numbers(self.seed * threads + thread, self.keys);
            let mut longest = Duration::ZERO;
            loop {
                let first = self.keys + written.fetch_add(puts, Ordering::Relaxed);
                let pair = |number| self.data.pair(number);
                let pairs: Vec<_> = match self.row.stage_after() {
                    Stage::Grown => (first..first + puts).map(pair).collect(),
                    // Keys get the values that they have, so that all stores keep the same contents.
                    _ => random.by_ref().take(puts as usize).map(pair).collect(),
                };
                let ((), time) = timed(|| write(&data::slices(&pairs)))?;
                longest = longest.max(time);
                if start.elapsed() >= self.duration && written.load(Ordering::Relaxed) >= min_keys {
                    return Ok(longest);
                }
            }
        };
        let longest_commit = on_threads(threads, writer)?.into_iter().max();
        let (keys, time) = (written.into_inner(), start.elapsed());
        Ok(Outcome { keys, time, longest_commit, ..Outcome::default() })
    }
}

/// The keys a second between two samples of the time and of the keys that were durable by then.
fn rate((start, before): (Duration, u64), (end, after): (Duration, u64)) -> f64 {
    (after - before) as f64 / (end - start).as_secs_f64()
}

/// Times one transaction that changes `keys` keys, and that returns the checksum of its reads if it has any.
fn transaction(keys: u64, run: impl FnOnce() -> Result<Option<Checksum>>) -> Result<Outcome> {
    let (checksum, time) = timed(run)?;
    let checksums = Vec::from_iter(checksum);
    Ok(Outcome { keys, time, longest_commit: Some(time), checksums, ..Outcome::default() })
}
