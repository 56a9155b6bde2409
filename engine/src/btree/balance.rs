//! Page splits and merges, from the changed leaf up to the root.
//!
//! The tree's `path` holds the branches above the leaf. Each step pops the branch that it changes.

use crate::error::Error;
use crate::limits::{MERGE_BELOW_BYTES, MERGE_SLACK_BYTES, PAGE_BYTES};
use crate::mmap::PageBytes;
use crate::schema::Bucket;

use super::checkpoint::meta::Root;
use super::edit::{self, Entry, Shape, build, child_bytes, common_prefix_len, entries, entry, set_child};
use super::page::{Child, Page, Ref};
use super::shared::ExpectedPage;
use super::tree::{Step, Tree};

/// The right half of a page that was split.
pub(super) struct Split {
    separator: Vec<u8>,
    right: u32,
    left_count: u64,
    right_count: u64,
}

impl Tree {
    /// Whether the last descent ended in the rightmost leaf.
    pub(super) fn at_right_edge(&self) -> bool {
        self.path.iter().all(|step| step.index + 1 == self.arena_page(step.slot).len())
    }

    /// Rebuilds a page with `new` inserted or replaced at `index`, and splits the page if the entries do not fit.
    pub(super) fn rebuild(
        &mut self,
        slot: u32,
        index: usize,
        replaces: bool,
        new: Entry<'_>,
        ascending: bool,
    ) -> Result<Option<Split>, Error> {
        let old: PageBytes = *self.shared.arena().page(slot);
        let page = Page::new(&old);
        let shape = Shape::at(page.bucket(), page.level());
        let mut all = Vec::with_capacity(page.len() + 1);
        entries(page, &mut all);
        if replaces {
            all[index] = new;
        } else {
            all.insert(index, new);
        }
        if build(self.pages.page_mut(slot), shape, &all, 0) {
            return Ok(None);
        }
        let split_index = edit::split_at(shape, &all, ascending);
        let right = self.pages.alloc(1)?;
        let built = build(self.pages.page_mut(slot), shape, &all[..split_index], 0)
            && build(self.pages.page_mut(right), shape, &all[split_index..], 0);
        assert!(built, "both halves were measured to fit");
        let mut separator = all[split_index].key();
        if shape.level == 0 {
            // Suffix truncation: keep just enough of the key to distinguish it from its left neighbor.
            separator.truncate(common_prefix_len(&all[split_index - 1], &all[split_index]) + 1);
        }
        let counts = [slot, right].map(|slot| {
            let page = self.arena_page(slot);
            page.count_before(page.len())
        });
        Ok(Some(Split { separator, right, left_count: counts[0], right_count: counts[1] }))
    }

    /// Inserts a split's separator into the parent, and splits further ancestors as needed.
    pub(super) fn propagate_split(
        &mut self,
        bucket: Bucket,
        mut split: Option<Split>,
        ascending: bool,
    ) -> Result<(), Error> {
        while let Some(Split { separator, right, left_count, right_count }) = split {
            let right = Child { page: Ref::arena(right), checksum: 0, count: right_count };
            let fixed = child_bytes(right);
            let Some(Step { slot, index }) = self.path.pop() else {
                return self.new_root(bucket, &separator, left_count, &fixed);
            };
            let bytes = self.pages.page_mut(slot);
            let left = Page::new(bytes).child(index);
            set_child(bytes, index, Child { count: left_count, ..left });
            if edit::insert(bytes, index + 1, &separator, &fixed, &[]) {
                return Ok(());
            }
            let new = Entry { prefix: &[], suffix: &separator, fixed: &fixed, value: &[] };
            split = self.rebuild(slot, index + 1, false, new, ascending)?;
        }
        Ok(())
    }

    fn new_root(&mut self, bucket: Bucket, separator: &[u8], count: u64, right: &[u8]) -> Result<(), Error> {
        let root = self.roots[usize::from(bucket.0)];
        let left = child_bytes(Child { page: root.page, checksum: root.checksum, count });
        let slot = self.pages.alloc(1)?;
        let both = [
            Entry { prefix: &[], suffix: &[], fixed: &left, value: &[] },
            Entry { prefix: &[], suffix: separator, fixed: right, value: &[] },
        ];
        let built = build(self.pages.page_mut(slot), Shape::at(bucket.0, root.level + 1), &both, 0);
        assert!(built, "two children fit in a page");
        let page = Ref::arena(slot);
        let level = root.level + 1;
        self.roots[usize::from(bucket.0)] = Root { page, checksum: 0, level, count: root.count };
        Ok(())
    }

    /// After a removal, frees empty pages and merges underfull ones, from the leaf up.
    pub(super) fn rebalance(&mut self, bucket: Bucket, leaf: u32) -> Result<(), Error> {
        let mut slot = leaf;
        while let Some(Step { slot: parent, index }) = self.path.pop() {
            let page = self.arena_page(slot);
            if page.len() == 0 {
                self.pages.retire_slots(slot, 1);
                edit::remove_child(self.pages.page_mut(parent), index);
            } else if page.used() >= MERGE_BELOW_BYTES || !self.merge(parent, index, slot)? {
                break;
            }
            slot = parent;
        }
        // Remove the root while it is empty or has only one child.
        loop {
            let root = self.roots[usize::from(bucket.0)];
            let Some(slot) = root.page.slot() else { return Ok(()) };
            let page = self.arena_page(slot);
            let below = match page.len() {
                0 => Root::EMPTY,
                1 if root.level > 0 => {
                    let Child { page, checksum, .. } = page.child(0);
                    Root { page, checksum, level: root.level - 1, count: root.count }
                }
                _ => return Ok(()),
            };
            self.pages.retire_slots(slot, 1);
            self.roots[usize::from(bucket.0)] = below;
        }
    }

    /// Merges a sibling into the page in `slot`, which is child `index` of `parent`. Returns false if neither sibling
    /// fits.
    fn merge(&mut self, parent: u32, index: usize, slot: u32) -> Result<bool, Error> {
        let children = self.arena_page(parent).len();
        let neighbors = [Some(index + 1), index.checked_sub(1)];
        for neighbor in neighbors.into_iter().flatten().filter(|neighbor| *neighbor < children) {
            let above = self.arena_page(parent);
            let own = self.arena_page(slot);
            let child = above.child(neighbor);
            let bucket = own.bucket();
            let level = own.level();
            let mut copy = [0; PAGE_BYTES];
            self.shared.copy_page(
                ExpectedPage { page: child.page, checksum: child.checksum, bucket, level },
                &mut copy,
                self.shared.context(),
            )?;
            let other = Page::new(&copy);
            let (left, right) = if neighbor > index { (own, other) } else { (other, own) };
            let mut all = Vec::with_capacity(left.len() + right.len());
            entries(left, &mut all);
            let middle = all.len();
            entries(right, &mut all);
            if level > 0 {
                // Only the parent stores the first separator of the right page.
                let Entry { prefix, suffix, .. } = entry(above, index.max(neighbor));
                all[middle] = Entry { prefix, suffix, ..all[middle] };
            }
            let mut merged = [0; PAGE_BYTES];
            if !build(&mut merged, Shape::at(bucket, level), &all, MERGE_SLACK_BYTES) {
                continue;
            }
            let count = child.count.wrapping_add(above.child(index).count);
            let generation = other.generation();
            self.pages.page_mut(slot).copy_from_slice(&merged);
            match child.page.slot() {
                Some(slot) => self.pages.retire_slots(slot, 1),
                None => self.pages.retire_file(child.page.0, 1, generation),
            }
            let bytes = self.pages.page_mut(parent);
            let merged = Child { page: Ref::arena(slot), checksum: 0, count };
            set_child(bytes, index.min(neighbor), merged);
            edit::remove_child(bytes, index.max(neighbor));
            return Ok(true);
        }
        Ok(false)
    }
}
