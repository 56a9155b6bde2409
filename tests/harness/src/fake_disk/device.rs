//! The device below the page cache: the durable data, and the changes that a power cut may keep or lose.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use rand::RngExt;
use rand_chacha::ChaCha8Rng;

use crate::fake_disk::{DATABASE, Image, Op, SECTOR};

/// A change that reaches the device atomically.
#[derive(Clone)]
pub(crate) enum Unit {
    /// The sector of the write `bytes` that begins at `start`.
    Sector {
        file: usize,
        offset: usize,
        bytes: Arc<[u8]>,
        start: usize,
    },
    Length {
        file: usize,
        len: usize,
    },
}

impl Unit {
    fn sectors(file: usize, offset: u64, bytes: &Arc<[u8]>) -> impl Iterator<Item = Unit> {
        let starts = (0..bytes.len()).step_by(SECTOR);
        starts.map(move |start| Unit::Sector {
            file,
            offset: offset as usize + start,
            bytes: Arc::clone(bytes),
            start,
        })
    }

    fn file(&self) -> usize {
        let (Unit::Sector { file, .. } | Unit::Length { file, .. }) = self;
        *file
    }

    /// The offset, if this is a sector of `file`.
    pub(crate) fn offset_in(&self, file: usize) -> Option<usize> {
        match self {
            Unit::Sector { offset, .. } if self.file() == file => Some(*offset),
            _ => None,
        }
    }

    pub(crate) fn apply(&self, image: &mut Image) {
        match self {
            Unit::Sector { file, offset, bytes, start } => image.write(*file, *offset, sector(bytes, *start)),
            Unit::Length { file, len } => image.file_mut(*file).resize(*len, 0),
        }
    }
}

fn sector(bytes: &[u8], start: usize) -> &[u8] {
    &bytes[start..bytes.len().min(start + SECTOR)]
}

/// An asynchronous write that has not completed.
#[derive(Clone)]
struct Submitted {
    file: usize,
    range: Range<u64>,
    sectors: Vec<Unit>,
}

#[derive(Clone, Default)]
pub(crate) struct Device {
    pub(crate) durable: Image,
    /// Unsynced changes of files, oldest first.
    pub(crate) pending: Vec<Unit>,
    in_flight: Vec<Submitted>,
    /// Unsynced directory changes, oldest first.
    pub(crate) names: Vec<Op>,
}

impl Device {
    pub(crate) fn new(durable: Image) -> Device {
        Device { durable, ..Device::default() }
    }

    pub(crate) fn apply(&mut self, op: &Op) {
        match *op {
            Op::Create { file, .. } => {
                self.durable.file_mut(file);
                self.names.push(op.clone());
            }
            Op::Rename { .. } | Op::Remove { .. } => self.names.push(op.clone()),
            Op::SyncDir => self.names.drain(..).for_each(|change| self.durable.apply(&change)),
            Op::LoseDir => self.names.clear(),
            Op::Write { file, offset, ref bytes } => {
                self.end_in_flight(file, offset, bytes.len());
                self.pending.extend(Unit::sectors(file, offset, bytes));
            }
            Op::SetLen { file, len } => self.pending.push(Unit::Length { file, len: len as usize }),
            Op::Submit { file, offset, ref bytes } => {
                self.end_in_flight(file, offset, bytes.len());
                let sectors = Unit::sectors(file, offset, bytes).collect();
                self.in_flight.push(Submitted { file, range: offset..offset + bytes.len() as u64, sectors });
            }
            Op::Abort { file, offset } => self.end_in_flight(file, offset, 1),
            Op::WriteDurable { file, offset, ref bytes } => {
                self.commit(|unit| matches!(unit, Unit::Length { .. }) && unit.file() == file);
                let written = offset as usize..offset as usize + bytes.len();
                self.pending.retain(|unit| unit.offset_in(file).is_none_or(|at| !written.contains(&at)));
                self.end_in_flight(file, offset, bytes.len());
                self.durable.apply(op);
            }
            Op::Sync { file } => {
                self.commit(|unit| unit.file() == file);
                self.in_flight.retain(|write| write.file != file);
            }
            Op::Lose { file } => self.pending.retain(|unit| unit.offset_in(file).is_none()),
            Op::List | Op::Open | Op::Read | Op::Note(_) => {}
        }
    }

    /// The operations that complete the asynchronous writes, one for each sector.
    pub(crate) fn completions(&self) -> Vec<Op> {
        let complete = |unit: &Unit| {
            let Unit::Sector { file, offset, bytes, start } = unit else { return None };
            Some(Op::WriteDurable {
                file: *file,
                offset: *offset as u64,
                bytes: sector(bytes, *start).into(),
            })
        };
        self.in_flight.iter().flat_map(|write| &write.sectors).filter_map(complete).collect()
    }

    /// Forgets the asynchronous writes that touch these bytes.
    fn end_in_flight(&mut self, file: usize, offset: u64, bytes: usize) {
        let end = offset + bytes.max(1) as u64;
        self.in_flight
            .retain(|write| write.file != file || write.range.end <= offset || end <= write.range.start);
    }

    fn commit(&mut self, selected: impl Fn(&Unit) -> bool) {
        self.pending.extract_if(.., |unit| selected(unit)).for_each(|unit| unit.apply(&mut self.durable));
    }

    /// The units that a power cut may keep or lose, without those that would change nothing.
    pub(crate) fn units(&self) -> Vec<&Unit> {
        let mut changed = BTreeSet::new();
        let matters = |unit: &&Unit| {
            let Unit::Sector { file, offset, bytes, start } = unit else { return true };
            let new = sector(bytes, *start);
            let same = match self.durable.files[*file].get(*offset..offset + new.len()) {
                Some(old) => old == new,
                // The zeros that fill a new segment would crowd out the sectors that matter.
                None => *file != DATABASE && new.iter().all(|&byte| byte == 0),
            };
            if !same {
                changed.insert((*file, *offset));
            }
            changed.contains(&(*file, *offset))
        };
        self.pending
            .iter()
            .chain(self.in_flight.iter().flat_map(|write| &write.sectors))
            .filter(matters)
            .collect()
    }

    /// One random result of a power cut. Each file keeps all, none or about half of its unsynced changes.
    pub(crate) fn random_image(&self, rng: &mut ChaCha8Rng) -> Image {
        let mut image = self.durable.clone();
        let names = rng.random_range(0..=self.names.len());
        self.names[..names].iter().for_each(|change| image.apply(change));
        let chances: Vec<f64> = image.files.iter().map(|_| random_chance(rng)).collect();
        for unit in self.units() {
            if rng.random_bool(chances[unit.file()]) {
                unit.apply(&mut image);
            }
        }
        image
    }
}

pub(crate) fn random_chance(rng: &mut ChaCha8Rng) -> f64 {
    [0.0, 0.5, 0.5, 1.0][rng.random_range(0..4)]
}
