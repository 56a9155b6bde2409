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

use mutants::fault;

use crate::error::Error;
use crate::schema::BUCKETS;

use super::meta::Root;
use super::{CheckpointDone, Placement};
use crate::btree::Tree;
use crate::btree::edit::{entry, set_child, set_run};
use crate::btree::page::{Child, Ref, RunRef};
use crate::btree::search::read::ReadTxn;
use crate::btree::shared::ExpectedPage;

pub(crate) struct Swap {
    /// The checkpoint's view, which keeps placed slots from being reused.
    txn: ReadTxn,
    /// By arena slot: the file page (0 if not written) and its checksum.
    locations: Vec<(u32, u32)>,
    /// The placed pages that are not yet retired.
    placed: Vec<Placement>,
    /// By bucket: whether a leaf may refer to a placed run. Otherwise the walk need not read the leaves.
    has_runs: [bool; BUCKETS],
    bucket: usize,
    /// The key at which the walk resumes in `bucket`.
    position: Option<Vec<u8>>,
}

impl Swap {
    fn location_of(&self, slot: u32) -> Option<(Ref, u32)> {
        let (page, checksum) = self.locations.get(slot as usize).copied()?;
        (page != 0).then_some((Ref(page), checksum))
    }
}

/// The new reference to a visited page, and the resume key if the slice ended in its subtree.
struct Visited {
    page: Ref,
    checksum: u32,
    stopped_at: Option<Vec<u8>>,
}

impl Tree {
    pub(crate) fn has_begun(&self, done: &CheckpointDone) -> bool {
        Arc::ptr_eq(&done.txn.view.shared, &self.shared)
    }

    /// Completes a checkpoint and starts its swap, which [`Tree::swap_slice`] continues. The state is now durable, and
    /// the pages that it no longer contains become free. The next checkpoint can start after the last slice.
    pub(crate) fn swap_begin(&mut self, done: CheckpointDone) {
        let CheckpointDone { txn, space, meta, map, placed, locations, has_runs } = done;
        assert!(self.swap.is_none() && self.write_in_progress, "one checkpoint at a time");
        self.pages.record_checkpoint_slots();
        self.pages.return_space(space, meta.generation);
        self.durable_epoch = txn.view.epoch;
        self.durable = meta;
        self.checkpoint_wanted = false;
        self.durable_map = map;
        self.swap = Some(Swap { txn, locations, placed, has_runs, bucket: 0, position: None });
    }

    /// Swaps references in up to `max_pages` pages, or retires swapped slots at a similar cost. Returns whether work
    /// remains. The contents of the tree do not change.
    pub(crate) fn swap_slice(&mut self, max_pages: usize) -> Result<bool, Error> {
        let Some(mut swap) = self.swap.take() else { return Ok(false) };
        let mut budget = max_pages.max(1);
        while budget > 0 && swap.bucket < self.roots.len() {
            self.swap_bucket(&mut swap, &mut budget)?;
        }
        if swap.bucket == self.roots.len() {
            self.retire_placed(&mut swap, budget);
        }
        if swap.bucket < self.roots.len() || !swap.placed.is_empty() {
            self.swap = Some(swap);
            return Ok(true);
        }
        self.swapped_epoch = self.pages.epoch();
        self.write_in_progress = false;
        self.pages.end_checkpoint();
        drop(swap);
        self.pages.sweep();
        self.pages.release_surplus();
        Ok(false)
    }

    fn swap_bucket(&mut self, swap: &mut Swap, budget: &mut usize) -> Result<(), Error> {
        let root = self.roots[swap.bucket];
        let mut stopped_at = None;
        if let Some(slot) = root.page.slot() {
            let from = swap.position.take();
            let visited = self.swap_below(slot, root.level, swap, from.as_deref(), budget)?;
            let Visited { page, checksum, .. } = visited;
            if page != root.page {
                self.roots[swap.bucket] = Root { page, checksum, ..root };
            }
            stopped_at = visited.stopped_at;
        } else {
            *budget -= 1;
        }
        if stopped_at.is_none() {
            swap.bucket += 1;
        }
        swap.position = stopped_at;
        Ok(())
    }

    /// Returns the file location of `slot` if it is placed. Otherwise swaps the references in its subtree from the key
    /// `from` on, and returns `slot` or its private copy. The recursion is as deep as the tree.
    fn swap_below(
        &mut self,
        slot: u32,
        level: u8,
        swap: &Swap,
        from: Option<&[u8]>,
        budget: &mut usize,
    ) -> Result<Visited, Error> {
        if let Some((page, checksum)) = swap.location_of(slot) {
            return Ok(Visited { page, checksum, stopped_at: None });
        }
        *budget = budget.saturating_sub(1);
        if level == 0 && !swap.has_runs[swap.bucket] {
            return Ok(Visited { page: Ref::arena(slot), checksum: 0, stopped_at: None });
        }
        let mut slot = slot;
        let page = self.arena_page(slot);
        if page.is_leaf() {
            for index in 0..page.len() {
                let Some(run) = self.arena_page(slot).run(index) else { continue };
                let Some((page, checksum)) = run.page.slot().and_then(|slot| swap.location_of(slot)) else {
                    continue;
                };
                slot = self.private_copy(slot)?;
                set_run(self.pages.page_mut(slot), index, RunRef { page, checksum, len: run.len });
            }
            return Ok(Visited { page: Ref::arena(slot), checksum: 0, stopped_at: None });
        }
        let first = from.map_or(0, |key| page.child_for(key));
        fault!(EngineFault::SwapSkips, let first = from.map_or(0, |_| (first + 1).min(page.len() - 1)));
        for index in first..page.len() {
            let child = self.arena_page(slot).child(index);
            let mut stopped_at = None;
            if let Some(below) = child.page.slot() {
                // Only the first child can be partly before the position.
                let from = from.filter(|_| index == first);
                let visited = self.swap_below(below, level - 1, swap, from, budget)?;
                let Visited { page, checksum, .. } = visited;
                if page != child.page {
                    slot = self.private_copy(slot)?;
                    set_child(self.pages.page_mut(slot), index, Child { page, checksum, count: child.count });
                }
                stopped_at = visited.stopped_at;
            }
            let page = self.arena_page(slot);
            if stopped_at.is_none() && *budget == 0 && index + 1 < page.len() {
                stopped_at = Some(entry(page, index + 1).key());
            }
            if stopped_at.is_some() {
                return Ok(Visited { page: Ref::arena(slot), checksum: 0, stopped_at });
            }
        }
        Ok(Visited { page: Ref::arena(slot), checksum: 0, stopped_at: None })
    }

    fn retire_placed(&mut self, swap: &mut Swap, max: usize) {
        let epoch = swap.txn.view.epoch;
        // Retiring a slot is cheaper than visiting a page.
        let from = swap.placed.len().saturating_sub(max.saturating_mul(8));
        for placed in swap.placed.drain(from..) {
            if self.pages.is_retired(placed.slot) {
                // The page was changed in the meantime, so only the durable state refers to its copy.
                self.pages.retire_unreferenced(placed.page, placed.pages, epoch);
            } else {
                self.pages.retire_slots(placed.slot, placed.pages);
            }
        }
    }

    fn private_copy(&mut self, slot: u32) -> Result<u32, Error> {
        // Copying an arena page ignores checksum, bucket and level.
        self.copy_on_write(ExpectedPage { page: Ref::arena(slot), checksum: 0, bucket: 0, level: 0 })
    }
}
