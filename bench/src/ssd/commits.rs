//! Measures durable commits: each thread puts one value at a time.
//!
//! A measurement has *rounds*, each with new stores, and one round unless the space is used up. A round is timed from its
//! first put until its stores are closed, so it includes their checkpoints and compactions.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use graven::{Options, Retention, Store};

use super::callers::{Caller, timed};
use super::limit::{self, Ceilings, Measured};
use super::plan::{EMPTY_STORE_BYTES, Plan, Shape};
use super::report::{Load, Row};
use super::session::{Session, failed, in_parallel, open_uncached};
use super::values::{Values, scramble, wrong_data};
use crate::measure::{BLOCK, Result};

/// The share of the time of a size that one step of the search gets, and the least that is left for the result.
const STEP_SHARE: f64 = 0.075;
const MIN_RESULT_SHARE: f64 = 0.4;
/// The shares of a measurement's time for the puts, and for verifying them. The rest is for opening and closing.
pub(crate) const PUTS_SHARE: f64 = 0.8;
const VERIFY_SHARE: f64 = 0.05;
const MIN_VERIFIED_KEYS: u64 = 16;

/// The default history is so long that a short measurement would never compact.
const HISTORY_BYTES: u64 = 32 << 20;
/// A record takes about this much beyond its value.
pub(crate) const RECORD_OVERHEAD_BYTES: u64 = 96;
/// The files take at most this multiple of the records: the log, the database, and its free pages.
pub(crate) const SPACE_FACTOR: u64 = 3;
/// The device gets at most about this multiple. The log also fills new segments with zeros.
pub(crate) const WRITE_FACTOR: u64 = 4;

/// Adds the rows of one size. The last row repeats the best one for longer.
pub(crate) fn measure(
    session: &mut Session<'_>,
    ceilings: &Ceilings,
    value_bytes: u64,
    time: Duration,
    rows: &mut Vec<Row>,
) -> Result<()> {
    let end = Instant::now() + time;
    let time_left = || end.saturating_duration_since(Instant::now());
    let mut search = Search::new(session.plan, value_bytes);
    while let Some(shape) = search.next {
        let Some(row) = measure_row(session, ceilings, value_bytes, shape, time.mul_f64(STEP_SHARE))? else {
            break;
        };
        search.record(shape, row.operations_per_second);
        rows.push(row);
        if time_left() < time.mul_f64(MIN_RESULT_SHARE) {
            break;
        }
    }
    let time = time_left().max(time.mul_f64(MIN_RESULT_SHARE));
    let result = measure_row(session, ceilings, value_bytes, search.best(), time)?;
    rows.extend(result.map(|row| Row { best: true, ..row }));
    Ok(())
}

/// `None` if the budget of writes is spent.
fn measure_row(
    session: &mut Session<'_>,
    ceilings: &Ceilings,
    value_bytes: u64,
    shape: Shape,
    time: Duration,
) -> Result<Option<Row>> {
    let fixed_bytes =
        shape.stores as u64 * EMPTY_STORE_BYTES + shape.threads() as u64 * value_bytes * WRITE_FACTOR;
    if session.writable_bytes() < 2 * fixed_bytes {
        return Ok(None);
    }
    let (started, mut allowance) = (Instant::now(), session.allowance(time));
    let (mut measured, mut time_left) = (Measured::default(), time);
    loop {
        let written_before = session.written_bytes();
        measure_round(session, value_bytes, shape, time_left, allowance, &mut measured)?;
        allowance = allowance.saturating_sub(session.written_bytes().saturating_sub(written_before));
        time_left = time.saturating_sub(started.elapsed());
        // A short round would mostly measure closing.
        if time_left < time / 3 || allowance < 8 * fixed_bytes {
            break;
        }
    }
    let row = Row {
        load: Load::Commit,
        value_bytes,
        stores: shape.stores,
        threads: shape.threads(),
        keys_per_call: 1,
        ..Row::default()
    };
    Ok(Some(limit::complete(row, measured, ceilings, &session.machine.resources())))
}

fn measure_round(
    session: &mut Session<'_>,
    value_bytes: u64,
    shape: Shape,
    time: Duration,
    allowance: u64,
    measured: &mut Measured,
) -> Result<()> {
    let dir = session.create_dir("commits")?;
    let options = options(session.plan, shape.stores);
    let mut puts = Puts::open(dir.path(), &options, shape, value_bytes)?;
    puts.limit_to(session.plan.space_bytes, allowance);
    let (calls, meter) = session.start(puts.callers().collect(), time.mul_f64(PUTS_SHARE), allowance)?;
    puts.close()?;
    measured.usage.add(&session.machine.usage_since(&meter));
    measured.calls.add(&calls);
    measured.keys += calls.latencies.count();
    measured.log_syncs +=
        puts.targets.iter().map(|target| target.groups.load(Ordering::Relaxed)).sum::<u64>();
    puts.verify(time.mul_f64(VERIFY_SHARE))?;
    session.remove_dir(dir)
}

/// The library's defaults, except for the memory and the history.
pub(crate) fn options(plan: &Plan, stores: usize) -> Options {
    let history_bytes = HISTORY_BYTES.min(plan.space_bytes / 16) / stores as u64;
    Options::new()
        .memory_bytes(plan.changes_bytes(stores) as usize)
        .retention(Retention::Bytes(history_bytes))
}

/// Stores, and the threads that put into them.
pub(crate) struct Puts {
    targets: Vec<Target>,
    values: Values,
    /// The bytes of records that each store may get.
    max_bytes: u64,
}

/// Its counters have their own cache lines.
#[repr(align(128))]
struct Target {
    dir: PathBuf,
    /// `None` once it is closed.
    store: Option<Store>,
    /// The number of puts of each thread.
    puts: Vec<AtomicU64>,
    bytes: AtomicU64,
    /// The newest revision that a thread has seen after its put.
    revision: AtomicI64,
    /// How often that has changed. The puts of a group become visible together, so it counts the groups.
    groups: AtomicU64,
}

impl Puts {
    pub(crate) fn open(dir: &Path, options: &Options, shape: Shape, value_bytes: u64) -> Result<Puts> {
        let targets = in_parallel(0..shape.stores, |number| {
            let dir = dir.join(format!("store-{number}"));
            Ok(Target {
                store: Some(options.open(&dir).map_err(failed)?),
                dir,
                puts: (0..shape.threads_per_store).map(|_| 0.into()).collect(),
                bytes: 0.into(),
                revision: 0.into(),
                groups: 0.into(),
            })
        })?;
        Ok(Puts { targets, values: Values::new(value_bytes), max_bytes: 0 })
    }

    /// The files may take `space_bytes`, and the device may get `written_bytes`. Each thread may always put once.
    pub(crate) fn limit_to(&mut self, space_bytes: u64, written_bytes: u64) {
        let stores = self.targets.len() as u64;
        let by_space = (space_bytes / stores).saturating_sub(EMPTY_STORE_BYTES) / SPACE_FACTOR;
        self.max_bytes = by_space.min(written_bytes / stores / WRITE_FACTOR);
    }

    pub(crate) fn is_full(&self) -> bool {
        self.targets.iter().any(|target| target.bytes.load(Ordering::Relaxed) >= self.max_bytes)
    }

    pub(crate) fn callers(&self) -> impl Iterator<Item = Caller<'_>> {
        self.targets
            .iter()
            .flat_map(move |target| (0..target.puts.len()).map(move |thread| self.caller(target, thread)))
    }

    fn caller<'a>(&'a self, target: &'a Target, thread: usize) -> Caller<'a> {
        let store = target.store.as_ref().expect("the stores are open");
        let mut value = vec![0; self.values.bytes];
        Box::new(move || {
            let put = target.puts[thread].load(Ordering::Relaxed);
            let bytes = target.bytes.fetch_add(value.len() as u64 + RECORD_OVERHEAD_BYTES, Ordering::Relaxed);
            if put > 0 && bytes >= self.max_bytes {
                return Ok(None);
            }
            let number = key_number(thread, key_of_put(put));
            self.values.fill(number, put, &mut value);
            let (latency, _) = timed(|| store.put(key(number), &value)).map_err(failed)?;
            target.puts[thread].store(put + 1, Ordering::Relaxed);

            let revision = store.revision().map_err(failed)?;
            if target.revision.fetch_max(revision, Ordering::Relaxed) < revision {
                target.groups.fetch_add(1, Ordering::Relaxed);
                // The log pads each group to whole blocks.
                target.bytes.fetch_add(BLOCK as u64 / 2, Ordering::Relaxed);
            }
            Ok(Some(latency))
        })
    }

    pub(crate) fn close(&mut self) -> Result<()> {
        let stores = self.targets.iter_mut().filter_map(|target| target.store.take());
        in_parallel(stores, |store| store.close().map_err(failed)).map(drop)
    }

    /// Reads a sample of the keys of each closed store from the device.
    pub(crate) fn verify(&self, time: Duration) -> Result<()> {
        in_parallel(&self.targets, |target| target.verify(self.values, time)).map(drop)
    }
}

impl Target {
    fn verify(&self, values: Values, time: Duration) -> Result<()> {
        let started = Instant::now();
        let view = open_uncached(&self.dir)?.view().map_err(failed)?;
        let (found, acknowledged) = (view.revision(), self.revision.load(Ordering::Relaxed));
        if found < acknowledged {
            return Err(wrong_data(&format!(
                "a store has revision {found}, but had acknowledged {acknowledged}"
            )));
        }
        let mut scratch = vec![0; values.bytes];
        let all_puts: u64 = self.puts.iter().map(|puts| puts.load(Ordering::Relaxed)).sum();
        for sample in 0..all_puts {
            if sample >= MIN_VERIFIED_KEYS && started.elapsed() >= time {
                break;
            }
            let thread = sample as usize % self.puts.len();
            let puts = self.puts[thread].load(Ordering::Relaxed);
            if puts > 0 {
                let own_key = key_of_put(scramble(sample) % puts);
                let number = key_number(thread, own_key);
                values.verify(
                    number,
                    last_put(own_key, puts),
                    view.get(key(number)).map_err(failed)?,
                    &mut scratch,
                )?;
            }
        }
        Ok(())
    }
}

/// Every second put of a thread adds a key, and the others overwrite an older one. So compactions have work to do in a
/// round of any length.
fn key_of_put(put: u64) -> u64 {
    if put.is_multiple_of(2) { put / 2 } else { put / 4 }
}

/// The last of a thread's first `puts` puts that has written `key`.
fn last_put(key: u64, puts: u64) -> u64 {
    [4 * key + 3, 4 * key + 1].into_iter().find(|put| *put < puts).unwrap_or(2 * key)
}

fn key_number(thread: usize, own_key: u64) -> u64 {
    (thread as u64) << 48 | own_key
}

/// The keys are in random order.
fn key(number: u64) -> [u8; 16] {
    (u128::from(scramble(number)) << 64 | u128::from(number)).to_be_bytes()
}

const THREADS_PER_STORE: [usize; 4] = [1, 8, 64, 256];
pub(crate) const MAX_STORES: usize = 16;
/// Further stores share this many threads.
const MAX_THREADS: usize = 1024;
/// Noise can exceed this rise, but a needless step only costs time.
const MIN_RISE: f64 = 1.03;

/// The order in which commits are measured: more threads while the rate rises, and then more stores.
pub(crate) struct Search<'p> {
    plan: &'p Plan,
    value_bytes: u64,
    /// The shape with the highest rate so far.
    best: Option<(Shape, f64)>,
    adds_threads: bool,
    /// The shape to measure. `None` at the end.
    next: Option<Shape>,
}

impl<'p> Search<'p> {
    pub(crate) fn new(plan: &'p Plan, value_bytes: u64) -> Search<'p> {
        let has_choice = plan.stores.is_none() || plan.threads_per_store.is_none();
        let next = has_choice.then(|| plan.first_shape());
        Search { plan, value_bytes, best: None, adds_threads: plan.threads_per_store.is_none(), next }
    }

    pub(crate) fn best(&self) -> Shape {
        self.best.map_or(self.plan.first_shape(), |(shape, _)| shape)
    }

    /// Takes the rate of the shape of [`Search::next`].
    pub(crate) fn record(&mut self, shape: Shape, rate: f64) {
        let best_rate = self.best.map_or(0.0, |(_, rate)| rate);
        let has_risen = rate > best_rate * MIN_RISE;
        if rate > best_rate {
            self.best = Some((shape, rate));
        }
        if self.adds_threads {
            self.next = self.with_more_threads(shape).filter(|_| has_risen);
            self.adds_threads = self.next.is_some();
            self.next = self.next.or_else(|| self.with_more_stores(self.best()));
        } else {
            self.next = self.with_more_stores(shape).filter(|_| has_risen);
        }
    }

    fn with_more_threads(&self, shape: Shape) -> Option<Shape> {
        let wanted = THREADS_PER_STORE.into_iter().find(|threads| *threads > shape.threads_per_store)?;
        let more = self.fitted(Shape { threads_per_store: wanted, ..shape })?;
        (more.threads_per_store > shape.threads_per_store).then_some(more)
    }

    fn with_more_stores(&self, shape: Shape) -> Option<Shape> {
        let more = Shape { stores: shape.stores * 2, ..shape };
        if self.plan.stores.is_some() || more.stores > MAX_STORES {
            return None;
        }
        match self.plan.threads_per_store {
            Some(_) => self.plan.fits(more, self.value_bytes).then_some(more),
            None => self.fitted(more),
        }
    }

    /// Halves the threads until the shape fits.
    fn fitted(&self, mut shape: Shape) -> Option<Shape> {
        while shape.threads_per_store > 0 {
            if shape.threads() <= MAX_THREADS && self.plan.fits(shape, self.value_bytes) {
                return Some(shape);
            }
            shape.threads_per_store /= 2;
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ssd::plan::tests::plan;

    #[test]
    fn knows_the_last_put_of_each_key() {
        let mut last = Vec::new();
        for put in 0..50 {
            let key = key_of_put(put) as usize;
            last.resize(last.len().max(key + 1), 0);
            last[key] = put;
            assert_eq!(Vec::from_iter((0..last.len() as u64).map(|key| last_put(key, put + 1))), last);
        }
    }

    #[test]
    fn verifying_finds_a_stale_value_and_a_lost_commit() {
        let dir = tempfile::tempdir().unwrap();
        let mut puts =
            Puts::open(dir.path(), &Options::new(), Shape { stores: 1, threads_per_store: 1 }, 64).unwrap();
        puts.limit_to(1 << 30, 1 << 30);
        for mut caller in puts.callers() {
            (0..4).for_each(|_| _ = caller().unwrap());
        }
        puts.close().unwrap();
        let target = &puts.targets[0];
        assert_eq!(target.groups.load(Ordering::Relaxed), 4);
        puts.verify(Duration::ZERO).unwrap();

        let mut stale = [0; 64];
        puts.values.fill(0, 1, &mut stale);
        Store::open(&target.dir).unwrap().put(key(0), stale).unwrap();
        let error = || puts.verify(Duration::ZERO).unwrap_err().to_string();
        assert!(error().ends_with("key 0 has version 1, not 3"), "{}", error());
        target.revision.store(9, Ordering::Relaxed);
        assert!(error().ends_with("has revision 6, but had acknowledged 9"), "{}", error());
    }

    /// The stores and the threads of each that are measured, and then those of the best shape.
    fn visited(flags: &str, memory_bytes: u64, rate: impl Fn(Shape) -> usize) -> String {
        let plan = plan(flags, memory_bytes).unwrap();
        let (mut search, mut shapes) = (Search::new(&plan, 64 << 10), Vec::new());
        while let Some(shape) = search.next {
            shapes.push(shape);
            search.record(shape, rate(shape) as f64);
        }
        shapes.push(search.best());
        Vec::from_iter(shapes.iter().map(|shape| format!("{}x{}", shape.stores, shape.threads_per_store)))
            .join(" ")
    }

    #[test]
    fn adds_threads_and_then_stores_until_the_rate_stops_rising() {
        let rate = |shape: Shape| shape.stores.min(4) * shape.threads_per_store.min(8);
        assert_eq!(visited("", 64 << 30, rate), "1x1 1x8 1x64 2x8 4x8 8x8 4x8");
        assert_eq!(visited("--threads 3", 64 << 30, rate), "1x3 2x3 4x3 8x3 4x3");
        assert_eq!(visited("--stores 3", 64 << 30, rate), "3x1 3x8 3x64 3x8");
        assert_eq!(visited("--stores 3 --threads 2", 64 << 30, rate), "3x2");
    }

    #[test]
    fn stays_within_the_threads_and_the_memory() {
        let rate = |shape: Shape| shape.stores * shape.threads();
        assert_eq!(visited("", 64 << 30, rate), "1x1 1x8 1x64 1x256 2x256 4x256 8x128 16x64 16x64");
        assert_eq!(visited("", 128 << 20, rate), "1x1 1x8 1x16 2x4 1x16");
    }
}
