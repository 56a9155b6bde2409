//! Page splits and merges, from the changed leaf up to the root.
//!
//! The tree's `path` holds the branches above the leaf. Each step pops the branch that it changes.

use crate::error::Error;
use crate::limits::{MERGE_BELOW_BYTES, MERGE_SLACK_BYTES, PAGE_BYTES};
use crate::mmap::{ArenaSlot, PageBytes, PageRange};
use crate::schema::{self, Bucket};

use super::Tree;
use super::page::build::{Entry, build, common_prefix_len, split_index};
use super::page::header::HEADER_BYTES;
use super::page::{Child, ExpectedPage, NEWEST_EPOCH, Page, PageRef, Root, Shape, edit};
use super::path::Step;

/// If this many consecutive keys were inserted in ascending order, more are expected to follow them.
const ASCENDING_KEYS: usize = 8;
/// Ascending keys leave this fraction of a leaf of the bucket `keys` free. An update lengthens a head by a byte or two,
/// which would split every full leaf.
const FREE_DIVISOR: usize = 10;

/// Where [`Tree::rebuild`] puts an entry.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Place {
    Insert(usize),
    Replace(usize),
}

/// What the parent must learn about a page that was split. The left half stays in the slot of that page.
pub(super) struct Split {
    left_count: u64,
    separator: Vec<u8>,
    right: Child,
}

/// Whether a removal from a leaf that had `bytes_before` in use calls for [`Tree::rebalance`]. An attempt to merge
/// reads both siblings, so it is repeated only when the leaf has shrunk below the next power of two.
#[inline]
pub(super) fn needs_rebalancing(leaf: Page<'_>, bytes_before: usize) -> bool {
    let bytes = leaf.used_bytes();
    leaf.len() == 0 || (bytes < MERGE_BELOW_BYTES && bytes.ilog2() < bytes_before.ilog2())
}

/// Whether the [`ASCENDING_KEYS`] cells before `index` are the newest ones, and were added in the order of their keys.
/// Each new cell has a lower offset than all others.
fn follows_ascending_keys(page: Page<'_>, index: usize) -> bool {
    let Some(first) = index.checked_sub(ASCENDING_KEYS) else { return false };
    let offsets = (first..index).rev().map(|index| page.cell_offset(index));
    page.cell_offset(index - 1) == page.cells_start() && offsets.is_sorted()
}

impl Tree {
    /// Builds a private page again with the entry `new`, and splits the page if the entries do not fit.
    pub(super) fn rebuild(
        &mut self,
        slot: ArenaSlot,
        place: Place,
        new: Entry<'_>,
    ) -> Result<Option<Split>, Error> {
        // The entries borrow from a copy, because the slot is overwritten.
        let old: PageBytes = *self.pages.page(slot).bytes();
        let page = Page::new(&old);
        let shape = page.shape();
        let mut entries = Vec::with_capacity(page.len() + 1);
        entries.extend(page.entries());
        match place {
            Place::Insert(index) => entries.insert(index, new),
            Place::Replace(index) => entries[index] = new,
        }
        // An edit in place also fails if the key only lacks the common prefix. One page may then be enough.
        if build(self.pages.page_mut(slot), shape, &entries, 0) {
            return Ok(None);
        }

        let preferred = self.split_for_ascending_keys(page, place);
        let (left, right) = entries.split_at(split_index(shape, &entries, preferred));
        let right_slot = self.pages.alloc_page()?;
        let is_left_unchanged = left.len() == page.len() && place == Place::Insert(page.len());
        // An erasure relies on a split to drop the bytes of removed cells (`space::erasure`).
        let keeps_left = is_left_unchanged && page.unused_bytes() == 0;
        let is_left_built = keeps_left || build(self.pages.page_mut(slot), shape, left, 0);
        let is_right_built = build(self.pages.page_mut(right_slot), shape, right, 0);
        assert!(is_left_built && is_right_built, "both halves were measured to fit");

        let mut separator = right[0].key();
        if shape.level == 0 {
            // The separator keeps just enough of the key to distinguish it from its left neighbor.
            separator.truncate(common_prefix_len(&left[left.len() - 1], &right[0]) + 1);
        }
        Ok(Some(Split {
            left_count: self.live_entries(slot),
            separator,
            right: Child { page: PageRef::in_arena(right_slot), count: self.live_entries(right_slot) },
        }))
    }

    /// The index of the first entry of the right page, if keys arrive in ascending order. They then go on to fill the
    /// left page, or a new one if that is full. `None` for a split in the middle.
    fn split_for_ascending_keys(&self, page: Page<'_>, place: Place) -> Option<usize> {
        let Place::Insert(index) = place else { return None };
        if index == page.len() {
            let is_ascending = self.is_at_right_edge() || follows_ascending_keys(page, index);
            let has_heads = page.shape() == Shape::new(schema::KEYS, 0);
            let moved = if has_heads { index / FREE_DIVISOR } else { 0 };
            return is_ascending.then_some(index - moved);
        }
        // The keys may end soon, so the left page must be at least half full.
        (2 * index >= page.len() && follows_ascending_keys(page, index)).then_some(index + 1)
    }

    /// The number of live entries in or below a page.
    fn live_entries(&self, slot: ArenaSlot) -> u64 {
        let page = self.arena_page(slot);
        page.count_before(page.len())
    }

    /// Inserts a split's separator into the parent, and splits further ancestors as needed.
    pub(super) fn propagate_split(
        &mut self,
        bucket: Bucket,
        mut pending: Option<Split>,
    ) -> Result<(), Error> {
        while let Some(split) = pending {
            let Some(Step { slot, index }) = self.path.pop() else {
                return self.add_root(bucket, &split);
            };
            let right = split.right.encode();
            let parent = self.pages.page_mut(slot);
            edit::set_child_count(parent, index, split.left_count);
            if edit::insert(parent, index + 1, &split.separator, &right, &[]) {
                return Ok(());
            }
            let new = Entry::of_child(&split.separator, &right);
            pending = self.rebuild(slot, Place::Insert(index + 1), new)?;
        }
        Ok(())
    }

    /// Adds a level above a root that was split.
    fn add_root(&mut self, bucket: Bucket, split: &Split) -> Result<(), Error> {
        let old = self.working.root(bucket);
        let left_page = old.page.expect("a bucket with a split page has a root");
        let left = Child { page: left_page, count: split.left_count }.encode();
        let right = split.right.encode();
        let children = [Entry::of_child(&[], &left), Entry::of_child(&split.separator, &right)];

        let slot = self.pages.alloc_page()?;
        let level = old.level + 1;
        let is_built = build(self.pages.page_mut(slot), Shape::new(bucket, level), &children, 0);
        assert!(is_built, "two children fit in a page");
        *self.working.root_mut(bucket) =
            Root { page: Some(PageRef::in_arena(slot)), level, count: old.count };
        Ok(())
    }

    /// After a removal, frees empty pages and merges underfull ones, from the leaf up.
    pub(super) fn rebalance(&mut self, bucket: Bucket, leaf: ArenaSlot) -> Result<(), Error> {
        let mut slot = leaf;
        while let Some(parent) = self.path.pop() {
            let page = self.arena_page(slot);
            let has_parent_lost_child = if page.len() == 0 {
                self.pages.retire_slot(slot);
                edit::remove_child(self.pages.page_mut(parent.slot), parent.index);
                true
            } else if page.used_bytes() < MERGE_BELOW_BYTES {
                self.merge_with_either_sibling(parent, slot)?
            } else {
                false
            };
            if !has_parent_lost_child {
                break;
            }
            slot = parent.slot;
        }
        self.remove_needless_roots(bucket);
        Ok(())
    }

    /// Removes the root while it is empty or has only one child.
    fn remove_needless_roots(&mut self, bucket: Bucket) {
        loop {
            let root = self.working.root(bucket);
            let Some(PageRef::Arena { slot, .. }) = root.page else { return };
            let page = self.arena_page(slot);
            let new_root = match page.len() {
                0 => Root::EMPTY,
                1 if root.level > 0 => {
                    Root { page: Some(page.child_page(0)), level: root.level - 1, count: root.count }
                }
                _ => return,
            };
            self.pages.retire_slot(slot);
            *self.working.root_mut(bucket) = new_root;
        }
    }

    /// Merges a sibling into the page in `slot`, to which the step `parent` leads. Returns false if neither one fits.
    fn merge_with_either_sibling(&mut self, parent: Step, slot: ArenaSlot) -> Result<bool, Error> {
        let has_right_sibling = parent.index + 1 < self.arena_page(parent.slot).len();
        if has_right_sibling && self.merge(parent, slot, parent.index + 1)? {
            return Ok(true);
        }
        let has_left_sibling = parent.index > 0;
        Ok(has_left_sibling && self.merge(parent, slot, parent.index - 1)?)
    }

    /// Merges the child `sibling_index` of the parent into the page in `slot`. Returns false if it does not fit.
    fn merge(&mut self, parent: Step, slot: ArenaSlot, sibling_index: usize) -> Result<bool, Error> {
        let branch = self.arena_page(parent.slot);
        let page = self.arena_page(slot);
        let shape = page.shape();
        let sibling_ref = branch.child_page(sibling_index);
        let mut sibling_bytes = [0; PAGE_BYTES];
        let expected = ExpectedPage { page: sibling_ref, shape, epoch: NEWEST_EPOCH };
        self.pager.copy_page(expected, &mut sibling_bytes, self.pager.context())?;
        let sibling = Page::new(&sibling_bytes);
        // The merged page has only one header and one common prefix.
        let saved_bytes = HEADER_BYTES + page.common_prefix_len().max(sibling.common_prefix_len());
        if page.used_bytes() + sibling.used_bytes() - saved_bytes + MERGE_SLACK_BYTES > PAGE_BYTES {
            return Ok(false);
        }

        let left_index = parent.index.min(sibling_index);
        let right_index = left_index + 1;
        let (left, right) = if left_index == parent.index { (page, sibling) } else { (sibling, page) };
        let mut entries = Vec::with_capacity(left.len() + right.len());
        entries.extend(left.entries());
        entries.extend(right.entries());
        if shape.level > 0 {
            // Only the parent stores the first separator of the right page.
            let separator = branch.entry(right_index);
            entries[left.len()].prefix = separator.prefix;
            entries[left.len()].suffix = separator.suffix;
        }
        let mut merged = [0; PAGE_BYTES];
        if !build(&mut merged, shape, &entries, MERGE_SLACK_BYTES) {
            return Ok(false);
        }
        let count = branch.child_count(left_index).wrapping_add(branch.child_count(right_index));

        self.pages.page_mut(slot).copy_from_slice(&merged);
        match sibling_ref {
            PageRef::Arena { slot, .. } => self.pages.retire_slot(slot),
            PageRef::File { page, .. } => {
                self.pages.retire_file_pages(PageRange::single(page), sibling.generation());
            }
        }

        // The merged page takes the place of the left one, whose separator covers all its keys.
        let branch = self.pages.page_mut(parent.slot);
        edit::set_child_page(branch, left_index, PageRef::in_arena(slot));
        edit::set_child_count(branch, left_index, count);
        edit::remove_child(branch, right_index);
        Ok(true)
    }
}
