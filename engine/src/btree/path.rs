//! Copy on write: the descent that makes the pages from a root to a leaf private, and the path that it records.
//!
//! A page is *private* if it is in a slot that was allocated in the epoch being built. No view can see it, so the
//! writer edits it in place. The descent copies from the top down, so the parent of a private page is private too.

use super::Tree;
use super::page::build::build;
use super::page::{ExpectedPage, HeaderOffset, Page, PageRef, Shape, edit};
use super::search::descent::Descent;
use super::search::read::SEARCHED_BYTES;
use crate::error::Error;
use crate::limits::PAGE_BYTES;
use crate::mmap::{ArenaSlot, PageRange};
use crate::schema::{self, Bucket};

/// The branches of the last descent, from the root down.
#[derive(Default)]
pub(super) struct Path {
    steps: Vec<Step>,
    descents: u64,
}

/// A private branch on the path, and the index of the child that was followed.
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

    /// Removes the lowest branch.
    pub(super) fn pop(&mut self) -> Option<Step> {
        self.steps.pop()
    }

    /// The number of descents so far. Each one replaces the steps.
    #[inline]
    pub(super) fn descents(&self) -> u64 {
        self.descents
    }
}

impl Tree {
    /// Descends to the leaf for `key`, makes it and all branches above it private, and records the path.
    pub(super) fn descend(&mut self, bucket: Bucket, key: &[u8]) -> Result<ArenaSlot, Error> {
        let leaf = self.descend_to_put(&Descent::unknown(bucket, key))?;
        if self.pages.is_private(leaf) { Ok(leaf) } else { self.copy_leaf(leaf) }
    }

    /// Like [`Tree::descend`], but leaves a leaf published if the put may extend it.
    pub(super) fn descend_to_put(&mut self, descent: &Descent<'_>) -> Result<ArenaSlot, Error> {
        let bucket = descent.bucket;
        self.path.steps.clear();
        self.path.descents += 1;

        let root = self.working.root(bucket);
        let mut slot = match root.expected(bucket) {
            Some(root) => self.copy_on_write(root)?,
            None => self.new_leaf(bucket)?,
        };
        self.working.root_mut(bucket).page = Some(PageRef::in_arena(slot));

        for level in (0..root.level).rev() {
            let branch = self.pager.arena_page(slot, HeaderOffset::START);
            let index = descent.child_of(branch);
            let child = ExpectedPage { page: branch.child_page(index), shape: Shape::new(bucket, level) };
            self.path.steps.push(Step { slot, index });
            if descent.is_unguided() {
                self.pager.prefetch_header(child.page, SEARCHED_BYTES);
            }

            let private = if level == 0
                && let Some(position) = &descent.position
                && let Some(copy) = self.adopt_copy(position, child)
            {
                copy
            } else if let Some(leaf) = self.leaf_to_extend(child) {
                return Ok(leaf);
            } else {
                self.copy_on_write(child)?
            };
            if child.page.slot() != Some(private) {
                self.pages
                    .edit(slot, |bytes| Some(edit::set_child_page(bytes, index, PageRef::in_arena(private))));
            }
            slot = private;
        }
        Ok(slot)
    }

    /// The first page of an empty bucket.
    fn new_leaf(&mut self, bucket: Bucket) -> Result<ArenaSlot, Error> {
        let slot = self.pages.alloc(1)?;
        let is_built = build(self.pages.page_mut(slot), Shape::new(bucket, 0), &[], 0);
        assert!(is_built, "an empty leaf fits in a page");
        Ok(slot)
    }

    /// The slot of `child`, if it is a leaf that a put should extend instead of copying it. Only the leaves of `keys`
    /// are extended, because a search for a number reads beyond the cell pointers.
    #[inline]
    fn leaf_to_extend(&self, child: ExpectedPage) -> Option<ArenaSlot> {
        let slot = child.page.slot()?;
        let is_leaf_of_keys = child.shape == Shape::new(schema::KEYS, 0);
        (is_leaf_of_keys && self.pages.prefers_extension(slot)).then_some(slot)
    }

    /// A page of the working state in the arena. It borrows the whole tree, which prevents writes while it is in use.
    #[inline]
    pub(super) fn arena_page(&self, slot: ArenaSlot) -> Page<'_> {
        self.pager.arena_page(slot, self.pages.header(slot))
    }

    /// Returns the slot of a private version of a page, and copies only if needed. The caller updates the reference.
    #[inline]
    fn copy_on_write(&mut self, expected: ExpectedPage) -> Result<ArenaSlot, Error> {
        match expected.page {
            PageRef::Arena { slot, .. } => self.make_private(slot),
            PageRef::File { .. } => self.copy_file_page(expected),
        }
    }

    /// [`Tree::copy_on_write`] for a page in the arena.
    #[inline]
    pub(super) fn make_private(&mut self, slot: ArenaSlot) -> Result<ArenaSlot, Error> {
        if self.pages.is_private(slot) { Ok(slot) } else { self.copy_arena_page(slot) }
    }

    #[inline(never)]
    fn copy_arena_page(&mut self, slot: ArenaSlot) -> Result<ArenaSlot, Error> {
        let page = self.pager.arena_page(slot, self.pages.header(slot));
        self.pages.replace(slot, page)
    }

    #[inline(never)]
    fn copy_file_page(&mut self, expected: ExpectedPage) -> Result<ArenaSlot, Error> {
        self.pager.cpu_prefetch(expected.page, PAGE_BYTES);
        let copy = self.pages.alloc(1)?;
        if let Err(error) = self.pager.copy_page(expected, self.pages.page_mut(copy), self.pager.context()) {
            self.pages.retire_slot(copy);
            return Err(error);
        }
        self.retire_copied(expected.page, copy);
        Ok(copy)
    }

    /// Retires a page that the slot `copy` replaces.
    pub(super) fn retire_copied(&mut self, page: PageRef, copy: ArenaSlot) {
        match page {
            PageRef::Arena { slot, .. } => self.pages.retire_copied(slot),
            PageRef::File { page, .. } => {
                // The generation is read from the copy, which is verified.
                let generation = self.arena_page(copy).generation();
                self.pages.retire_file_pages(PageRange::single(page), generation);
            }
        }
    }

    /// Replaces the published leaf of the last descent with a private copy.
    #[inline]
    pub(super) fn copy_leaf(&mut self, leaf: ArenaSlot) -> Result<ArenaSlot, Error> {
        let copy = self.copy_arena_page(leaf)?;
        self.set_leaf(PageRef::in_arena(copy));
        Ok(copy)
    }

    /// Sets the reference to the leaf of the last descent, which is not the root.
    pub(super) fn set_leaf(&mut self, leaf: PageRef) {
        let Step { slot, index } = *self.path.steps.last().expect("a root is always copied");
        self.pages.edit(slot, |bytes| Some(edit::set_child_page(bytes, index, leaf)));
    }

    /// Adds to the number of live entries in the root and in each branch of the path.
    pub(super) fn add_to_counts(&mut self, bucket: Bucket, change: i64) {
        if change == 0 {
            return;
        }
        // The counts of a forged file may overflow.
        let root = self.working.root_mut(bucket);
        root.count = root.count.wrapping_add_signed(change);
        for &Step { slot, index } in &self.path.steps {
            self.pages.edit(slot, |bytes| {
                let count = Page::new(bytes).child_count(index).wrapping_add_signed(change);
                Some(edit::set_child_count(bytes, index, count))
            });
        }
    }

    /// Whether the last descent ended in the rightmost leaf.
    pub(super) fn is_at_right_edge(&self) -> bool {
        self.path.steps.iter().all(|step| step.index + 1 == self.arena_page(step.slot).len())
    }

    /// The separator after the leaf of the last descent; `None` for the rightmost leaf.
    pub(super) fn key_after_path(&self) -> Option<Vec<u8>> {
        self.path.steps.iter().rev().find_map(|step| self.arena_page(step.slot).key_after(step.index))
    }
}
