//! The stages of one defragmentation.
//!
//! An automatic defragmentation only *shrinks* the file, and so does the one before the library closes a store. A
//! client's request also *erases*: afterward the file has no byte of a key or value that was deleted and compacted
//! before the request, or of a system entry that was replaced. An automatic erasure moves no pages, and rewrites values
//! only if there are dictionaries.
//!
//! | stage | to shrink | to erase |
//! |---|---|---|
//! | compaction | | waits until the obsolete records are dropped |
//! | fold | | the sweep removes them from each partition of the base (`mvcc::base::rewrite`) |
//! | rewrite | | the background writer encodes all values by the current settings, with new dictionaries |
//! | clean | | removes old bytes from the live pages (`btree::space::erasure`) |
//! | move | pages from the end of the file into holes | the same |
//! | zero | | the background writer overwrites the free pages |
//!
//! The stages only mark data dirty for the next checkpoint, and a checkpoint truncates the file once its end is free.
//! So a defragmentation alternates between slices and checkpoints while the store keeps serving. It does not wait for
//! views: their pages are overwritten after the defragmentation, when they are dropped.

use base::mutants::fault;

use super::disk_space;
use crate::btree::Defragment;
use crate::error::Error;
use crate::mvcc::{OldDictionaries, ReadAhead, Removals, Store, SweepPurpose};

/// The size of one read-ahead: enough for a few tenths of a second of slices.
pub const READ_AHEAD_BYTES: usize = 16 << 20;

/// The default is a defragmentation that only shrinks.
#[derive(Debug, Default)]
pub(crate) struct Defragmentation {
    stage: Stage,
    needs_checkpoint: bool,
    /// What an erasing defragmentation erases, once it has begun.
    erased: Option<Removals>,
    /// It erases, and need not shrink.
    pub(super) only_erases: bool,
    /// Partitions, old dictionaries or free pages could not be replaced.
    pub(super) is_incomplete: bool,
}

#[derive(Debug, Default)]
enum Stage {
    /// The first stage of a defragmentation that only shrinks.
    #[default]
    Shrink,
    /// The first stage of an erasing defragmentation.
    Begin,
    /// Waits for the compaction at this revision.
    Compaction(i64),
    Fold,
    Rewrite,
    /// After the checkpoint that frees the extents from before the rewrite.
    Rewritten,
    Clean,
    /// After the checkpoint that frees the pages from before the cleaning.
    Cleaned,
    Move,
    /// An erasing defragmentation has moved its pages, and has yet to note the free ones for zeroing.
    Moved,
    Zero,
}

impl Defragmentation {
    pub(super) fn erasing() -> Defragmentation {
        Defragmentation { stage: Stage::Begin, ..Defragmentation::default() }
    }

    /// Whether this erasing defragmentation erases everything that has been removed so far.
    pub(super) fn covers(&self, store: &Store) -> bool {
        self.erased.is_none_or(|erased| erased == store.removals())
    }

    /// Whether a slice has work. The caller also checks `Schedule::may_defragment`.
    pub(crate) fn wants_slice(&self, store: &Store) -> bool {
        if self.needs_checkpoint {
            return false;
        }
        if self.has_lost_its_store(store) {
            // The next slice starts again.
            return true;
        }
        let is_blocked = match self.stage {
            Stage::Shrink | Stage::Begin | Stage::Rewritten | Stage::Cleaned => false,
            Stage::Compaction(revision) => {
                !store.has_dropped_records_up_to(revision)
                    && !store.sweep.is_stuck(&store.working, SweepPurpose::Rotation)
            }
            Stage::Fold => {
                store.sweep.is_erasing() && !store.sweep.is_stuck(&store.working, SweepPurpose::Erase)
            }
            Stage::Rewrite => store.is_rewriting_values(),
            Stage::Clean | Stage::Move => store.working.tree.defragment_awaits_read_ahead(),
            Stage::Moved => store.working.tree.is_writing(),
            Stage::Zero => store.working.tree.is_writing() || store.working.tree.has_unerased_free_pages(),
        };
        !is_blocked
    }

    pub(super) fn awaits_sweep(&self) -> bool {
        matches!(self.stage, Stage::Compaction(_))
    }

    pub(super) fn needs_all_pages(&self) -> bool {
        matches!(self.stage, Stage::Cleaned | Stage::Move | Stage::Moved | Stage::Zero)
    }

    /// Whether a snapshot has replaced the store that this defragmentation was erasing.
    fn has_lost_its_store(&self, store: &Store) -> bool {
        self.erased.is_some() && !store.working.tree.has_begun_erasure()
    }

    pub(crate) fn next_read_ahead(&self, store: &Store) -> Option<ReadAhead> {
        match self.stage {
            Stage::Clean | Stage::Move => store.defragment_read_ahead(),
            _ => None,
        }
    }

    pub(crate) fn wants_checkpoint(&self) -> bool {
        self.needs_checkpoint
    }

    pub(crate) fn checkpoint_completed(&mut self) {
        self.needs_checkpoint = false;
    }

    /// Cleans or moves about `pages` pages. Then publishes, so that the next checkpoint includes the changes.
    pub(crate) fn slice(&mut self, store: &mut Store, pages: usize) -> Result<Defragment, Error> {
        if self.has_lost_its_store(store) {
            *self = Defragmentation { only_erases: self.only_erases, ..Defragmentation::erasing() };
        }

        let copies_live_data = self.erased.is_some() && matches!(self.stage, Stage::Clean);
        let max_pages = if copies_live_data { disk_space::max_copied_pages(store) } else { usize::MAX };
        let next = if max_pages == 0 {
            Defragment::NeedsCheckpoint
        } else {
            self.advance(store, pages.min(max_pages))?
        };

        store.publish();
        self.needs_checkpoint = next == Defragment::NeedsCheckpoint;
        Ok(next)
    }

    /// Runs one slice of the current stage, and moves on to the next stage if this one has ended.
    fn advance(&mut self, store: &mut Store, pages: usize) -> Result<Defragment, Error> {
        use Defragment::{Done, More, NeedsCheckpoint};
        let (stage, next) = match self.stage {
            Stage::Begin => {
                store.working.tree.begin_erasure();
                self.erased = Some(store.removals());
                (Stage::Compaction(store.compact_revision()), More)
            }
            Stage::Compaction(revision) => {
                self.is_incomplete |= !store.has_dropped_records_up_to(revision);
                store.sweep.begin_erasing();
                (Stage::Fold, More)
            }
            Stage::Fold => {
                self.is_incomplete |= !store.sweep.end_erasing();
                (self.after_folding(store)?, More)
            }
            Stage::Rewrite => (Stage::Rewritten, NeedsCheckpoint),
            Stage::Rewritten => (self.after_rewrite(store)?, More),
            Stage::Clean => match store.defragment_slice(pages)? {
                Done => (Stage::Cleaned, NeedsCheckpoint),
                next => (Stage::Clean, next),
            },
            Stage::Cleaned if self.only_erases => (Stage::Moved, More),
            Stage::Shrink | Stage::Cleaned => (begin_moving(store), More),
            Stage::Move => match store.defragment_slice(pages)? {
                Done if self.erased.is_some() => (Stage::Moved, More),
                next => (Stage::Move, next),
            },
            Stage::Moved => {
                store.publish();
                store.working.tree.note_unerased_pages();
                (Stage::Zero, NeedsCheckpoint)
            }
            Stage::Zero
                if store.working.tree.reclaim_pages() || store.working.tree.has_unerased_free_pages() =>
            {
                (Stage::Zero, More)
            }
            Stage::Zero => {
                self.is_incomplete |= store.working.tree.zeroing_lacked_space();
                (Stage::Zero, Done)
            }
        };
        self.stage = stage;
        Ok(next)
    }

    fn after_folding(&self, store: &mut Store) -> Result<Stage, Error> {
        fault!(ErasureFault::KeepsDictionaries, return Ok(begin_cleaning(store)));
        if self.only_erases && !store.working.state.compressed {
            return Ok(begin_cleaning(store));
        }
        store.rewrite_values()?;
        Ok(if store.is_rewriting_values() { Stage::Rewrite } else { begin_cleaning(store) })
    }

    fn after_rewrite(&mut self, store: &mut Store) -> Result<Stage, Error> {
        let old = store.compressor.replace_old_dictionaries(&mut store.working)?;
        self.is_incomplete |= old == OldDictionaries::Kept;
        Ok(if old == OldDictionaries::Rewriting { Stage::Rewrite } else { begin_cleaning(store) })
    }
}

fn begin_cleaning(store: &mut Store) -> Stage {
    store.working.tree.defragment_begin_cleaning();
    Stage::Clean
}

fn begin_moving(store: &mut Store) -> Stage {
    store.defragment_begin();
    Stage::Move
}
