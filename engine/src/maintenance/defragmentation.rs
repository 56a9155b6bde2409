//! The stages of one defragmentation run.
//!
//! A run first repacks the extents that compaction has left sparse. A requested run then has the background writer
//! rewrite all values by the current compression settings. Last, it moves pages from the end of the file into holes.
//! All stages only mark data dirty for the next checkpoint, and a checkpoint truncates the file once its end is free.
//! So a run alternates between slices and checkpoints while the store keeps serving.

use crate::error::Error;
use crate::limits::PAGE_BYTES;
use crate::mvcc::{Defragment, ReadAhead, Store};

/// Extents are repacked if more than this percentage is dropped. Compaction alone uses 50.
const DEAD_PERCENT: u8 = 15;

/// The bytes repacked between two checkpoints, the same limit as for moves. It bounds the temporary disk usage.
const MAX_REPACKED_BYTES: usize = 256 << 20;

/// The size of one read-ahead: enough for a few tenths of a second of slices.
pub const READ_AHEAD_BYTES: usize = 16 << 20;

#[derive(Debug, Default)]
pub(crate) struct Defragmentation {
    stage: Stage,
    needs_checkpoint: bool,
    /// Set until the rewrite of the values begins, if one is wanted.
    pub(super) rewrites_values: bool,
}

#[derive(Debug)]
enum Stage {
    /// Repacking, with the bytes repacked since the last checkpoint.
    Repack(usize),
    Rewrite,
    /// The checkpoint that frees the extents from before the rewrite.
    Free,
    Move,
}

impl Default for Stage {
    fn default() -> Stage {
        Stage::Repack(0)
    }
}

impl Defragmentation {
    /// Whether a slice has work. The caller also checks `Schedule::may_repack`.
    pub(crate) fn wants_slice(&self, store: &Store) -> bool {
        let blocked = match self.stage {
            Stage::Repack(_) => store.repack_awaits_read_ahead(),
            Stage::Rewrite => store.is_rewriting_values(),
            Stage::Free => false,
            Stage::Move => store.defragment_awaits_read_ahead(),
        };
        !self.needs_checkpoint && !blocked
    }

    pub(crate) fn next_read_ahead(&self, store: &Store) -> Option<ReadAhead> {
        match self.stage {
            Stage::Repack(_) => store.repack_read_ahead(DEAD_PERCENT),
            Stage::Rewrite | Stage::Free => None,
            Stage::Move => store.defragment_read_ahead(),
        }
    }

    pub(crate) fn wants_checkpoint(&self) -> bool {
        self.needs_checkpoint
    }

    pub(crate) fn checkpoint_completed(&mut self) {
        self.needs_checkpoint = false;
        if let Stage::Repack(packed) = &mut self.stage {
            *packed = 0;
        }
    }

    /// Repacks or moves about `pages` pages. Then publishes, so that the next checkpoint includes the changes.
    pub(crate) fn slice(&mut self, store: &mut Store, pages: usize) -> Result<Defragment, Error> {
        let moved = match &mut self.stage {
            Stage::Repack(packed) => {
                let bytes = pages * PAGE_BYTES;
                *packed += bytes;
                if store.repack_slice(DEAD_PERCENT, bytes)?.done {
                    self.end_repacking(store)?;
                    Defragment::More
                } else if *packed >= MAX_REPACKED_BYTES {
                    Defragment::NeedsCheckpoint
                } else {
                    Defragment::More
                }
            }
            Stage::Rewrite => {
                self.stage = Stage::Free;
                Defragment::NeedsCheckpoint
            }
            Stage::Free => {
                self.begin_moving(store)?;
                Defragment::More
            }
            Stage::Move if self.rewrites_values => {
                self.end_repacking(store)?;
                Defragment::More
            }
            Stage::Move => store.defragment_slice(pages)?,
        };
        store.publish();
        self.needs_checkpoint = moved == Defragment::NeedsCheckpoint;
        Ok(moved)
    }

    fn end_repacking(&mut self, store: &mut Store) -> Result<(), Error> {
        if std::mem::take(&mut self.rewrites_values) {
            store.rewrite_values()?;
            if store.is_rewriting_values() {
                self.stage = Stage::Rewrite;
                return Ok(());
            }
        }
        self.begin_moving(store)
    }

    fn begin_moving(&mut self, store: &mut Store) -> Result<(), Error> {
        self.stage = Stage::Move;
        store.defragment_begin()
    }
}
