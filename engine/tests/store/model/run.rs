//! A seeded run: random requests, compactions, checkpoints and restarts, compared with the model throughout.

mod exclusive;
mod scheduled;

use std::borrow::Cow;
use std::sync::Arc;

use base::threads::CoreCount;
use engine::{
    Applied, BackgroundWrite, BackgroundWriteDone, BackgroundWriter, BaseShape, Change, Error, KeyRange,
    Options, OsFile, Store, StoredForm, StoredImport, SweepStep, Swept, View, Write, WriteHints,
};
use harness::test_support::memory_dir;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use scheduled::Maintenance;

use super::check::{self, Check, agree};
use super::inputs::{long_key, make_compressible, random_key};
use super::naive::Model;

/// A compaction that needs more slices does not end.
const MAX_SLICES: usize = 100_000;

/// The workload of a run: the number of keys and the probability of each event.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Shape {
    pub(crate) keys: usize,
    /// The share of keys that are long, or nearly so.
    pub(crate) long: f64,
    /// Chance that a put or deletion goes to the first key.
    pub(crate) hot: f64,
    pub(crate) compact: f64,
    pub(crate) checkpoint: f64,
    pub(crate) restart: f64,
    /// Chance that all pinned views are checked.
    pub(crate) check_pinned_views: f64,
    /// Chance that a value is an extent of its own, or fills much of one. A write is long with the same chance.
    pub(crate) large: f64,
    /// The first entries are those of a release that had no base, whose last compaction may be unfinished.
    pub(crate) earlier_entries: usize,
    /// It overrides the thresholds.
    pub(crate) base: Option<BaseShape>,
    /// The probability that the puts of a write may be blind.
    pub(crate) blind: f64,
    /// The probability that a put may have a lease.
    pub(crate) leased: f64,
    /// The probability that a write is exclusive.
    pub(crate) exclusive: f64,
    /// The probability that a write spills. A store that spills also defers its changes.
    pub(crate) spill: f64,
    /// If the file is larger, reads find most pages missing.
    pub(crate) memory_bytes: Option<u64>,
    /// Exports can sort in temporary files, and the file system reports its free space.
    pub(crate) has_directory: bool,
    /// The engine's schedules choose the maintenance. Otherwise the run calls its parts at random.
    pub(crate) is_scheduled: bool,
}

#[derive(Clone, Debug)]
enum Op {
    Put { key: Vec<u8>, value: Vec<u8>, lease: i64 },
    Delete(Vec<u8>),
    DeleteRange(KeyRange),
}

/// A log entry, which a restart replays.
#[derive(Clone, Debug)]
enum Entry {
    Write(Vec<Op>),
    Compact(i64),
    /// Its commit is a checkpoint, so it is never replayed.
    Exclusive,
}

pub(crate) struct Run {
    /// An in-memory file, because this test does not depend on a device.
    file: std::fs::File,
    store: Store,
    model: Model,
    log: Vec<Entry>,
    /// The revision and the compact revision, by the number of entries applied.
    states: Vec<(i64, i64)>,
    pinned: Vec<View>,
    writer: BackgroundWriter,
    is_writing: bool,
    maintenance: Option<Maintenance>,
    /// The steps of the sweep that have begun, and those that have run.
    steps: Vec<SweepStep>,
    swept: Vec<Swept>,
    keys: Vec<Vec<u8>>,
    shape: Shape,
    is_earlier_release: bool,
    rng: ChaCha8Rng,
    /// Hints for all keys from earlier states, also from before a restart.
    old_hints: Vec<WriteHints>,
    /// The number of store calls that changed something or were compared with the model.
    pub(crate) operations: u64,
    /// The number of published views that had compressed values.
    pub(crate) compressed_views: u64,
}

fn text(error: Error) -> String {
    error.to_string()
}

impl Run {
    pub(crate) fn new(seed: u64, shape: Shape) -> Run {
        let file = match shape.has_directory {
            true => tempfile::tempfile_in(memory_dir()).unwrap(),
            false => harness::fake_disk::memory_file(),
        };
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let keys = (0..shape.keys)
            .map(|number| match rng.random_bool(shape.long) {
                true => long_key(number, &mut rng),
                false => random_key(number, &mut rng),
            })
            .collect();
        Run {
            store: open(&file, shape).unwrap(),
            file,
            model: Model::new(),
            log: Vec::new(),
            states: vec![(1, -1)],
            pinned: Vec::new(),
            writer: BackgroundWriter::new(|_| ()),
            is_writing: false,
            maintenance: (shape.is_scheduled && shape.earlier_entries == 0).then(Maintenance::new),
            steps: Vec::new(),
            swept: Vec::new(),
            keys,
            shape,
            is_earlier_release: shape.earlier_entries > 0,
            rng,
            old_hints: Vec::new(),
            operations: 0,
            compressed_views: 0,
        }
    }

    pub(crate) fn steps(&mut self, steps: usize) -> Check {
        for step in 0..steps {
            self.step().map_err(|error| format!("step {step}: {error}"))?;
        }
        self.end()
    }

    /// Runs at least `operations` operations and a final check.
    pub(crate) fn operations(&mut self, operations: u64) -> Check {
        for step in 0.. {
            if self.operations >= operations {
                break;
            }
            self.step().map_err(|error| format!("step {step}: {error}"))?;
        }
        self.end()
    }

    fn end(&mut self) -> Check {
        self.restart()?;
        self.check_copy()?;
        for _ in 0..MAX_SLICES {
            self.read_ahead()?;
            if self.store.compact_slice(1000).map_err(text)?.done {
                break;
            }
        }
        agree!(self.store.compaction_pending(), false, "pending compaction");
        self.publish()?;
        self.check_pinned_views()
    }

    /// A copy of the published state, as a peer gets it, has the same contents.
    fn check_copy(&mut self) -> Check {
        let mut stream = Vec::new();
        let form = StoredForm::of(self.store.reader().view()).map_err(text)?;
        let written = form.write::<Box<dyn std::error::Error>>(&[], |bytes, _| {
            stream.extend_from_slice(bytes);
            Ok(())
        });
        written.map_err(|error| error.to_string())?;

        let mut copy =
            Store::open(Arc::new(crate::campaign::memory_file()), Options::default()).map_err(text)?;
        let imported = StoredImport::begin(&stream[..]).and_then(|mut import| {
            while import.import_next(&mut copy)? {}
            import.finish(&mut copy)
        });
        imported.map_err(|error| format!("import: {error}"))?;
        let view = copy.reader().view();
        self.check_reads(&view)?;
        check::check_view(&view, &self.model, &mut self.rng)
    }

    /// Draws no number for an event that the shape excludes.
    fn happens(rng: &mut ChaCha8Rng, probability: f64) -> bool {
        probability > 0.0 && rng.random_bool(probability)
    }

    /// Completes the background write and runs the steps of the sweep, whose results still wait.
    fn finish_background_work(&mut self) -> Check {
        self.swept.extend(self.steps.drain(..).map(SweepStep::run));
        match &mut self.maintenance {
            Some(maintenance) => maintenance.finish(&mut self.store),
            None if self.is_writing => self.advance_checkpoint(),
            None => Ok(()),
        }
    }

    /// Steps begin, run and end in any order, between the other operations.
    fn advance_sweep(&mut self) -> Check {
        match self.rng.random_range(0..8) {
            0 | 1 => {
                self.store.publish();
                self.steps.extend(self.store.begin_sweep().map_err(text)?);
            }
            2 | 3 if !self.steps.is_empty() => {
                let step = self.steps.swap_remove(self.rng.random_range(0..self.steps.len()));
                self.swept.push(step.run());
            }
            4 | 5 if !self.swept.is_empty() => {
                let swept = self.swept.swap_remove(self.rng.random_range(0..self.swept.len()));
                self.store.end_sweep(swept).map_err(text)?;
            }
            6 => self.store.lend_pages([0, 256 << 10, 1 << 20][self.rng.random_range(0..3)]).map_err(text)?,
            _ => {}
        }
        Ok(())
    }

    fn read_ahead(&mut self) -> Check {
        let bytes = self.rng.random_range(1..100_000);
        let view = self.store.reader().view();
        if let Some(ahead) = self.store.defragment_read_ahead() {
            let read = ahead.read(&view, bytes).map_err(text)?;
            self.store.finish_read_ahead(read);
        }
        Ok(())
    }

    fn step(&mut self) -> Check {
        let Shape { compact, checkpoint, restart, check_pinned_views, .. } = self.shape;
        if self.rng.random_bool(restart) {
            self.restart()?;
        }
        if self.maintenance.is_none() && self.rng.random_bool(checkpoint) {
            self.advance_checkpoint()?;
        }
        if self.rng.random_bool(compact) {
            let low = self.model.compact.max(0);
            let revision = self.rng.random_range(low - 1..=self.model.revision + 1);
            self.compact(revision)?;
        }
        if self.maintenance.is_some() {
            self.maintain().map_err(text)?;
            self.forget_at_times();
        } else {
            self.maintain_at_random()?;
        }
        if !self.is_earlier_release && Run::happens(&mut self.rng, self.shape.exclusive) {
            self.write_exclusively()?;
        }
        self.write()?;
        if self.rng.random_bool(0.5) {
            self.publish()?;
        }
        if self.rng.random_bool(check_pinned_views) {
            self.check_pinned_views()?;
        }
        Ok(())
    }

    fn maintain_at_random(&mut self) -> Check {
        let checkpoint = self.shape.checkpoint;
        if self.rng.random_bool(0.3) {
            self.read_ahead()?;
        }
        if self.is_earlier_release && self.log.len() >= self.shape.earlier_entries {
            self.upgrade()?;
            if self.maintenance.is_some() {
                return Ok(());
            }
        }
        if !self.is_earlier_release {
            self.advance_sweep()?;
        }
        if !self.is_earlier_release && self.store.compaction_pending() && self.rng.random_bool(0.3) {
            let extents = self.rng.random_range(1..=40);
            self.store.compact_slice(extents).map_err(text)?;
            self.operations += 1;
        }
        self.forget_at_times();
        if self.log.len().is_multiple_of(50) {
            self.store.set_max_table_bytes([usize::MAX, 500, usize::MAX][self.log.len() / 50 % 3]);
        }
        if self.rng.random_bool(checkpoint / 3.0) {
            self.store.defragment_begin();
        }
        if self.rng.random_bool(checkpoint) {
            let pages = self.rng.random_range(1..60);
            self.store.defragment_slice(pages).map_err(text)?;
            self.operations += 1;
        }
        Ok(())
    }

    /// Drops the model's records that neither a pinned view nor a restart from the last checkpoint needs.
    fn forget_at_times(&mut self) {
        if !self.rng.random_bool(0.005) {
            return;
        }
        let durable = self.states[self.store.durable_applied().index as usize].1;
        let oldest = self.pinned.iter().map(View::compact_revision).fold(durable, i64::min);
        self.model.forget(oldest);
    }

    fn write(&mut self) -> Check {
        let is_long = Run::happens(&mut self.rng, self.shape.large);
        let count = if is_long { 120 } else { [1, 1, 1, 2, 7][self.rng.random_range(0..5)] };
        let ops = (0..count).map(|_| self.random_op()).collect();
        self.apply(Entry::Write(ops))?;
        // Compression finds several new extents only before the sweep or a checkpoint has taken them.
        if is_long && self.maintenance.is_none() {
            self.finish_background_work()?;
            self.publish()?;
            self.advance_checkpoint()?;
        }
        Ok(())
    }

    fn random_op(&mut self) -> Op {
        let key = if self.rng.random_bool(self.shape.hot) {
            self.keys[0].clone()
        } else {
            self.keys[self.rng.random_range(0..self.keys.len())].clone()
        };
        match self.rng.random_range(0..20) {
            0..=12 => {
                let value = self.random_value();
                let lease = [0, 0, 1, 2, 3, -7][self.rng.random_range(0..6)];
                Op::Put { key, value, lease: if self.rng.random_bool(self.shape.leased) { lease } else { 0 } }
            }
            13..=17 => Op::Delete(key),
            18 => Op::DeleteRange(KeyRange::prefix(&key)),
            _ => Op::DeleteRange(check::random_range(&self.keys, &mut self.rng)),
        }
    }

    fn random_value(&mut self) -> Vec<u8> {
        let lengths = match self.rng.random_bool(self.shape.large) {
            true => [4_000, 17_000, 40_000, 65_000, 65_400, 65_536, 70_000, 90_000, 400_000, 1_572_864],
            false => [0, 8, 60, 60, 60, 60, 60, 600, 1500, 9000],
        };
        let mut value = vec![0; lengths[self.rng.random_range(0..10)]];
        self.rng.fill(&mut value[..]);
        make_compressible(&mut value);
        value
    }

    fn compact(&mut self, revision: i64) -> Check {
        let expected = match revision {
            _ if revision <= self.model.compact => Err(engine::CompactError::Compacted),
            _ if revision > self.model.revision => Err(engine::CompactError::Future),
            _ => Ok(()),
        };
        if expected.is_ok() {
            return self.apply(Entry::Compact(revision));
        }
        agree!(self.store.compact(revision), expected, "compact {revision}");
        Ok(())
    }

    /// Appends an entry to the log and applies it to the store and the model.
    fn apply(&mut self, entry: Entry) -> Check {
        let before = self.model.records.len();
        match &entry {
            Entry::Write(ops) => self.apply_write(ops)?,
            Entry::Compact(revision) => {
                agree!(self.store.compact(*revision), Ok(()), "compact {revision}");
                self.model.compact = *revision;
            }
            Entry::Exclusive => return Err("a committed exclusive write is lost".to_owned()),
        }
        self.log.push(entry);
        self.states.push((self.model.revision, self.model.compact));
        agree!(self.store.revision(), self.model.revision, "revision");
        agree!(self.store.compact_revision(), self.model.compact, "compact revision");
        self.store.set_applied(Applied { index: self.log.len() as u64, term: 1 });
        if self.shape.spill > 0.0 { self.check_deferred_changes(before) } else { Ok(()) }
    }

    /// The last entry has added the model's records from `before` on.
    fn check_deferred_changes(&mut self, before: usize) -> Check {
        self.store.publish();
        if self.store.discard_incomplete_changes() {
            return Ok(());
        }
        let changes = self.store.take_changes().map(|changes| changes.read()).transpose().map_err(text)?;
        self.check_changes(&changes.unwrap_or_default(), before)
    }

    /// Offers no hints, hints for these operations, or old ones.
    fn offer_hints(&mut self, ops: &[Op]) {
        let reader = self.store.reader();
        let all = self.keys.iter().map(Vec::as_slice);
        let own = ops.iter().filter_map(|op| match op {
            Op::Put { key, .. } | Op::Delete(key) => Some(key.as_slice()),
            Op::DeleteRange(_) => None,
        });
        match self.log.len() % 8 {
            0..3 => self.store.offer_hints(reader.prepare_writes(own.chain(all.take(4)))),
            3 => self.old_hints.push(reader.prepare_writes(all)),
            4 if self.old_hints.len() > 4 => {
                let index = self.operations as usize % self.old_hints.len();
                self.store.offer_hints(self.old_hints.swap_remove(index));
            }
            6 | 7 => self.store.prepare_writes(own.chain(all.take(4))),
            _ => {}
        }
    }

    fn apply_write(&mut self, ops: &[Op]) -> Check {
        let may_spill = Run::happens(&mut self.rng, self.shape.spill);
        if may_spill && self.is_writing {
            self.advance_checkpoint()?;
        }
        self.offer_hints(ops);
        let main = self.model.revision + 1;
        let before = self.model.records.len();
        // A replay may choose differently.
        let is_blind = self.rng.random_bool(self.shape.blind);
        self.store.set_blind_puts(is_blind);
        let mut write = self.store.begin();
        for op in ops {
            self.operations += 1;
            apply_op(&mut write, op)?;
            apply_to_model(&mut self.model, op, main);
            if may_spill && self.rng.random() {
                if let Some(maintenance) = &mut self.maintenance {
                    maintenance.finish_within(&mut write)?;
                }
                write.spill(&mut |_| ()).map_err(text)?;
                self.swept.extend(self.steps.pop().map(SweepStep::run));
            }
            agree!(write.start_revision(), main - 1, "start revision");
            agree!(write.current_revision(), self.model.revision, "current revision");
            if self.rng.random_bool(0.1) {
                self.operations += 2;
                let contents = write.view_current();
                check::check_reads(&contents, &self.model, 0, &self.keys, &mut self.rng)?;
                let at = self.rng.random_range(self.model.compact.max(1)..=self.model.revision);
                check::check_reads(&contents, &self.model, at, &self.keys, &mut self.rng)?;
            }
        }
        let finished = write.finish().map_err(text)?;
        agree!(finished.revision, self.model.revision, "header revision");
        // Only the history has the numbers of blind puts.
        if is_blind || self.shape.spill > 0.0 {
            Ok(())
        } else {
            self.check_changes(&finished.changes, before)
        }
    }

    /// The `reported` changes of one write are the model's records from `before` on.
    fn check_changes(&self, reported: &[Change], before: usize) -> Check {
        let changes: Vec<(_, _, _, _, Cow<'_, [u8]>, _)> = reported
            .iter()
            .map(|change| {
                let key = &change.key[..];
                let record = change.record[..].into();
                (change.revision.main, change.revision.sub, change.kind, key, record, change.lease)
            })
            .collect();
        let expected: Vec<_> = self.model.records[before..].iter().map(check::change_of).collect();
        agree!(changes, expected, "changes");
        for change in reported {
            let first_of_key = |other: &&Change| other.key == change.key;
            if reported.iter().find(first_of_key) == Some(change) {
                let prev = self
                    .model
                    .get(&change.key, change.revision.main - 1)
                    .map(|record| (record.main, record.sub));
                agree!(change.prev.map(|head| (head.modified, head.sub)), prev, "previous head");
            }
        }
        Ok(())
    }

    fn publish(&mut self) -> Check {
        self.store.publish();
        let view = self.store.reader().view();
        agree!(view.revision(), self.model.revision, "published revision");
        agree!(view.compact_revision(), self.model.compact, "published compact revision");
        agree!(view.applied().index, self.log.len() as u64, "published applied index");
        self.compressed_views += u64::from(self.store.saved_bytes() > 0);
        if self.pinned.len() < 5 {
            self.pinned.push(view);
        } else {
            let index = self.rng.random_range(0..self.pinned.len());
            self.pinned[index] = view;
        }
        Ok(())
    }

    /// Checks the pinned views at random revisions. A view from before a compaction still shows the dropped records.
    fn check_pinned_views(&mut self) -> Check {
        for view in &self.pinned.clone() {
            self.operations += 7;
            agree!(view.audit().map_err(text)?, [""; 0], "audit");
            self.check_reads(view)?;
            check::check_view(view, &self.model, &mut self.rng)?;
        }
        Ok(())
    }

    fn check_reads(&mut self, view: &View) -> Check {
        // The library reads in the first way, and the server in the second.
        let contents = if self.rng.random() { view.contents().verifying_again() } else { view.contents() };
        for _ in 0..4 {
            let at = self.rng.random_range(view.compact_revision().max(1)..=view.revision());
            check::check_reads(&contents, &self.model, at, &self.keys, &mut self.rng)?;
        }
        check::check_reads(&contents, &self.model, 0, &self.keys, &mut self.rng)
    }

    /// Completes the background write in progress, or starts a checkpoint or an early write on another thread.
    fn advance_checkpoint(&mut self) -> Check {
        self.operations += 1;
        self.is_writing = false;
        if let Some(written) = self.writer.wait() {
            return match written.map_err(text)? {
                BackgroundWriteDone::Checkpoint(done) => self.store.end_checkpoint(*done).map_err(text),
                BackgroundWriteDone::Extents(done) => self.store.end_extents(done).map_err(text),
                BackgroundWriteDone::NoRoom => Err("unexpected lack of space".to_owned()),
                BackgroundWriteDone::Grown | BackgroundWriteDone::Zeroed(_) => unreachable!("none was begun"),
            };
        }
        let bytes = self.rng.random_range(0..200_000);
        if bytes % 32 == 0 {
            self.store.rewrite_values().map_err(text)?;
            self.publish()?;
        }
        let extents = self.store.begin_extents(bytes).map(BackgroundWrite::Extents);
        let writing =
            extents.or_else(|| self.store.begin_checkpoint().map(Box::new).map(BackgroundWrite::Checkpoint));
        if let Some(writing) = writing {
            self.writer.begin(writing);
            self.is_writing = true;
        }
        Ok(())
    }

    /// Ends the earlier release, and restarts on its file.
    fn upgrade(&mut self) -> Check {
        self.is_earlier_release = false;
        if self.is_writing {
            self.advance_checkpoint()?;
        }
        let unused = open(&harness::fake_disk::memory_file(), self.shape).map_err(text)?;
        let scanned = self.rng.random_range(0..=2 * self.model.compact.max(0));
        std::mem::replace(&mut self.store, unused).close_as_earlier_release(scanned).map_err(text)?;
        if scanned > self.model.compact {
            self.model.drop_replaced_at_compaction();
        }
        self.restart()
    }

    /// Stores everything and shrinks the file, as the library does when it closes.
    fn close(&mut self) -> Check {
        self.finish_background_work()?;
        self.swept.clear();
        self.pinned.clear();
        self.store.publish();
        if !self.store.is_checkpointed() {
            self.store.checkpoint_now().map_err(text)?;
            agree!(self.store.memory_bytes(), 0, "memory without changes and views");
        }
        self.store.shrink_file().map_err(text)
    }

    /// Restarts the store, with or without the running checkpoint, and replays the log.
    fn restart(&mut self) -> Check {
        if !self.is_earlier_release && self.rng.random_bool(0.3) {
            self.close()?;
        }
        self.is_writing = false;
        self.writer.wait().transpose().map_err(text)?;
        self.maintenance = (self.shape.is_scheduled && !self.is_earlier_release).then(Maintenance::new);
        self.pinned.clear();
        self.steps.clear();
        self.swept.clear();
        self.operations += 1;
        agree!(engine::check(&shared(&self.file)).map_err(text)?.findings, [], "check of the file");
        let revision = self.model.revision;
        self.store = open(&self.file, self.shape).map_err(text)?;
        if self.rng.random_bool(0.5) {
            self.store.require_read_ahead();
        }
        let applied = self.store.applied().index as usize;
        agree!(self.store.durable_applied().index as usize, applied, "durable applied index");
        agree!(
            (self.store.revision(), self.store.compact_revision()),
            self.states[applied],
            "state after {applied} of {} entries",
            self.log.len()
        );
        let rest = self.log.split_off(applied);
        self.states.truncate(applied + 1);
        let (at, compact) = self.states[applied];
        self.model.roll_back(at, compact);
        for entry in rest {
            self.apply(entry)?;
        }
        agree!(self.model.revision, revision, "revision after the restart");
        self.publish()
    }
}

fn shared(file: &std::fs::File) -> OsFile {
    OsFile::new(file.try_clone().expect("a descriptor is free"))
}

fn open(file: &std::fs::File, shape: Shape) -> Result<Store, Error> {
    let file =
        if shape.has_directory { shared(file).named(&std::env::temp_dir().join("db")) } else { shared(file) };
    let mut store = Store::open(Arc::new(file), Options::default())?;
    store.set_compression(Some(crate::fault_tests::compression()));
    store.set_cores(CoreCount::new(4).unwrap());
    if let Some(base) = shape.base {
        store.set_base_shape(base);
    }
    if let Some(bytes) = shape.memory_bytes {
        store.set_process_memory(bytes);
    }
    if shape.spill > 0.0 {
        store.defer_changes();
    }
    Ok(store)
}

fn apply_op(write: &mut Write<'_>, op: &Op) -> Check {
    match op {
        Op::Put { key, value, lease } => {
            let is_found_first = value.first().is_some_and(|byte| byte.is_multiple_of(8));
            let found = if is_found_first { write.store().find_key(key).map_err(text)? } else { None };
            let put = match found {
                Some(found) => write.put_found(found, value, *lease),
                None => write.put(key, value, *lease),
            };
            put.map(drop).map_err(text)
        }
        Op::Delete(key) => write.delete(key).map(drop).map_err(text),
        Op::DeleteRange(range) => {
            let found = check::seen(&write.view_current(), range, 0)?;
            let keys: Vec<_> = found.into_iter().map(|(key, _, _)| key).collect();
            keys.iter().try_for_each(|key| write.delete(key).map(drop).map_err(text))
        }
    }
}

fn apply_to_model(model: &mut Model, op: &Op, main: i64) {
    match op {
        Op::Put { key, value, lease } => _ = model.change(main, key, Some((value, *lease))),
        Op::Delete(key) => _ = model.change(main, key, None),
        Op::DeleteRange(range) => {
            for key in Vec::from_iter(model.range(range, main).into_iter().map(|record| record.key.clone())) {
                model.change(main, &key, None);
            }
        }
    }
}
