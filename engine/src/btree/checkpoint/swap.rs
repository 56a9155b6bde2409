//! The swap: after a checkpoint, references to arena pages are replaced by references to their copies in the file.
//!
//! The swap walks the working state in key order, bucket by bucket, in slices. A *placed* page is an arena page that
//! the checkpoint has written. The tree may change freely between two slices. The invariant is:
//!
//! > every reference to a placed page covers a key range that ends after the walk's position.
//!
//! The walk establishes this, because it swaps every such reference that it passes. Changes preserve it, because no
//! change moves the end of a reference's range to the left, and a new reference to a placed page only arises by moving
//! one together with its separator. A split moves references to a new page, a merge moves them to an existing page, and
//! the removal of a sibling only widens a range. So the walk resumes at the position's key, whichever page now holds
//! it, and checks the path to that key and everything to its right.
//!
//! A placed branch is swapped as a whole, because its copy in the file refers to the copies of its children.
//!
//! After the walk, only views refer to placed slots. A slot that the writer has already retired was changed in the
//! meantime, so only the durable state refers to its copy in the file. The checkpoint's view stays pinned until the
//! end, so that no placed slot is reused.

use std::sync::Arc;

use base::mutants::fault;

use super::CheckpointDone;
use super::page_writer::Placement;
use crate::btree::Tree;
use crate::btree::page::{Checksum, FileSpan, PageRef, SpanRef, edit};
use crate::btree::search::read::ReadTxn;
use crate::error::Error;
use crate::mmap::{ArenaSlot, FilePage, PageNumber};
use crate::schema::{BUCKETS, Bucket};

/// A slice retires this many placements for each page that it may visit, because that is cheaper.
const RETIRED_PER_VISIT: usize = 8;

/// The copies that a checkpoint has made of arena pages and spans.
pub(super) struct FileCopies {
    /// The placements whose slots are not yet retired.
    placements: Vec<Placement>,
    /// By the first slot of a placement: the first page and the checksum of its copy. Otherwise [`NOT_PLACED`].
    by_slot: Vec<(FilePage, Checksum)>,
    /// By bucket: whether a leaf may refer to a placed span. Otherwise the walk need not read the leaves.
    has_spans: [bool; BUCKETS],
}

/// No copy is in a meta page.
const NOT_PLACED: FilePage = FilePage(0);

impl FileCopies {
    pub(super) fn new(placements: Vec<Placement>, has_spans: [bool; BUCKETS]) -> FileCopies {
        let slots = placements.iter().map(|placement| placement.slots.first.index() + 1).max().unwrap_or(0);
        let mut by_slot = vec![(NOT_PLACED, Checksum::default()); slots];
        for placement in &placements {
            by_slot[placement.slots.first.index()] = (placement.page, placement.checksum);
        }
        FileCopies { placements, by_slot, has_spans }
    }

    fn of(&self, slot: ArenaSlot) -> Option<(FilePage, Checksum)> {
        self.by_slot.get(slot.index()).copied().filter(|(page, _)| *page != NOT_PLACED)
    }
}

/// A swap in progress.
pub(in crate::btree) struct Swap {
    /// The checkpoint's view, which keeps placed slots from being reused.
    txn: ReadTxn,
    copies: FileCopies,
    /// The number of the bucket that the walk is in.
    bucket: u8,
    /// The key at which the walk resumes in `bucket`.
    position: Option<Vec<u8>>,
}

impl Swap {
    fn is_walking(&self) -> bool {
        usize::from(self.bucket) < BUCKETS
    }
}

/// The result of the walk through one subtree.
#[derive(Default)]
struct Visited {
    /// The reference that replaces the one to the subtree: its copy in the file, or a private copy with swapped
    /// references.
    replacement: Option<PageRef>,
    /// The key at which to resume, if the slice ended in the subtree.
    stopped_at: Option<Vec<u8>>,
}

impl Visited {
    /// The result for a page that was in the slot `before`, and stays in the arena.
    fn in_arena(before: ArenaSlot, now: ArenaSlot, stopped_at: Option<Vec<u8>>) -> Visited {
        // An unchanged page keeps its reference, which for an extended leaf also names its header.
        let replacement = if now == before { None } else { Some(PageRef::in_arena(now)) };
        Visited { replacement, stopped_at }
    }
}

impl Tree {
    /// Whether `done` is the result of a checkpoint of this tree.
    pub(crate) fn has_begun(&self, done: &CheckpointDone) -> bool {
        Arc::ptr_eq(&done.txn.view.pager, &self.pager)
    }

    /// Completes a checkpoint with the whole swap in one call.
    pub(crate) fn end_checkpoint(&mut self, done: CheckpointDone) -> Result<(), Error> {
        self.swap_begin(done);
        while self.swap_slice(usize::MAX)? {}
        Ok(())
    }

    /// Completes a checkpoint and starts its swap, which [`Tree::swap_slice`] continues. The state is now durable, and
    /// the pages that it no longer contains become free. The next checkpoint can start after the last slice.
    pub(crate) fn swap_begin(&mut self, done: CheckpointDone) {
        let CheckpointDone { txn, freelist, meta, free_map_pages, copies } = done;
        assert!(self.swap.is_none() && self.is_writing(), "one checkpoint at a time");
        self.pages.complete_checkpoint(freelist, meta.generation);
        self.find_pin_of_replaced_checkpoint();
        self.checkpoints.record_durable(meta, txn.view.epoch, free_map_pages);
        self.swap = Some(Swap { txn, copies, bucket: 0, position: None });
    }

    /// Swaps references in up to `max_pages` pages, or retires swapped slots at a similar cost. Returns whether work
    /// remains. The contents of the tree do not change.
    pub(crate) fn swap_slice(&mut self, max_pages: usize) -> Result<bool, Error> {
        let Some(mut swap) = self.swap.take() else { return Ok(false) };
        let mut budget = max_pages.max(1);
        while budget > 0 && swap.is_walking() {
            self.swap_bucket(&mut swap, &mut budget)?;
        }
        // The working state may refer to any placed slot until the walk has ended.
        if !swap.is_walking() {
            self.retire_placed(&mut swap, budget.saturating_mul(RETIRED_PER_VISIT));
        }
        if swap.is_walking() || !swap.copies.placements.is_empty() {
            self.swap = Some(swap);
            return Ok(true);
        }

        self.checkpoints.record_swap(self.pages.epoch());
        self.checkpoints.end_write();
        self.pages.end_swap();
        // The checkpoint's view is dropped before the sweep, so that the sweep can free the slots that it has pinned.
        drop(swap);
        self.pages.sweep();
        self.pages.slots.release_surplus();
        Ok(false)
    }

    fn swap_bucket(&mut self, swap: &mut Swap, budget: &mut usize) -> Result<(), Error> {
        let bucket = Bucket(swap.bucket);
        let root = self.working.root(bucket);
        let from = swap.position.take();
        let visited = match root.page {
            Some(PageRef::Arena { slot, .. }) => {
                self.swap_subtree(slot, root.level, swap, from.as_deref(), budget)?
            }
            Some(PageRef::File { .. }) | None => {
                *budget -= 1;
                Visited::default()
            }
        };

        if let Some(page) = visited.replacement {
            self.working.root_mut(bucket).page = Some(page);
        }
        match visited.stopped_at {
            Some(key) => swap.position = Some(key),
            None => swap.bucket += 1,
        }
        Ok(())
    }

    /// Swaps the subtree in `slot`: as a whole if it is placed, and else its references from the key `from` on. The
    /// recursion is as deep as the tree.
    fn swap_subtree(
        &mut self,
        slot: ArenaSlot,
        level: u8,
        swap: &Swap,
        from: Option<&[u8]>,
        budget: &mut usize,
    ) -> Result<Visited, Error> {
        if let Some((page, checksum)) = swap.copies.of(slot) {
            return Ok(Visited { replacement: Some(PageRef::File { page, checksum }), stopped_at: None });
        }
        *budget = budget.saturating_sub(1);
        if level > 0 {
            self.swap_children(slot, level, swap, from, budget)
        } else if swap.copies.has_spans[usize::from(swap.bucket)] {
            self.swap_spans(slot, &swap.copies)
        } else {
            Ok(Visited::default())
        }
    }

    fn swap_spans(&mut self, leaf: ArenaSlot, copies: &FileCopies) -> Result<Visited, Error> {
        let mut slot = leaf;
        for index in 0..self.arena_page(slot).len() {
            let Some(SpanRef::Arena(span)) = self.arena_page(slot).span(index) else { continue };
            let Some((first, checksum)) = copies.of(span.first) else { continue };
            slot = self.make_private(slot)?;
            let copy = FileSpan { first, len: span.len, checksum };
            edit::set_span(self.pages.page_mut(slot), index, SpanRef::File(copy));
        }
        Ok(Visited::in_arena(leaf, slot, None))
    }

    fn swap_children(
        &mut self,
        branch: ArenaSlot,
        level: u8,
        swap: &Swap,
        from: Option<&[u8]>,
        budget: &mut usize,
    ) -> Result<Visited, Error> {
        let len = self.arena_page(branch).len();
        let first = self.arena_page(branch).resume_index(from);
        fault!(EngineFault::SwapSkips, let first = from.map_or(0, |_| (first + 1).min(len - 1)));

        let mut slot = branch;
        for index in first..len {
            if let PageRef::Arena { slot: child, .. } = self.arena_page(slot).child_page(index) {
                // Only the first child can be partly before the position.
                let child_from = if index == first { from } else { None };
                let visited = self.swap_subtree(child, level - 1, swap, child_from, budget)?;
                if let Some(page) = visited.replacement {
                    slot = self.make_private(slot)?;
                    edit::set_child_page(self.pages.page_mut(slot), index, page);
                }
                if visited.stopped_at.is_some() {
                    return Ok(Visited::in_arena(branch, slot, visited.stopped_at));
                }
            }
            if *budget == 0 {
                return Ok(Visited::in_arena(branch, slot, self.arena_page(slot).key_after(index)));
            }
        }
        Ok(Visited::in_arena(branch, slot, None))
    }

    /// Retires up to `max` placements.
    fn retire_placed(&mut self, swap: &mut Swap, max: usize) {
        let epoch = swap.txn.view.epoch;
        let placements = &mut swap.copies.placements;
        let kept = placements.len().saturating_sub(max);
        for placement in placements.drain(kept..) {
            if self.pages.is_retired(placement.slots.first) {
                // The page was changed in the meantime, so only the durable state refers to its copy.
                self.pages.file.retire_unreferenced(placement.range(), epoch);
            } else {
                self.pages.retire_slots(placement.slots);
            }
        }
    }
}
