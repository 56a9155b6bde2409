//! Enumerates the states that a power cut can leave of a journal.
//!
//! The cut comes right before each sync, when the most changes are pending. The states of an earlier cut are among the
//! subsets of those changes.

use rand::RngExt;
use rand_chacha::ChaCha8Rng;

use crate::fake_disk::device::{Device, Unit};
use crate::fake_disk::{Image, Note, Op};

/// How many subsets of the pending changes [`CrashPoint::images`] tries.
#[derive(Clone, Copy, Debug)]
pub struct Sampling {
    /// With at most this many pending changes, it tries every subset.
    pub exhaustive_up_to: usize,
    /// With more, it tries this many random subsets.
    pub samples: usize,
}

/// A position in the journal at which the power fails.
pub struct CrashPoint<'j> {
    /// Everything that was synced.
    pub durable: &'j Image,
    /// The notes so far.
    pub notes: &'j [Note],
    /// The number of earlier crash points.
    pub number: usize,
    units: Vec<&'j Unit>,
    names: &'j [Op],
}

/// Visits a crash point before each sync, durable write and failed asynchronous write of a journal, and one at its end.
pub fn crash_points<E>(
    start: Image,
    journal: &[Op],
    mut visit: impl FnMut(&CrashPoint<'_>) -> Result<(), E>,
) -> Result<(), E> {
    let (mut device, mut notes, mut number) = (Device::new(start), Vec::new(), 0);
    for op in journal.iter().chain([&Op::SyncDir]) {
        match op.clone() {
            Op::Note(note) => notes.push(note),
            Op::WriteDurable { file, offset, bytes } => device.apply(&Op::Submit { file, offset, bytes }),
            _ => {}
        }
        if op.is_sync() || matches!(op, Op::Abort { .. }) {
            let (durable, units, names) = (&device.durable, device.units(), &device.names);
            visit(&CrashPoint { durable, notes: &notes, number, units, names })?;
            number += 1;
        }
        device.apply(op);
    }
    Ok(())
}

impl CrashPoint<'_> {
    /// Passes possible states to `each`, and returns their count. A prefix of the directory changes survives, as on a
    /// journaling file system.
    pub fn images<E>(
        &self,
        rng: &mut ChaCha8Rng,
        sampling: Sampling,
        mut each: impl FnMut(&Image) -> Result<(), E>,
    ) -> Result<usize, E> {
        let units = self.units.len();
        let exhaustive = units <= sampling.exhaustive_up_to;
        let count = if exhaustive { 1 << units } else { sampling.samples };
        for subset in 0..count {
            let kept = if exhaustive { bits(subset, units) } else { random_subset(rng, units) };
            let mut image = self.durable.clone();
            let names = rng.random_range(0..=self.names.len());
            self.names[..names].iter().for_each(|change| image.apply(change));
            each(&self.with_units(image, &kept))?;
        }
        Ok(count)
    }

    /// Possible states if directory changes also survive in any order: all of them if there are at most `max_states`, or else
    /// up to 100 random ones.
    pub fn images_with_reordered_names(&self, rng: &mut ChaCha8Rng, max_states: usize) -> Vec<Image> {
        let (directories, units) = (self.directories(rng), self.units.len());
        if units <= 10 && directories.len() << units <= max_states {
            let pairs = directories.iter().flat_map(|base| (0..1 << units).map(move |subset| (base, subset)));
            return pairs.map(|(base, subset)| self.with_units(base.clone(), &bits(subset, units))).collect();
        }
        let sample = |draw: usize| {
            let base = directories[rng.random_range(0..directories.len())].clone();
            let chance = [0.0, 1.0, 0.1, 0.5, 0.9][draw.min(2 + draw % 3)];
            self.with_units(base, &(0..units).map(|_| rng.random_bool(chance)).collect::<Vec<_>>())
        };
        (0..max_states.min(100)).map(sample).collect()
    }

    /// The checkpoints that recovery may find: the last complete one, and those begun after it.
    pub fn checkpoints(&self) -> Vec<u64> {
        let complete = self.notes.iter().rposition(|note| matches!(note, Note::Durable(_)));
        let number = |note: &Note| match note {
            Note::Begun(number) | Note::Durable(number) => Some(*number),
            _ => None,
        };
        self.notes[complete.unwrap_or(0)..].iter().filter_map(number).collect()
    }

    fn with_units(&self, mut image: Image, kept: &[bool]) -> Image {
        self.units.iter().zip(kept).filter(|(_, kept)| **kept).for_each(|(unit, _)| unit.apply(&mut image));
        image
    }

    /// The durable image with each subset of the directory changes (64 random subsets of more than six changes). Skips a
    /// subset that lacks a change on which another depends.
    fn directories(&self, rng: &mut ChaCha8Rng) -> Vec<Image> {
        let (count, mut images) = (self.names.len(), Vec::<Image>::new());
        for subset in 0..1 << count.min(6) {
            let mut image = self.durable.clone();
            let possible = self.names.iter().enumerate().all(|(at, change)| {
                let kept = if count <= 6 { subset >> at & 1 == 1 } else { rng.random_bool(0.5) };
                let applies = match change {
                    Op::Create { name, .. } => !image.names.contains_key(name),
                    Op::Rename { from: name, file, .. } | Op::Remove { name, file } => {
                        image.names.get(name) == Some(file)
                    }
                    _ => unreachable!("only directory changes are listed"),
                };
                if kept {
                    image.apply(change);
                }
                applies || !kept
            });
            if possible && images.iter().all(|other| other.names != image.names) {
                images.push(image);
            }
        }
        if images.is_empty() { vec![self.durable.clone()] } else { images }
    }
}

fn bits(subset: usize, count: usize) -> Vec<bool> {
    (0..count).map(|at| subset >> at & 1 == 1).collect()
}

fn random_subset(rng: &mut ChaCha8Rng, units: usize) -> Vec<bool> {
    let mut kept = vec![false; units];
    match rng.random_range(0..8) {
        // A prefix, as most disks leave it.
        0 | 1 => kept[..rng.random_range(0..=units)].fill(true),
        // With the flip below: all but one, or only one.
        2 => kept.fill(true),
        3 => {}
        // Whole pages or single sectors, at a random density.
        mode => {
            let density = rng.random_range(1..16);
            for group in kept.chunks_mut(if mode < 6 { 8 } else { 1 }) {
                group.fill(rng.random_range(0..16) < density);
            }
        }
    }
    if rng.random_range(0..2) == 0 {
        kept[rng.random_range(0..units)] ^= true;
    }
    kept
}
