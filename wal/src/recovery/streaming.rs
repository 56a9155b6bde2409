//! Delivers valid batches before recovery is complete.
//!
//! Each delivered frame is valid, continues the chain, and is not torn: the scan passed on a later one.

use std::mem;

use base::mutants::fault;

use super::scan::Frame;
use crate::batch::{Entry, HardState, Position};

/// The batches that are sent to another thread together have about this many bytes.
const GROUP_BYTES: usize = 64 << 10;

/// One append, as [`crate::UnopenedLog::open_streaming`] delivers it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecoveredBatch {
    /// The position before the first entry. These entries replace any earlier ones after it.
    pub before: Position,
    /// Consecutive; may be empty.
    pub entries: Vec<Entry>,
    /// The new hard state, if it changed.
    pub hard_state: Option<HardState>,
}

pub(crate) struct BatchConsumer<'a> {
    /// Entries up to this index need not be delivered.
    pub(crate) after: u64,
    pub(crate) on_batch: &'a mut dyn FnMut(RecoveredBatch),
}

/// A batch and its place in the chain of frames.
pub(super) struct ChainedBatch {
    batch: RecoveredBatch,
    sequence: u64,
    previous_checksum: u32,
    checksum: u32,
}

impl ChainedBatch {
    pub(super) fn of(frame: &Frame) -> Self {
        let batch = RecoveredBatch {
            before: frame.header.before,
            entries: frame.entries.clone(),
            hard_state: frame.hard_state,
        };
        Self {
            batch,
            sequence: frame.header.sequence,
            previous_checksum: frame.header.previous_checksum,
            checksum: frame.checksum,
        }
    }

    fn follows(&self, previous: &ChainedBatch) -> bool {
        self.sequence == previous.sequence + 1 && self.previous_checksum == previous.checksum
    }
}

/// Batches that are sent together, to avoid a wakeup for every frame.
#[derive(Default)]
pub(super) struct BatchGroup {
    batches: Vec<ChainedBatch>,
    bytes: usize,
}

impl BatchGroup {
    pub(super) fn add(&mut self, chained: ChainedBatch) {
        for entry in &chained.batch.entries {
            self.bytes += size_of::<Entry>() + entry.data.len();
        }
        self.batches.push(chained);
    }

    pub(super) fn is_full(&self) -> bool {
        self.bytes >= GROUP_BYTES
    }

    /// Leaves an empty group.
    pub(super) fn take(&mut self) -> Vec<ChainedBatch> {
        mem::take(self).batches
    }
}

/// Delivers each frame of a chain when the next one arrives, because the last frame may turn out to be torn.
pub(super) struct BatchEmitter<'a> {
    held_back: Option<ChainedBatch>,
    /// The chain has a gap; recovery will report the reason.
    has_gap: bool,
    on_batch: &'a mut dyn FnMut(RecoveredBatch),
}

impl<'a> BatchEmitter<'a> {
    pub(super) fn new(on_batch: &'a mut dyn FnMut(RecoveredBatch)) -> Self {
        Self { held_back: None, has_gap: false, on_batch }
    }

    pub(super) fn push(&mut self, next: ChainedBatch) {
        if let Some(held_back) = &self.held_back {
            if next.sequence <= held_back.sequence {
                // The segment is being read a second time.
                return;
            }
            if !next.follows(held_back) {
                self.has_gap = true;
            }
        }
        if self.has_gap {
            return;
        }
        fault!(WalFault::StreamsLastFrame, return (self.on_batch)(self.held_back.insert(next).batch.clone()));
        if let Some(confirmed) = self.held_back.replace(next) {
            (self.on_batch)(confirmed.batch);
        }
    }
}
