//! The path from a root to the leaf of a change, and copy on write, which makes its pages private.
//!
//! A page is *private* if it is in a slot that was allocated in the epoch being built. No view can see it, so the
//! writer edits it in place. Pages are copied from the top down, so the parent of a private page is private too.
//!
//! A descent copies only the pages of the file. The branches in the arena are copied when a change needs that.
//!
//! The path stays after a change, so that a neighboring key needs no descent. Nothing has to invalidate it: before it
//! is used again, [`Tree::leaf_of_path`] compares it with the references in the tree.
//!
//! Without that reuse, keys in order take 11 to 19 % more CPU time in the engine.

use base::mutants::fault;

use super::Tree;
use super::page::build::build;
use super::page::{ExpectedPage, HeaderOffset, NEWEST_EPOCH, Page, PageRef, Shape, edit};
use super::search::descent::{Descent, LeafPlace};
use super::search::read::SEARCHED_BYTES;
use crate::error::Error;
use crate::limits::PAGE_BYTES;
use crate::mmap::{ArenaSlot, PageRange};
use crate::schema::Bucket;

/// The result of the last descent, and what it predicts for the next key.
#[derive(Default)]
pub(super) struct Path {
    /// The branches, from the root down.
    steps: Vec<Step>,
    /// The last leaf that a descent has reached.
    last_leaf: Option<ArenaSlot>,
    /// The descent before has reached that leaf too, so the next key is probably in it.
    is_repeated: bool,
    /// The upper bound of the last changed key in its leaf, and a guess for the next key, at the same distance again.
    last_bound: usize,
    next_bound: usize,
}

/// A branch on the path, and the index of the child that was followed.
#[derive(Clone, Copy)]
pub(super) struct Step {
    pub(super) slot: ArenaSlot,
    pub(super) index: usize,
}

impl Path {
    #[inline]
    pub(super) fn steps(&self) -> &[Step] {
        &self.steps
    }

    /// Records the result of the search in the leaf of a change.
    #[inline]
    pub(super) fn record_search(&mut self, found: Result<usize, usize>) {
        let bound = found.map_or_else(|index| index, |index| index + 1);
        self.next_bound = (2 * bound).saturating_sub(self.last_bound);
        self.last_bound = bound;
    }

    /// Removes the lowest branch.
    pub(super) fn pop(&mut self) -> Option<Step> {
        self.steps.pop()
    }
}

/// Descending.
impl Tree {
    /// Descends to the leaf for `key`, makes it and all branches above it private, and records the path.
    pub(super) fn descend(&mut self, bucket: Bucket, key: &[u8]) -> Result<ArenaSlot, Error> {
        let leaf = self.descend_to_leaf(&Descent::unknown(bucket, key))?;
        self.make_branches_private(bucket)?;
        self.make_leaf_private(bucket, leaf)
    }

    /// Records the path to the leaf for a key, and copies its pages from the file to the arena.
    pub(super) fn descend_to_leaf(&mut self, descent: &Descent<'_>) -> Result<ArenaSlot, Error> {
        let bucket = descent.bucket;
        let Some(mut reached) = self.descend_in_arena(descent) else { return self.new_leaf(bucket) };
        loop {
            if let Some(leaf) = reached.page.slot() {
                return Ok(leaf);
            }

            self.make_branches_private(bucket)?;
            let copy = self.copy_file_page(reached)?;
            if reached.shape.level == 0 {
                self.set_leaf(bucket, PageRef::in_arena(copy));
                return Ok(copy);
            }
            self.set_reference(bucket, self.path.steps.len(), PageRef::in_arena(copy));
            reached =
                self.continue_in_arena(descent, ExpectedPage { page: PageRef::in_arena(copy), ..reached });
        }
    }

    /// Records the path for a key as far as its branches are in the arena. Returns the page below them: a leaf, or a
    /// branch in the file. `None` if the bucket is empty.
    #[inline]
    pub(super) fn descend_in_arena(&mut self, descent: &Descent<'_>) -> Option<ExpectedPage> {
        #[cfg(test)]
        crate::tests::on_descent();
        self.path.steps.clear();
        let root = self.working.root(descent.bucket).expected(descent.bucket, NEWEST_EPOCH)?;
        let reached = self.continue_in_arena(descent, root);

        let leaf = reached.page.slot();
        self.path.is_repeated = leaf.is_some() && leaf == self.path.last_leaf;
        self.path.last_leaf = leaf;
        Some(reached)
    }

    /// Like [`Tree::descend_in_arena`], from the page to which the path leads.
    #[inline]
    fn continue_in_arena(&mut self, descent: &Descent<'_>, mut reached: ExpectedPage) -> ExpectedPage {
        while reached.shape.level > 0
            && let Some(slot) = reached.page.slot()
        {
            let branch = self.branch(slot);
            let index = descent.child_of(branch);
            reached.page = branch.child_page(index);
            reached.shape.level -= 1;
            self.path.steps.push(Step { slot, index });
            if descent.position.is_none() {
                self.pager.prefetch_header(reached.page, SEARCHED_BYTES);
            }
        }
        reached
    }

    /// The first page of an empty bucket.
    fn new_leaf(&mut self, bucket: Bucket) -> Result<ArenaSlot, Error> {
        let slot = self.pages.alloc_page()?;
        let is_built = build(self.pages.page_mut(slot), Shape::new(bucket, 0), &[], 0);
        assert!(is_built, "an empty leaf fits in a page");
        self.set_leaf(bucket, PageRef::in_arena(slot));
        Ok(slot)
    }

    /// A page of the working state in the arena. It borrows the whole tree, which prevents writes while it is in use.
    #[inline]
    pub(super) fn arena_page(&self, slot: ArenaSlot) -> Page<'_> {
        Page::of_writer(self.pages.page(slot), self.pages.header(slot))
    }

    /// [`Tree::arena_page`] for a branch, which is never extended.
    #[inline]
    fn branch(&self, slot: ArenaSlot) -> Page<'_> {
        Page::of_writer(self.pages.page(slot), HeaderOffset::START)
    }
}

/// Using the path again.
impl Tree {
    /// The leaf in the arena to which the path leads, if it is still a path of `bucket`.
    #[inline]
    pub(super) fn leaf_of_path(&self, bucket: Bucket) -> Option<ArenaSlot> {
        let root = self.working.root(bucket);
        if usize::from(root.level) != self.path.steps.len() {
            return None;
        }
        let mut slot = root.page?.slot()?;
        for step in &self.path.steps {
            let branch = self.branch(slot);
            if step.slot != slot || step.index >= branch.len() {
                return None;
            }
            slot = branch.child_page(step.index).slot()?;
        }
        Some(slot)
    }

    /// The place of a key, if the last descents have ended in the same leaf and the key belongs there too.
    #[inline]
    pub(super) fn place_on_path(&self, bucket: Bucket, key: &[u8]) -> Option<LeafPlace> {
        if !self.path.is_repeated {
            return None;
        }
        let leaf = self.leaf_of_path(bucket)?;
        let page = self.arena_page(leaf);
        let found = page.search_near(key, Some(self.path.next_bound));
        let is_in_leaf = match found {
            Err(0) => false,
            Err(index) if index == page.len() => self.is_before_next_leaf(key),
            _ => true,
        };
        is_in_leaf.then_some(LeafPlace { leaf, found })
    }

    /// Whether a key that is above those of the path's leaf is below the separator after that leaf.
    #[inline]
    fn is_before_next_leaf(&self, key: &[u8]) -> bool {
        fault!(ShortcutFault::IgnoresSeparator, return true);
        for &Step { slot, index } in self.path.steps.iter().rev() {
            let branch = self.branch(slot);
            if index + 1 < branch.len() {
                return branch.child_near(key, Some(index + 1)) == index;
            }
        }
        true
    }

    /// Whether the path follows the last child of each branch.
    pub(super) fn is_at_right_edge(&self) -> bool {
        self.path.steps.iter().all(|step| step.index + 1 == self.branch(step.slot).len())
    }

    /// The separator after the leaf of the path; `None` for the rightmost leaf.
    pub(super) fn key_after_path(&self) -> Option<Vec<u8>> {
        self.path.steps.iter().rev().find_map(|step| self.branch(step.slot).key_after(step.index))
    }
}

/// Copy on write.
impl Tree {
    #[inline]
    pub(super) fn make_branches_private(&mut self, bucket: Bucket) -> Result<(), Error> {
        match self.path.steps.last() {
            Some(lowest) if !self.pages.is_private(lowest.slot) => self.copy_branches(bucket),
            _ => Ok(()),
        }
    }

    fn copy_branches(&mut self, bucket: Bucket) -> Result<(), Error> {
        for depth in 0..self.path.steps.len() {
            let slot = self.path.steps[depth].slot;
            if !self.pages.is_private(slot) {
                let copy = self.copy_arena_page(slot)?;
                self.path.steps[depth].slot = copy;
                self.set_reference(bucket, depth, PageRef::in_arena(copy));
            }
        }
        Ok(())
    }

    /// Returns the slot of a private version of the path's leaf. The branches must be private.
    #[inline]
    pub(super) fn make_leaf_private(&mut self, bucket: Bucket, leaf: ArenaSlot) -> Result<ArenaSlot, Error> {
        if self.pages.is_private(leaf) {
            return Ok(leaf);
        }
        let copy = self.copy_arena_page(leaf)?;
        self.set_leaf(bucket, PageRef::in_arena(copy));
        Ok(copy)
    }

    /// Returns the slot of a private version of a page, and copies only if needed. The caller updates the reference.
    #[inline]
    pub(super) fn make_private(&mut self, slot: ArenaSlot) -> Result<ArenaSlot, Error> {
        if self.pages.is_private(slot) { Ok(slot) } else { self.copy_arena_page(slot) }
    }

    #[inline(never)]
    fn copy_arena_page(&mut self, slot: ArenaSlot) -> Result<ArenaSlot, Error> {
        self.pages.replace(slot)
    }

    #[inline(never)]
    fn copy_file_page(&mut self, expected: ExpectedPage) -> Result<ArenaSlot, Error> {
        let page = expected.page.file_page().expect("the page is in the file");
        self.pager.cpu_prefetch(expected.page, PAGE_BYTES);
        let copy = self.pages.alloc_page()?;
        if let Err(error) = self.pager.copy_page(expected, self.pages.page_mut(copy), self.pager.context()) {
            self.pages.retire_slot(copy);
            return Err(error);
        }
        // The generation is read from the copy, which is verified.
        let generation = self.arena_page(copy).generation();
        self.pages.retire_file_pages(PageRange::single(page), generation);
        Ok(copy)
    }
}

/// Changing the branches of the path, which must be private.
impl Tree {
    /// Sets the reference to the leaf of the path.
    pub(super) fn set_leaf(&mut self, bucket: Bucket, leaf: PageRef) {
        self.set_reference(bucket, self.path.steps.len(), leaf);
        self.path.last_leaf = leaf.slot();
    }

    /// Sets the reference to the page of the path that has `depth` branches above it.
    #[inline]
    fn set_reference(&mut self, bucket: Bucket, depth: usize, page: PageRef) {
        match self.path.steps[..depth].last() {
            Some(&Step { slot, index }) => {
                self.pages.edit_branch(slot, |bytes| edit::set_child_page(bytes, index, page));
            }
            None => self.working.root_mut(bucket).page = Some(page),
        }
    }

    /// Adds to the number of live entries in the root and in each branch of the path.
    #[inline]
    pub(super) fn add_to_counts(&mut self, bucket: Bucket, change: i64) {
        if change == 0 {
            return;
        }
        // The counts of a forged file may overflow.
        let root = self.working.root_mut(bucket);
        root.count = root.count.wrapping_add_signed(change);
        for &Step { slot, index } in &self.path.steps {
            self.pages.edit_branch(slot, |bytes| {
                let count = Page::new(bytes).child_count(index).wrapping_add_signed(change);
                edit::set_child_count(bytes, index, count)
            });
        }
    }
}
