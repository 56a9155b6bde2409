//! The calls of each row, and their time.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::Result;

use crate::data::{self, Checksum, Data};
use crate::rows::Row;
use crate::stores::Store;
use crate::timeline::{Sample, Steady, Timeline};
use crate::usage::{repeat_during, timed};

/// About as many keys are read in one read transaction.
const KEYS_PER_READ: usize = 10_000;
const GETS_PER_READ: usize = 1000;
const LARGE_COMMIT_BYTES: usize = 1 << 20;
/// A store that defers no work writes most of its pages again in each commit of random updates, so it ages in few.
const AGING_COMMIT_BYTES: usize = 256 << 20;
const RATE_SAMPLE_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Clone, Copy)]
pub struct Workload {
    pub data: Data,
    /// How many keys were loaded.
    pub keys: u64,
    pub range_keys: usize,
    /// These three are only for `Row::Updates`.
    pub commit_keys: u64,
    pub threads: u64,
    pub prints_progress: bool,
    pub seed: u64,
    pub duration: Duration,
    pub defers_work: bool,
    /// If the store defers work, a row of large commits also runs until it has written this many keys.
    pub steady_keys: u64,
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
    /// Only of `Row::Updates`.
    pub steady: Option<Steady>,
    /// The checksum of each group of reads. The same seed gives the same groups in every store.
    pub checksums: Vec<Checksum>,
}

/// Where the keys of a commit come from.
#[derive(Clone, Copy)]
enum Keys {
    /// Random keys of the store get the values that they have, so that all stores keep the same contents.
    Existing,
    /// The numbers after those of the load.
    New,
}

impl Workload {
    pub fn run(self, row: Row, store: &mut dyn Store) -> Result<Outcome> {
        let count = |row: Row| row.stage_before().keys(self.keys) - row.stage_after().keys(self.keys);
        let commit = |pairs: &[(&[u8], &[u8])]| store.commit(pairs);
        let update = |pairs: &[(&[u8], &[u8])]| store.update(pairs[0].0);
        let scan = |length| self.ranges(length, |starts| store.scan(starts, length));
        let all = self.data.pairs(0..self.keys);
        match row {
            Row::ReplaceRanges => {
                let ranges = self.data.pairs(0..self.keys / 2);
                transaction(row.stage_after().keys(self.keys), || {
                    store.replace_ranges(&ranges).map(|()| None)
                })
            }
            Row::Load => transaction(self.keys, || store.put_all(&all).map(|()| None)),
            Row::AscendingLoad => transaction(self.keys, || store.append_all(&all).map(|()| None)),
            Row::DeleteRandom => {
                let half = self.data.pairs(0..count(row));
                transaction(count(row), || store.delete_all(&half).map(|()| None))
            }
            Row::DeleteAlternate => transaction(count(row), || store.delete_alternate().map(Some)),
            Row::Pop => transaction(count(row), || store.pop(count(row)).map(Some)),
            Row::Compact => {
                let ((), time) = timed(|| store.maintain())?;
                Ok(Outcome { keys: row.stage_after().keys(self.keys), time, ..Outcome::default() })
            }

            Row::LoadedGet
            | Row::AscendingGet
            | Row::AgedGet
            | Row::UpdatedGet
            | Row::Get
            | Row::MaintainedGet => self.gets(store),
            Row::AscendingGetMany => self.read(GETS_PER_READ, |keys| store.get_many(keys)),
            Row::Range | Row::AscendingRange | Row::AgedRange | Row::UpdatedRange | Row::Scan => {
                scan(self.range_keys)
            }
            Row::Scan100 | Row::MaintainedScan100 => scan(100),
            Row::Scan10000 | Row::MaintainedScan10000 => scan(10_000),
            Row::TransactionRange => {
                self.ranges(self.range_keys, |starts| store.scan_in_transaction(starts, self.range_keys))
            }

            Row::Insert1000 => self.write(1, 1000, Keys::New, commit),
            Row::Insert1 => self.write(1, 1, Keys::New, commit),
            Row::Commit1 => self.write(1, 1, Keys::Existing, commit),
            Row::Commit64 | Row::AscendingCommit64 | Row::OpenAfterKill => {
                self.write(1, 64, Keys::Existing, commit)
            }
            Row::AscendingCommit1Mib => {
                self.write(2, self.pairs_in(LARGE_COMMIT_BYTES) as u64, Keys::Existing, commit)
            }
            Row::Age => self.age(store),
            Row::Updates => self.updates(store),
            Row::Threads64 => self.write(64, 1, Keys::Existing, commit),
            Row::Transactions32 => self.write(32, 1, Keys::Existing, update),
            Row::HotTransactions32 => Workload { keys: 1, ..self }.write(32, 1, Keys::Existing, update),
        }
    }

    pub fn gets(self, store: &dyn Store) -> Result<Outcome> {
        self.read(GETS_PER_READ, |keys| store.get(keys))
    }

    fn age(self, store: &dyn Store) -> Result<Outcome> {
        let puts = self.pairs_in(if self.defers_work { LARGE_COMMIT_BYTES } else { AGING_COMMIT_BYTES });
        let mut numbers = data::shuffled_numbers(self.keys);
        let start = Instant::now();
        for _ in 0..self.keys.div_ceil(puts as u64) {
            let pairs: Vec<_> = numbers.by_ref().take(puts).map(|number| self.data.pair(number)).collect();
            store.commit(&data::slices(&pairs))?;
        }
        Ok(Outcome { keys: self.keys, time: start.elapsed(), ..Outcome::default() })
    }

    fn updates(self, store: &dyn Store) -> Result<Outcome> {
        let (start, durable_keys) = (Instant::now(), AtomicU64::new(0));
        let sample = || Sample { time: start.elapsed(), keys: durable_keys.load(Ordering::Relaxed) };
        let mut timeline = Timeline::new();
        let mut record = || {
            timeline.add(sample());
            if let Some(rate) = timeline.finish_period().filter(|_| self.prints_progress) {
                eprintln!("{:4} s: {:.1} thousand keys a second", start.elapsed().as_secs(), rate / 1000.0);
            }
            Ok(())
        };
        let commit = |pairs: &[(&[u8], &[u8])]| {
            store.commit(pairs)?;
            durable_keys.fetch_add(self.commit_keys, Ordering::Relaxed);
            Ok(())
        };
        let outcome = repeat_during(RATE_SAMPLE_INTERVAL, &mut record, || {
            Workload { steady_keys: 0, ..self }.write(self.threads, self.commit_keys, Keys::Existing, commit)
        })?;
        record()?;
        Ok(Outcome { steady: Some(timeline.steady()), ..outcome })
    }

    fn pairs_in(self, bytes: usize) -> usize {
        bytes.div_ceil(self.data.pair_bytes())
    }

    fn ranges(self, length: usize, read: impl Fn(&[Vec<u8>]) -> Result<Checksum>) -> Result<Outcome> {
        self.read((KEYS_PER_READ / length).clamp(1, GETS_PER_READ), read)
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
        keys: Keys,
        write: impl Fn(&[(&[u8], &[u8])]) -> Result<()> + Sync,
    ) -> Result<Outcome> {
        // Commits of one key would take many minutes to get that far.
        let min_keys = if puts > 1 && self.defers_work { self.steady_keys } else { 0 };
        let (start, written) = (Instant::now(), AtomicU64::new(0));
        let writer = |thread: u64| -> Result<Duration> {
            let mut random = data::random_numbers(self.seed * threads + thread, self.keys);
            let mut longest = Duration::ZERO;
            loop {
                let first = self.keys + written.fetch_add(puts, Ordering::Relaxed);
                let pair = |number| self.data.pair(number);
                let pairs: Vec<_> = match keys {
                    Keys::Existing => random.by_ref().take(puts as usize).map(pair).collect(),
                    Keys::New => (first..first + puts).map(pair).collect(),
                };
                let ((), time) = timed(|| write(&data::slices(&pairs)))?;
                longest = longest.max(time);
                if start.elapsed() >= self.duration && written.load(Ordering::Relaxed) >= min_keys {
                    return Ok(longest);
                }
            }
        };
        let longest = std::thread::scope(|scope| {
            let writers: Vec<_> = (0..threads).map(|thread| scope.spawn(move || writer(thread))).collect();
            writers
                .into_iter()
                .map(|writer| writer.join().expect("a panic aborts"))
                .collect::<Result<Vec<_>>>()
        })?;
        let longest_commit = longest.into_iter().max();
        Ok(Outcome {
            keys: written.into_inner(),
            time: start.elapsed(),
            longest_commit,
            ..Outcome::default()
        })
    }
}

/// Times one transaction that changes `keys` keys, and that returns the checksum of its reads if it has any.
fn transaction(keys: u64, run: impl FnOnce() -> Result<Option<Checksum>>) -> Result<Outcome> {
    let (checksum, time) = timed(run)?;
    Ok(Outcome {
        keys,
        lookups: 0,
        time,
        longest_commit: Some(time),
        steady: None,
        checksums: checksum.into_iter().collect(),
    })
}
