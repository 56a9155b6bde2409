//! Scripts that drive a store with batches of log entries and maintenance. There is no log, so a crash loses the
//! changes after the last checkpoint.

use std::sync::Arc;

use engine::{
    Applied, BaseShape, CompactError, Defragment, Error, KeyRange, Options, Store, SweepStep, Swept, View,
};
use harness::fake_disk::{Disk, Note};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

const KEYS: u64 = 40;
/// Its runs are long enough for lent pages.
pub(crate) const WIDE: BaseShape = BaseShape {
    partition_bytes: 48 << 10,
    partition_entries: 64,
    max_deltas: 4,
    window_bytes: 128 << 10,
    ..BaseShape::TINY
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Values {
    /// Up to 120 bytes.
    Small,
    /// Mostly small, and some of a few pages.
    Mixed,
    /// Pages to tens of pages.
    Large,
    /// Small values under long keys that differ only at the end.
    LongKeys,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Entry {
    /// A few puts and deletions derived from the seed.
    Write(u64, Values),
    /// Deletes a range derived from the seed.
    DeleteRange(u64),
    /// Compacts at this revision, if it is valid.
    Compact(i64),
}

impl Entry {
    /// Applies the entry at `index`. The applied term stores `state`, the number of the resulting state.
    fn apply(self, store: &mut Store, index: u64, state: u64) -> Result<(), Error> {
        match self {
            Entry::Write(seed, values) => {
                let random = &mut ChaCha8Rng::seed_from_u64(seed);
                let mut write = store.begin();
                for _ in 0..random.random_range(1..5) {
                    let number = random.random_range(0..KEYS);
                    let key = if values == Values::LongKeys { long_key(number) } else { key(number) };
                    if random.random_range(0..4) == 0 {
                        write.delete(&key)?;
                    } else {
                        let lease = [0, 0, 5, 6][random.random_range(0..4)];
                        // Only a partition without leases has blind puts.
                        let lease = if number % 4 != 1 { 0 } else { lease };
                        write.put(&key, &value(random, values), lease)?;
                    }
                }
                write.finish()?;
            }
            Entry::DeleteRange(seed) => {
                let first = seed % KEYS;
                let mut write = store.begin();
                for number in first..(first + KEYS / 3).min(KEYS) {
                    write.delete(&key(number))?;
                    write.delete(&long_key(number))?;
                }
                write.finish()?;
            }
            Entry::Compact(revision) => match store.compact(revision) {
                Ok(()) | Err(CompactError::Compacted | CompactError::Future) => {}
            },
        }
        store.set_applied(Applied { index, term: state });
        Ok(())
    }
}

fn key(number: u64) -> Vec<u8> {
    match number % 8 {
        0 => [b"/registry/".to_vec(), vec![b'k'; number as usize * 11]].concat(),
        _ => format!("/registry/{}/{number:03}", ["pods", "leases"][number as usize % 2]).into_bytes(),
    }
}

fn long_key(number: u64) -> Vec<u8> {
    [b"/registry/".to_vec(), vec![b'l'; 1900], vec![number as u8]].concat()
}

fn value(random: &mut ChaCha8Rng, values: Values) -> Vec<u8> {
    let len = match (values, random.random_range(0..20)) {
        (Values::Mixed, 0) | (Values::Large, 0..14) => random.random_range(3000..15_000),
        (Values::Large, 14) => random.random_range(60_000..90_000),
        (Values::Mixed, 1..4) => random.random_range(500..2500),
        _ => random.random_range(0..120),
    };
    let byte: u8 = random.random();
    let mut value: Vec<u8> = (0..len).map(|at: usize| (at as u8).wrapping_mul(7) ^ byte).collect();
    // A third comes from one of a few random texts, which only a dictionary compresses.
    let mut text = ChaCha8Rng::seed_from_u64(u64::from(byte % 3));
    value.chunks_mut(256).skip(1).step_by(3).for_each(|part| text.fill(part));
    value
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// This many entries, published as one batch.
    Batch(u64, Values),
    DeleteRange,
    /// Compacts this percentage of the uncompacted revisions.
    Compact(i64),
    /// One slice of compaction: up to this many swept extents, or a step of the sweep.
    Slice(usize),
    /// Compaction slices until the compaction is done.
    Slices,
    Checkpoint,
    /// A checkpoint with this many batches before it runs and while it runs, and one after each slice of its swap.
    CheckpointUnderLoad(u64),
    /// An early write of extents with this many concurrent batches, each followed by a full compaction.
    Extents(u64),
    /// A full defragmentation in slices of this many pages, with batches and checkpoints between them.
    Defragment(usize),
    /// Holds the newest view.
    Hold,
    /// Checks and drops all held views.
    Release,
    ReleaseMemory,
    Reopen,
    /// Turns the store into one of an earlier release, whose compaction has reached this percentage, and opens that.
    /// The sweep must not have begun.
    Upgrade(i64),
    /// Lends this many KiB to the sweep, or takes the pages back.
    Lend(u64),
    /// Begins up to two steps of the sweep.
    BeginSweeps,
    /// Lets the steps that have begun write their runs.
    RunSweeps,
    /// Installs the steps that have run.
    EndSweeps,
    /// Finishes the sweep with background steps and lent pages.
    Sweep,
}

pub(crate) struct Runner {
    pub(crate) disk: Disk,
    pub(crate) store: Store,
    pub(crate) random: ChaCha8Rng,
    /// The fingerprints of the states that a checkpoint may hold, by state number.
    pub(crate) states: std::collections::BTreeMap<u64, u32>,
    held: Vec<(View, u32)>,
    sweeps: Vec<SweepStep>,
    swept: Vec<Swept>,
    /// The steps of the sweep that have written to lent pages.
    pub(crate) lent_writes: u64,
    state: u64,
    seed: u64,
    compresses: bool,
}

pub(crate) fn options() -> Options {
    Options { reserve_bytes: 64 << 20, grow_bytes: 16 << 10 }
}

impl Runner {
    /// Wraps an open store, whose applied term is its state number.
    pub(crate) fn new(disk: Disk, mut store: Store, seed: u64) -> Runner {
        // Plain extents are written early in other ways than compressed ones, so a third of the runs has them.
        let compresses = seed % 3 != 1;
        store.set_compression(compresses.then(super::compression));
        store.set_base_shape(if seed % 4 == 3 { BaseShape::TINY } else { WIDE });
        store.set_blind_puts(seed % 5 != 4);
        let state = store.applied().term;
        let mut runner = Runner {
            disk,
            store,
            random: ChaCha8Rng::seed_from_u64(seed),
            states: Default::default(),
            held: Vec::new(),
            sweeps: Vec::new(),
            swept: Vec::new(),
            lent_writes: 0,
            seed,
            compresses,
            state,
        };
        runner.remember();
        runner
    }

    /// Only [`Step::Extents`] compresses. Checks that it did, if the script has that step.
    pub(crate) fn assert_compressed_by(&self, script: &[Step]) {
        let has_compressed = self.store.contents().has_compressed_values();
        assert_eq!(has_compressed, self.compresses && script.contains(&Step::Extents(0)));
    }

    pub(crate) fn step(&mut self, step: Step) -> Result<(), Error> {
        match step {
            Step::Batch(entries, values) => {
                let entries: Vec<_> =
                    (0..entries).map(|_| Entry::Write(self.random.random(), values)).collect();
                self.batch(&entries)
            }
            Step::DeleteRange => {
                let seed = self.random.random();
                self.batch(&[Entry::DeleteRange(seed)])
            }
            Step::Compact(percent) => {
                let low = self.store.compact_revision().max(0);
                let high = self.store.revision();
                self.batch(&[Entry::Compact(low + (high - low) * percent / 100)])
            }
            Step::Slice(records) => {
                self.store.compact_slice(records)?;
                self.publish();
                Ok(())
            }
            Step::Slices => {
                while !self.store.compact_slice(7)?.done {}
                self.publish();
                Ok(())
            }
            Step::Checkpoint => self.checkpoint(0),
            Step::CheckpointUnderLoad(batches) => self.checkpoint(batches),
            Step::Extents(batches) => self.extents(batches),
            Step::Defragment(pages) => self.defragment(pages),
            Step::Hold => {
                let view = self.store.reader().view();
                let checksum = fingerprint(&view)?;
                self.held.push((view, checksum));
                Ok(())
            }
            Step::Release => {
                for (view, checksum) in self.held.drain(..) {
                    assert_eq!(fingerprint(&view)?, checksum, "a view has changed");
                }
                Ok(())
            }
            Step::ReleaseMemory => {
                while self.store.release_memory() {}
                Ok(())
            }
            // Only the caller knows how to reopen.
            Step::Reopen => Ok(()),
            Step::Upgrade(percent) => {
                let unused = Store::open(Arc::new(crate::campaign::memory_file()), options())?;
                let store = std::mem::replace(&mut self.store, unused);
                let scanned = (store.compact_revision() + 1) * percent / 100;
                store.close_as_earlier_release(scanned)?;
                let store = Store::open(Arc::new(self.disk.database()), options())?;
                *self = Runner::new(self.disk.clone(), store, self.seed);
                Ok(())
            }
            Step::Lend(kib) => self.store.lend_pages(kib << 10),
            Step::BeginSweeps => {
                for _ in 0..2 {
                    self.sweeps.extend(self.store.begin_sweep()?);
                }
                Ok(())
            }
            Step::RunSweeps => self.run_sweeps(),
            Step::EndSweeps => {
                for swept in std::mem::take(&mut self.swept) {
                    self.store.end_sweep(swept)?;
                    self.publish();
                }
                Ok(())
            }
            Step::Sweep => {
                let steps =
                    [Step::Lend(512), Step::BeginSweeps, Step::RunSweeps, Step::EndSweeps, Step::Slice(4)];
                while self.store.compaction_pending() {
                    steps.into_iter().try_for_each(|step| self.step(step))?;
                }
                Ok(())
            }
        }
    }

    fn run_sweeps(&mut self) -> Result<(), Error> {
        while let Some(step) = self.sweeps.pop() {
            let (operations, had_failed) = (self.disk.operations(), self.disk.failed().is_some());
            self.swept.push(step.run());
            self.lent_writes += u64::from(self.disk.operations() > operations);
            // Only the result of this step has the error, so it ends first.
            if !had_failed && self.disk.failed().is_some() {
                self.swept.reverse();
                self.step(Step::EndSweeps)?;
            }
        }
        Ok(())
    }

    fn batch(&mut self, entries: &[Entry]) -> Result<(), Error> {
        let first = self.store.applied().index + 1;
        for (index, entry) in (first..).zip(entries) {
            entry.apply(&mut self.store, index, self.state)?;
        }
        self.publish();
        Ok(())
    }

    fn publish(&mut self) {
        self.state += 1;
        self.store.set_applied(Applied { term: self.state, ..self.store.applied() });
        self.store.publish();
    }

    fn checkpoint(&mut self, batches: u64) -> Result<(), Error> {
        let state = self.state;
        let Some(checkpoint) = self.store.begin_checkpoint() else { return Ok(()) };
        self.remember();
        self.disk.note(Note::Begun(state));
        self.concurrent(batches)?;
        let mut left = batches;
        let mut concurrent = Ok(());
        let done = checkpoint.run(&mut |_| {
            if left > 0 && concurrent.is_ok() {
                left -= 1;
                concurrent = self.concurrent(1);
            }
        });
        concurrent?;
        let done = done?;
        self.disk.note(Note::Durable(state));
        if batches == 0 {
            self.store.end_checkpoint(done)?;
        } else {
            self.store.swap_begin(done);
            while self.store.swap_slice(3)? {
                self.concurrent(1)?;
            }
        }
        self.publish();
        Ok(())
    }

    fn extents(&mut self, batches: u64) -> Result<(), Error> {
        let Some(extents) = self.store.begin_extents(usize::MAX) else { return Ok(()) };
        let mut left = batches;
        let mut concurrent = Ok(());
        let done = extents.run(&mut |_| {
            if left > 0 && concurrent.is_ok() {
                left -= 1;
                // Make some of the extents obsolete while they are being written.
                let steps = [Step::Batch(2, Values::Mixed), Step::Compact(100), Step::Slices];
                concurrent = steps.into_iter().try_for_each(|step| self.step(step));
            }
        });
        concurrent?;
        self.store.end_extents(done?)?;
        self.publish();
        Ok(())
    }

    fn defragment(&mut self, pages: usize) -> Result<(), Error> {
        self.store.defragment_begin();
        // Held views can keep it from finishing. Give up then, like the server.
        for _ in 0..60 {
            match self.store.defragment_slice(pages)? {
                Defragment::Done => break,
                Defragment::More => self.publish(),
                Defragment::NeedsCheckpoint => {
                    self.publish();
                    self.checkpoint(1)?;
                }
            }
        }
        self.publish();
        Ok(())
    }

    fn concurrent(&mut self, batches: u64) -> Result<(), Error> {
        let steps = [Step::Batch(2, Values::Mixed), Step::EndSweeps, Step::RunSweeps, Step::BeginSweeps];
        (0..batches).flat_map(|_| steps).try_for_each(|step| self.step(step))
    }

    fn remember(&mut self) {
        let checksum = fingerprint(&self.store.reader().view()).expect("what was just written can be read");
        self.states.insert(self.state, checksum);
    }
}

/// A checksum of everything readable in a view, including obsolete records that are not yet dropped.
pub(crate) fn fingerprint(view: &View) -> Result<u32, Error> {
    let mut sum = 0;
    let mut add = |bytes: &[u8]| sum = crc32c::crc32c_append(sum, bytes);
    add(&view.revision().to_le_bytes());
    add(&view.compact_revision().to_le_bytes());
    add(&view.applied().index.to_le_bytes());
    let mut range = view.range(&KeyRange::all(), 0);
    while let Some(item) = range.try_next()? {
        add(item.key);
        add(item.record()?);
        add(&item.head.sub.to_le_bytes());
    }
    for change in view.changes(0) {
        let change = change?;
        add(&change.revision.sub.to_le_bytes());
        add(change.record);
    }
    for lease in [5, 6] {
        view.lease_keys(lease)?.iter().for_each(|key| add(key));
    }
    // Also count at an older revision.
    let middle = i64::midpoint(view.compact_revision().max(1), view.revision());
    add(&view.count(&KeyRange::all(), middle)?.to_le_bytes());
    Ok(sum)
}

pub(crate) fn random_script(random: &mut ChaCha8Rng, steps: usize) -> Vec<Step> {
    use Step::{Batch, BeginSweeps, Compact, EndSweeps, Lend, RunSweeps, Sweep};
    let mut script = Vec::new();
    for step in random_steps(random, steps) {
        script.push(step);
        match random.random_range(0..12) {
            0 | 1 => script.extend([Batch(6, Values::Large), Compact(90), Lend(256), BeginSweeps]),
            2 | 3 => script.extend([BeginSweeps, RunSweeps]),
            4 | 5 => script.push(EndSweeps),
            6 => script.extend([Compact(100), Sweep]),
            7 => script.push(Lend(0)),
            _ => {}
        }
    }
    script
}

fn random_steps(random: &mut ChaCha8Rng, steps: usize) -> Vec<Step> {
    let values = |random: &mut ChaCha8Rng| match random.random_range(0..12) {
        0 => Values::Large,
        1 => Values::LongKeys,
        2..6 => Values::Small,
        _ => Values::Mixed,
    };
    (0..steps)
        .map(|_| match random.random_range(0..35) {
            0..11 => Step::Batch(random.random_range(1..12), values(random)),
            11..13 => Step::DeleteRange,
            13..16 => Step::Compact(random.random_range(10..=100)),
            16..18 => Step::Slice(random.random_range(1..40)),
            18..20 => Step::Slices,
            20 => Step::Defragment(random.random_range(1..30)),
            21..24 => Step::Checkpoint,
            24..27 => Step::CheckpointUnderLoad(random.random_range(1..4)),
            27 => Step::Hold,
            28 => Step::Release,
            29 => Step::ReleaseMemory,
            30..33 => Step::Extents(random.random_range(0..3)),
            _ => Step::Reopen,
        })
        .collect()
}
