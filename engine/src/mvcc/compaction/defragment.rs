//! Online defragmentation of a store.
//!
//! # Reading ahead
//!
//! A [`ReadAhead`] serves the slices of a defragmentation, or the memory of later changes.
//!
//! The slices run between requests and visit old pages, which must be read from the device. After
//! [`Store::require_read_ahead`], a slice that cleans or moves pages only visits what a background thread has read:
//!
//! ```text
//!  the writer's thread                                   a background thread
//!  defragment_read_ahead() -> ReadAhead  ------------->  ReadAhead::read(newest view)
//!  finish_read_ahead(ReadAhead)  <---------------------
//!  defragment_slice() ... until it needs the next range
//! ```
//!
//! `btree::cache::read_ahead` chooses the pages.

use base::thresholds::crossed;

use crate::btree::{Defragment, DefragmentReadAhead};
use crate::error::Error;
use crate::mmap::SlotRange;
use crate::mvcc::{Erased, Store, SystemBucket, View};
use crate::thresholds::MAX_CLOSING_SWEEP_BYTES;

/// Changes whenever a requested defragmentation would have more to erase.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Removals {
    compact_revision: i64,
    system_changes: u64,
}

/// Views that are still open can make a defragmentation wait for many checkpoints.
const MAX_SHRINK_CHECKPOINTS: u32 = 16;
/// The extents or pages of a slice before closing.
const SHRINK_SLICE: usize = 1024;
/// The rest of a longer compaction is left to the next opening.
const MAX_SHRINK_SLICES: u32 = 256;

impl Store {
    /// Before closing: continues a compaction and gives free pages back to the file system, as far as that is quick. A small
    /// reserve stays. Writes checkpoints on this thread, and nothing if there is little to gain or the last checkpoint
    /// lacks a change. A full disk is no error.
    pub fn shrink_file(&mut self) -> Result<(), Error> {
        self.lend_pages(0)?;
        self.publish();
        if !self.is_checkpointed() {
            return Ok(());
        }
        match self.compact_quickly().and_then(|()| self.defragment_quickly()) {
            Err(error) if error.is_lack_of_space() => Ok(()),
            result => result,
        }
    }

    fn compact_quickly(&mut self) -> Result<(), Error> {
        let may_sweep = self.working.tree.in_use_bytes() <= MAX_CLOSING_SWEEP_BYTES.get();
        for _ in 0..MAX_SHRINK_SLICES {
            if !self.compaction_pending() {
                break;
            }
            if may_sweep {
                self.compact_slice(SHRINK_SLICE)?;
                continue;
            }
            crossed!(
                MAX_CLOSING_SWEEP_BYTES,
                self.working.state.base.floor = self.working.state.base.limit()
            );
            if !self.remove_swept_extents(SHRINK_SLICE / 16)? {
                break;
            }
        }
        self.checkpoint_now()
    }

    fn defragment_quickly(&mut self) -> Result<(), Error> {
        if self.is_reserve_unknown() {
            return Ok(());
        }
        self.working.tree.defer_reserve();
        if self.working.tree.defragment_begin_quick() {
            self.finish_defragmentation()?;
        }
        // The last checkpoint may have used the reserve.
        self.working.tree.secure_reserve(0)?;
        if self.reserves_for_long_keys() {
            self.working.tree.make_room_to_add(0, 0)?;
        }
        Ok(())
    }

    fn finish_defragmentation(&mut self) -> Result<(), Error> {
        let mut checkpoints = 0;
        while checkpoints < MAX_SHRINK_CHECKPOINTS {
            match self.defragment_slice(SHRINK_SLICE)? {
                Defragment::More => self.publish(),
                Defragment::NeedsCheckpoint => {
                    self.checkpoint_now()?;
                    checkpoints += 1;
                }
                Defragment::Done => break,
            }
        }
        Ok(())
    }

    /// What [`Store::set_erased`] has stored.
    pub fn erased(&self) -> Erased {
        self.working.state.erased
    }

    /// Also publishes, so that the next checkpoint has it.
    pub fn set_erased(&mut self, erased: Erased) {
        self.working.state.erased = erased;
        self.publish();
    }

    /// False for a store that has replaced the one in which an erasure began.
    pub fn has_begun_erasure(&self) -> bool {
        self.working.tree.has_begun_erasure()
    }

    pub(crate) fn removals(&self) -> Removals {
        // A lease consists only of numbers, so it has nothing to erase.
        let buckets = SystemBucket::ALL.into_iter().filter(|bucket| *bucket != SystemBucket::Lease);
        let system_changes = buckets.map(|bucket| self.working.tree.changes_of(bucket.bucket())).sum();
        Removals { compact_revision: self.working.state.compact, system_changes }
    }

    /// Whether the records that a compaction at `revision` has made obsolete are all dropped.
    pub fn has_dropped_records_up_to(&self, revision: i64) -> bool {
        self.working.state.base.floor.main >= revision
    }

    /// Starts a defragmentation, or restarts the one in progress.
    pub fn defragment_begin(&mut self) {
        self.assert_no_partial_write();
        self.working.tree.defragment_begin();
    }

    /// Visits up to `max_pages` pages and 64 times as many holes, and marks pages near the end of the file dirty so
    /// that a checkpoint moves them. Moves at most 256 MiB between two checkpoints, and one value per slice if values
    /// are larger than a slice. Publish afterwards. Returns `Done` if no defragmentation is in progress.
    pub fn defragment_slice(&mut self, max_pages: usize) -> Result<Defragment, Error> {
        self.assert_no_partial_write();
        self.working.tree.defragment_slice(max_pages)
    }
}

/// A request to read what the next slices will visit.
#[derive(Clone, Debug)]
pub struct ReadAhead {
    target: Target,
}

#[derive(Clone, Debug)]
enum Target {
    /// Reads the pages that a defragmentation moves.
    Move(DefragmentReadAhead),
    /// Takes the page faults of free slots in the arena.
    Memory { free_slots: SlotRange },
}

impl Store {
    /// From now on, [`Store::defragment_slice`] only visits what was read ahead: see [`ReadAhead`].
    pub fn require_read_ahead(&mut self) {
        self.working.tree.defragment_require_read_ahead();
    }

    /// The next read-ahead for [`Store::defragment_slice`], if one is due.
    pub fn defragment_read_ahead(&self) -> Option<ReadAhead> {
        self.working.tree.defragment_read_ahead().map(|ahead| ReadAhead { target: Target::Move(ahead) })
    }

    /// The next read-ahead that saves later changes their page faults, if one is due.
    pub(crate) fn memory_read_ahead(&mut self) -> Option<ReadAhead> {
        self.working
            .tree
            .slots_to_populate()
            .map(|free_slots| ReadAhead { target: Target::Memory { free_slots } })
    }

    /// Records a completed read-ahead. One for an earlier defragmentation, or for a replaced store, is ignored.
    pub fn finish_read_ahead(&mut self, ahead: ReadAhead) {
        if let Target::Move(ahead) = ahead.target {
            self.working.tree.defragment_finish_read_ahead(ahead);
        }
    }
}

impl ReadAhead {
    /// Reads and verifies about `max_bytes` bytes. `view` must not be older than the request. Pass the result to
    /// [`Store::finish_read_ahead`]. This blocks on I/O, so call it on a background thread.
    pub fn read(mut self, view: &View, max_bytes: usize) -> Result<ReadAhead, Error> {
        let pager = &view.txn().view.pager;
        match &mut self.target {
            Target::Move(ahead) => {
                pager.expect_moves();
                // Two ranges, and the copies of two more, must stay cached.
                let max_bytes =
                    pager.max_scan_bytes().map_or(max_bytes, |limit| max_bytes.min(limit as usize / 4));
                view.txn().read_ahead_moves(ahead, max_bytes)?;
            }
            Target::Memory { free_slots } => pager.arena().populate(*free_slots),
        }
        Ok(self)
    }
}
