//! A store on real threads. Three readers check and audit their views, while the writer writes, compacts,
//! defragments and swaps, and a fourth thread writes checkpoints. With debug assertions, freed pages are overwritten
//! with a pattern. The seed determines what each thread does, and the OS determines the interleaving.

use std::collections::BTreeMap;
use std::sync::mpsc::{Receiver, Sender, SyncSender, channel, sync_channel};
use std::sync::{Arc, Mutex};

use base::mutants::{EngineFault, plant_fault, planted_fault};
use engine::{BackgroundWrite, Defragment, Error, File, KeyRange, Options, Store, View};
use harness::test_size;
use harness::test_size::sized;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use crate::campaign::{memory_file, plant, scaled};

const SEEDS: u64 = 6;
const STEPS: u64 = 400;
const READERS: usize = 3;
const KEYS: u64 = 80;

/// The changes of every key, by main revision. A value is derived from its key and its length.
#[derive(Clone, Default)]
struct Model(BTreeMap<Vec<u8>, BTreeMap<i64, Option<Written>>>);

#[derive(Clone, Copy, PartialEq, Eq)]
struct Written {
    create: i64,
    version: i64,
    lease: i64,
    bytes: usize,
}

impl Model {
    fn at(&self, key: &[u8], revision: i64) -> Option<(i64, Written)> {
        let (modified, written) = self.0.get(key)?.range(..=revision).next_back()?;
        Some((*modified, (*written)?))
    }

    fn put(&mut self, key: &[u8], revision: i64, lease: i64, bytes: usize) {
        let written = match self.at(key, revision) {
            Some((_, before)) => Written { version: before.version + 1, lease, bytes, ..before },
            None => Written { create: revision, version: 1, lease, bytes },
        };
        self.0.entry(key.to_vec()).or_default().insert(revision, Some(written));
    }

    fn delete(&mut self, key: &[u8], revision: i64) {
        self.0.entry(key.to_vec()).or_default().insert(revision, None);
    }

    /// Drops the changes that no read can need any more.
    fn compact(&mut self, revision: i64) {
        for changes in self.0.values_mut() {
            let oldest = changes.range(..=revision).next_back().map(|(at, _)| *at);
            if let Some(oldest) = oldest {
                *changes = changes.split_off(&oldest);
            }
        }
    }
}

fn key(number: u64) -> Vec<u8> {
    format!("/registry/{}/{number:04}", ["pods", "leases"][number as usize % 2]).into_bytes()
}

fn value(key: &[u8], bytes: usize) -> Vec<u8> {
    let salt = crc32c::crc32c(key) as usize ^ bytes;
    (0..bytes).map(|at| (at.wrapping_mul(31) ^ salt) as u8).collect()
}

fn ensure(condition: bool, what: impl FnOnce() -> String) -> Result<(), String> {
    if condition { Ok(()) } else { Err(what()) }
}

/// Compares a view with the model at `revision`: keys, heads, values and counts.
fn compare(view: &View, model: &Model, revision: i64) -> Result<(), Problem> {
    let expected: Vec<_> = model.0.keys().filter_map(|key| Some((key, model.at(key, revision)?))).collect();
    let mut walk = view.range(&KeyRange::all(), revision);
    let mut found = 0;
    while let Some(item) = walk.try_next()? {
        let Some((key, (modified, written))) = expected.get(found) else {
            return Err(Problem(format!("at {revision}: more keys than were written")));
        };
        let head = (item.head.create, item.head.modified, item.head.version, item.head.lease);
        let same = item.key == key.as_slice()
            && head == (written.create, *modified, written.version, written.lease)
            && item.value()? == value(key, written.bytes);
        ensure(same, || format!("at {revision}: {:?} is not what was written", item.key))?;
        found += 1;
    }
    ensure(found == expected.len(), || format!("at {revision}: {found} keys of {}", expected.len()))?;
    let count = view.count(&KeyRange::all(), revision)?;
    ensure(count == found as u64, || format!("at {revision}: {count} counted, {found} walked"))?;
    Ok(())
}

/// An error found by any thread.
#[derive(Debug)]
struct Problem(String);

impl From<Error> for Problem {
    fn from(error: Error) -> Problem {
        Problem(error.to_string())
    }
}

impl From<String> for Problem {
    fn from(text: String) -> Problem {
        Problem(text)
    }
}

/// Checks a whole view twice, so that the writer has time to reuse pages.
fn check_view(view: &View, model: &Model) -> Result<(), Problem> {
    let oldest = view.compact_revision().max(1);
    let newest = view.revision();
    for _ in 0..2 {
        for revision in [newest, oldest, i64::midpoint(oldest, newest)] {
            compare(view, model, revision)?;
        }
        let findings = view.audit()?;
        ensure(findings.is_empty(), || format!("audit at {newest}: {findings:?}"))?;
        let since = view.compact_revision().max(0) + 1;
        let mut changes = 0;
        for change in view.changes(since) {
            let change = change?;
            let written = model.0.get(change.key).and_then(|changes| changes.get(&change.revision.main));
            ensure(written.is_some(), || format!("{:?} was never written", change.revision))?;
            changes += 1;
        }
        let expected: usize = model.0.values().map(|changes| changes.range(since..).count()).sum();
        ensure(changes == expected, || format!("{changes} changes of {expected}"))?;
    }
    Ok(())
}

/// Counts of the events that a run must cover.
#[derive(Debug, Default)]
struct Coverage {
    views: u64,
    checkpoints: u64,
    extents: u64,
    swap_slices: u64,
    compactions: u64,
    defragmented: u64,
    truncations: u64,
}

impl std::ops::AddAssign for Coverage {
    fn add_assign(&mut self, other: Coverage) {
        self.views += other.views;
        self.checkpoints += other.checkpoints;
        self.extents += other.extents;
        self.swap_slices += other.swap_slices;
        self.compactions += other.compactions;
        self.defragmented += other.defragmented;
        self.truncations += other.truncations;
    }
}

struct Writer {
    store: Store,
    model: Model,
    random: ChaCha8Rng,
    coverage: Coverage,
    checkpoints: Sender<BackgroundWrite>,
    done: Receiver<Result<engine::BackgroundWriteDone, Error>>,
    /// The number of steps since the current background write started, until its swap ends.
    running: Option<u32>,
    file_bytes: u64,
    swapping: bool,
    defragmenting: bool,
}

impl Writer {
    fn step(&mut self) -> Result<(), Problem> {
        for _ in 0..self.random.random_range(1..6) {
            self.write()?;
        }
        if self.random.random_range(0..10) == 0 {
            self.compact()?;
        }
        if self.store.compaction_pending() {
            self.store.compact_slice(self.random.random_range(1..60))?;
        }
        self.defragment()?;
        self.store.publish();
        // A checkpoint that reads reused pages makes the writer copy a page onto itself, which aborts the process.
        if planted_fault() != Some(EngineFault::ReuseUnderReader.into()) {
            self.checkpoint()?;
        }
        self.note_length();
        Ok(())
    }

    fn write(&mut self) -> Result<(), Problem> {
        // Occasionally delete all keys, so that defragmentation has work.
        let clears = self.random.random_range(0..120) == 0;
        let changes = if clears { KEYS } else { self.random.random_range(1..6) };
        let mut write = self.store.begin();
        let revision = write.start_revision() + 1;
        let mut done = std::collections::BTreeSet::new();
        for change in 0..changes {
            let key = key(if clears { change } else { self.random.random_range(0..KEYS) });
            // Change a key at most once per request, because the model has only main revisions.
            if !done.insert(key.clone()) {
                continue;
            }
            if clears || self.random.random_range(0..5) == 0 {
                if write.delete(&key)? {
                    self.model.delete(&key, revision);
                }
                continue;
            }
            let bytes = match self.random.random_range(0..20) {
                0 => self.random.random_range(4_000..30_000),
                1..5 => self.random.random_range(300..3_000),
                _ => self.random.random_range(0..200),
            };
            let lease = [0, 0, 5, 6][self.random.random_range(0..4)];
            write.put(&key, &value(&key, bytes), lease)?;
            self.model.put(&key, revision, lease, bytes);
        }
        write.finish()?;
        Ok(())
    }

    fn compact(&mut self) -> Result<(), Problem> {
        let low = self.store.compact_revision().max(0);
        let high = self.store.revision();
        let revision = low + (high - low) * self.random.random_range(30..=100) / 100;
        if self.store.compact(revision).is_ok() {
            self.model.compact(revision);
            self.coverage.compactions += 1;
        }
        Ok(())
    }

    fn note_length(&mut self) {
        let file_bytes = self.store.sizes().file_bytes;
        self.coverage.truncations += u64::from(file_bytes < self.file_bytes);
        self.file_bytes = file_bytes;
    }

    fn defragment(&mut self) -> Result<(), Problem> {
        if !self.defragmenting && self.random.random_range(0..30) == 0 {
            self.store.defragment_begin();
            self.defragmenting = true;
        }
        if self.defragmenting {
            let slice = self.store.defragment_slice(self.random.random_range(1..60))?;
            if matches!(slice, Defragment::Done) {
                self.defragmenting = false;
                self.coverage.defragmented += 1;
            }
        }
        Ok(())
    }

    fn checkpoint(&mut self) -> Result<(), Problem> {
        if self.swapping {
            self.swapping = self.store.swap_slice(self.random.random_range(5..50))?;
            self.coverage.swap_slices += 1;
            if !self.swapping {
                self.running = None;
                self.store.publish();
            }
            return Ok(());
        }
        if let Some(steps) = &mut self.running {
            *steps += 1;
            // Wait after four steps, so that the number of checkpoints does not depend on the machine's speed.
            let done = match self.done.try_recv() {
                Err(_) if *steps < 4 => return Ok(()),
                Err(_) => self.done.recv().map_err(|e| Problem(e.to_string()))?,
                Ok(done) => done,
            };
            self.take(done)
        } else if self.random.random_bool(0.5)
            && let Some(extents) = self.store.begin_extents(self.random.random_range(1..200_000))
        {
            self.coverage.extents += 1;
            self.start_write(BackgroundWrite::Extents(extents))
        } else if let Some(checkpoint) = self.store.begin_checkpoint() {
            self.coverage.checkpoints += 1;
            self.start_write(BackgroundWrite::Checkpoint(Box::new(checkpoint)))
        } else {
            Ok(())
        }
    }

    fn start_write(&mut self, writing: BackgroundWrite) -> Result<(), Problem> {
        self.running = Some(0);
        self.checkpoints.send(writing).map_err(|e| Problem(e.to_string()))
    }

    fn take(&mut self, done: Result<engine::BackgroundWriteDone, Error>) -> Result<(), Problem> {
        match done? {
            engine::BackgroundWriteDone::Checkpoint(done) => {
                self.store.swap_begin(*done);
                self.swapping = true;
            }
            engine::BackgroundWriteDone::Extents(done) => {
                self.store.end_extents(done)?;
                self.store.publish();
                self.running = None;
            }
            engine::BackgroundWriteDone::Grown | engine::BackgroundWriteDone::Zeroed(_) => {
                unreachable!("none was begun")
            }
            engine::BackgroundWriteDone::NoRoom => {
                return Err(Problem("unexpected lack of space".to_owned()));
            }
        }
        Ok(())
    }

    /// Completes the checkpoint in progress and a full defragmentation, without readers.
    fn finish(&mut self) -> Result<(), Problem> {
        while self.running.is_some() {
            if self.swapping {
                self.checkpoint()?;
            } else {
                let done = self.done.recv().map_err(|e| Problem(e.to_string()))?;
                self.take(done)?;
            }
        }
        self.store.defragment_begin();
        for _ in 0..1000 {
            let slice = self.store.defragment_slice(50)?;
            self.store.publish();
            self.note_length();
            match slice {
                Defragment::Done => return check_view(&self.store.reader().view(), &self.model),
                Defragment::More => {}
                Defragment::NeedsCheckpoint => {
                    if let Some(checkpoint) = self.store.begin_checkpoint() {
                        self.store.end_checkpoint(checkpoint.run(&mut |_| ())?)?;
                        self.store.publish();
                    }
                }
            }
        }
        Err(Problem("defragmenting does not end".into()))
    }
}

/// Runs the writer and the readers concurrently. Returns the first error.
fn run(seed: u64, steps: u64) -> Result<Coverage, String> {
    let fault = planted_fault();
    let file: Arc<dyn File> = Arc::new(memory_file());
    let options = Options { reserve_bytes: 256 << 20, grow_bytes: 64 << 10 };
    let store = Store::open(Arc::clone(&file), options).map_err(|e| e.to_string())?;
    let (views, inbox): (SyncSender<(View, Model)>, _) = sync_channel(READERS);
    let inbox = Arc::new(Mutex::new(inbox));
    let (checkpoints, jobs) = channel::<BackgroundWrite>();
    let (finished, done) = channel();
    let mut writer = Writer {
        store,
        model: Model::default(),
        random: ChaCha8Rng::seed_from_u64(seed),
        coverage: Coverage::default(),
        checkpoints,
        done,
        running: None,
        file_bytes: 0,
        swapping: false,
        defragmenting: false,
    };
    let coverage = std::thread::scope(|scope| {
        let readers: Vec<_> = (0..READERS)
            .map(|_| {
                let inbox = Arc::clone(&inbox);
                let reader = writer.store.reader();
                scope.spawn(move || {
                    plant_fault(fault);
                    loop {
                        let Ok((view, model)) = inbox.lock().unwrap().recv() else { return Ok(()) };
                        // As in a server, this reads the newest patches while the writer adds more.
                        drop(reader.prepare_writes(model.0.keys().map(Vec::as_slice)));
                        check_view(&view, &model)?;
                    }
                })
            })
            .collect();
        drop(inbox);
        let checkpoints = scope.spawn(move || {
            plant_fault(fault);
            for job in jobs {
                if finished.send(job.run(&mut |_| std::thread::yield_now())).is_err() {
                    return;
                }
            }
        });
        let write = || {
            // Some views are held for a long time before they are checked.
            let mut held = Vec::new();
            writer.store.set_base_shape(super::script::WIDE);
            for _ in 0..steps {
                writer.step()?;
                if writer.random.random_range(0..2) == 0 {
                    held.push((writer.store.reader().view(), writer.model.clone()));
                }
                let many = [2, 12][usize::from(writer.random.random_range(0..3) == 0)];
                while held.len() > many {
                    let view = held.swap_remove(writer.random.random_range(0..held.len()));
                    views.send(view).map_err(|_| Problem("every reader has stopped".into()))?;
                    writer.coverage.views += 1;
                }
            }
            drop((held, views));
            writer.finish()?;
            Ok(writer)
        };
        // A planted fault may also cause a panic, which counts as found.
        let wrote = std::panic::catch_unwind(std::panic::AssertUnwindSafe(write));
        let mut result = wrote.unwrap_or_else(|_| Err(Problem("the writer stopped".into())));
        for reader in readers {
            let read = reader.join().unwrap_or_else(|_| Err(Problem("a reader stopped".into())));
            result = result.and_then(|writer| read.map(|()| writer));
        }
        // Dropping the writer closes the job queue, so the checkpoint thread exits.
        let result = result.map(|writer| writer.coverage);
        let ended = checkpoints.join().map_err(|_| Problem("the checkpoint stopped".into()));
        let result = result.and_then(|coverage| ended.map(|()| coverage));
        result.map_err(|Problem(text)| text)
    })?;
    let report = engine::check(&*file).map_err(|e| e.to_string())?;
    ensure(report.findings.is_empty(), || format!("check: {:?}", report.findings))?;
    Ok(coverage)
}

#[test]
fn views_do_not_change_during_writes_and_maintenance() {
    let mut all = Coverage::default();
    // With slow checkpoints, two seeds have too few slices of a swap for the full size.
    for seed in test_size::seeds(0..scaled(SEEDS).max(sized(1, 3))) {
        let coverage = run(seed, STEPS).unwrap_or_else(|e| panic!("seed {seed}: {e}"));
        println!("seed {seed}: {coverage:?}");
        all += coverage;
    }
    let min =
        [all.views / 20, all.checkpoints / 5, all.extents / 5, all.swap_slices / 20, all.compactions / 5];
    if test_size::has_usual_seeds() {
        assert!(min.iter().all(|count| *count >= sized(1, SEEDS)), "{all:?}");
        assert!(all.defragmented > 0 && all.truncations > 0, "{all:?}");
    }
}

#[test]
fn reuse_under_a_reader_of_a_store_is_found() {
    plant(EngineFault::ReuseUnderReader);
    let found = (0..SEEDS).find_map(|seed| run(seed, STEPS).err().map(|e| (seed, e)));
    println!("found: {found:?}");
    assert!(found.is_some(), "a page reused under a view must be found");
}
