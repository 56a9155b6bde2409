//! The model's steps that append, in each of the ways.

use std::collections::VecDeque;
use std::sync::Arc;

use rand::RngExt;
use rand::seq::IndexedRandom;
use wal::{Batch, Entry, Error, HardState, Write, WriteDepth, append_cost};

use super::{Lengths, Run, Space, clock, succeeds};
use crate::support::{entry, similar_data};

/// The bytes of an entry besides its data, and some more.
const ENTRY_BYTES: u64 = 20;

/// How the device runs the writes in flight.
#[derive(Clone, Copy)]
enum Device {
    /// The latency of a write does not depend on the others.
    Concurrent,
    /// A write also waits for the earlier ones.
    Serial,
    Unordered,
}

struct OwnedBatch {
    entries: Vec<Entry>,
    hard_state: Option<HardState>,
}

impl OwnedBatch {
    fn borrowed(&self) -> Batch<'_> {
        Batch { entries: &self.entries, hard_state: self.hard_state }
    }

    fn cost(&self) -> u64 {
        append_cost(self.entries.iter().map(|entry| entry.data.len() as u64 + ENTRY_BYTES).sum())
    }
}

impl Run {
    pub(super) fn random_entries(&mut self, first: u64, count: u64) -> Vec<Entry> {
        // Together they must fit into a segment, unless that can be longer.
        let max_bytes = match self.plan.lengths {
            Lengths::Equal => self.options.segment_bytes.min(48 << 10) - 2500,
            Lengths::LongerForOneBatch | Lengths::Growing => 48 << 10,
        };
        let mut random_entry = |index| {
            let limit = match self.rng.random_ratio(1, 12) {
                true => max_bytes / count,
                false => *[30, 300, 1400].choose(&mut self.rng).unwrap(),
            };
            let entry = entry(index, self.term, self.rng.random_range(0..limit as usize));
            match self.rng.random_range(0..4) {
                0 => entry,
                1 => Entry { data: vec![index as u8; entry.data.len()].into(), ..entry },
                _ => Entry { data: similar_data(index, entry.data.len()).into(), ..entry },
            }
        };
        (first..first + count).map(&mut random_entry).collect()
    }

    /// A batch that follows the entry `last`, or replaces some entries. It may be empty.
    fn random_batch(&mut self, last: u64) -> OwnedBatch {
        let mut first = last + 1;
        let lowest = self.wal.first_index().max(self.released_before);
        if self.plan.replaces && lowest < first && self.rng.random_ratio(1, 12) {
            first = self.rng.random_range(lowest..first);
            self.term += 1;
        }
        let count = self.rng.random_range(0..5);
        let hard_state = HardState { term: self.term, vote: self.rng.random_range(0..4), commit: lowest - 1 };
        let hard_state = self.rng.random_bool(0.3).then_some(hard_state);
        OwnedBatch { entries: self.random_entries(first, count), hard_state }
    }

    fn acknowledge(&mut self, batch: &OwnedBatch) {
        self.model.append(&batch.entries, batch.hard_state);
        if !batch.entries.is_empty() || batch.hard_state.is_some() {
            self.rejected.clear();
        }
    }

    fn reject(&mut self, batches: impl IntoIterator<Item = OwnedBatch>) {
        let mut with = self.model.clone();
        for batch in batches {
            with.append(&batch.entries, batch.hard_state);
            self.rejected.push(with.clone());
        }
        // An index and a term name one entry.
        self.term += 1;
    }

    pub(super) fn append(&mut self) {
        let batch = self.random_batch(self.wal.last_index());
        let has_room = match self.rng.random_ratio(1, 4) {
            true => succeeds(self.space, self.wal.reserve(batch.cost())),
            false => batch.cost() <= self.wal.tail_headroom(),
        };
        let result = match self.rng.random_bool(0.7) {
            true => self.wal.append(&batch.borrowed()),
            false => self.wal.begin(&batch.borrowed()).and_then(|()| self.wal.finish()),
        };
        if succeeds(self.space, result) {
            self.acknowledge(&batch);
        } else {
            assert!(!has_room || self.space.fails_writes(), "the log has promised the space");
            self.reject([batch]);
        }
    }

    /// Takes the way of the entries that a killed process has not synced.
    pub(super) fn append_unsynced(&mut self) {
        let count = self.rng.random_range(1..5);
        let entries = self.random_entries(self.wal.last_index() + 1, count);
        let mut file = Vec::new();
        self.wal.encode_unsynced(&entries, 0, 7, &mut file);
        let commit = self.wal.last_index() + count;
        let batch = OwnedBatch { entries, hard_state: Some(HardState { term: self.term, vote: 7, commit }) };
        if succeeds(self.space, self.wal.append_unsynced(file.into()).map(drop)) {
            self.acknowledge(&batch);
        } else {
            self.reject([batch]);
        }
    }

    /// Keeps several writes in flight, which run and complete in random orders.
    pub(super) fn overlap_writes(&mut self) {
        let mut writes: Vec<Write> = Vec::new();
        let mut in_flight: VecDeque<OwnedBatch> = VecDeque::new();
        // An adaptive depth changes only after dozens of writes.
        let is_long = self.plan.depth == WriteDepth::Adaptive && self.rng.random_ratio(1, 10);
        let mut batches = if is_long { 150 } else { self.rng.random_range(2..16) };
        let device = *[Device::Concurrent, Device::Serial, Device::Unordered].choose(&mut self.rng).unwrap();
        while batches > 0 || !writes.is_empty() {
            if batches > 0 && (writes.is_empty() || self.rng.random_bool(0.6)) {
                batches -= 1;
                let last = in_flight.iter().rev().find_map(|batch| batch.entries.last());
                let batch = self.random_batch(last.map_or(self.wal.last_index(), |entry| entry.index));
                if let Some(write) = self.prepare(&batch, device) {
                    writes.push(write);
                    in_flight.push_back(batch);
                }
            } else if self.rng.random_ratio(1, 10) {
                let replaced = in_flight.iter().filter_map(|batch| batch.entries.first());
                self.release_up_to(
                    replaced.map(|entry| entry.index).fold(self.wal.last_index() + 1, u64::min),
                );
            } else {
                let write = writes.remove(self.rng.random_range(0..writes.len()));
                match self.wal.complete(write) {
                    Ok(durable) => in_flight.drain(..durable).for_each(|batch| self.acknowledge(&batch)),
                    Err(error) => {
                        assert!(!succeeds(self.space, Err(error)) && writes.is_empty());
                        self.reject(in_flight.drain(..));
                    }
                }
            }
            assert_eq!(self.wal.writes_in_flight(), in_flight.len());
        }
    }

    fn prepare(&mut self, batch: &OwnedBatch, device: Device) -> Option<Write> {
        let prepared = match self.rng.random_bool(0.5) {
            true => self.wal.prepare(&batch.borrowed()),
            false => self.wal.prepare_shared(&Arc::new(batch.entries.clone()), batch.hard_state),
        };
        let mut write = match prepared {
            Err(Error::NoSegment { .. }) if self.space != Space::Enough => return None,
            prepared => prepared.unwrap()?,
        };
        let queued = match device {
            Device::Concurrent => 0,
            Device::Serial => self.wal.writes_in_flight() as u32 - 1,
            Device::Unordered => {
                if self.rng.random_bool(0.5) && write.can_start() {
                    write.start();
                }
                return Some(write);
            }
        };
        write.encode();
        clock::advance(queued);
        write.wait();
        assert!(write.has_ended());
        Some(write)
    }
}
