//! Measures the device through the engine. The stores of one size are first preloaded and overwritten at random. They
//! then take durable commits, and serve reads of uncached keys.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use graven::{Options, Retention, Store};
use rand::SeedableRng;
use rand_chacha::ChaCha8Rng;
use rustix::fs::{Advice, fadvise};

use super::plan::{EMPTY_STORE_BYTES, KEY_BYTES, MAX_BATCH_BYTES, Plan, Shape, record_bytes};
use super::report::{Aged, DeviceLoad, Load, Row};
use super::session::Session;
use crate::load::embedded::file_bytes;
use crate::load::job::store::{StoreCaller, failed, wrong_data};
use crate::load::job::{Action, Job, TRACKED_KEYS};
use crate::load::{Distribution, KeyFormat, Keys, Lengths};
use crate::measure::{BLOCK, Error, Result, ScratchDir, printable};
use crate::runner::counters::Counters;
use crate::runner::{Call, Callers, Measured, Schedule};

/// The default history is so long that a short measurement would never compact.
const HISTORY_BYTES: u64 = 32 << 20;
/// The records take at most this fraction of the space, and so do the changes. The rest is for the history, the free
/// pages, the logs and the ceilings.
const SPACE_DIVISOR: u64 = 8;
/// The changes that wait for a checkpoint are at most what the device writes in this share of the time of the commits.
/// So the checkpoints come round several times in a result.
const CHANGES_SHARE: f64 = 0.04;
const MIN_CHANGES_BYTES: u64 = 4 << 20;
/// A batch has what the device writes in this time.
const BATCH_SECONDS: f64 = 0.004;
/// The preload's share of the time for aging.
const PRELOAD_SHARE: f64 = 0.3;
/// A store gets this much however long that takes. Opening maps about 128 KiB of it, which cannot be evicted.
const MIN_PRELOAD_BYTES: u64 = 2 << 20;
/// The shares of the time of the commits: for trying one shape, and for the warm-up of the result.
const STEP_SHARE: f64 = 0.06;
const WARM_UP_SHARE: f64 = 0.12;
/// A store that plans for this little memory reads only the pages that it needs, as one that exceeds the memory does.
const SMALL_MEMORY_BYTES: u64 = 1 << 20;
/// A round of reads touches at most this fraction of a store, so that it seldom reads a page twice.
const ROUND_DIVISOR: u64 = 16;
/// A round must have this many calls for each thread, or it would hardly reach its depth.
const MIN_CALLS_PER_THREAD: u64 = 2;
/// The device must deliver this share of the bytes that the keys need.
const MIN_DEVICE_SHARE: f64 = 0.75;
/// Fewer keys than this do not show a cache, because they may be those that opening has mapped.
const MIN_CACHED_KEYS: f64 = 64.0;
const MAX_DEPTH: usize = 256;
/// The commits beside the reads.
const WRITERS: Shape = Shape { stores: 1, threads_per_store: 16, batch: 1 };
const WRITTEN_VALUE_BYTES: u64 = 64 << 10;
const WRITTEN_KEYS: u64 = 128;

/// The threads of one measurement of reads, and the keys that each asks for at once.
#[derive(Clone, Copy, Debug)]
pub(super) struct Readers {
    threads: usize,
    keys_per_call: usize,
}

impl Readers {
    /// By rising depth.
    pub(super) fn all(plan: &Plan) -> Vec<Readers> {
        let shapes = match plan.threads_per_store {
            Some(threads) => vec![(threads, 1), (threads, 8), (threads, 32)],
            None => vec![(1, 1), (1, 8), (4, 8), (16, 8)],
        };
        let all = shapes.into_iter().map(|(threads, keys_per_call)| Readers { threads, keys_per_call });
        all.filter(|readers| readers.keys_per_call == 1 || readers.depth() <= MAX_DEPTH).collect()
    }

    pub(super) fn depth(self) -> usize {
        self.threads * self.keys_per_call
    }
}

pub(super) struct Stores {
    /// Empty while they are closed.
    open: Vec<Store>,
    /// That of each store, with what it knows about the store's keys.
    jobs: Vec<Job>,
    dir: ScratchDir,
    options: Options,
    value_bytes: u64,
    batch_bytes: u64,
}

impl Stores {
    /// `None` if the budget of writes is spent. `commits_time` sets the memory for changes.
    pub(super) fn create(
        session: &mut Session<'_>,
        name: &str,
        value_bytes: u64,
        count: usize,
        commits_time: Duration,
    ) -> Result<Option<Stores>> {
        let (plan, stores) = (session.plan, count as u64);
        if session.writable_bytes() < 2 * stores * EMPTY_STORE_BYTES {
            return Ok(None);
        }
        let rate = session.ceilings.large(DeviceLoad::DurableWrite).map_or(0.0, |it| it.bytes_per_second);
        let by_time = (rate * commits_time.as_secs_f64() * CHANGES_SHARE) as u64;
        let all_changes =
            by_time.min(plan.space_bytes / SPACE_DIVISOR).min(session.writable_bytes() / SPACE_DIVISOR);
        let changes_bytes = plan.changes_bytes(count).min(all_changes / stores).max(MIN_CHANGES_BYTES);
        let options = Options::new()
            .memory_bytes(changes_bytes as usize)
            .total_memory_bytes(plan.memory_bytes / stores)
            .retention(Retention::Bytes(HISTORY_BYTES.min(plan.space_bytes / 16) / stores));
        let job = |_| Job::new(keys(1), Lengths::uniform(value_bytes, value_bytes), session.new_seed());
        let (jobs, dir) = ((0..count).map(job).collect(), session.runner.create_dir(name)?);
        let batch_bytes = MAX_BATCH_BYTES.min((rate * BATCH_SECONDS) as u64);
        Ok(Some(Stores { open: Vec::new(), jobs, dir, options, value_bytes, batch_bytes }))
    }

    fn path(&self, store: usize) -> PathBuf {
        self.dir.path().join(format!("store-{store}"))
    }

    /// The stores are opened and closed by the runner, so that the time series has no gap.
    fn open(&mut self, session: &mut Session<'_>) -> Result<()> {
        let mut opened = Vec::from_iter(self.jobs.iter().map(|_| None));
        let open = opened.iter_mut().enumerate().map(|(number, store)| {
            let (options, path) = (&self.options, self.path(number));
            move || {
                options.open(&path).map_err(failed).map(|open| store.replace(open).map(|_| Call::default()))
            }
        });
        session.runner.run(&mut open.collect(), Schedule::UNBOUNDED)?;
        self.open = opened.into_iter().flatten().collect();
        Ok(())
    }

    fn close(&mut self, session: &mut Session<'_>) -> Result<()> {
        let close = self.open.drain(..).map(Some).map(|mut store| {
            move || store.take().map_or(Ok(()), Store::close).map(|()| None).map_err(failed)
        });
        session.runner.run(&mut close.collect(), Schedule::UNBOUNDED).map(drop)
    }

    /// Also commits the removal, so that the next measurement does not pay for it.
    pub(super) fn remove(mut self, session: &mut Session<'_>) -> Result<()> {
        if !self.open.is_empty() {
            self.close(session)?;
        }
        drop(self);
        let work = session.runner.path();
        File::open(work).and_then(|work| work.sync_all()).map_err(Error::io("sync", work))
    }

    /// The threads take turns among the open stores.
    fn callers(&self, session: &mut Session<'_>, threads: usize, job: impl Fn(&Job) -> Job) -> Callers<'_> {
        let stores = self.open.iter().zip(&self.jobs).cycle().take(threads);
        let caller = |(store, own)| {
            StoreCaller::new(store as &Store, &job(own), ChaCha8Rng::seed_from_u64(session.new_seed()))
        };
        let stages = Box::new(|| self.open.iter().map(Store::stages).collect());
        Callers { stages: Some(stages), ..stores.map(caller).collect() }
    }

    fn commit(&self, session: &mut Session<'_>, shape: Shape, schedule: Schedule) -> Result<Measured> {
        let mut callers =
            self.callers(session, shape.threads(), |job| Job { batch: shape.batch, ..job.clone() });
        session.runner.run(&mut callers, schedule)
    }

    /// Preloads the stores in key order, and then overwrites keys at random, at most as many as they have.
    pub(super) fn age(&mut self, session: &mut Session<'_>, time: Duration) -> Result<Aged> {
        self.open(session)?;
        let (end, stores) = (Instant::now() + time, self.jobs.len());
        let max_keys =
            (session.plan.space_bytes / SPACE_DIVISOR / stores as u64 / record_bytes(self.value_bytes))
                .max(1);
        let batch =
            (self.batch_bytes.max(MAX_BATCH_BYTES / 8) / record_bytes(self.value_bytes)).max(1) as usize;
        let mut shape = Shape { stores, threads_per_store: 2, batch };
        while shape.batch > 1 && !session.plan.fits(shape, self.value_bytes) {
            shape.batch /= 2;
        }
        let batch = shape.batch;
        let min_keys = max_keys.min(MIN_PRELOAD_BYTES.div_ceil(record_bytes(self.value_bytes)));
        for (keys, schedule) in
            [(min_keys, Schedule::UNBOUNDED), (max_keys, session.schedule(time.mul_f64(PRELOAD_SHARE)))]
        {
            let mut callers =
                self.callers(session, shape.threads(), |job| Job { batch, ..job.preload(keys, 0) });
            session.runner.run(&mut callers, schedule)?;
        }
        self.jobs.iter_mut().for_each(|job| job.keys = keys(job.records.inserted()));

        let keys = self.jobs.iter().map(|job| job.records.inserted()).sum::<u64>();
        let schedule = session.schedule(end.saturating_duration_since(Instant::now()));
        let overwritten =
            self.commit(session, shape, Schedule { calls: keys.div_ceil(batch as u64), ..schedule })?;
        self.close(session)?;
        Ok(Aged {
            value_bytes: self.value_bytes,
            stores,
            keys,
            overwrites: overwritten.total().keys as u64,
            file_bytes: file_bytes(self.dir.path()),
            is_bounded_by_space: keys == max_keys * stores as u64,
        })
    }

    /// Tries each shape briefly, and then measures the fastest for long. Closes the stores, and verifies a sample.
    pub(super) fn measure_commits(&mut self, session: &mut Session<'_>, time: Duration) -> Result<()> {
        let end = Instant::now() + time;
        self.open(session)?;
        let shapes = session.plan.shapes(self.value_bytes, self.batch_bytes);
        let row = |shape: Shape, best| Row {
            value_bytes: self.value_bytes,
            stores: shape.stores,
            threads: shape.threads(),
            keys_per_call: shape.batch,
            best,
            ..Row::default()
        };
        let (mut best, mut best_rate) = (shapes[0], 0.0);
        for &shape in shapes.iter().filter(|_| shapes.len() > 1) {
            let measured = self.commit(session, shape, session.schedule(time.mul_f64(STEP_SHARE)))?;
            let rate = session.add_row(row(shape, false), &measured);
            if rate > best_rate {
                (best, best_rate) = (shape, rate);
            }
        }
        let warm_up = time.mul_f64(WARM_UP_SHARE);
        self.commit(session, best, session.schedule(warm_up))?;
        let time = end.saturating_duration_since(Instant::now()).max(time / 3);
        let measured = self.commit(session, best, session.schedule(time))?;
        session.add_row(row(best, true), &measured);

        let acknowledged =
            self.open.iter().map(Store::revision).collect::<Result<Vec<_>, _>>().map_err(failed)?;
        self.close(session)?;
        self.open_uncached()?;
        for (store, acknowledged) in self.open.iter().zip(acknowledged) {
            let found = store.revision().map_err(failed)?;
            if found < acknowledged {
                return Err(wrong_data(&format!(
                    "a store has revision {found}, but had acknowledged {acknowledged}"
                )));
            }
        }
        let tracked = |job: &Job| Job {
            shares: Job::only(Action::Read),
            keys: keys(job.records.inserted().min(TRACKED_KEYS)),
            ..job.clone()
        };
        let mut callers = self.callers(session, 4 * self.open.len(), tracked);
        session.runner.run(&mut callers, Schedule::lasting(time / 50)).map(drop)
    }

    /// Opens the closed stores for reading, with none of their pages in the page cache.
    fn open_uncached(&mut self) -> Result<()> {
        self.open.clear();
        let evict = || evict(self.dir.path()).map_err(Error::io("evict the files of", self.dir.path()));
        evict()?;
        let options = Options::new().read_only(true).total_memory_bytes(SMALL_MEMORY_BYTES);
        let opened =
            (0..self.jobs.len()).map(|store| options.open(self.path(store))).collect::<Result<_, _>>();
        let opened = opened.map_err(|error| match error {
            // This process has just closed it.
            graven::Error::Unusable { .. } | graven::Error::NotFound { .. } => {
                wrong_data(&printable(&error.to_string()))
            }
            error => failed(error),
        })?;
        // Opening may have read ahead.
        evict()?;
        self.open = opened;
        Ok(())
    }

    /// Measures reads alone, and beside commits to another store. Returns false, and adds no row, if a cache has served
    /// them.
    pub(super) fn measure_reads(&mut self, session: &mut Session<'_>, time: Duration) -> Result<bool> {
        let (end, first_row) = (Instant::now() + time, session.rows.len());
        let mut alone = Readers::all(session.plan);
        let reachable =
            alone.iter().filter(|it| self.round_calls(**it) >= MIN_CALLS_PER_THREAD * it.threads as u64);
        alone.truncate(reachable.count().max(1));
        let mut beside_writes = alone.clone();
        beside_writes.drain(1..alone.len().max(2) - 1);

        let mut steps_left = (alone.len() + beside_writes.len()) as u32;
        let (min_step, mut written) = (time / (4 * steps_left), None);
        for (load, all_readers) in [(Load::Read, alone), (Load::ReadBesideWrites, beside_writes)] {
            if load == Load::ReadBesideWrites {
                written = Stores::create(session, "writes", WRITTEN_VALUE_BYTES, WRITERS.stores, time / 2)?;
                let Some(written) = &mut written else { break };
                // Without the read-back, the device counts only the readers' reads.
                written.options = written.options.clone().read_back(false);
                written.jobs[0].keys = keys(WRITTEN_KEYS);
                written.open(session)?;
            }
            let (mut best, mut best_rate) = (session.rows.len(), 0.0);
            for readers @ Readers { threads, keys_per_call } in all_readers {
                let step = (end.saturating_duration_since(Instant::now()) / steps_left).max(min_step);
                steps_left -= 1;
                let measured = self.read(session, readers, written.as_ref(), step)?;
                if self.was_cached(&measured.total()) {
                    session.rows.truncate(first_row);
                    return Ok(false);
                }
                let (value_bytes, stores) = (self.value_bytes, threads.min(self.jobs.len()));
                let rate = session.add_row(
                    Row { load, value_bytes, stores, threads, keys_per_call, ..Row::default() },
                    &measured,
                );
                if rate > best_rate {
                    (best, best_rate) = (session.rows.len() - 1, rate);
                }
            }
            session.rows[best].0.best = true;
        }
        written.map_or(Ok(()), |written| written.remove(session)).map(|()| true)
    }

    /// False if the device has no counters. The report then remarks that the source is not certain.
    fn was_cached(&self, reads: &Counters) -> bool {
        let needed = reads.keys * self.value_bytes.max(BLOCK as u64) as f64;
        reads.device.is_some() && reads.read_bytes < MIN_DEVICE_SHARE * needed
    }

    fn round_calls(&self, readers: Readers) -> u64 {
        let keys: u64 = self.jobs.iter().take(readers.threads).map(|job| job.records.inserted()).sum();
        let key_bytes = record_bytes(self.value_bytes).max(BLOCK as u64);
        keys * record_bytes(self.value_bytes) / ROUND_DIVISOR / key_bytes / readers.keys_per_call as u64
    }

    /// Before each round, the stores are evicted from the page cache and opened again, which is not timed.
    fn read(
        &mut self,
        session: &mut Session<'_>,
        readers: Readers,
        written: Option<&Stores>,
        time: Duration,
    ) -> Result<Measured> {
        let (end, mut measured, mut needs_round) = (Instant::now() + time, Measured::default(), true);
        let reads =
            |job: &Job| Job { shares: Job::only(Action::Read), batch: readers.keys_per_call, ..job.clone() };
        let max_written = session.runner.machine.written_bytes() + session.schedule(time).written_bytes;
        let allowance =
            |session: &Session<'_>| max_written.saturating_sub(session.runner.machine.written_bytes());
        while needs_round || (Instant::now() < end && (written.is_none() || allowance(session) > 0)) {
            self.open_uncached()?;
            let mut callers = Callers { stages: None, ..self.callers(session, readers.threads, reads) };
            if let Some(written) = written {
                callers.background = written.callers(session, WRITERS.threads(), Job::clone).measured;
            }
            // Opening can take all the time, and a round still gets a part of it.
            let mut schedule = Schedule::lasting(end.saturating_duration_since(Instant::now()).max(time / 4));
            schedule.calls = self.round_calls(readers).max(1);
            schedule.written_bytes = written.map_or(u64::MAX, |_| allowance(session));
            measured.add(session.runner.run(&mut callers, schedule)?);
            let total = measured.total();
            needs_round = total.keys < MIN_CACHED_KEYS && self.was_cached(&total);
        }
        Ok(measured)
    }
}

fn keys(count: u64) -> Keys {
    Keys::new(KeyFormat::Plain, KEY_BYTES, count.max(1), Distribution::Uniform)
}

/// The kernel keeps pages that are mapped or dirty. A closed store has none.
fn evict(dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            evict(&entry.path())?;
        } else {
            fadvise(File::open(entry.path())?, 0, None, Advice::DontNeed)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runner::GuardedRunner;
    use crate::ssd::plan::tests::plan;

    #[test]
    fn reads_beside_writes_end_when_their_part_of_the_budget_is_spent() {
        let dir = tempfile::tempdir().unwrap();
        let plan = plan("--max-time 168h --stores 1 --space 64MiB --write 1TiB", 1 << 30).unwrap();
        let mut spent = plan.clone();
        spent.write_bytes = 0;
        let mut session = Session::new(&plan, GuardedRunner::new(dir.path(), true).unwrap());
        let mut create = |name| Stores::create(&mut session, name, 256, 1, Duration::ZERO).unwrap().unwrap();
        let (mut stores, mut written) = (create("stores"), create("writes"));
        stores.age(&mut session, Duration::ZERO).unwrap();
        written.open(&mut session).unwrap();
        session.plan = &spent;
        let readers = Readers { threads: 1, keys_per_call: 1 };
        // Without the allowance, this would take a week.
        let measured = stores.read(&mut session, readers, Some(&written), plan.time).unwrap();
        let calls = MIN_CACHED_KEYS + stores.round_calls(readers) as f64;
        assert!((1.0..=calls).contains(&measured.total().calls));
    }

    #[test]
    fn the_shortest_reads_of_the_smallest_store_come_from_the_device() {
        let dir = tempfile::tempdir().unwrap();
        let plan = plan("--stores 1 --space 64MiB --write 1TiB", 1 << 30).unwrap();
        let mut session = Session::new(&plan, GuardedRunner::new(dir.path(), true).unwrap());
        let mut stores =
            Stores::create(&mut session, "stores", 64 << 10, 1, Duration::ZERO).unwrap().unwrap();
        assert_eq!(stores.age(&mut session, Duration::ZERO).unwrap().keys.min(32), 32);
        for _ in 0..50 {
            let readers = Readers { threads: 1, keys_per_call: 1 };
            let total = stores.read(&mut session, readers, None, Duration::ZERO).unwrap().total();
            if total.device.is_none() {
                return harness::test_size::skip("TMPDIR is on no block device");
            }
            assert!(!stores.was_cached(&total), "{total:?}");
        }
    }
}
